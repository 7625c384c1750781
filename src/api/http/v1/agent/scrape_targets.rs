//! `/v1/agent/metrics/targets`, which Consul does not have: the agents of this datacenter, in the format of
//! Prometheus' `http_sd_configs`.

use std::net::SocketAddr;

use crate::http::{
    agent::{Member, MemberStatus},
    request::Call,
    response::{Outcome, Reply},
    routing::{Enterprise, Requirement::ReadOwn, Route},
};
use lictor_catalog::acl::Resource;
use lictor_client::routes::{Role, ScrapeLabels, ScrapeTarget};

// Prometheus keeps its targets after an error, but drops them after an empty list. So a token without rights gets an error.
pub const ROUTES: &[Route] =
    &[Route::get("/v1/agent/metrics/targets", ReadOwn(Resource::Agent), |call| Box::pin(targets(call)))
        .rejects(Enterprise::None)];

async fn targets(call: Call) -> Outcome {
    let members = call.api.agent.members(false).unwrap_or_default();
    let visible = members.iter().filter(|member| call.may_list(Resource::Node, &*member.name));
    let target = |member: &Member| {
        let role = if tag(member, "role") == Some("consul") { Role::Server } else { Role::Client };
        let datacenter = call.api.datacenter().to_string();
        let labels = ScrapeLabels { node: member.name.to_string(), datacenter, role };
        Some(ScrapeTarget { targets: [https_address(member)?], labels })
    };
    Reply::serialized(&Vec::from_iter(visible.filter_map(target)))
}

/// Returns where a member serves HTTPS. A member that has left has no address. A failed one keeps it, so that Prometheus
/// reports it as down.
fn https_address(member: &Member) -> Option<SocketAddr> {
    let port = tag(member, "https_port")?.parse().ok()?;
    let gossip = member.gossip.filter(|_| member.status != MemberStatus::Left)?;
    Some(SocketAddr::new(gossip.ip(), port))
}

fn tag<'a>(member: &'a Member, name: &str) -> Option<&'a str> {
    member.tags.iter().find(|(key, _)| &**key == name).map(|(_, value)| &**value)
}
