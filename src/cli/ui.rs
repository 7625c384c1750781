//! `lictor ui`: prints a link to the web page that signs in once, and the command for a tunnel from another computer.

use std::time::Duration;

use chrono::{DateTime, Utc};
use clap::Args;
use serde::Deserialize;
use serde_json::{Value, json};
use url::Url;

use crate::{
    admin_right,
    client::{Client, variable},
    failure::{Failure, Outcome, ResultExt},
    flags::{duration_text, parse_duration},
    output::{count, print, value_text},
};
use lictor_api::http::PAGE_PATH;
use lictor_catalog::acl::Builtin;
use lictor_client::{
    ClientError, Request, if_found,
    routes::{
        SignInCode,
        primary::{self, RoleState},
    },
};
use lictor_io::pace::{MODERATE, QUICK, wait_until};

#[derive(Args)]
pub struct Ui {
    /// sign in with a token that can show every view, but change nothing
    #[arg(long)]
    read_only: bool,
    /// time until the token expires, at least 1m
    #[arg(long, value_name = "DURATION", default_value = "8h", value_parser = parse_duration)]
    ttl: Duration,
}

#[derive(Deserialize)]
struct Token {
    #[serde(rename = "AccessorID")]
    accessor: String,
    #[serde(rename = "SecretID")]
    secret: String,
    #[serde(rename = "ExpirationTime")]
    expires: String,
}

/// The primary datacenter, as the datacenter of the agent sees it.
struct Primary {
    /// Empty if it is the datacenter of the agent.
    name: String,
    /// Whether it has a leader that responds, and its new tokens are copied here.
    is_available: bool,
}

/// Time in which the primary datacenter must name a leader. It covers an election, or one silent server.
const PRIMARY_WAIT: Duration = Duration::from_secs(6);
/// Servers refuse a token that expires sooner.
const TTL_MIN: Duration = Duration::from_secs(60);
/// Time in which the datacenter of the agent must copy the new token from the primary one.
const COPY_WAIT: Duration = Duration::from_secs(20);

const READ_ONLY_POLICY: &str = "ui-read-only";
/// The rights that the views need. `builtin/global-read-only` would also show the gossip keys.
const READ_ONLY_RULES: &str = r#"acl = "read"
mesh = "read"
operator = "read"
agent_prefix "" { policy = "read" }
key_prefix "" { policy = "list" }
node_prefix "" { policy = "read" }
query_prefix "" { policy = "read" }
service_prefix "" {
  policy     = "read"
  intentions = "read"
}
"#;

const PAGE_IS_OFF: &str = "The web UI of this agent is off. Add this line to its configuration, such as /etc/lictor.d/lictor.hcl, \
                           and run `sudo lictor reload`:\n\n  ui_config { enabled = true }";

pub async fn ui(mut client: Client, flags: Ui) -> Outcome {
    // Everything that can be checked comes before the token is created.
    if flags.ttl < TTL_MIN {
        return Err(Failure::new(format!("-ttl: found {}; expected at least 1m", duration_text(flags.ttl))));
    }
    let agent = Url::parse(client.address()).ok().filter(|_| client.host().is_some()).ok_or_else(|| {
        Failure::new(
            "A browser cannot use a Unix socket. Pass the HTTP address of the agent with -http-addr.",
        )
    })?;
    // A browser has no token yet when it loads the page.
    let own = client.replace_token("");
    match client.ok(Request::get(PAGE_PATH)).await {
        Err(ClientError::Status(403, text)) => {
            let advice = "Run `sudo lictor ui` on a host, for its own agent.";
            return Err(Failure::new(format!("A browser cannot load the web UI there: {text}. {advice}")));
        }
        page => {
            if_found(page).context("Error requesting the web UI")?.ok_or_else(|| Failure::new(PAGE_IS_OFF))?
        }
    };
    client.replace_token(&own);
    let user = variable("SUDO_USER").filter(|name| is_plain_user_name(name));
    // A token without `agent:read` does not get the address of the host.
    let host =
        client.agent_info().await.ok().and_then(|info| Some(info["Member"]["Addr"].as_str()?.to_string()));
    let tunnel = Tunnel { user: user.as_deref(), host: host.as_deref().unwrap_or("HOST") };
    if !admin_right::has_access_control(&client).await? {
        let links = links(&agent, PAGE_PATH, &tunnel);
        return print(format_args!(
            "Access control is off, so everyone who opens this link may change everything:\n\n{links}"
        ));
    }
    admin_right::require(&client).await?;

    let primary = find_primary(&client).await?;
    let token = create_token(&client, &flags, user.as_deref(), &primary).await?;
    let sign_in = match hand_over(&client, &token).await {
        Ok(sign_in) => sign_in,
        Err(failure) => {
            // If this fails too, the token still expires, and its secret was never printed.
            let _deleted = client.send(Request::delete(format!("/v1/acl/token/{}", token.accessor))).await;
            return Err(failure);
        }
    };

    let minutes = count(sign_in.valid_seconds.div_ceil(60) as usize, "minute");
    let links = links(&agent, &format!("{PAGE_PATH}#code={}", sign_in.code), &tunnel);
    let rights = if flags.read_only { "may only read" } else { "may change everything" };
    let expires = token.expires.parse::<DateTime<Utc>>().map(|time| time.format("%F %T UTC").to_string());
    let scope = if primary.is_available {
        String::new()
    } else {
        format!(
            "\nIt is valid only in this datacenter, because the primary datacenter {} is unavailable.",
            primary.name
        )
    };
    print(format_args!(
        "Open this link within {minutes}. It signs in once:\n\n{links}\n\nThe token {rights}, and expires at {}.{scope}\n\
         `sudo lictor acl token delete -accessor-id {}` ends it sooner.",
        expires.unwrap_or(token.expires),
        token.accessor
    ))
}

/// Tests the primary datacenter with a read, because a write could wait for a minute and still create a token.
async fn find_primary(client: &Client) -> Result<Primary, Failure> {
    let name = client.primary_datacenter().await.context("Error finding the primary datacenter")?;
    let has_leader = async || {
        let request = Request::get("/v1/status/leader").with("dc", name.clone()).deadline(PRIMARY_WAIT);
        match client.read::<String>(request).await {
            Ok(leader) if leader.is_empty() => Err(()),
            Err(ClientError::Failed(_) | ClientError::Status(500.., _)) => Err(()),
            _ => Ok(()),
        }
    };
    let is_followed = async || {
        let state = client.read::<RoleState>(Request::get(primary::PATH)).await;
        !state.is_ok_and(|state| state.waiting.contains(&state.datacenter))
    };
    let is_available = name.is_empty()
        || is_followed().await && wait_until(PRIMARY_WAIT, MODERATE, has_leader).await.is_ok();
    Ok(Primary { name, is_available })
}

/// Creates a token that is valid in all datacenters, because the page shows all of them. Without the primary
/// datacenter, only a local token is possible.
async fn create_token(
    client: &Client,
    flags: &Ui,
    user: Option<&str>,
    primary: &Primary,
) -> Result<Token, Failure> {
    let policy = match flags.read_only {
        true => read_only_policy(client, primary).await?,
        false => Builtin::GlobalManagement.id().to_string(),
    };
    let description = user.map_or_else(|| "lictor ui".into(), |user| format!("lictor ui, for {user}"));
    let body = json!({
        "Description": description,
        "Policies": [{"ID": policy}],
        "ExpirationTTL": duration_text(flags.ttl),
        "Local": !primary.is_available,
    });
    client
        .read(Request::put("/v1/acl/token").body(body.to_string()))
        .await
        .context("Error creating the token")
}

/// Returns the ID of the policy for `-read-only`, and creates it if it is missing.
async fn read_only_policy(client: &Client, primary: &Primary) -> Result<String, Failure> {
    let what = &format!("Error preparing the policy {READ_ONLY_POLICY}");
    // The copy in another datacenter may be outdated.
    let datacenter = if primary.is_available { primary.name.as_str() } else { "" };
    let request = Request::get(format!("/v1/acl/policy/name/{READ_ONLY_POLICY}")).with("dc", datacenter);
    let policy: Value = match if_found(client.read(request).await).context(what)? {
        Some(policy) => policy,
        None if !primary.is_available => {
            return Err(Failure::new(format!(
                "The policy {READ_ONLY_POLICY} cannot be created while the primary datacenter {} is unavailable. Sign in \
                 without -read-only, or paste an existing token into the page.",
                primary.name
            )));
        }
        None => {
            let description = "Written by `lictor ui -read-only`";
            let body =
                json!({"Name": READ_ONLY_POLICY, "Description": description, "Rules": READ_ONLY_RULES});
            client.read(Request::put("/v1/acl/policy").body(body.to_string())).await.context(what)?
        }
    };
    if value_text(&policy["Rules"]).trim() != READ_ONLY_RULES.trim() {
        return Err(Failure::new(format!(
            "The policy {READ_ONLY_POLICY} was changed, so it may permit more than reading. Rename it, or delete it with \
             `sudo lictor acl policy delete -name {READ_ONLY_POLICY}`."
        )));
    }
    Ok(value_text(&policy["ID"]))
}

/// Gives the token to the agent, as soon as that knows it.
async fn hand_over(client: &Client, token: &Token) -> Result<SignInCode, Failure> {
    let body = json!({"SecretID": token.secret}).to_string();
    let send = async || match client.read(Request::put("/v1/agent/sign-in").body(body.clone())).await {
        Err(ClientError::Status(409, _)) => {
            Err(Failure::new("This agent has not received the new token; see `lictor status`."))
        }
        result => Ok(result.context("Error creating the link")),
    };
    wait_until(COPY_WAIT, QUICK, send).await?
}

/// The destination of `ssh`.
struct Tunnel<'a> {
    user: Option<&'a str>,
    host: &'a str,
}

/// Returns the link to `path` at the agent, and how to reach it from another computer.
fn links(agent: &Url, path: &str, tunnel: &Tunnel) -> String {
    let link = format!("  {}{path}", agent.as_str().trim_end_matches('/'));
    // The certificate of an agent is not valid for the other end of a tunnel.
    let (Some(host), Some(port), "http") = (agent.host_str(), agent.port_or_known_default(), agent.scheme())
    else {
        return link;
    };
    // Only root can listen on a port below 1024.
    let local_port = if port < 1024 { 8500 } else { port };
    let quote = if host.starts_with('[') { "'" } else { "" };
    let user = tunnel.user.map(|user| format!("{user}@")).unwrap_or_default();
    let ssh = format!("  ssh -N -L {quote}{local_port}:{host}:{port}{quote} {user}{}", tunnel.host);
    let local_link = format!("  http://127.0.0.1:{local_port}{}{path}", agent.path().trim_end_matches('/'));
    match local_link == link {
        true => format!("{link}\n\nOn a laptop, start this first:\n\n{ssh}"),
        false => format!(
            "{link}\n\nOn a laptop, start this first, and open the link below it instead:\n\n{ssh}\n{local_link}"
        ),
    }
}

/// Returns whether a name means the same to a shell and to `ssh`.
fn is_plain_user_name(name: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-@".contains(letter);
    !name.starts_with('-') && name.chars().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the lines that a user copies.
    fn lines(agent: &str, user: Option<&str>) -> Vec<String> {
        let text = links(&agent.parse().unwrap(), "/ui/#code=1", &Tunnel { user, host: "10.0.0.1" });
        text.lines().filter_map(|line| line.strip_prefix("  ")).map(String::from).collect()
    }

    #[test]
    fn tunnel_leads_to_the_address_of_the_agent() {
        let local = "http://127.0.0.1:8500/ui/#code=1";
        assert_eq!(
            lines("http://127.0.0.1:8500", Some("ada")),
            [local, "ssh -N -L 8500:127.0.0.1:8500 ada@10.0.0.1"]
        );
        assert_eq!(
            lines("http://[::1]:8500", None),
            ["http://[::1]:8500/ui/#code=1", "ssh -N -L '8500:[::1]:8500' 10.0.0.1", local]
        );
        assert_eq!(
            lines("http://oak", None),
            ["http://oak/ui/#code=1", "ssh -N -L 8500:oak:80 10.0.0.1", local]
        );
        assert_eq!(lines("https://oak:8501", None), ["https://oak:8501/ui/#code=1"]);
    }

    #[test]
    fn only_plain_user_names_get_into_the_command() {
        assert!(["ada", "ada.l-2", "ada@example.com"].into_iter().all(is_plain_user_name));
        assert!(!["-v", "a b", "a;b", "$(id)", r"corp\ada"].into_iter().any(is_plain_user_name));
    }
}
