//! `lictor acl token`: manages tokens.

use std::time::Duration;

use clap::Args;
use serde_json::{Map, Value, json};

use super::{
    flags::set_fields,
    format::{Format, Kind},
    links::{Identities, Links, PolicyLinks, RoleLinks, append},
    lookup::full_id,
    programs::{Grant, needs_no_token},
    requests,
};
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::{duration_text, is_set, parse_duration},
    output::{print, print_error, print_serialized, value_text},
};
use lictor_client::Request;

#[derive(Args)]
pub struct Create {
    /// program whose policy the token gets, such as traefik or patroni:pg; the policy is created if it is missing
    #[arg(long = "for", value_name = "PROGRAM[:NAME]")]
    program: Option<String>,
    /// with -for: print the earlier token of this program and description, if there is one, instead of creating another
    #[arg(long)]
    reuse: bool,
    /// accessor ID of the token (default: a random one)
    #[arg(long, value_name = "UUID")]
    accessor: Option<String>,
    /// secret ID of the token (default: a random one)
    #[arg(long, value_name = "UUID")]
    secret: Option<String>,
    /// description of the token
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// make the token valid only in this datacenter
    #[arg(long)]
    local: bool,
    /// time after which the token expires (default: never)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    expires_ttl: Option<Duration>,
    #[command(flatten)]
    links: Links,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
pub struct Selected {
    /// accessor ID of the token, its beginning, or anonymous
    #[arg(long, value_name = "ID")]
    accessor_id: Option<String>,
    /// old name of -accessor-id
    #[arg(long)]
    id: Option<String>,
}

#[derive(Args)]
pub struct Read {
    #[command(flatten)]
    selected: Selected,
    /// print the token of this request
    #[arg(long = "self")]
    own: bool,
    /// also print the rules of all policies
    #[arg(long)]
    expanded: bool,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
pub struct CloneToken {
    #[command(flatten)]
    selected: Selected,
    /// description of the new token
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
pub struct Update {
    #[command(flatten)]
    selected: Selected,
    /// new description of the token
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    #[command(flatten)]
    links: Links,
    #[command(flatten)]
    appended: AppendFlags,
    #[command(flatten)]
    merge: Merge,
    #[command(flatten)]
    format: Format,
}

/// Flags that add to a list. The flags without `append-` replace it.
#[derive(Args)]
struct AppendFlags {
    /// ID of a policy to add, or its beginning (repeatable)
    #[arg(long, value_name = "ID")]
    append_policy_id: Vec<String>,
    /// name of a policy to add (repeatable)
    #[arg(long, value_name = "NAME")]
    append_policy_name: Vec<String>,
    /// ID of a role to add, or its beginning (repeatable)
    #[arg(long, value_name = "ID")]
    append_role_id: Vec<String>,
    /// name of a role to add (repeatable)
    #[arg(long, value_name = "NAME")]
    append_role_name: Vec<String>,
    /// service identity to add (repeatable)
    #[arg(long, value_name = "NAME[:DC,DC]")]
    append_service_identity: Vec<String>,
    /// node identity to add (repeatable)
    #[arg(long, value_name = "NAME:DC")]
    append_node_identity: Vec<String>,
    /// templated policy to add, with the variable of -var
    #[arg(long, value_name = "TEMPLATE")]
    append_templated_policy: Option<String>,
}

/// Old flags, with which the flags without `append-` add to a list, too.
#[derive(Args)]
struct Merge {
    /// add policies instead of replacing them
    #[arg(long)]
    merge_policies: bool,
    /// add roles instead of replacing them
    #[arg(long)]
    merge_roles: bool,
    /// add service identities instead of replacing them
    #[arg(long)]
    merge_service_identities: bool,
    /// add node identities instead of replacing them
    #[arg(long)]
    merge_node_identities: bool,
}

const ANONYMOUS: &str = "00000000-0000-0000-0000-000000000002";

impl Selected {
    /// Returns the accessor ID. The error for a missing flag has this text.
    async fn accessor(self, client: &Client, missing: &str) -> Result<String, Failure> {
        let accessor = match (self.accessor_id.filter(is_set), self.id.filter(is_set)) {
            (Some(accessor), _) => accessor,
            (None, Some(id)) => {
                print_error("The flag -id is deprecated, use -accessor-id instead");
                id
            }
            (None, None) => return Err(Failure::new(missing)),
        };
        match &*accessor {
            "anonymous" => Ok(ANONYMOUS.into()),
            beginning => full_id(client, Kind::Token, beginning).await,
        }
    }
}

const MISSING: &str = "Must specify the -accessor-id parameter";

pub async fn create(client: Client, arguments: Create) -> Outcome {
    let Create { program, reuse, accessor, secret, description, local, expires_ttl, links, format } =
        arguments;
    let grant = match &program {
        Some(program) => match Grant::parse(program)? {
            Some(grant) => Some(grant),
            None => return print_no_token(program, &format),
        },
        None => None,
    };
    let lists = links.lists(&client).await?;
    let has_links = lists.iter().any(|(_, items)| !items.is_empty());
    if reuse
        && (grant.is_none() || has_links || accessor.is_some() || secret.is_some() || expires_ttl.is_some())
    {
        return Err(Failure::new(
            "-reuse needs -for, and cannot be combined with further permissions, -accessor, -secret or -expires-ttl",
        ));
    }
    if grant.is_none() && !has_links {
        return Err(Failure::new(
            "Cannot create a token without specifying -policy-name, -policy-id, -role-name, -role-id, -service-identity, -node-identity, or -templated-policy at least once",
        ));
    }
    let mut body = json!({ "Local": local });
    set_fields(&mut body, &[("AccessorID", accessor), ("SecretID", secret), ("Description", description)]);
    set_fields(&mut body, &[("ExpirationTTL", expires_ttl.map(duration_text))]);
    append(&mut body, lists);
    match grant {
        Some(grant) => create_for_program(&client, &grant, body, reuse, &format).await,
        None => requests::create(&client, Kind::Token, &body, &format).await,
    }
}

/// Creates and prints a token, and says where it goes.
async fn create_for_program(
    client: &Client,
    grant: &Grant,
    body: Value,
    reuses: bool,
    format: &Format,
) -> Outcome {
    let (response, is_new) = grant.provide(client, body, reuses).await?;
    let mut token: Map<String, Value> = response.read().context("Error reading the token")?;
    if reuses && format.is_json() {
        token.insert("Changed".into(), is_new.into());
        print_serialized(&token)?;
    } else {
        format.print(Kind::Token, &response)?;
    }
    let token = Value::Object(token);
    print_note(&grant.place(&value_text(&token["SecretID"])), format)?;
    if !grant.is_all_powerful() {
        return Ok(());
    }
    let warning = format!(
        "\nThis token can do everything, because acl:write lets it create and read other tokens. Protect it like admin.token.\n\
         `lictor rotate` ends it, unless you add -keep {}.",
        value_text(&token["AccessorID"])
    );
    print_note(&warning, format)
}

fn print_no_token(program: &str, format: &Format) -> Outcome {
    if format.is_json() {
        print(Value::Null)?;
    }
    print_note(&needs_no_token(program), format)
}

/// Prints a text for people. It goes to standard error if standard output has JSON.
fn print_note(text: &str, format: &Format) -> Outcome {
    if format.is_json() {
        print_error(text);
        return Ok(());
    }
    print(text)
}

pub async fn read(client: Client, Read { selected, own, expanded, format }: Read) -> Outcome {
    if own && expanded {
        let text =
            "Cannot use both -expanded and -self. Instead, use -expanded and -accessor-id=<accessor id>.";
        return Err(Failure::new(text));
    }
    let client = if own { client } else { client.for_administrator() };
    let name = if own { "self".into() } else { selected.accessor(&client, MISSING).await? };
    let request = Request::get(format!("/v1/acl/token/{name}"));
    let request = if expanded { request.with("expanded", "true") } else { request };
    let response = client.ok(request).await.context("Error reading token")?;
    if expanded { format.print_expanded(&response) } else { format.print(Kind::Token, &response) }
}

#[derive(Args)]
pub struct Delete {
    #[command(flatten)]
    selected: Selected,
    /// delete a token of a running server even if that ends its quorum or its replication
    #[arg(long)]
    force: bool,
}

pub async fn delete(client: Client, Delete { selected, force }: Delete) -> Outcome {
    let accessor = selected.accessor(&client, MISSING).await?;
    requests::delete_forced(&client, Kind::Token, &accessor, force).await
}

pub async fn clone(client: Client, CloneToken { selected, description, format }: CloneToken) -> Outcome {
    let missing = "Cannot clone a token without specifying the -accessor-id parameter";
    let accessor = selected.accessor(&client, missing).await?;
    let body = json!({ "Description": description.unwrap_or_default() });
    let request = Request::put(format!("/v1/acl/token/{accessor}/clone")).body(body.to_string());
    format.print(Kind::Token, &client.ok(request).await.context("Error cloning token")?)
}

/// Changes only what flags name.
pub async fn update(client: Client, arguments: Update) -> Outcome {
    let Update { selected, description, mut links, appended, merge, format } = arguments;
    let missing = "Cannot update a token without specifying the -accessor-id parameter";
    let accessor = selected.accessor(&client, missing).await?;
    let var = links.identities.var.take_if(|_| appended.append_templated_policy.is_some());
    let given = links.lists(&client).await?;
    let appended = appended.into_links(var).lists(&client).await?;
    for ((key, given), (_, appended)) in given.iter().zip(&appended) {
        if !given.is_empty() && !appended.is_empty() {
            return Err(Failure::new(conflict(key)));
        }
    }
    let path = format!("/v1/acl/token/{accessor}");
    let mut token: Value = client.read(Request::get(&path)).await.context("Error reading token")?;
    // The secret cannot change, and may be hidden from the caller.
    token.as_object_mut().into_iter().for_each(|token| drop(token.remove("SecretID")));
    set_fields(&mut token, &[("Description", description)]);
    for (key, _) in given.iter().filter(|(key, items)| !items.is_empty() && !merge.includes(key)) {
        token[*key] = Value::Null;
    }
    append(&mut token, [given, appended].concat());
    let response = client.ok(Request::put(path).body(token.to_string())).await;
    format.print(Kind::Token, &response.context(&format!("Failed to update token {accessor}"))?)
}

impl AppendFlags {
    fn into_links(self, var: Option<String>) -> Links {
        let (service_identity, node_identity) = (self.append_service_identity, self.append_node_identity);
        Links {
            policies: PolicyLinks { policy_id: self.append_policy_id, policy_name: self.append_policy_name },
            roles: RoleLinks { role_id: self.append_role_id, role_name: self.append_role_name },
            identities: Identities {
                service_identity,
                node_identity,
                templated_policy: self.append_templated_policy,
                var,
            },
        }
    }
}

impl Merge {
    fn includes(&self, key: &str) -> bool {
        match key {
            "Policies" => self.merge_policies,
            "Roles" => self.merge_roles,
            "ServiceIdentities" => self.merge_service_identities,
            "NodeIdentities" => self.merge_node_identities,
            _ => false,
        }
    }
}

/// Returns the error for flags that both replace a list and add to it.
fn conflict(key: &str) -> String {
    let (flags, objects) = match key {
        "Policies" => (&["policy-id", "policy-name"][..], "policies"),
        "Roles" => (&["role-id", "role-name"][..], "roles"),
        "ServiceIdentities" => (&["service-identity"][..], "service identities"),
        "NodeIdentities" => (&["node-identity"][..], "node identities"),
        _ => (&["templated-policy"][..], "templated policies"),
    };
    let list =
        |prefix: &str| flags.iter().map(|flag| format!("{prefix}{flag}")).collect::<Vec<_>>().join(" or ");
    format!(
        "Cannot combine the use of {} flags with append- variants. To set or overwrite existing {objects}, use {}. To append to existing {objects}, use {}.",
        flags.join("/"),
        list("-"),
        list("-append-")
    )
}
