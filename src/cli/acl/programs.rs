//! The programs of `lictor acl token create -for`: their rights, the place for their token, and the creation of both.

use std::time::Duration;

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json};

use super::{format::Kind, links::append};
use crate::{
    admin_right,
    client::Client,
    failure::{Failure, ResultExt},
    output::{print_error, value_text},
};
use lictor_client::{ClientError, Request, Response, if_found};
use lictor_io::pace::{QUICK, wait_until};

/// A program that uses the HTTP API. In its texts, `{name}` is the name after the colon, `{label}` is that name as
/// Patroni changes it for DNS, and `{token}` is the secret.
struct Program {
    id: &'static str,
    parameter: Option<Parameter>,
    rules: &'static [&'static str],
    /// Where the token goes.
    place: &'static str,
}

/// What the name after the colon means.
struct Parameter {
    meaning: &'static str,
    default: Option<&'static str>,
}

const READ_AGENTS: &str = r#"agent_prefix "" { policy = "read" }"#;
const READ_NODES: &str = r#"node_prefix "" { policy = "read" }"#;
const READ_SERVICES: &str = r#"service_prefix "" { policy = "read" }"#;
const WRITE_SERVICE: &str = r#"service "{name}" { policy = "write" }"#;
/// A session belongs to a node, and the token must work on every host.
const WRITE_SESSIONS: &str = r#"session_prefix "" { policy = "write" }"#;
/// With this rule, a token can create tokens with any other right.
const WRITE_ACLS: &str = r#"acl = "write""#;

const SERVICE: Option<Parameter> = Some(Parameter { meaning: "SERVICE", default: None });

const PROGRAMS: &[Program] = &[
    Program {
        id: "consul",
        parameter: None,
        rules: &[WRITE_ACLS],
        place: "Set this variable for `consul snapshot save`:\n  CONSUL_HTTP_TOKEN={token}",
    },
    Program {
        id: "envoy",
        parameter: SERVICE,
        rules: &[
            WRITE_SERVICE,
            r#"service "{name}-sidecar-proxy" { policy = "write" }"#,
            READ_SERVICES,
            READ_NODES,
        ],
        place: "Add this key to the definition of the service {name}:\n  token = \"{token}\"\n\
                Set this variable for `lictor connect envoy -sidecar-for {name}`:\n  CONSUL_HTTP_TOKEN={token}",
    },
    Program {
        id: "go",
        parameter: SERVICE,
        rules: &[WRITE_SERVICE, READ_NODES],
        place: "Set this variable for the program, or the field Token of api.Config:\n  CONSUL_HTTP_TOKEN={token}",
    },
    Program {
        id: "node-consul",
        parameter: SERVICE,
        rules: &[WRITE_SERVICE, READ_NODES],
        place: "Add this to the options of `new Consul`:\n  defaults: { token: \"{token}\" }",
    },
    Program {
        id: "nomad",
        parameter: None,
        rules: &[
            READ_AGENTS,
            READ_NODES,
            r#"service_prefix "" { policy = "write" }"#,
            r#"key_prefix "" { policy = "read" }"#,
            WRITE_ACLS,
        ],
        place: "Add this key to the block `consul` of Nomad's servers and clients:\n  token = \"{token}\"",
    },
    Program {
        id: "opentofu",
        parameter: Some(Parameter { meaning: "PATH", default: Some("tofu/state") }),
        // The lock and the parts of a large state are below the path. Other workspaces are next to it.
        rules: &[
            r#"key "{name}" { policy = "write" }"#,
            r#"key_prefix "{name}/" { policy = "write" }"#,
            r#"key_prefix "{name}-env:" { policy = "write" }"#,
            WRITE_SESSIONS,
        ],
        place: "Set this variable for `tofu`:\n  CONSUL_HTTP_TOKEN={token}",
    },
    Program {
        id: "patroni",
        parameter: Some(Parameter { meaning: "SCOPE", default: Some("pg") }),
        rules: &[
            r#"service "{label}" { policy = "write" }"#,
            r#"key_prefix "service/{name}/" { policy = "write" }"#,
            WRITE_SESSIONS,
        ],
        place: "Add this key to the section `consul` of Patroni's configuration:\n  token: {token}",
    },
    Program {
        id: "prometheus",
        parameter: None,
        rules: &[READ_AGENTS, READ_NODES, READ_SERVICES],
        place: "Add this key to each entry of consul_sd_configs:\n  token: {token}\n\
                Add this key to a job that reads the metrics of agents:\n  authorization: { credentials: {token} }",
    },
    Program {
        id: "py-consul",
        parameter: SERVICE,
        rules: &[WRITE_SERVICE, READ_NODES],
        place: "Set this variable for the program, or the argument `token` of consul.Consul:\n  CONSUL_HTTP_TOKEN={token}",
    },
    Program {
        id: "traefik",
        parameter: None,
        rules: &[READ_SERVICES, READ_NODES, r#"key_prefix "traefik/" { policy = "read" }"#],
        place: "Set this variable for `traefik`. The providers consulCatalog and consul both read it:\n  \
                CONSUL_HTTP_TOKEN={token}",
    },
    Program {
        id: "watch",
        parameter: SERVICE,
        rules: &[r#"service "{name}" { policy = "read" }"#, READ_NODES, READ_AGENTS],
        place: "Set this variable for `lictor watch -type=service -service={name}`:\n  CONSUL_HTTP_TOKEN={token}",
    },
];

/// Programs that use only DNS, whose queries cannot have a token.
const DNS_PROGRAMS: &[&str] =
    &["bind", "dnsmasq", "glibc", "haproxy", "knot", "nginx", "nsd", "systemd-resolved", "unbound"];

/// Maximum length of the name after the colon; a longer one is refused. The name of the policy must fit into 128 bytes.
const NAME_BYTES_MAX: usize = 100;
/// Time in which another datacenter should copy a new policy or token. After it, the command continues.
const COPY_DEADLINE: Duration = Duration::from_secs(10);

/// Creates a token for a program such as `prometheus` or `patroni:pg`, and its policy unless that exists. Returns the secret.
/// With `reuses`, an earlier token of the program serves instead.
///
/// # Errors
/// The program is unknown or needs no token, or the agent refuses a request.
pub async fn create_secret(client: &Client, program: &str, reuses: bool) -> Result<String, Failure> {
    let grant = Grant::parse(program)?.ok_or_else(|| Failure::new(needs_no_token(program)))?;
    let (response, _) = grant.provide(client, json!({}), reuses).await?;
    let token: Value = response.read().context("Error reading the token")?;
    let secret = token["SecretID"].as_str().map(String::from);
    secret.ok_or_else(|| Failure::new("Error reading the token: it has no secret"))
}

/// Returns the answer for a program that uses only DNS.
pub fn needs_no_token(program: &str) -> String {
    format!("{program} needs no token, because it uses only DNS.")
}

/// A program together with its name, which is checked.
pub struct Grant {
    program: &'static Program,
    /// Empty if the program takes none.
    name: String,
}

/// The fields of a listed token that decide whether it can be used again.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ListedToken {
    #[serde(rename = "AccessorID")]
    accessor: String,
    create_index: u64,
    description: String,
    local: bool,
    expiration_time: Option<String>,
    policies: Vec<PolicyLink>,
    roles: Vec<IgnoredAny>,
    service_identities: Vec<IgnoredAny>,
    node_identities: Vec<IgnoredAny>,
    templated_policies: Vec<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PolicyLink {
    name: String,
}

impl ListedToken {
    /// Returns whether the token has the rights of this policy and no others, and never expires.
    fn has_only(&self, policy: &str) -> bool {
        let others = [&self.roles, &self.service_identities, &self.node_identities, &self.templated_policies];
        matches!(&self.policies[..], [only] if only.name == policy)
            && others.iter().all(|links| links.is_empty())
            && self.expiration_time.is_none()
    }
}

impl Grant {
    /// Parses `PROGRAM` or `PROGRAM:NAME`. Returns `None` for a program that uses only DNS.
    pub fn parse(text: &str) -> Result<Option<Grant>, Failure> {
        let (id, name) = text.split_once(':').map_or((text, None), |(id, name)| (id, Some(name)));
        let id = id.to_ascii_lowercase();
        if DNS_PROGRAMS.contains(&&*id) {
            return Ok(None);
        }
        let program = PROGRAMS.iter().find(|program| program.id == id).ok_or_else(|| unknown(&id))?;
        let name = match (&program.parameter, name) {
            (None, None) => "",
            (None, Some(_)) => return Err(Failure::new(format!("{id} takes no name; use -for {id}"))),
            (Some(Parameter { meaning, default }), name) => {
                let missing = || Failure::new(format!("{id} needs a name; use -for {id}:{meaning}"));
                check_name(name.or(*default).ok_or_else(missing)?, meaning)?
            }
        };
        Ok(Some(Grant { program, name: name.into() }))
    }

    /// Returns a token with these fields, and whether it is new. With `reuses`, an earlier one serves if it fits.
    pub async fn provide(
        &self,
        client: &Client,
        token: Value,
        reuses: bool,
    ) -> Result<(Response, bool), Failure> {
        let find = || self.find(client, token["Description"].as_str(), token["Local"] == true);
        if reuses && let Some(earlier) = find().await? {
            return Ok((earlier, false));
        }
        let created = self.create(client, token.clone()).await?;

        // Commands that run at the same time all keep the oldest of their tokens.
        let accessor = |response: &Response| {
            response.read::<ListedToken>().map(|token| token.accessor).context("Error reading the token")
        };
        if reuses
            && let Some(oldest) = find().await?
            && accessor(&oldest)? != accessor(&created)?
        {
            let request = Request::delete(format!("{}/{}", Kind::Token.path(), accessor(&created)?));
            client.ok(request).await.context("Error deleting a duplicate token")?;
            return Ok((oldest, false));
        }
        Ok((created, true))
    }

    /// Returns the oldest token that [`Grant::create`] has made with this description, unless its rights were changed.
    async fn find(
        &self,
        client: &Client,
        description: Option<&str>,
        is_local: bool,
    ) -> Result<Option<Response>, Failure> {
        // With less than this right, the token would lack its secret.
        admin_right::require(client).await?;
        let description = description.map_or_else(|| self.description(), String::from);
        let policy = self.policy_name();
        let tokens: Vec<ListedToken> =
            client.read(Request::get("/v1/acl/tokens")).await.context("Error listing the tokens")?;
        let fits = |token: &&ListedToken| {
            token.description == description && token.local == is_local && token.has_only(&policy)
        };
        let Some(oldest) = tokens.iter().filter(fits).min_by_key(|token| token.create_index) else {
            return Ok(None);
        };
        let request = Request::get(format!("{}/{}", Kind::Token.path(), oldest.accessor));
        client.ok(request).await.context("Error reading the token").map(Some)
    }

    /// Creates a token with these fields and the policy of the program. Returns once this datacenter has the token.
    async fn create(&self, client: &Client, mut token: Value) -> Result<Response, Failure> {
        self.provide_policy(client).await?;
        append(&mut token, vec![("Policies", vec![json!({ "Name": self.policy_name() })])]);
        if token["Description"].is_null() {
            token["Description"] = self.description().into();
        }
        let request = Request::put(Kind::Token.path()).body(token.to_string());
        let response = client.ok(request).await.context("Failed to create new token")?;

        let created: Value = response.read().context("Error reading the token")?;
        let path = format!("{}/{}", Kind::Token.path(), value_text(&created["AccessorID"]));
        if created["Local"] != true && wait_for_copy(client, &path).await.is_none() {
            print_error(
                "This datacenter has not copied the token yet. If it is refused, see `lictor status`.",
            );
        }
        Ok(response)
    }

    /// Returns the text that says where the token goes.
    pub fn place(&self, secret: &str) -> String {
        self.fill(self.program.place).replace("{token}", secret)
    }

    /// Returns whether the token can give itself all rights.
    pub fn is_all_powerful(&self) -> bool {
        self.program.rules.contains(&WRITE_ACLS)
    }

    /// Creates the policy unless it exists. An existing one is never changed.
    async fn provide_policy(&self, client: &Client) -> Result<(), Failure> {
        let name = self.policy_name();
        let path = format!("{}/name/{name}", Kind::Policy.path());
        let found = if_found(client.read::<Value>(Request::get(&path)).await);
        let policy = match found.context(&format!("Error reading policy {name}"))? {
            Some(policy) => policy,
            None => {
                let description = format!("Written by `lictor acl token create -for {}`", self.title());
                let body = json!({ "Name": name, "Description": description, "Rules": self.rules() });
                let created = client.read(Request::put(Kind::Policy.path()).body(body.to_string())).await;
                let copy = match created {
                    Err(ClientError::Status(400..=499, _) | ClientError::Failed(_)) => None,
                    // A server also reports an error if another command has just created the policy.
                    _ => wait_for_copy(client, &path).await,
                };
                copy.map_or(created, Ok).context(&format!("Failed to create policy {name}"))?
            }
        };
        let is_limited = policy["Datacenters"].as_array().is_some_and(|names| !names.is_empty());
        if is_limited || value_text(&policy["Rules"]).trim() != self.rules() {
            print_error(format_args!(
                "The policy {name} was changed. It stays as it is, and the new token has it; see `lictor acl policy read -name {name}`.\n\
                 The usual rules are these, in all datacenters:\n  {}",
                self.rules().replace('\n', "\n  ")
            ));
        }
        Ok(())
    }

    fn description(&self) -> String {
        format!("for {}", self.title())
    }

    fn title(&self) -> String {
        let id = self.program.id;
        if self.name.is_empty() { id.into() } else { format!("{id}:{}", self.name) }
    }

    fn rules(&self) -> String {
        self.fill(&self.program.rules.join("\n"))
    }

    /// Returns the name of the policy. Names that differ only in case or punctuation get different policies.
    fn policy_name(&self) -> String {
        let name = format!("for-{}", label(&self.title()));
        if label(&self.name) == self.name {
            return name;
        }
        format!("{name}_{}", HEXLOWER.encode(&digest(&SHA256, self.name.as_bytes()).as_ref()[..4]))
    }

    fn fill(&self, text: &str) -> String {
        text.replace("{name}", &self.name).replace("{label}", &label(&self.name))
    }
}

/// Accepts only characters that have no meaning inside the quotes of a rule. Only a path may have slashes.
fn check_name<'a>(name: &'a str, meaning: &str) -> Result<&'a str, Failure> {
    let is_path = meaning == "PATH";
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_' | '.');
    let is_valid = |part: &str| !part.is_empty() && part.chars().all(is_allowed);
    if name.len() <= NAME_BYTES_MAX && name.split(|letter: char| is_path && letter == '/').all(is_valid) {
        return Ok(name);
    }
    let slashes = if is_path { ", and single slashes between them" } else { "" };
    Err(Failure::new(format!(
        "Invalid {} {name:?}: expected up to {NAME_BYTES_MAX} letters, digits, dots, - and _{slashes}",
        meaning.to_lowercase()
    )))
}

/// Returns a name in lower case, with `-` for each character that is no letter or digit.
fn label(name: &str) -> String {
    name.to_ascii_lowercase().replace(|letter: char| !letter.is_ascii_alphanumeric(), "-")
}

fn unknown(id: &str) -> Failure {
    let usage = |program: &Program| match &program.parameter {
        None => program.id.to_string(),
        Some(Parameter { meaning, default: None }) => format!("{}:{meaning}", program.id),
        Some(Parameter { meaning, default: Some(_) }) => format!("{}[:{meaning}]", program.id),
    };
    Failure::new(format!(
        "Unknown program {id:?}; expected one of these:\n  {}\nThese use only DNS, and need no token:\n  {}",
        PROGRAMS.iter().map(usage).collect::<Vec<_>>().join(", "),
        DNS_PROGRAMS.join(", ")
    ))
}

/// Reads an object that was written in the primary datacenter. Returns `None` if this datacenter does not get it in time.
async fn wait_for_copy(client: &Client, path: &str) -> Option<Value> {
    let read = async || client.read(Request::get(path).deadline(COPY_DEADLINE)).await;
    wait_until(COPY_DEADLINE, QUICK, read).await.ok()
}
