//! Reads the registration of the proxy, from its agent or from a node of the catalog.

use serde::Deserialize;
use serde_json::Value;

use super::flags::Envoy;
use crate::{
    agent::log,
    client::Client,
    connect::proxy::{Lookup, find_registration, only_match},
    failure::{Failure, ResultExt},
    flags::is_set,
};
use lictor_catalog::{Proxy, ProxySettings};
use lictor_client::Request;
use lictor_config as config;

/// A proxy, with the central defaults merged in.
pub(super) struct Registered {
    pub id: String,
    /// The node of a proxy without an agent.
    pub node: Option<String>,
    pub datacenter: String,
    pub settings: ProxySettings,
}

/// A service or a node in a response.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Record {
    #[serde(rename = "ID")]
    id: String,
    kind: String,
    datacenter: String,
    proxy: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct NodeServices {
    node: Option<Record>,
    services: Option<Vec<Record>>,
}

/// Returns the proxy that the flags name. Before Envoy is started, this waits until its agent accepts the token.
pub(super) async fn find(client: &Client, lookup: &Lookup, flags: &Envoy) -> Result<Registered, Failure> {
    let node = flags.node_name.clone().filter(is_set);
    let record = match &node {
        Some(node) => of_node(client, lookup, node).await?,
        None => {
            if !flags.bootstrap {
                let log = config::Log { level: "warn".into(), json: false, file: None, syslog: None };
                log::start(&log).map_err(Failure::new)?;
            }
            let (_, response) = find_registration(client, lookup, !flags.bootstrap).await?;
            response.read().context("Error reading the registration of the proxy")?
        }
    };
    let Record { id, kind, datacenter, proxy } = record;
    if kind != "connect-proxy" {
        let advice = if kind.ends_with("-gateway") {
            "gateways are not supported"
        } else {
            "expected \"connect-proxy\""
        };
        return Err(Failure::new(format!(
            "The service {id:?} is not a proxy: its kind is {kind:?}; {advice}"
        )));
    }
    let settings = Proxy { json: proxy.to_string().into(), ..Proxy::default() }.settings();
    Ok(Registered {
        id,
        node,
        datacenter,
        settings: settings.context("Error reading the settings of the proxy")?,
    })
}

async fn of_node(client: &Client, lookup: &Lookup, name: &str) -> Result<Record, Failure> {
    let request = Request::get(format!("/v1/catalog/node-services/{name}")).with("merge-central-config", "");
    let found: Option<NodeServices> =
        client.read(request).await.context("Error reading the services of the node")?;
    let NodeServices { node: Some(node), services } = found.unwrap_or_default() else {
        return Err(Failure::new(format!("The catalog has no node {name:?}, or the token may not read it")));
    };
    let is_wanted = |service: &Record| match lookup {
        Lookup::Proxy(id) => service.id.eq_ignore_ascii_case(id),
        Lookup::SidecarFor(id) => {
            service.proxy["DestinationServiceID"].as_str().is_some_and(|it| it.eq_ignore_ascii_case(id))
        }
    };
    let matches =
        services.into_iter().flatten().filter(is_wanted).map(|service| (service.id.clone(), service));
    let (_, service) = only_match(lookup, matches.collect())?;
    Ok(Record { datacenter: node.datacenter, ..service })
}
