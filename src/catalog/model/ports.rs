//! The named ports of a service, and the rules for them.

use std::{ops::Deref, sync::Arc};

use serde::{Deserialize, Serialize, Serializer};

use super::text::Text;

/// Maximum number of named ports of one instance. A registration with more is rejected.
pub const PORTS_MAX: usize = 64;
/// Version of commands, rows and snapshots that have named ports.
pub const PORTS_VERSION: u32 = 7;
/// Maximum length of a name, which is that of a DNS label.
const NAME_BYTES_MAX: usize = 63;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct NamedPort {
    pub name: Text,
    pub port: u16,
    /// Whether this port is also the `port` of the service.
    pub default: bool,
}

/// A list of named ports. Most services have none, so it needs only one word.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Vec<NamedPort>")]
pub struct Ports(Option<Arc<Vec<NamedPort>>>);

/// Reason why named ports are rejected. Positions are counted from 0.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPorts {
    #[error("ports: found {0} ports; expected at most {PORTS_MAX}")]
    TooMany(usize),
    #[error(
        "ports[{0}].name: found {1:?}; expected 1 to {NAME_BYTES_MAX} letters, digits and -, without - at either end"
    )]
    Name(usize, Text),
    #[error(
        "ports[{at}].name: found {name:?}, as in ports[{first}]; expected names that differ in more than case"
    )]
    RepeatedName { at: usize, name: Text, first: usize },
    #[error("ports[{0}].port: found no port, or 0; expected 1 to 65535")]
    NoNumber(usize),
    #[error("ports: found {0} ports with default = true; expected exactly one")]
    Defaults(usize),
    #[error("port: found {found}; expected no port beside ports, or the default one, which is {default}")]
    OtherPort { found: u16, default: u16 },
}

impl Ports {
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the port with this name. Case is ignored.
    pub fn named(&self, name: &str) -> Option<&NamedPort> {
        self.iter().find(|it| it.name.eq_ignore_ascii_case(name))
    }

    /// Returns the `port` of a service that is registered with these named ports and with `given`, which is 0 if it is
    /// missing. Clients that write back what they have read send both.
    ///
    /// # Errors
    /// Returns the first rule that is broken.
    pub fn service_port(&self, given: u16) -> Result<u16, InvalidPorts> {
        let default = self.iter().find(|it| it.default).filter(|_| given == 0);
        let port = default.map_or(given, |it| it.port);
        self.check(port).map(|()| port)
    }

    /// Checks the named ports of a service whose own port is `port`.
    pub(crate) fn check(&self, port: u16) -> Result<(), InvalidPorts> {
        if self.len() > PORTS_MAX {
            return Err(InvalidPorts::TooMany(self.len()));
        }
        for (at, NamedPort { name, port, .. }) in self.iter().enumerate() {
            if !NamedPort::is_valid_name(name.as_bytes()) {
                return Err(InvalidPorts::Name(at, name.clone()));
            }
            if let Some(first) = self[..at].iter().position(|it| it.name.eq_ignore_ascii_case(name)) {
                return Err(InvalidPorts::RepeatedName { at, name: name.clone(), first });
            }
            if *port == 0 {
                return Err(InvalidPorts::NoNumber(at));
            }
        }
        let defaults: Vec<u16> = self.iter().filter(|it| it.default).map(|it| it.port).collect();
        match defaults[..] {
            [] if self.is_empty() => Ok(()),
            [default] if default == port => Ok(()),
            [default] => Err(InvalidPorts::OtherPort { found: port, default }),
            _ => Err(InvalidPorts::Defaults(defaults.len())),
        }
    }

    /// Returns the lowest version of commands and rows that can have these ports.
    pub(crate) fn version(&self) -> u32 {
        if self.is_empty() { 1 } else { PORTS_VERSION }
    }
}

impl NamedPort {
    /// Returns whether a port may have this name. It must be a label of a host name (RFC 1123 §2.1).
    pub fn is_valid_name(name: &[u8]) -> bool {
        (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'-')
            && !name.starts_with(b"-")
            && !name.ends_with(b"-")
    }
}

impl From<Vec<NamedPort>> for Ports {
    fn from(ports: Vec<NamedPort>) -> Self {
        Ports((!ports.is_empty()).then(|| Arc::new(ports)))
    }
}

impl Deref for Ports {
    type Target = [NamedPort];

    fn deref(&self) -> &[NamedPort] {
        self.0.as_deref().map_or(&[], Vec::as_slice)
    }
}

impl Serialize for Ports {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (**self).serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_ports_and_of_characters_are_limited() {
        let ports = |count: usize, length: usize| {
            let port = |at| NamedPort { name: format!("{at:0length$}").into(), port: 80, default: at == 0 };
            Ports::from((0..count).map(port).collect::<Vec<_>>())
        };
        assert_eq!(ports(PORTS_MAX, 63).service_port(0), Ok(80));
        assert_eq!(ports(PORTS_MAX + 1, 2).service_port(0), Err(InvalidPorts::TooMany(65)));
        assert_eq!(ports(1, 64).service_port(0), Err(InvalidPorts::Name(0, "0".repeat(64).into())));
    }
}
