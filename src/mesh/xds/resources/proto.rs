//! Creates the small messages of Envoy that several resources contain.

use std::{fmt, net::IpAddr, time::Duration};

use envoy_types::pb::{
    envoy::{
        config::{
            core::v3::{
                self as base, AggregatedConfigSource, ApiVersion, ConfigSource, DataSource, Pipe,
                SocketAddress, config_source::ConfigSourceSpecifier, data_source::Specifier,
                socket_address::PortSpecifier,
            },
            route::v3::{HeaderMatcher, header_matcher::HeaderMatchSpecifier},
        },
        r#type::matcher::v3::{RegexMatcher, StringMatcher, string_matcher::MatchPattern},
    },
    google::protobuf::{self, Any, BoolValue, UInt32Value},
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use lictor_catalog::config_entry::Span;
use lictor_io::message;

/// An address at which Envoy listens, or to which it connects.
#[derive(Clone, Copy)]
pub(super) enum Address<'a> {
    Tcp(IpAddr, u16),
    /// The path of a socket, and its mode or 0.
    Unix(&'a str, u32),
}

/// Maximum of all durations. Longer ones are shortened, because Envoy rejects very long ones.
const DURATION_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Maximum length of the path of a Unix socket.
const SOCKET_PATH_BYTES_MAX: usize = 107;
/// Maximum length of the name or the value of a header that Envoy accepts in its configuration.
const HEADER_BYTES_MAX: usize = 16_384;

impl<'a> Address<'a> {
    /// Returns the address of a local port. An empty host means 127.0.0.1.
    pub fn local(host: &str, port: u16) -> Result<Address<'a>, String> {
        let ip = if matches!(host, "" | "localhost") { "127.0.0.1" } else { host.trim_matches(['[', ']']) };
        let ip = ip.parse().map_err(|_| format!("its address is {host:?}; expected an IP address"))?;
        if port == 0 { Err("it has no port".into()) } else { Ok(Address::Tcp(ip, port)) }
    }

    /// Returns the address of a socket. `mode` is an octal number, or empty.
    pub fn unix(path: &'a str, mode: &str) -> Result<Address<'a>, String> {
        if path.len() > SOCKET_PATH_BYTES_MAX || path.contains('\0') {
            return Err(format!(
                "its socket is {path:?}; expected a path of at most {SOCKET_PATH_BYTES_MAX} bytes"
            ));
        }
        match u32::from_str_radix(mode, 8) {
            // A socket in the abstract namespace has no mode.
            _ if mode.is_empty() || path.starts_with('@') => Ok(Address::Unix(path, 0)),
            Ok(mode @ ..=0o777) => Ok(Address::Unix(path, mode)),
            _ => Err(format!("the mode of its socket is {mode:?}; expected an octal number such as 0660")),
        }
    }

    pub fn message(self) -> base::Address {
        match self {
            Address::Tcp(ip, port) => socket_address(ip.to_string(), port),
            Address::Unix(path, mode) => message!(base::Address {
                address: Some(base::address::Address::Pipe(message!(Pipe { path: path.into(), mode }))),
            }),
        }
    }
}

impl fmt::Display for Address<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(ip, port) => write!(f, "{ip}:{port}"),
            Address::Unix(path, _) => f.write_str(path),
        }
    }
}

pub(super) fn socket_address(address: String, port: u16) -> base::Address {
    let port_specifier = Some(PortSpecifier::PortValue(port.into()));
    let address = message!(SocketAddress { address, port_specifier });
    message!(base::Address { address: Some(base::address::Address::SocketAddress(address)) })
}

/// Returns the source of resources that come over the same stream. Envoy waits for them without a timeout, so that it
/// never uses a part of a configuration.
pub(super) fn same_stream() -> Option<ConfigSource> {
    Some(message!(ConfigSource {
        config_source_specifier: Some(ConfigSourceSpecifier::Ads(message!(AggregatedConfigSource {}))),
        initial_fetch_timeout: Some(duration(Duration::ZERO)),
        resource_api_version: ApiVersion::V3.into(),
    }))
}

pub(super) fn inline(text: &str) -> DataSource {
    message!(DataSource { specifier: Some(Specifier::InlineString(text.into())) })
}

pub(super) fn flag(value: bool) -> Option<BoolValue> {
    Some(message!(BoolValue { value }))
}

pub(super) fn count(value: u32) -> UInt32Value {
    message!(UInt32Value { value })
}

/// Converts a duration. A positive one has at least 1 ms, because Envoy rounds down and takes 0 for no limit.
pub(super) fn duration(time: Duration) -> protobuf::Duration {
    let time = if time.is_zero() { time } else { time.clamp(Duration::from_millis(1), DURATION_MAX) };
    message!(protobuf::Duration { seconds: time.as_secs() as i64, nanos: time.subsec_nanos() as i32 })
}

/// Returns the duration of a config entry, if it is set.
pub(super) fn positive(span: Span) -> Option<Duration> {
    u64::try_from(span.0).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos)
}

pub(super) fn text_matcher(pattern: MatchPattern) -> StringMatcher {
    message!(StringMatcher { ignore_case: false, match_pattern: Some(pattern) })
}

/// Returns the matcher for an expression in the syntax of RE2. It must match the whole text.
pub(super) fn regex(regex: String) -> RegexMatcher {
    message!(RegexMatcher { regex })
}

/// Returns the condition that a header is present, and that its value matches if there is a pattern.
pub(super) fn header_matcher(name: &str, pattern: Option<MatchPattern>) -> Result<HeaderMatcher, String> {
    let specifier = match pattern {
        Some(pattern) => HeaderMatchSpecifier::StringMatch(text_matcher(pattern)),
        None => HeaderMatchSpecifier::PresentMatch(true),
    };
    Ok(message!(HeaderMatcher { name: header_name(name)?, header_match_specifier: Some(specifier) }))
}

/// Returns the name under which Envoy has a header of a request.
pub(super) fn header_name(name: &str) -> Result<String, String> {
    check_header_text(name)?;
    Ok(if name.eq_ignore_ascii_case("host") { ":authority".into() } else { name.to_ascii_lowercase() })
}

/// Checks a text that becomes a part of a header.
pub(super) fn check_header_text(text: &str) -> Result<(), String> {
    match text.len() {
        bytes if bytes > HEADER_BYTES_MAX => {
            Err(format!("a text has {bytes} bytes; at most {HEADER_BYTES_MAX} are allowed"))
        }
        _ if text.contains(['\r', '\n', '\0']) => Err(format!("{text:?} has a line break or a null byte")),
        _ => Ok(()),
    }
}

/// Encodes a field whose value is a text or an encoded message. Appending it to a message sets this field.
///
/// The generated types keep maps in a random order. A map with several entries is therefore encoded with this.
pub(super) fn field(number: u32, value: &[u8]) -> Vec<u8> {
    use prost::encoding::{WireType, encode_key, encode_varint};
    let mut bytes = Vec::with_capacity(value.len() + 8);
    encode_key(number, WireType::LengthDelimited, &mut bytes);
    encode_varint(value.len() as u64, &mut bytes);
    bytes.extend_from_slice(value);
    bytes
}

/// Encodes one entry of the map in the field `number`.
pub(super) fn map_entry(number: u32, key: &str, value: &[u8]) -> Vec<u8> {
    field(number, &[field(1, key.as_bytes()), field(2, value)].concat())
}

/// Wraps an encoded message. `name` is its type below `envoy.extensions`.
pub(super) fn extension(name: &str, value: Vec<u8>) -> Any {
    message!(Any { type_url: format!("type.googleapis.com/envoy.extensions.{name}"), value })
}

/// Returns a text for the name of a resource. Different texts stay different, and contain no separators.
pub(super) fn label(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    utf8_percent_encode(text, ESCAPED).to_string()
}
