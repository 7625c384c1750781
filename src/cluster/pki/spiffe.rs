//! The identity of a service or of a client agent, which is the URI in its certificate.

use lictor_io::net::percent;
use std::{fmt, str::FromStr};

/// An identity in the service mesh.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SpiffeId {
    /// `spiffe://TRUST_DOMAIN/ns/default/dc/DATACENTER/svc/NAME`
    Service { trust_domain: String, datacenter: String, name: String },
    /// `spiffe://TRUST_DOMAIN/agent/client/dc/DATACENTER/id/NODE`
    Agent { trust_domain: String, datacenter: String, node: String },
}

/// Displays a segment of a path with percent-encoding.
struct Segment<'a>(&'a str);

/// Maximum length of a URI, as in the SPIFFE standard. A longer one is invalid.
const URI_BYTES_MAX: usize = 2048;

impl SpiffeId {
    /// Checks that a service may get a certificate with this name.
    ///
    /// Envoy copies the URI into `x-forwarded-client-cert` without quotes, so `admin;x` would read as `admin` there.
    /// Escaping is no remedy, because the proxies of older agents would not find the name in their denials.
    pub fn check_service_name(name: &str) -> Result<(), String> {
        if name == "*" {
            return Err(
                "\"*\" is not the name of a service, because intentions use it for all services".into()
            );
        }
        if name.contains([';', ',', '=']) {
            return Err(format!(
                "the service {name:?} cannot have a certificate; expected a name without ; , and =, which separate the fields of x-forwarded-client-cert"
            ));
        }
        Ok(())
    }

    pub fn trust_domain(&self) -> &str {
        let (SpiffeId::Service { trust_domain, .. } | SpiffeId::Agent { trust_domain, .. }) = self;
        trust_domain
    }

    pub fn datacenter(&self) -> &str {
        let (SpiffeId::Service { datacenter, .. } | SpiffeId::Agent { datacenter, .. }) = self;
        datacenter
    }
}

impl FromStr for SpiffeId {
    type Err = String;

    /// Parses a URI. The trust domain is converted to lower case.
    fn from_str(uri: &str) -> Result<SpiffeId, String> {
        if uri.len() > URI_BYTES_MAX {
            return Err(format!("the SPIFFE ID has {} bytes; expected at most {URI_BYTES_MAX}", uri.len()));
        }
        parse(uri).ok_or_else(|| {
            format!("SPIFFE ID is not in the expected format: {uri:?}; expected that of a service or a client agent")
        })
    }
}

impl fmt::Display for SpiffeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (domain, datacenter) = (self.trust_domain(), Segment(self.datacenter()));
        match self {
            SpiffeId::Service { name, .. } => {
                write!(f, "spiffe://{domain}/ns/default/dc/{datacenter}/svc/{}", Segment(name))
            }
            SpiffeId::Agent { node, .. } => {
                write!(f, "spiffe://{domain}/agent/client/dc/{datacenter}/id/{}", Segment(node))
            }
        }
    }
}

impl fmt::Display for Segment<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        percent::encode_segment(self.0).fmt(f)
    }
}

fn parse(uri: &str) -> Option<SpiffeId> {
    let (host, path) = uri.strip_prefix("spiffe://")?.split_once('/')?;
    let is_name = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    if host.is_empty() || !is_name || path.contains(['?', '#']) {
        return None;
    }
    let trust_domain = host.to_ascii_lowercase();
    let segments: Vec<&str> = path.strip_prefix("ap/default/").unwrap_or(path).split('/').collect();
    match segments[..] {
        ["ns", "default", "dc", datacenter, "svc", name] => {
            Some(SpiffeId::Service { trust_domain, datacenter: decode(datacenter)?, name: decode(name)? })
        }
        ["agent", "client", "dc", datacenter, "id", node] => {
            Some(SpiffeId::Agent { trust_domain, datacenter: decode(datacenter)?, node: decode(node)? })
        }
        _ => None,
    }
}

/// Decodes a segment of a path. Returns `None` if it is empty or invalid.
fn decode(segment: &str) -> Option<String> {
    String::from_utf8(percent::decode(segment)?).ok().filter(|text| !text.is_empty())
}
