//! The listeners of a proxy, and how they follow from its registration.

use std::{net::IpAddr, time::Duration};

use serde::Deserialize;
use serde_json::Value;

use super::socket::Address;
use lictor_catalog::{Proxy, ProxySettings, syntax::decode::setting};

#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// Name of the service whose identity the proxy has.
    pub service: String,
    pub listeners: Vec<Listener>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Listener {
    Inbound(Inbound),
    Outbound(Outbound),
}

/// The listener for connections from the mesh.
#[derive(Clone, Debug, PartialEq)]
pub struct Inbound {
    pub listen: Address,
    /// Address of the service. `None` if it only opens connections.
    pub service: Option<Address>,
    pub handshake_timeout: Duration,
    pub connect_timeout: Duration,
    /// Maximum number of open connections. Further ones are reset.
    pub connections_max: usize,
}

/// The listener at which the application reaches an upstream.
#[derive(Clone, Debug, PartialEq)]
pub struct Outbound {
    pub listen: Address,
    /// Name of a service or a prepared query.
    pub name: String,
    pub is_query: bool,
    /// Empty for the datacenter of the agent.
    pub datacenter: String,
    /// Replaces the timeout of the service's resolver.
    pub connect_timeout: Option<Duration>,
    /// Maximum number of open connections. Further ones are reset.
    pub connections_max: usize,
}

/// A service in the response of the agent.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Registered {
    kind: String,
    address: String,
    port: u16,
    socket_path: String,
    proxy: Value,
}

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const LOCAL_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum of all timeouts in a registration. Longer ones are shortened.
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

impl Settings {
    /// Reads the response of `/v1/agent/service/:id`. Upstreams that this proxy cannot offer are logged and left out.
    ///
    /// # Errors
    /// If the service is not a proxy.
    pub fn parse(body: &[u8]) -> Result<Settings, String> {
        let registered: Registered = serde_json::from_slice(body).map_err(|error| error.to_string())?;
        if registered.kind != "connect-proxy" {
            return Err(format!("its kind is {:?}; expected \"connect-proxy\"", registered.kind));
        }
        let proxy = Proxy { json: registered.proxy.to_string().into(), ..Proxy::default() };
        let proxy = proxy.settings().map_err(|error| error.to_string())?;
        let mut listeners = vec![Listener::Inbound(inbound(&registered, &proxy))];
        for upstream in proxy.upstreams {
            let (name, config) = (upstream.destination_name, &upstream.config.0);
            let listen = match (upstream.local_bind_socket_path, upstream.local_bind_port) {
                (path, _) if !path.is_empty() => {
                    let mode = u32::from_str_radix(&upstream.local_bind_socket_mode, 8).ok();
                    Address::Unix(path.into(), mode)
                }
                (_, port @ 1..) => Address::local(&upstream.local_bind_address, port),
                _ => {
                    tracing::warn!(
                        upstream = name,
                        "An upstream is ignored, because it has no local_bind_port"
                    );
                    continue;
                }
            };
            if !upstream.destination_peer.is_empty() {
                tracing::warn!(upstream = name, "An upstream is ignored, because peering is not supported");
                continue;
            }
            listeners.push(Listener::Outbound(Outbound {
                is_query: upstream.destination_type == "prepared_query",
                datacenter: upstream.datacenter,
                connect_timeout: milliseconds(setting(config, "connect_timeout_ms")),
                connections_max: limit(setting(setting(config, "limits"), "max_connections")),
                ..Outbound::new(&name, listen)
            }));
        }
        Ok(Settings { service: proxy.destination_service_name, listeners })
    }
}

impl Inbound {
    pub fn new(listen: Address, service: Option<Address>) -> Inbound {
        let (handshake_timeout, connect_timeout) = (HANDSHAKE_TIMEOUT, LOCAL_CONNECT_TIMEOUT);
        Inbound { listen, service, handshake_timeout, connect_timeout, connections_max: usize::MAX }
    }
}

impl Outbound {
    pub fn new(name: &str, listen: Address) -> Outbound {
        let (name, datacenter) = (name.into(), String::new());
        Outbound {
            listen,
            name,
            is_query: false,
            datacenter,
            connect_timeout: None,
            connections_max: usize::MAX,
        }
    }
}

fn inbound(registered: &Registered, proxy: &ProxySettings) -> Inbound {
    let config = &proxy.config.0;
    let port =
        number(setting(config, "bind_port")).and_then(|port| port.try_into().ok()).unwrap_or(registered.port);
    let listen = match (setting(config, "bind_address").as_str(), registered.address.parse::<IpAddr>()) {
        _ if port == 0 => Address::Unix(registered.socket_path.clone().into(), None),
        (Some(host), _) => Address::Tcp(host.into(), port),
        (None, Ok(ip)) => Address::Advertised((ip, port).into()),
        (None, Err(_)) => Address::Tcp(String::new(), port),
    };
    let service = match (&*proxy.local_service_socket_path, proxy.local_service_port) {
        ("", 0) => None,
        ("", port) => Some(Address::local(&proxy.local_service_address, port)),
        (path, _) => Some(Address::Unix(path.into(), None)),
    };
    Inbound {
        listen,
        service,
        handshake_timeout: milliseconds(setting(config, "handshake_timeout_ms")).unwrap_or(HANDSHAKE_TIMEOUT),
        connect_timeout: milliseconds(setting(config, "local_connect_timeout_ms"))
            .unwrap_or(LOCAL_CONNECT_TIMEOUT),
        connections_max: limit(setting(config, "max_inbound_connections")),
    }
}

/// Returns a positive number, which may be written as a text.
fn number(value: &Value) -> Option<u64> {
    let number = value.as_f64().or_else(|| value.as_str()?.parse().ok())?;
    (number >= 1.0).then_some(number as u64)
}

fn milliseconds(value: &Value) -> Option<Duration> {
    number(value).map(|number| Duration::from_millis(number).min(TIMEOUT_MAX))
}

fn limit(value: &Value) -> usize {
    number(value).and_then(|number| number.try_into().ok()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registration_decides_the_listeners() {
        let body = r#"{"Kind":"connect-proxy","Port":21000,"Address":"web.example","Proxy":{
            "DestinationServiceName":"web","LocalServiceSocketPath":"/run/web","Config":{"max_inbound_connections":"7"},
            "Upstreams":[
                {"DestinationName":"db","LocalBindPort":1,"Config":{"connect_timeout_ms":9,"limits":{"max_connections":2}}},
                {"DestinationName":"near","DestinationType":"prepared_query","LocalBindSocketPath":"/run/near",
                 "LocalBindSocketMode":"0660"},
                {"DestinationName":"without-port"},
                {"DestinationName":"far","DestinationPeer":"partner","LocalBindPort":2}]}}"#;
        let own =
            Inbound::new(Address::Tcp(String::new(), 21000), Some(Address::Unix("/run/web".into(), None)));
        let db = Outbound::new("db", Address::local("", 1));
        let near = Outbound::new("near", Address::Unix("/run/near".into(), Some(0o660)));
        let listeners = vec![
            Listener::Inbound(Inbound { connections_max: 7, ..own }),
            Listener::Outbound(Outbound {
                connect_timeout: Some(Duration::from_millis(9)),
                connections_max: 2,
                ..db
            }),
            Listener::Outbound(Outbound { is_query: true, ..near }),
        ];
        assert_eq!(Settings::parse(body.as_bytes()), Ok(Settings { service: "web".into(), listeners }));
        assert_eq!(Settings::parse(b"{}").unwrap_err(), r#"its kind is ""; expected "connect-proxy""#);
    }
}
