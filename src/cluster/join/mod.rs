//! The addresses in `join` and `retry_join`. Host names are resolved at each attempt, because their addresses can change.

mod command;
mod provider;

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    str::FromStr,
    time::Duration,
};

use futures_util::future::join_all;
use tokio::process::Command;

use lictor_io::net;

pub use provider::Provider;

/// Address of a member as the operator wrote it: an IP address or host name, with or without a port. In the
/// configuration, it may also be a command that prints such addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinAddress {
    source: Source,
    text: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Source {
    Host(String, Option<u16>),
    Command(String),
    Provider(Provider),
}

/// Error returned when a text is not a valid address of a member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseJoinAddressError {
    #[error("cloud auto-join (provider=…) is not supported here, only in retry_join")]
    Provider,
    #[error("address templates are not supported here")]
    Template,
    #[error("it is not the address of an agent")]
    Malformed,
}

/// Settings for joining other members at start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinSettings {
    pub addresses: Vec<JoinAddress>,
    /// Pause between two attempts.
    pub interval: Duration,
    /// Maximum number of attempts after the first has failed. 0 means no limit.
    pub retries_max: u32,
}

/// Timeout for resolving one host name, so that the others are resolved, too.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of addresses used of one host name or command. Further ones are ignored.
const ADDRESSES_MAX: usize = 64;

impl Default for JoinSettings {
    fn default() -> Self {
        JoinSettings { addresses: vec![], interval: Duration::from_secs(30), retries_max: 0 }
    }
}

impl FromStr for JoinAddress {
    type Err = ParseJoinAddressError;

    fn from_str(text: &str) -> Result<Self, ParseJoinAddressError> {
        let parsed =
            |host: &str, port| JoinAddress { source: Source::Host(host.into(), port), text: text.into() };
        if text.split_whitespace().any(|word| word.starts_with("provider=")) {
            return Err(ParseJoinAddressError::Provider);
        }
        if text.contains("{{") {
            return Err(ParseJoinAddressError::Template);
        }
        if let Some(inner) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            return inner
                .parse::<IpAddr>()
                .map(|_| parsed(inner, None))
                .map_err(|_| ParseJoinAddressError::Malformed);
        }
        if text.parse::<IpAddr>().is_ok() {
            return Ok(parsed(text, None));
        }
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Ok(parsed(&address.ip().to_string(), Some(address.port())));
        }
        let (host, port) = match text.split_once(':') {
            Some((host, port)) => (host, Some(port.parse().map_err(|_| ParseJoinAddressError::Malformed)?)),
            None => (text, None),
        };
        let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        match !host.is_empty() && host.bytes().all(is_letter) && port != Some(0) {
            true => Ok(parsed(host, port)),
            false => Err(ParseJoinAddressError::Malformed),
        }
    }
}

impl fmt::Display for JoinAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl JoinAddress {
    /// Parses an address or `exec=COMMAND`. Texts from clients must not get here, because the command will run.
    pub fn parse_configured(text: &str) -> Result<JoinAddress, ParseJoinAddressError> {
        match text.strip_prefix("exec=").map(str::trim) {
            Some("") => Err(ParseJoinAddressError::Malformed),
            Some(line) => Ok(JoinAddress { source: Source::Command(line.into()), text: text.into() }),
            None => text.parse(),
        }
    }

    pub fn of_provider(provider: Provider) -> JoinAddress {
        JoinAddress { text: provider.to_string(), source: Source::Provider(provider) }
    }

    /// Returns the IP address, unless this is a host name or a command.
    pub fn ip(&self) -> Option<IpAddr> {
        if let Source::Host(host, _) = &self.source { host.parse().ok() } else { None }
    }

    /// Returns the current socket addresses. Host names are resolved, and commands run.
    ///
    /// # Errors
    /// Returns an error text if the host name cannot be resolved, or the command gives no address.
    pub async fn resolve(&self, default_port: u16) -> Result<Vec<SocketAddr>, String> {
        let mut found = match &self.source {
            Source::Host(host, port) => lookup(host, port.unwrap_or(default_port)).await?,
            Source::Command(line) => {
                let program = line.split_whitespace().find(|word| !word.contains('=')).unwrap_or_default();
                let found = addresses_of_command(command::of_line(line), default_port).await;
                found.map_err(|error| format!("the command {program} of exec= {error}"))?
            }
            Source::Provider(provider) => {
                let found = addresses_of_command(command::of_provider(provider), default_port).await;
                found.map_err(|error| format!("the command {} of {provider} {error}", provider.words[0]))?
            }
        };
        found.truncate(ADDRESSES_MAX);
        found.sort();
        found.dedup();
        Ok(found)
    }
}

async fn lookup(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    let found = tokio::time::timeout(RESOLVE_TIMEOUT, net::lookup(host, port)).await;
    let found = found.map_err(|_| format!("lookup {host}: the resolver did not respond in time"))?;
    found.map_err(|error| format!("lookup {host}: {error}"))
}

/// Returns the addresses that a command prints. Other words are skipped, such as `None` for a host without an address.
async fn addresses_of_command(command: Command, default_port: u16) -> Result<Vec<SocketAddr>, String> {
    let output = command::run(command).await?;
    let words = output.split(|letter: char| letter.is_whitespace() || letter == ',');
    let lookups = words.filter_map(|word| match word.parse::<JoinAddress>().ok()?.source {
        Source::Host(host, port) => Some(async move { lookup(&host, port.unwrap_or(default_port)).await }),
        Source::Command(_) | Source::Provider(_) => None,
    });
    let lookups: Vec<_> = lookups.take(ADDRESSES_MAX).collect();
    let found: Vec<SocketAddr> = join_all(lookups).await.into_iter().flatten().flatten().collect();
    if found.is_empty() { Err("printed no address".into()) } else { Ok(found) }
}

impl JoinSettings {
    /// Returns the current socket addresses, and the errors of host names that cannot be resolved.
    pub async fn resolve(&self, default_port: u16) -> (Vec<SocketAddr>, Vec<String>) {
        let (mut addresses, mut errors) = (Vec::new(), Vec::new());
        for configured in &self.addresses {
            match configured.resolve(default_port).await {
                Ok(found) => addresses.extend(found),
                Err(error) => errors.push(error),
            }
        }
        (addresses, errors)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_members_are_parsed() {
        let table = [
            ("10.0.0.1", Some(("10.0.0.1", None))),
            ("10.0.0.1:8305", Some(("10.0.0.1", Some(8305)))),
            ("::1", Some(("::1", None))),
            ("[::1]", Some(("::1", None))),
            ("[fd00::7]:8305", Some(("fd00::7", Some(8305)))),
            ("server.example", Some(("server.example", None))),
            ("server-1.example.:8305", Some(("server-1.example.", Some(8305)))),
            ("", None),
            (":8301", None),
            ("a:", None),
            ("a:0", None),
            ("a:70000", None),
            ("a b", None),
            ("[a]", None),
            ("exec=/bin/true", None),
        ];
        for (text, expected) in table {
            let found = text.parse::<JoinAddress>();
            let expected = expected.map(|(host, port)| Source::Host(host.into(), port));
            let (shown, expected) =
                (found.map(|it| it.source), expected.ok_or(ParseJoinAddressError::Malformed));
            assert_eq!(shown, expected, "{text:?}");
        }
        assert_eq!(
            "provider=aws tag_key=a tag_value=b".parse::<JoinAddress>(),
            Err(ParseJoinAddressError::Provider)
        );
        assert_eq!("{{ GetPrivateIP }}".parse::<JoinAddress>(), Err(ParseJoinAddressError::Template));
    }

    #[tokio::test]
    async fn command_gives_the_addresses_on_its_standard_output() {
        let resolve = async |line: &str| {
            let found = JoinAddress::parse_configured(&format!("exec={line}")).unwrap().resolve(8301).await;
            found.map_or_else(|error| error, |found| format!("{found:?}"))
        };
        for (line, expected) in [
            ("echo 10.0.0.2:1 10.0.0.1,::1", "[10.0.0.1:8301, 10.0.0.2:1, [::1]:8301]"),
            ("echo 10.0.0.9 >&2; printf '<none>\\n10.0.0.1\\t'", "[10.0.0.1:8301]"),
            ("true", "the command true of exec= printed no address"),
            (
                "KEY=secret echo denied >&2; exit 3",
                "the command echo of exec= failed with exit status: 3: \"denied\"",
            ),
            ("yes 10.0.0.1", "the command yes of exec= printed more than 65536 bytes"),
            (
                "/missing -key=secret",
                "the command /missing of exec= cannot be started: no such file or directory",
            ),
        ] {
            assert_eq!(resolve(line).await, expected);
        }
    }

    #[tokio::test]
    async fn default_port_is_the_port_of_the_pool() {
        let resolve = async |text: &str| text.parse::<JoinAddress>().unwrap().resolve(8301).await.unwrap();
        assert_eq!(resolve("::1").await, ["[::1]:8301".parse().unwrap()]);
        assert_eq!(resolve("127.0.0.9:1").await, ["127.0.0.9:1".parse().unwrap()]);
        assert!(
            resolve("localhost").await.iter().all(|found| found.ip().is_loopback() && found.port() == 8301)
        );
    }
}
