//! The part of `lictor explain` that lists the hosts which look a service up.

use std::time::Duration;

use crate::{client::Client, output::table};
use lictor_client::{
    Request,
    routes::{NameOutage, ServiceUsers, Time},
};
use lictor_dns::Explanation;

/// Timeout of the request. After it, the explanation lacks the users.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of hosts in the text. Further ones are only counted.
const HOSTS_SHOWN: usize = 20;

/// Returns `None` if the name is not that of a service, or if no server knows its users.
pub async fn read(client: &Client, explanation: &Explanation) -> Option<ServiceUsers> {
    if explanation.service.is_empty() {
        return None;
    }
    let request = Request::get(format!("/v1/health/users/{}", explanation.service));
    let request = request.with("service-dc", &explanation.datacenter).deadline(TIMEOUT);
    let users: ServiceUsers = client.read(request).await.ok()?;
    // A mistyped name needs no list.
    (users.total > 0 || explanation.instances_total > 0).then_some(users)
}

/// Describes the names of a service that hosts keep looking up without an answer. An error only leaves them out.
pub async fn lost_names(client: &Client, service: &str) -> Vec<String> {
    let outages: Vec<NameOutage> =
        client.read(Request::get("/v1/health/names").deadline(TIMEOUT)).await.unwrap_or_default();
    let of_service = outages.into_iter().filter(|outage| outage.service.eq_ignore_ascii_case(service));
    of_service.map(|outage| outage.reason).collect()
}

/// Adds the key `Users` to an explanation in JSON, and keeps the order of the other keys.
pub fn add_to_json(explanation: &[u8], users: Option<ServiceUsers>) -> Vec<u8> {
    let users = users.and_then(|users| serde_json::to_vec(&users).ok());
    match (explanation.trim_ascii_end().strip_suffix(b"}"), users) {
        (Some(keys), Some(users)) => [keys, br#","Users":"#, &users, b"}"].concat(),
        _ => explanation.to_vec(),
    }
}

pub fn text(users: &ServiceUsers) -> String {
    let now = Time::now();
    let since = users.since.short(now);
    if users.hosts.is_empty() {
        return format!(
            "No host that you may read has looked this service up since {since} UTC.\n{}",
            users.unseen
        );
    }
    let mut rows = vec!["Used by\tLast lookup (UTC)\tNames".to_string()];
    for host in users.hosts.iter().take(HOSTS_SHOWN) {
        rows.push(format!("{}\t{}\t{}", host.node, host.last_lookup.short(now), host.names.join(", ")));
    }
    let mut text = table(&rows);
    if users.total > HOSTS_SHOWN {
        text += &format!("\n{HOSTS_SHOWN} of {} hosts are shown; -format=json has more.", users.total);
    }
    format!("{text}\nLookups are counted since {since} UTC.\n{}", users.unseen)
}
