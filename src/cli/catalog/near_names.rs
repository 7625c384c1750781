//! Looks in the catalog for the service that a user has probably meant. Failed requests only leave the advice out.

use std::collections::BTreeMap;

use serde::{Deserialize, de::IgnoredAny};

use crate::{client::Client, output::print_error};
use lictor_catalog::suggest::nearest;
use lictor_client::Request;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Instance {
    node: String,
    #[serde(rename = "ServiceID")]
    id: String,
    service_name: String,
}

/// Maximum number of instances that a message names. Further ones are only counted.
const NAMED_MAX: usize = 5;

/// Warns of each name that no service has, if a service has a similar one.
pub async fn warn_of_typos(client: &Client, names: &[&str]) {
    warn(names, &service_names(client).await, None);
}

/// Warns of each name that no service has. It is silent if no service is visible, because the token may hide them all.
pub async fn warn_of_unknown(client: &Client, names: &[&str]) {
    let services = service_names(client).await;
    if services.iter().any(|service| service != "consul") {
        let advice = "check the name, unless the service comes later or your token may not read it";
        warn(names, &services, Some(advice));
    }
}

/// `otherwise` is the advice for a name that resembles none of the services.
fn warn(names: &[&str], services: &[String], otherwise: Option<&str>) {
    for name in names.iter().filter(|name| !services.iter().any(|service| service == *name)) {
        let near = nearest(name, services.iter().map(String::as_str));
        let question = near.map(|near| format!("did you mean {near}?"));
        if let Some(advice) = question.as_deref().or(otherwise) {
            print_error(format_args!("Warning: no service {name:?} is registered; {advice}"));
        }
    }
}

/// Says where the instances are that a user may have meant by an ID that the agent of `own_node` does not have.
pub async fn locate(client: &Client, own_node: &str, id: &str) -> Option<String> {
    let service = service_of(client, id).await?;
    let request = Request::get(format!("/v1/catalog/service/{service}"));
    let mut instances: Vec<Instance> = client.read(request).await.ok()?;
    let is_here = |instance: &Instance| instance.node.eq_ignore_ascii_case(own_node);
    instances.sort_by_key(|instance| (!instance.id.eq_ignore_ascii_case(id), !is_here(instance)));
    let first = instances.first()?;
    let advice = match is_here(first) {
        true if first.id.eq_ignore_ascii_case(id) => return None,
        true => "Pass the ID of an instance",
        false => "Run this on the host of the instance, or with -external if that has no agent",
    };
    let named = instances.iter().take(NAMED_MAX);
    let mut named = Vec::from_iter(named.map(|instance| format!("{} on {}", instance.id, instance.node)));
    if instances.len() > NAMED_MAX {
        named.push(format!("and {} more", instances.len() - NAMED_MAX));
    }
    Some(format!("This host is {own_node}. Instances of {service}: {}. {advice}.", named.join(", ")))
}

/// Returns the service of an instance. The API finds an ID only through its checks, so otherwise the names decide.
async fn service_of(client: &Client, id: &str) -> Option<String> {
    let services = service_names(client).await;
    let request = Request::get("/v1/health/state/any").with("filter", format!("ServiceID == {id:?}"));
    let mut checked: Vec<Instance> = client.read(request).await.unwrap_or_default();
    if let Some(instance) = checked.pop() {
        return Some(instance.service_name);
    }
    let names = services.iter().map(String::as_str);
    let contained = names.clone().filter(|name| id.contains(name)).max_by_key(|name| name.len());
    contained.or_else(|| nearest(id, names)).map(String::from)
}

pub async fn service_names(client: &Client) -> Vec<String> {
    client.omit_hidden_warning();
    let services = client.read::<BTreeMap<String, IgnoredAny>>(Request::get("/v1/catalog/services")).await;
    services.unwrap_or_default().into_keys().collect()
}
