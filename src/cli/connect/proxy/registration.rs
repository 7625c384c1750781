//! Reads the registration of the proxy from the agent, or writes it there.

use std::{collections::BTreeMap, convert::Infallible, future::pending, net::IpAddr, time::Duration};

use serde_json::{Value, json};
use tokio::{sync::watch, time::sleep};

use super::{
    follow::{self, RETRY, WAIT},
    settings::Settings,
    socket::Address,
};
use crate::{
    catalog::watch::{agent_service, content_hash},
    client::{Client, variable},
    failure::{Failure, ResultExt},
};
use lictor_check::{SIDECAR_CHECK, SIDECAR_SUFFIX};
use lictor_client::{ClientError, Request, Response, if_found};
use lictor_io::net::reachable_address;

/// How the registration of the proxy is found.
pub enum Lookup {
    /// By its own ID.
    Proxy(String),
    /// By the ID of its service.
    SidecarFor(String),
}

/// The registration of a proxy whose settings are flags.
#[derive(Clone)]
pub struct Registration {
    pub id: String,
    body: String,
}

/// Interval at which the proxy checks that the agent still has its registration.
const KEEP_INTERVAL: Duration = Duration::from_secs(10);
/// How long a stopping proxy waits for the agent.
const DEREGISTER_LIMIT: Duration = Duration::from_secs(5);

impl Lookup {
    /// Returns the lookup that the environment variables select.
    pub fn from_variables() -> Option<Lookup> {
        let proxy = variable("CONNECT_PROXY_ID").map(Lookup::Proxy);
        proxy.or_else(|| variable("CONNECT_SIDECAR_FOR").map(Lookup::SidecarFor))
    }
}

/// Returns the ID and the settings of a registered proxy. Waits for the agent, because both may start at the same time.
/// An agent that has not found a server yet rejects the token, so that is retried, too.
///
/// # Errors
/// If the agent has no such proxy.
pub async fn find(client: &Client, lookup: &Lookup) -> Result<(String, Settings), Failure> {
    let (id, response) = find_registration(client, lookup, true).await?;
    let settings = Settings::parse(&response.body).context(&format!("The service {id:?} is not a proxy"))?;
    Ok((id, settings))
}

/// Like [`find`], but returns the response of the agent. It waits for the agent only if `waits` is set.
pub async fn find_registration(
    client: &Client,
    lookup: &Lookup,
    waits: bool,
) -> Result<(String, Response), Failure> {
    let (mut failures, mut logged) = (0, String::new());
    let found = loop {
        match read(client, lookup).await {
            Err(error @ (ClientError::Failed(_) | ClientError::Status(403 | 429 | 500.., _))) if waits => {
                if logged != error.to_string() {
                    logged = error.to_string();
                    tracing::warn!(%error, "Failed to read the registration of the proxy; retrying");
                }
                sleep(RETRY.pause(failures)).await;
                failures = failures.saturating_add(1);
            }
            result => break result.context("Error reading the registration of the proxy")?,
        }
    };
    only_match(lookup, found)
}

/// Returns the one registration that a lookup has found, with its ID.
///
/// # Errors
/// If there are none or several.
pub fn only_match<T>(lookup: &Lookup, mut found: Vec<(String, T)>) -> Result<(String, T), Failure> {
    Err(Failure::new(match (lookup, found.len()) {
        (_, 1) => return Ok(found.remove(0)),
        (Lookup::Proxy(id), _) => format!("No proxy registered with the ID {id}"),
        (Lookup::SidecarFor(id), 0) => format!(
            "No sidecar proxy registered for {id}; expected the ID of an instance of this agent that has connect {{ sidecar_service {{}} }}"
        ),
        (Lookup::SidecarFor(id), _) => {
            let ids = found.iter().map(|(id, _)| &**id).collect::<Vec<_>>().join(", ");
            format!("More than one sidecar proxy registered for {id}; use -proxy-id with one of: {ids}")
        }
    }))
}

/// Returns the registrations that match, each with its ID.
async fn read(client: &Client, lookup: &Lookup) -> Result<Vec<(String, Response)>, ClientError> {
    let by_id = async |id: String| if_found(client.ok(agent_service(&id, 0, WAIT)).await.map(|it| (id, it)));
    let service = match lookup {
        Lookup::Proxy(id) => return Ok(Vec::from_iter(by_id(id.clone()).await?)),
        Lookup::SidecarFor(service) => service,
    };
    // An agent that has started without servers lists no services, but returns this one.
    if let Some(sidecar) = by_id(format!("{service}{SIDECAR_SUFFIX}")).await? {
        return Ok(vec![sidecar]);
    }
    let services: BTreeMap<String, Value> = client.read(Request::get("/v1/agent/services")).await?;
    let mut found = Vec::new();
    for (id, registered) in services {
        let destination = registered["Proxy"]["DestinationServiceID"].as_str();
        if destination.is_some_and(|destination| destination.eq_ignore_ascii_case(service)) {
            found.extend(by_id(id).await?);
        }
    }
    Ok(found)
}

/// Publishes each change of a registered proxy. If it is deregistered, its last settings stay.
pub async fn follow(client: &Client, id: &str, settings: &watch::Sender<Settings>) -> Infallible {
    let last_hash = std::cell::Cell::new(0);
    let receive = |result: Result<Response, ClientError>| {
        let response = result?;
        let hash = content_hash(&response)?;
        if hash != last_hash.get() {
            settings.send_replace(Settings::parse(&response.body).map_err(ClientError::Failed)?);
            last_hash.set(hash);
        }
        Ok(hash)
    };
    follow::follow(client, "the registration of the proxy", &|hash| agent_service(id, hash, WAIT), &receive)
        .await
}

impl Registration {
    /// Returns the registration of a proxy that listens at `host` and `port`. `suffix` is appended to its ID.
    pub fn new(service: &str, suffix: Option<&str>, host: &str, port: u16) -> Registration {
        let name = format!("{service}-proxy");
        let id = suffix.map_or(name.clone(), |suffix| format!("{name}-{suffix}"));
        let (address, probed) = match host.parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() => ("", reachable_address((ip, port).into()).to_string()),
            _ => (host, Address::local(host, port).to_string()),
        };
        let body = json!({
            "Kind": "connect-proxy",
            "ID": id,
            "Name": name,
            "Address": address,
            "Port": port,
            "Proxy": { "DestinationServiceName": service },
            "Check": { "Name": SIDECAR_CHECK, "TCP": probed, "Interval": "10s" },
        });
        Registration { id, body: body.to_string() }
    }

    pub async fn register(&self, client: &Client) -> Result<(), ClientError> {
        client.ok(Request::put("/v1/agent/service/register").body(self.body.clone())).await.map(drop)
    }

    /// Registers the proxy again whenever the agent has lost it. Does nothing without a registration.
    pub async fn keep(registration: Option<&Registration>, client: &Client) -> Infallible {
        let Some(registration) = registration else { pending::<!>().await };
        loop {
            sleep(KEEP_INTERVAL).await;
            let found = client.ok(agent_service(&registration.id, 0, WAIT)).await;
            if matches!(found, Err(ClientError::Status(404, _)))
                && let Err(error) = registration.register(client).await
            {
                tracing::warn!(%error, "Failed to register the proxy again; retrying");
            }
        }
    }

    pub async fn deregister(&self, client: &Client) {
        let request = Request::put(format!("/v1/agent/service/deregister/{}", self.id));
        if let Err(error) = client.ok(request.deadline(DEREGISTER_LIMIT)).await {
            tracing::warn!(%error, "Failed to deregister the proxy");
        }
    }
}
