//! Lets commands take the DNS name of a service instead of its name.

use crate::client::Client;
use lictor_client::Request;
use lictor_dns::{ExplainedQuery, Explanation};

/// Replaces a name such as `web.service.dc2.consul` by that of its service, and selects its datacenter unless a flag has.
/// Returns the tags in the name.
pub async fn resolve(client: &mut Client, name: &mut Option<String>) -> Vec<String> {
    let is_for_dns =
        |name: &&mut String| [".service.", ".connect."].iter().any(|kind| name.to_lowercase().contains(kind));
    let Some(name) = name.as_mut().filter(is_for_dns) else { return Vec::new() };
    let request = Request::get("/v1/agent/explain").with("name", ExplainedQuery::host_in(name));
    let found: Explanation = client.read(request).await.unwrap_or_default();
    if !found.service.is_empty() {
        *name = found.service;
        client.prefer_datacenter(Some(found.datacenter));
    }
    found.tags
}
