//! `lictor grpc bootstrap`: prints the configuration with which gRPC libraries resolve `xds:///` names through an agent.

use std::{
    net::{IpAddr, SocketAddr},
    path,
    time::Duration,
};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{
    client::{Client, TlsFlags, WithAgent},
    connect::envoy::{
        flags::flag_or_variable,
        grpc::{Address, parse_list},
    },
    failure::{Failure, Outcome},
    output::print,
};
use lictor_client::{ClientError, Request};
use lictor_io::net::{Stream, reachable_address};

#[derive(Subcommand)]
pub enum Grpc {
    /// Prints the configuration with which gRPC clients resolve names such as xds:///web.service.consul
    #[command(after_help = "Example: lictor grpc bootstrap -grpc-addr 172.17.0.1:8502")]
    Bootstrap(WithAgent<Bootstrap>),
}

#[derive(Args)]
pub struct Bootstrap {
    /// gRPC port of the agent, as the client reaches it: HOST:PORT, https://HOST:PORT or unix:///PATH; further agents
    /// follow after commas (default $CONSUL_GRPC_ADDR, or the port that the agent reports)
    #[arg(long, value_name = "ADDRESS")]
    grpc_addr: Option<String>,
    /// file with the certificate authorities for that port, which turns TLS on (default $CONSUL_GRPC_CACERT)
    #[arg(long, value_name = "FILE")]
    grpc_ca_file: Option<String>,
}

const USUAL_PORT: u16 = 8502;
/// How long the agent may take to report its ports, and to accept a connection.
const DEADLINE: Duration = Duration::from_secs(5);
const OPEN_THE_PORT: &str = "add `ports { grpc = 8502 }` to its configuration, and restart it";

impl Grpc {
    pub fn run(self) -> Outcome {
        let Grpc::Bootstrap(command) = self;
        let tls = command.tls_flags();
        command.run(async |client, flags| print(bootstrap(&client, flags, tls).await.map_err(Failure::new)?))
    }
}

async fn bootstrap(client: &Client, flags: Bootstrap, http: TlsFlags) -> Result<Value, String> {
    let authorities = flag_or_variable(&flags.grpc_ca_file, "CONSUL_GRPC_CACERT");
    let (addresses, uses_tls) = match flag_or_variable(&flags.grpc_addr, "CONSUL_GRPC_ADDR") {
        Some(list) => parse_list(&list, authorities.is_some())?,
        None => {
            let (address, uses_tls) = ask_agent(client, authorities.is_some()).await?;
            (vec![address], uses_tls)
        }
    };
    let credentials = match uses_tls {
        true => tls_credentials(authorities, &http)?,
        false => json!({"type": "insecure"}),
    };
    let server = |address: Address| {
        let uri = match address {
            Address::Tcp(host, port) if host.contains(':') => format!("[{host}]:{port}"),
            Address::Tcp(host, port) => format!("{host}:{port}"),
            Address::Unix(path) => format!("unix:{path}"),
        };
        json!({"server_uri": uri, "channel_creds": [credentials], "server_features": ["xds_v3"]})
    };
    // Node's library rejects a node without a locality. The agent does not read it.
    let node = json!({"id": "grpc-client", "locality": {}});
    Ok(json!({"xds_servers": addresses.into_iter().map(server).collect::<Value>(), "node": node}))
}

/// Returns the gRPC address of the agent, and whether it uses TLS.
async fn ask_agent(client: &Client, wants_tls: bool) -> Result<(Address, bool), String> {
    let host = client.host().unwrap_or("127.0.0.1").trim_matches(['[', ']']);
    match client.read::<Value>(Request::get("/v1/agent/self").deadline(DEADLINE).expect_refusal()).await {
        Ok(info) => choose_address(&info["DebugConfig"], host, wants_tls),
        // A gRPC client needs no token, so its user often has none.
        Err(ClientError::Status(403, _)) => {
            let ip = host.replace("localhost", "127.0.0.1").parse().ok().filter(|_| !wants_tls);
            let connected = async { Stream::connect(SocketAddr::new(ip?, USUAL_PORT)).await.ok() };
            match timeout(DEADLINE, connected).await {
                Ok(Some(_)) => Ok((Address::Tcp(host.into(), USUAL_PORT), false)),
                _ => {
                    client.show_token_hint();
                    Err(format!(
                        "Cannot find the gRPC port of the agent, because the token lacks agent:read. If the agent has such a port, name it with -grpc-addr; otherwise {OPEN_THE_PORT}"
                    ))
                }
            }
        }
        Err(error) => Err(format!("Error asking the agent for its gRPC port: {error}")),
    }
}

/// Chooses one of the listeners in the agent's description of itself. `host` is that of its HTTP API.
fn choose_address(config: &Value, host: &str, wants_tls: bool) -> Result<(Address, bool), String> {
    let is_local = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    let urls = |key: &str| config[key].as_array().into_iter().flatten().filter_map(Value::as_str);
    let address = |url: &str| {
        if let Some(path) = url.strip_prefix("unix://") {
            return is_local.then(|| Address::Unix(path.into()));
        }
        let listener: SocketAddr = url.strip_prefix("tcp://")?.parse().ok()?;
        match is_local {
            true => Some(Address::Tcp(reachable_address(listener).ip().to_string(), listener.port())),
            // The certificate of the agent may have only this name.
            false => (!listener.ip().is_loopback()).then(|| Address::Tcp(host.into(), listener.port())),
        }
    };
    let plain = urls("GRPCAddrs").find_map(address).filter(|_| !wants_tls);
    let tls = urls("GRPCTLSAddrs").find_map(address);
    plain.map(|it| (it, false)).or(tls.map(|it| (it, true))).ok_or_else(|| {
        match urls("GRPCTLSAddrs").chain(urls("GRPCAddrs").filter(|_| !wants_tls)).next() {
            Some(url) => format!(
                "The agent listens for gRPC only at {url}, which this host cannot reach; use an agent on this host, or change addresses.grpc"
            ),
            None if wants_tls => {
                "The agent has no gRPC port with TLS; set ports.grpc_tls and a certificate, or leave out -grpc-ca-file".into()
            }
            None => format!("The agent has no gRPC port; {OPEN_THE_PORT}"),
        }
    })
}

/// Returns credentials with the paths of the files, which the client reads itself.
fn tls_credentials(authorities: Option<String>, http: &TlsFlags) -> Result<Value, String> {
    let authorities = authorities.or_else(|| flag_or_variable(&http.ca_file, "CONSUL_CACERT")).ok_or_else(|| {
        format!("The gRPC port of the agent uses TLS; name its authority with -grpc-ca-file, or {OPEN_THE_PORT}")
    })?;
    let identity = flag_or_variable(&http.client_cert, "CONSUL_CLIENT_CERT")
        .zip(flag_or_variable(&http.client_key, "CONSUL_CLIENT_KEY"))
        .map(|(certificate, key)| [("certificate_file", certificate), ("private_key_file", key)]);
    let mut config = json!({});
    for (key, file) in
        [("ca_certificate_file", authorities)].into_iter().chain(identity.into_iter().flatten())
    {
        let absolute = path::absolute(&file).map_err(|error| format!("Cannot find {file}: {error}"))?;
        config[key] = absolute.to_string_lossy().into();
    }
    Ok(json!({"type": "tls", "config": config}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_is_one_that_this_host_reaches() {
        for (plain, tls, host, wants_tls, expected) in [
            ("tcp://0.0.0.0:1", "tcp://0.0.0.0:2", "localhost", false, r#"Tcp("127.0.0.1", 1), false"#),
            ("tcp://0.0.0.0:1", "tcp://0.0.0.0:2", "a.example", true, r#"Tcp("a.example", 2), true"#),
            ("tcp://127.0.0.1:1", "tcp://10.0.0.1:2", "10.0.0.1", false, r#"Tcp("10.0.0.1", 2), true"#),
            ("unix:///run/grpc", "", "::1", false, r#"Unix("/run/grpc"), false"#),
            ("tcp://127.0.0.1:1", "", "10.0.0.1", false, "only at tcp://127.0.0.1:1, which this host cannot"),
            ("tcp://127.0.0.1:1", "", "127.0.0.1", true, "no gRPC port with TLS"),
            ("", "", "127.0.0.1", false, "add `ports { grpc = 8502 }`"),
        ] {
            let list = |url: &'static str| url.split_whitespace().collect::<Vec<_>>();
            let config = json!({"GRPCAddrs": list(plain), "GRPCTLSAddrs": list(tls)});
            let found = format!("{:?}", choose_address(&config, host, wants_tls));
            assert!(found.contains(expected), "{found}; expected {expected}");
        }
    }
}
