//! Decides how Envoy reaches the gRPC port of its agent, or those of the servers.

use std::{fs, path::Path, time::Duration};

use serde_json::Value;

use super::flags::{Envoy, flag_or_variable};
use crate::client::{Client, TlsFlags};
use lictor_client::Request;
use lictor_io::{net::reason, plain_text::read_small_text};

pub(super) struct Grpc {
    pub addresses: Vec<Address>,
    pub tls: Option<Tls>,
}

#[derive(Debug, PartialEq)]
pub enum Address {
    /// An IP address or a host name, and a port.
    Tcp(String, u16),
    Unix(String),
}

pub(super) struct Tls {
    /// The certificates of the authorities, as PEM.
    pub authorities: String,
    /// The host names and IP addresses, one of which the certificate of the agent must have. Empty for a Unix socket.
    pub names: Vec<String>,
    /// Paths of Envoy's certificate and of its key.
    pub identity: Option<(String, String)>,
}

const PLAIN_PORT: u16 = 8502;
const TLS_PORT: u16 = 8503;
/// How long the agent may take to report its ports. After that, the usual port is used.
const PORTS_DEADLINE: Duration = Duration::from_secs(3);

impl Grpc {
    /// Reads the flags and their files, and asks the agent for its ports if no flag has the address.
    ///
    /// # Errors
    /// Returns which flag or file is wrong or missing.
    pub async fn new(client: &Client, flags: &Envoy, http: TlsFlags) -> Result<Grpc, String> {
        let own = flag_or_variable(&flags.grpc_ca_file, "CONSUL_GRPC_CACERT")
            .or_else(|| flag_or_variable(&flags.grpc_ca_path, "CONSUL_GRPC_CAPATH"));
        let authorities = own
            .clone()
            .or_else(|| flag_or_variable(&http.ca_file, "CONSUL_CACERT"))
            .or_else(|| flag_or_variable(&http.ca_path, "CONSUL_CAPATH"));
        let (addresses, uses_tls) = match flag_or_variable(&flags.grpc_addr, "CONSUL_GRPC_ADDR") {
            Some(list) => parse_list(&list, own.is_some())?,
            None => {
                let info = client.read(Request::get("/v1/agent/self").deadline(PORTS_DEADLINE)).await;
                let (port, uses_tls) = choose_port(info.ok(), authorities.is_some())?;
                (vec![Address::tcp(client.host().unwrap_or("localhost"), port)], uses_tls)
            }
        };
        if !uses_tls {
            return Ok(Grpc { addresses, tls: None });
        }
        let authorities =
            authorities.ok_or("The gRPC port uses TLS; name the agent's authority with -grpc-ca-file")?;
        let hosts = addresses
            .iter()
            .filter_map(|it| if let Address::Tcp(host, _) = it { Some(host.clone()) } else { None });
        let name = flag_or_variable(&http.tls_server_name, "CONSUL_TLS_SERVER_NAME");
        let identity = flag_or_variable(&http.client_cert, "CONSUL_CLIENT_CERT")
            .zip(flag_or_variable(&http.client_key, "CONSUL_CLIENT_KEY"));
        let tls = Tls {
            authorities: read_authorities(Path::new(&authorities))?,
            names: name.map_or_else(|| hosts.collect(), |name| vec![name]),
            // A printed configuration is often for a container, which must not get the key of the program that starts it.
            identity: identity.filter(|_| !flags.bootstrap),
        };
        Ok(Grpc { addresses, tls: Some(tls) })
    }
}

impl Address {
    fn tcp(host: &str, port: u16) -> Address {
        Address::Tcp(host.trim_matches(['[', ']']).into(), port)
    }
}

/// Parses the value of `-grpc-addr`, and returns whether it uses TLS. Without a scheme, it does if `has_authority` is set
/// or if it has the usual port for TLS.
pub fn parse_list(list: &str, has_authority: bool) -> Result<(Vec<Address>, bool), String> {
    let parse = |text: &str| {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        if scheme == "unix" && !rest.is_empty() && !list.contains(',') {
            return Some((Address::Unix(rest.into()), has_authority));
        }
        let (host, port) =
            rest.trim_end_matches('/').rsplit_once(':').filter(|(host, _)| !host.is_empty())?;
        let port = port.parse().ok().filter(|port| *port > 0)?;
        let uses_tls = match scheme {
            "" => has_authority || port == TLS_PORT,
            "http" | "https" => scheme == "https",
            _ => return None,
        };
        Some((Address::tcp(host, port), uses_tls))
    };
    let parsed: Option<(Vec<Address>, Vec<bool>)> = list.split(',').map(|text| parse(text.trim())).collect();
    match parsed {
        Some((addresses, tls)) if tls.iter().all(|it| *it == tls[0]) => Ok((addresses, tls[0])),
        Some(_) => Err(format!("-grpc-addr: found {list:?}; expected TLS for all addresses or for none")),
        None => {
            Err(format!("-grpc-addr: found {list:?}; expected HOST:PORT, https://HOST:PORT or unix:///PATH"))
        }
    }
}

/// Returns the port of an agent, and whether it uses TLS. It does if there is a choice and an authority is known. `info`
/// is the agent's description of itself, which not every token may read.
fn choose_port(info: Option<Value>, has_authority: bool) -> Result<(u16, bool), String> {
    let port = |key: &str, usual: u16| match &info {
        Some(info) => {
            info["DebugConfig"][key].as_u64().and_then(|port| port.try_into().ok()).filter(|port| *port > 0)
        }
        None => Some(usual),
    };
    match (port("GRPCPort", PLAIN_PORT), port("GRPCTLSPort", TLS_PORT)) {
        (_, Some(port)) if has_authority => Ok((port, true)),
        (Some(port), _) => Ok((port, false)),
        (None, Some(port)) => Ok((port, true)),
        (None, None) => {
            Err("The agent has no gRPC port, which Envoy needs; start it with -grpc-port=8502".into())
        }
    }
}

/// Returns the certificates in a file, or in the files of a directory. Anything else in them, such as a key, is left out.
fn read_authorities(path: &Path) -> Result<String, String> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let mut files = match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file()).collect(),
        Err(_) => vec![path.to_path_buf()],
    };
    files.sort();
    let mut certificates = String::new();
    for file in files {
        let text = fs::File::open(&file).and_then(|mut file| read_small_text(&mut file));
        let text = text.map_err(|error| format!("Cannot read {}: {}", file.display(), reason(&error)))?;
        let bodies = text.split(BEGIN).skip(1).filter_map(|rest| rest.split_once(END));
        certificates.extend(bodies.map(|(body, _)| format!("{BEGIN}{body}{END}\n")));
    }
    if certificates.is_empty() {
        return Err(format!("{} has no certificate; expected those of authorities, as PEM", path.display()));
    }
    Ok(certificates)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn tls_is_chosen_only_if_it_can_be_verified_or_is_required() {
        let ports =
            |plain: i32, tls: i32| Some(json!({ "DebugConfig": { "GRPCPort": plain, "GRPCTLSPort": tls } }));
        assert_eq!(choose_port(ports(1, 2), false), Ok((1, false)));
        assert_eq!(choose_port(ports(1, 2), true), Ok((2, true)));
        assert_eq!(choose_port(ports(1, -1), true), Ok((1, false)));
        assert_eq!(choose_port(ports(-1, 2), false), Ok((2, true)));
        assert_eq!(choose_port(None, false), Ok((8502, false)));
        assert!(choose_port(ports(-1, -1), true).is_err());
    }

    #[test]
    fn scheme_or_authority_or_port_decides_about_tls() {
        let uses_tls =
            |list, has_authority| parse_list(list, has_authority).ok().map(|(_, uses_tls)| uses_tls);
        assert_eq!(
            parse_list("[::1]:1, a:2", false),
            Ok((vec![Address::tcp("::1", 1), Address::tcp("a", 2)], false))
        );
        assert_eq!(
            [uses_tls("a:8503", false), uses_tls("a:1", true), uses_tls("https://a:1", false)],
            [Some(true); 3]
        );
        assert_eq!([uses_tls("http://a:8503", true), uses_tls("unix://a.sock", false)], [Some(false); 2]);
        for list in ["a", ":1", "a:0", "ftp://a:1", "unix://", "a:1,", "a:1,https://b:1", "unix://a,b:1"] {
            assert_eq!(uses_tls(list, false), None, "{list}");
        }
    }
}
