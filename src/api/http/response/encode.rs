//! Writes JSON responses, with the objects that many endpoints share. Some empty values are `null`, some are `[]` and
//! some keys are omitted, as in Consul.

use std::io::Write;

use base64::{Engine, prelude::BASE64_STANDARD};

use crate::http::agent::Member;
use lictor_catalog::{
    Check, Coordinate, Entry, Instance, Locality, Map, Node, Service, ServiceAddress, Session, Text,
    VIRTUAL_TAG, Weights, config_entry::to_json,
};
use lictor_cluster::Contact;

/// A buffer to which JSON is written. It adds commas by itself: before each value that does not follow an opening
/// bracket or a colon.
#[derive(Default)]
pub struct Json {
    bytes: Vec<u8>,
    /// Whether addresses of nodes and services are replaced by their WAN addresses.
    wan_addresses: bool,
}

/// Initial capacity of the buffer for a response. Small responses fit into it.
const RESPONSE_BYTES: usize = 512;

/// Says for each byte whether it is never part of a character that is escaped.
const IS_PLAIN: [bool; 256] = {
    let (mut table, mut byte) = ([false; 256], 0x20);
    while byte < table.len() {
        table[byte] = !matches!(byte as u8, b'"' | b'\\' | b'<' | b'>' | b'&' | 0xe2);
        byte += 1;
    }
    table
};

impl Json {
    /// Returns the buffer for a response.
    pub fn with_wan_addresses(wan_addresses: bool) -> Json {
        Json { bytes: Vec::with_capacity(RESPONSE_BYTES), wan_addresses }
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    pub fn into_text(self) -> Text {
        String::from_utf8_lossy(&self.bytes).as_ref().into()
    }

    pub fn object(&mut self, fill: impl FnOnce(&mut Self)) {
        self.within(b'{', b'}', fill);
    }

    pub fn list(&mut self, fill: impl FnOnce(&mut Self)) {
        self.within(b'[', b']', fill);
    }

    /// Writes a key. Its value must follow.
    pub fn key(&mut self, key: &str) -> &mut Self {
        self.text(key);
        self.bytes.push(b':');
        self
    }

    pub fn null(&mut self) {
        self.raw("null");
    }

    pub fn flag(&mut self, flag: bool) {
        self.raw(if flag { "true" } else { "false" });
    }

    pub fn number(&mut self, number: impl Into<i128>) {
        self.comma();
        let number = number.into();
        // 128 bits take much longer to format.
        let written = match u64::try_from(number) {
            Ok(number) => write!(self.bytes, "{number}"),
            Err(_) => write!(self.bytes, "{number}"),
        };
        written.expect("writing to a `Vec` cannot fail");
    }

    /// Writes a finite number in its shortest exact form.
    pub fn float(&mut self, number: f64) {
        self.comma();
        write!(self.bytes, "{number}").expect("writing to a `Vec` cannot fail");
    }

    pub fn serialized(&mut self, value: &impl serde::Serialize) {
        self.raw(&to_json(value));
    }

    /// Writes the keys and values of a struct into the current object. It must have at least one.
    pub fn members(&mut self, value: &impl serde::Serialize) {
        let object = to_json(value);
        self.raw(&object[1..object.len() - 1]);
    }

    /// Writes text that is already JSON.
    pub fn raw(&mut self, json: &str) {
        self.comma();
        self.bytes.extend_from_slice(json.as_bytes());
    }

    pub fn text(&mut self, text: &str) {
        self.comma();
        self.bytes.push(b'"');
        let mut clean = 0;
        for (at, byte) in text.bytes().enumerate().filter(|(_, byte)| !IS_PLAIN[usize::from(*byte)]) {
            let escaped: &[u8] = match byte {
                b'"' => b"\\\"",
                b'\\' => b"\\\\",
                b'\n' => b"\\n",
                b'\r' => b"\\r",
                b'\t' => b"\\t",
                b'<' | b'>' | b'&' | 0..=0x1f => b"",
                // U+2028 and U+2029 end a line in JavaScript.
                0xe2 if text[at..].starts_with(['\u{2028}', '\u{2029}']) => b"",
                _ => continue,
            };
            self.bytes.extend_from_slice(&text.as_bytes()[clean..at]);
            let length = match escaped {
                b"" => self.escape(text[at..].chars().next().unwrap_or_default()),
                known => {
                    self.bytes.extend_from_slice(known);
                    1
                }
            };
            clean = at + length;
        }
        self.bytes.extend_from_slice(&text.as_bytes()[clean..]);
        self.bytes.push(b'"');
    }

    /// Writes bytes as a base64 string.
    pub fn base64(&mut self, bytes: &[u8]) {
        self.comma();
        self.bytes.push(b'"');
        self.bytes.extend_from_slice(BASE64_STANDARD.encode(bytes).as_bytes());
        self.bytes.push(b'"');
    }

    pub fn texts(&mut self, texts: &[Text]) {
        self.list(|list| texts.iter().for_each(|text| list.text(text)));
    }

    fn escape(&mut self, c: char) -> usize {
        write!(self.bytes, "\\u{:04x}", c as u32).expect("writing to a `Vec` cannot fail");
        c.len_utf8()
    }

    fn within(&mut self, open: u8, close: u8, fill: impl FnOnce(&mut Self)) {
        self.comma();
        self.bytes.push(open);
        fill(self);
        self.bytes.push(close);
    }

    fn comma(&mut self) {
        if !matches!(self.bytes.last(), None | Some(b'{' | b'[' | b':')) {
            self.bytes.push(b',');
        }
    }

    pub fn text_unless_empty(&mut self, key: &str, text: &str) {
        if !text.is_empty() {
            self.key(key).text(text);
        }
    }
}

/// The key of the tagged address at which a node or a service is reached from other datacenters.
const WAN: &str = "wan";

/// Writes Consul's type `Node`, used under `/catalog` and `/health`.
pub fn node(json: &mut Json, node: &Node) {
    json.object(|json| {
        node_head(json, node);
        json.key("Meta");
        map_or_null(json, &node.meta);
        locality(json, "Locality", node.locality.as_deref());
        indexes(json, node.created, node.modified);
    });
}

/// How an empty list is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Empty {
    List,
    /// As `null`. Used for prepared queries, transactions and `/agent/health`.
    Null,
}

/// Writes Consul's type `NodeService`: a service without its node.
pub fn node_service(json: &mut Json, service: &Service) {
    node_service_as(json, service, Empty::List);
}

/// Writes a `NodeService` in the result of a transaction.
pub fn node_service_of_txn(json: &mut Json, service: &Service) {
    node_service_as(json, service, Empty::Null);
}

fn node_service_as(json: &mut Json, service: &Service, empty: Empty) {
    json.object(|json| {
        json.text_unless_empty("Kind", &service.kind);
        json.key("ID").text(&service.id);
        json.key("Service").text(&service.name);
        tags(json.key("Tags"), &service.tags, empty);
        let (address, port) = service_address(json, service);
        json.key("Address").text(address);
        addresses(json, "TaggedAddresses", service);
        json.key("Meta");
        map_or_null(json, &service.meta);
        if port != 0 {
            json.key("Port").number(port);
        }
        ports(json, "Ports", service, port);
        json.text_unless_empty("SocketPath", &service.socket_path);
        weights(json.key("Weights"), service.weights);
        json.key("EnableTagOverride").flag(service.enable_tag_override);
        locality(json, "Locality", service.locality.as_deref());
        json.key("Proxy").raw(proxy(service));
        json.key("Connect").raw(connect(service));
        json.key("PeerName").text("");
        indexes(json, service.created, service.modified);
    });
}

/// Writes Consul's type `ServiceNode`: a service and its node in one object, used under `/catalog/service`.
pub fn service_node(json: &mut Json, node: &Node, service: &Service) {
    json.object(|json| {
        node_head(json, node);
        json.key("NodeMeta");
        map_or_null(json, &node.meta);
        json.key("ServiceKind").text(&service.kind);
        json.key("ServiceID").text(&service.id);
        json.key("ServiceName").text(&service.name);
        json.key("ServiceTags").texts(&service.tags);
        let (address, port) = service_address(json, service);
        json.key("ServiceAddress").text(address);
        addresses(json, "ServiceTaggedAddresses", service);
        weights(json.key("ServiceWeights"), service.weights);
        json.key("ServiceMeta");
        map(json, service.meta.as_ref());
        json.key("ServicePort").number(port);
        ports(json, "ServicePorts", service, port);
        json.key("ServiceSocketPath").text(&service.socket_path);
        json.key("ServiceEnableTagOverride").flag(service.enable_tag_override);
        json.key("ServiceProxy").raw(proxy(service));
        json.key("ServiceConnect").raw(connect(service));
        match service.locality.as_deref() {
            None => json.key("ServiceLocality").null(),
            given => locality(json, "ServiceLocality", given),
        }
        indexes(json, service.created, service.modified);
    });
}

/// Writes Consul's type `AgentService`: a service in the list of its own agent. `hash` is the hash of its definition,
/// if the response contains it.
pub fn agent_service(json: &mut Json, service: &Service, datacenter: &str, hash: Option<&str>) {
    json.object(|json| {
        json.text_unless_empty("Kind", &service.kind);
        json.key("ID").text(&service.id);
        json.key("Service").text(&service.name);
        json.key("Tags").texts(&service.tags);
        json.key("Meta");
        map(json, service.meta.as_ref());
        json.key("Port").number(service.port);
        ports(json, "Ports", service, service.port);
        json.key("Address").text(&service.address);
        json.text_unless_empty("SocketPath", &service.socket_path);
        addresses(json, "TaggedAddresses", service);
        weights(json.key("Weights"), service.weights);
        json.key("EnableTagOverride").flag(service.enable_tag_override);
        json.text_unless_empty("ContentHash", hash.unwrap_or_default());
        if service.is_proxy() {
            json.key("Proxy").raw(proxy(service));
        }
        if service.connect_native {
            json.key("Connect").raw(connect(service));
        }
        json.text_unless_empty("Datacenter", datacenter);
        locality(json, "Locality", service.locality.as_deref());
    });
}

/// Writes Consul's type `HealthCheck`. For checks that are not from the catalog, both indexes are 0.
pub fn check(json: &mut Json, check: &Check, indexes: (u64, u64)) {
    check_as(json, check, indexes, Empty::List);
}

/// Writes a `HealthCheck` in the result of a transaction.
pub fn check_of_txn(json: &mut Json, check: &Check) {
    check_as(json, check, (check.created, check.modified), Empty::Null);
}

/// Writes a `HealthCheck` with the credentials in its definition, which all other forms hide.
pub fn check_for_writer(json: &mut Json, check: &Check) {
    let definition = check.definition.as_deref().unwrap_or("{}");
    check_with(json, check, definition, (check.created, check.modified), Empty::List);
}

fn check_as(json: &mut Json, check: &Check, indexes: (u64, u64), empty: Empty) {
    let definition = check.definition.as_deref().map_or("{}".into(), lictor_check::without_credentials);
    check_with(json, check, &definition, indexes, empty);
}

fn check_with(
    json: &mut Json,
    check: &Check,
    definition: &str,
    (created, modified): (u64, u64),
    empty: Empty,
) {
    json.object(|json| {
        check_head(json, check, empty);
        json.key("Type").text(&check.kind);
        json.key("Interval").text(&check.interval);
        json.key("Timeout").text(&check.timeout);
        json.key("ExposedPort").number(check.exposed_port);
        json.key("Definition").raw(definition);
        indexes(json, created, modified);
    });
}

/// Writes the keys with which each form of a check begins.
pub fn check_head(json: &mut Json, check: &Check, empty: Empty) {
    json.key("Node").text(&check.node);
    json.key("CheckID").text(&check.id);
    json.key("Name").text(&check.name);
    json.key("Status").text(check.status.as_str());
    json.key("Notes").text(&check.notes);
    json.key("Output").text(&check.output);
    json.key("ServiceID").text(&check.service_id);
    json.key("ServiceName").text(&check.service_name);
    tags(json.key("ServiceTags"), &check.service_tags, empty);
}

/// Writes Consul's type `CheckServiceNode`: an instance with its node and its checks.
pub fn instance(json: &mut Json, instance: &Instance) {
    instance_as(json, instance, Empty::List);
}

/// Writes a `CheckServiceNode` in the result of a prepared query.
pub fn instance_of_query(json: &mut Json, instance: &Instance) {
    instance_as(json, instance, Empty::Null);
}

fn instance_as(json: &mut Json, instance: &Instance, empty: Empty) {
    json.object(|json| {
        node(json.key("Node"), &instance.node);
        node_service_as(json.key("Service"), &instance.service, empty);
        let mut checks = instance.node_checks.iter().chain(instance.checks.iter()).peekable();
        json.key("Checks");
        if checks.peek().is_none() && empty == Empty::Null {
            return json.null();
        }
        json.list(|json| {
            checks.for_each(|one| check_as(json, one, (one.created, one.modified), empty));
        });
    });
}

fn tags(json: &mut Json, tags: &[Text], empty: Empty) {
    match empty {
        Empty::Null if tags.is_empty() => json.null(),
        _ => json.texts(tags),
    }
}

/// Writes Consul's type `Member`: a member of a gossip pool.
pub fn member(json: &mut Json, member: &Member) {
    json.object(|json| {
        json.key("Name").text(&member.name);
        json.key("Addr").text(&member.gossip.map(|gossip| gossip.ip().to_string()).unwrap_or_default());
        json.key("Port").number(member.gossip.map_or(0, |gossip| gossip.port()));
        pairs(json.key("Tags"), &member.tags);
        json.key("Status").number(member.status as u8);
        for (name, version) in PROTOCOLS {
            json.key(name).number(*version);
        }
    });
}

pub fn coordinate(json: &mut Json, coordinate: &Coordinate) {
    json.object(|json| {
        json.key("Vec").list(|json| coordinate.vec.iter().for_each(|part| json.float(*part)));
        json.key("Error").float(coordinate.error);
        json.key("Adjustment").float(coordinate.adjustment);
        json.key("Height").float(coordinate.height);
    });
}

pub fn pairs(json: &mut Json, pairs: &[(Text, Text)]) {
    json.object(|json| pairs.iter().for_each(|(key, value)| json.key(key).text(value)));
}

/// Writes the keys of Consul's type `QueryMeta`. Some responses contain them in the body.
/// `is_filtered` says whether something is missing because the caller may not read it.
pub fn query_meta(json: &mut Json, index: u64, consistency: &str, contact: Contact, is_filtered: bool) {
    json.key("Index").number(index);
    json.key("LastContact").number(contact.age.as_nanos() as i128);
    json.key("KnownLeader").flag(contact.has_leader);
    json.key("ConsistencyLevel").text(consistency);
    json.key("NotModified").flag(false);
    json.key("Backend").number(0);
    json.key("ResultsFilteredByACLs").flag(is_filtered);
}

/// Writes an entry of the KV store. Bytes of the key that are not UTF-8 are written as U+FFFD.
pub fn entry(json: &mut Json, entry: &Entry) {
    json.object(|json| {
        json.key("LockIndex").number(entry.lock_index);
        json.key("Key").text(&entry.key.to_string());
        json.key("Flags").number(entry.flags);
        json.key("Value");
        match entry.value.is_empty() {
            true => json.null(),
            false => json.base64(&entry.value),
        }
        if let Some(session) = entry.session {
            json.key("Session").text(&session.to_string());
        }
        indexes(json, entry.created, entry.modified);
    });
}

pub fn session(json: &mut Json, session: &Session) {
    json.object(|json| {
        json.key("ID").text(&session.id.to_string());
        json.key("Name").text(&session.name);
        json.key("Node").text(&session.node);
        json.key("LockDelay").number(session.lock_delay);
        json.key("Behavior").text(session.behavior.as_str());
        json.key("TTL").text(&session.ttl);
        json.key("NodeChecks");
        match &session.node_checks {
            None => json.null(),
            Some(checks) => json.texts(checks),
        }
        json.key("ServiceChecks");
        match &session.service_checks {
            None => json.null(),
            Some(checks) => json.list(|json| {
                for check in checks.iter() {
                    json.object(|json| {
                        json.key("ID").text(&check.id);
                        json.key("Namespace").text(&check.namespace);
                    });
                }
            }),
        }
        if let Some(checks) = &session.checks {
            json.key("Checks").texts(checks);
        }
        indexes(json, session.created, session.modified);
    });
}

/// Returns indented JSON with four spaces per level and a final newline, as for `?pretty`.
pub fn pretty(compact: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(compact.len() * 2);
    let (mut depth, mut quoted, mut escaped) = (0_usize, false, false);
    let line = |out: &mut Vec<u8>, depth: usize| {
        out.push(b'\n');
        out.extend(std::iter::repeat_n(b' ', 4 * depth));
    };
    for (at, &byte) in compact.iter().enumerate() {
        let before = at.checked_sub(1).map(|at| compact[at]);
        if quoted {
            out.push(byte);
            quoted = escaped || byte != b'"';
            escaped = !escaped && byte == b'\\';
            continue;
        }
        match byte {
            b'}' | b']' => {
                depth = depth.saturating_sub(1);
                if !matches!(before, Some(b'{' | b'[')) {
                    line(&mut out, depth);
                }
            }
            _ if matches!(before, Some(b'{' | b'[' | b',')) => line(&mut out, depth),
            _ => {}
        }
        out.push(byte);
        match byte {
            b'{' | b'[' => depth += 1,
            b':' => out.push(b' '),
            b'"' => quoted = true,
            _ => {}
        }
    }
    out.push(b'\n');
    out
}

/// The protocol versions that Consul's agents report.
pub const PROTOCOLS: &[(&str, i32)] = &[
    ("ProtocolMin", 1),
    ("ProtocolMax", 5),
    ("ProtocolCur", 2),
    ("DelegateMin", 2),
    ("DelegateMax", 5),
    ("DelegateCur", 4),
];

/// The `Proxy` object of a service without settings for a proxy.
pub const NO_PROXY: &str = r#"{"Mode":"","MeshGateway":{},"Expose":{}}"#;

fn proxy(service: &Service) -> &str {
    service.proxy.as_ref().map_or(NO_PROXY, |proxy| &proxy.json)
}

fn connect(service: &Service) -> &'static str {
    if service.connect_native { r#"{"Native":true}"# } else { "{}" }
}

fn node_head(json: &mut Json, node: &Node) {
    let mut id = [0; uuid::fmt::Hyphenated::LENGTH];
    json.key("ID").text(node.id.as_ref().map_or("", |uuid| uuid.hyphenated().encode_lower(&mut id)));
    json.key("Node").text(&node.name);
    let tagged = node.tagged_addresses.as_ref().filter(|_| json.wan_addresses);
    let wan_address = tagged.and_then(|tagged| tagged.get(WAN)).filter(|address| !address.is_empty());
    json.key("Address").text(wan_address.unwrap_or(&node.address));
    json.key("Datacenter").text(&node.datacenter);
    json.key("TaggedAddresses");
    map_or_null(json, &node.tagged_addresses);
}

/// Returns the address and the port that are written for a service.
fn service_address<'a>(json: &Json, service: &'a Service) -> (&'a str, u16) {
    let tagged = service.tagged_addresses.as_ref().filter(|_| json.wan_addresses);
    match tagged.and_then(|tagged| tagged.get(WAN)) {
        Some(ServiceAddress { address, port: 0 }) => (address, service.port),
        Some(ServiceAddress { address, port }) => (address, *port),
        None => (&service.address, service.port),
    }
}

/// Writes the named ports of a service, if it has any. `default` is the port that is written for the service itself.
fn ports(json: &mut Json, key: &str, service: &Service, default: u16) {
    if service.ports.is_empty() {
        return;
    }
    json.key(key).list(|json| {
        for port in service.ports.iter() {
            json.object(|json| {
                json.key("Name").text(&port.name);
                json.key("Port").number(if port.default { default } else { port.port });
                json.key("Default").flag(port.default);
            });
        }
    });
}

pub fn indexes(json: &mut Json, created: u64, modified: u64) {
    json.key("CreateIndex").number(created);
    json.key("ModifyIndex").number(modified);
}

fn map(json: &mut Json, map: Option<&Map<Text>>) {
    let pairs = map.into_iter().flat_map(Map::iter);
    json.object(|json| pairs.for_each(|(key, value)| json.key(key).text(value)));
}

pub fn map_or_null(json: &mut Json, given: &Option<Map<Text>>) {
    match given {
        None => json.null(),
        given => map(json, given.as_ref()),
    }
}

fn addresses(json: &mut Json, key: &str, service: &Service) {
    let with_virtual = service.virtual_address.map(|ip| {
        let given = service.tagged_addresses.iter().flat_map(Map::iter);
        let own = ServiceAddress { address: ip.to_string().into(), port: service.port };
        given
            .map(|(name, address)| (&**name, address.clone()))
            .chain([(VIRTUAL_TAG, own)])
            .collect::<Map<_>>()
    });
    let Some(addresses) = with_virtual.as_ref().or(service.tagged_addresses.as_ref()) else { return };
    json.key(key).object(|json| {
        for (name, ServiceAddress { address, port }) in addresses.iter() {
            json.key(name).object(|json| {
                json.key("Address").text(address);
                json.key("Port").number(*port);
            });
        }
    });
}

fn weights(json: &mut Json, weights: Weights) {
    json.object(|json| {
        json.key("Passing").number(weights.passing);
        json.key("Warning").number(weights.warning);
    });
}

fn locality(json: &mut Json, key: &str, locality: Option<&Locality>) {
    let Some(Locality { region, zone }) = locality else { return };
    json.key(key).object(|json| {
        json.key("Region").text(region);
        json.key("Zone").text(zone);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> String {
        let mut json = Json::default();
        json.text(text);
        String::from_utf8(json.into_bytes()).unwrap()
    }

    #[test]
    fn strings_are_escaped_as_in_go() {
        assert_eq!(text("plain é"), "\"plain é\"");
        assert_eq!(text("a<b>&\"\\\n\r\t\u{1}\u{8}"), r#""a\u003cb\u003e\u0026\"\\\n\r\t\u0001\u0008""#);
        assert_eq!(text("a\u{2028}b\u{2029}ö…"), "\"a\\u2028b\\u2029ö…\"");
    }

    #[test]
    fn commas_are_added_automatically() {
        let mut json = Json::default();
        json.object(|json| {
            json.key("a").list(|json| {
                json.number(1);
                json.text("x[");
                json.object(|_| {});
                json.flag(true);
            });
            json.key("b:").null();
        });
        assert_eq!(String::from_utf8(json.into_bytes()).unwrap(), r#"{"a":[1,"x[",{},true],"b:":null}"#);
    }

    #[test]
    fn pretty_json_is_indented_by_four_spaces() {
        let nested = pretty(br#"{"a":[1,{"b":"x:,{\"}"}],"c":{},"d":[]}"#);
        let wanted = "{\n    \"a\": [\n        1,\n        {\n            \"b\": \"x:,{\\\"}\"\n        }\n    ],\n    \"c\": {},\n    \"d\": []\n}\n";
        assert_eq!(String::from_utf8(nested).unwrap(), wanted);
    }
}
