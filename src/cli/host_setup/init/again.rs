//! `lictor init` on a host that is set up: checks that the host already is what the command asks for.

use super::{
    at_start,
    flags::Init,
    layout::{Layout, moved_primary},
    servers::{Servers, own_client},
    setup::{Origin, Setup},
};
use crate::output::{print_error, report};
use lictor_admission::InvitationLine;
use lictor_catalog::{HostRole, Invitation};
use lictor_client::Request;
use lictor_config::{Config, Flags, load};
use lictor_rpc::{HostResponse, HostValidity};

/// Why an invitation does not fit a host that is set up.
#[derive(Debug, thiserror::Error)]
pub enum Mismatch {
    #[error("this host is set up already as {own}, but the invitation is for {invited}. Nothing was changed")]
    Role { own: String, invited: String },
    #[error(
        "this host is set up already as {0}, but the invitation is from other servers, or from before `lictor rotate`. Nothing was changed"
    )]
    Servers(String),
    #[error("this host was removed from its datacenter. To join again, first run `lictor reset`")]
    Removed,
    #[error("{0}")]
    Files(String),
}

/// Checks that an invitation is for the role and the datacenter of this host. Its secret is not sent anywhere.
///
/// Only the servers know the role. If they have deleted the invitation, or do not respond, its authority and its
/// datacenter decide.
pub async fn check_invitation(
    layout: &Layout,
    config: &Config,
    line: &InvitationLine,
) -> Result<(), Mismatch> {
    let id = Invitation::id_of(line.secret);
    if layout.host().is_some_and(|host| host.invitation == id) {
        return Ok(());
    }
    let own = describe(config.server, &config.datacenter);
    // The stored servers do not include this host, which may be the only one.
    let agent = own_client(layout, config).map_err(Mismatch::Files)?;
    let peers = agent.read(Request::get("/v1/status/peers")).await.unwrap_or_default();
    let servers = Servers::new(config, &layout.data, peers).map_err(Mismatch::Files)?;
    if line.named_among(servers.authorities().map_err(Mismatch::Files)?).is_none() {
        return Err(Mismatch::Servers(own));
    }
    let invited = match servers.describe_invitation(id).await {
        Some(HostResponse::Invitation { role, datacenter }) => {
            describe(role != HostRole::Client, &datacenter)
        }
        Some(HostResponse::Validity(HostValidity::Removed)) => return Err(Mismatch::Removed),
        _ => {
            let contacted = line.server_name.split('.').nth(1).unwrap_or_default();
            // The first server of another datacenter contacts the one that was primary at the time of the invitation.
            let was_primary = *config.agent.mesh.primary_datacenter == *contacted
                || moved_primary(&layout.data).is_some_and(|name| name == contacted);
            let may_be_first = config.server && was_primary;
            if contacted == config.datacenter || may_be_first {
                print_error(format_args!(
                    "Warning: no server has confirmed the role in this invitation. This host stays {own}."
                ));
                return Ok(());
            }
            format!("a host of {contacted}")
        }
    };
    if invited == own { Ok(()) } else { Err(Mismatch::Role { own, invited }) }
}

/// Checks a host whose agent has joined by itself into `joined`, and returns its configuration. Nothing is repaired there.
pub async fn check_joined_agent(setup: &Setup, joined: &Layout) -> Result<Config, Mismatch> {
    let mut flags = Flags { paths: vec![setup.layout.config.display().to_string()], ..Flags::default() };
    at_start::add_join(&mut flags, joined);
    let config = load(&flags).map_err(|errors| Mismatch::Files(errors.to_string()))?;
    if let Origin::Invited(line) = &setup.origin {
        check_invitation(joined, &config, line).await?;
    }
    report(
        "This host is set up already, because its agent has joined by itself. `lictor dns install -apply` connects its resolver.",
    );
    Ok(config)
}

fn describe(is_server: bool, datacenter: &str) -> String {
    format!("{} of {datacenter}", if is_server { "a server" } else { "a client agent" })
}

/// Returns the flags that apply only to a new host, except those whose value this host has anyway.
pub fn ignored_flags(flags: &Init, config: &Config) -> Vec<&'static str> {
    let is_other =
        |flag: &Option<String>, own: &str| flag.as_ref().is_some_and(|name| !name.eq_ignore_ascii_case(own));
    let agent = &config.agent;
    let all = [
        ("-bind", flags.bind.is_some_and(|ip| ip != agent.pool.bind)),
        ("-advertise", flags.advertise.is_some_and(|ip| ip != config.advertise)),
        ("-advertise-wan", flags.advertise_wan.is_some_and(|ip| ip != config.advertise_wan)),
        ("-client", flags.client.is_some_and(|ip| agent.http_addrs.iter().all(|own| own.ip() != ip))),
        ("-node", is_other(&flags.node, &config.node_name)),
        ("-datacenter", is_other(&flags.datacenter, &config.datacenter)),
        ("-domain", is_other(&flags.domain, agent.reloadable.dns.domain.trim_end_matches('.'))),
        ("-no-https", flags.no_https && !agent.https_addrs.is_empty()),
        ("-restore", flags.restore.is_some()),
        ("-from-consul", !flags.from_consul.is_empty()),
    ];
    all.into_iter().filter_map(|(flag, is_ignored)| is_ignored.then_some(flag)).collect()
}
