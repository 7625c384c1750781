//! Reads the definitions of services and checks from configuration files.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use ahash::{AHashMap, AHashSet};

use crate::input::{
    expand::Expander,
    reader::{Diagnostics, Fields},
};
use lictor_api::http::stored_proxy;
use lictor_catalog::{
    ProxySettings, Secret, Service, check_mesh,
    syntax::{Kind, Member, SourceLocation},
};
use lictor_check::{
    CheckKeys, CheckSpec, Definition, Invalid, Kind as CheckKind, ServiceDefinition, ServiceKeys, ServiceSpec,
};
use lictor_local::SIDECAR_PORTS;

/// The files that define each service, by its ID in lower case. The last one counts.
pub type ServiceFiles = BTreeMap<String, Vec<Arc<str>>>;

/// The valid definitions of all files. If an ID is repeated, its last definition counts.
#[derive(Default)]
pub struct Definitions {
    /// Each service with the positions of its checks, followed by those of its sidecar.
    pub services: Vec<(ServiceDefinition, Vec<SourceLocation>)>,
    pub checks: Vec<(Definition, SourceLocation)>,
    pub files: ServiceFiles,
    /// IDs of all services in lower case. Invalid services are included, so that checks that refer to them
    /// cause no further errors.
    service_ids: AHashSet<String>,
    /// Position of the last valid service with each ID in lower case. Sidecars have that of their service.
    service_locations: AHashMap<String, SourceLocation>,
}

/// Top-level keys that contain services and checks.
pub const KEYS: [&str; 4] = ["services", "service", "checks", "check"];

/// Other names of the keys of a check.
const CHECK_ALIASES: &[(&str, &str)] = &[
    ("checkid", "id"),
    ("check_id", "id"),
    ("serviceid", "service_id"),
    ("dockercontainerid", "docker_container_id"),
    ("tlsskipverify", "tls_skip_verify"),
    ("deregistercriticalserviceafter", "deregister_critical_service_after"),
    ("scriptargs", "args"),
];

/// Maximum length of a DNS label (RFC 1035, section 2.3.4).
const LABEL_BYTES_MAX: usize = 63;

/// Returns what to write instead, if a file has the keys of a registration at its top level.
fn advice_for_request_body(tree: &[Member]) -> Option<&'static str> {
    let has_any = |keys: &[&str]| tree.iter().any(|member| keys.contains(&&*member.key.to_lowercase()));
    let names_service = |member: &Member| {
        member.key.eq_ignore_ascii_case("service")
            && matches!(member.value.kind, lictor_catalog::syntax::Kind::Text(_))
    };
    if tree.iter().any(names_service) {
        Some(r#"in a file, write {"service": {"name": …, "port": …}}"#)
    } else if !has_any(&["name"]) || has_any(&["service", "services"]) {
        None
    } else if has_any(&["interval", "ttl"]) {
        Some(r#"in a file, wrap it as {"check": {…}}"#)
    } else if has_any(&["id", "port", "address", "tags", "check", "checks"]) {
        Some(r#"in a file, wrap it as {"service": {…}}"#)
    } else {
        None
    }
}

impl Definitions {
    /// Removes the definitions from all trees and validates them.
    pub fn take(trees: &mut [Vec<Member>], expander: &Expander, diagnostics: &Diagnostics) -> Self {
        let mut definitions = Definitions::default();
        for tree in trees {
            if let Some((advice, first)) = advice_for_request_body(tree).zip(tree.first()) {
                let text = format!("this looks like the body of a request to the HTTP API; {advice}");
                diagnostics.error(first.value.location.clone(), text);
                tree.clear();
            }
            let is_definition =
                |member: &mut Member| KEYS.iter().any(|key| member.key.eq_ignore_ascii_case(key));
            let mut members: Vec<Member> = tree.extract_if(.., is_definition).collect();
            expander.expand_definitions(&mut members, diagnostics);
            let mut top = Fields::top(&members, diagnostics);
            for service in both(&mut top, "services", "service") {
                definitions.read_service(service);
            }
            for check in both(&mut top, "checks", "check") {
                let location = check.location.clone();
                definitions.checks.extend(read_node_check(check).map(|check| (check, location)));
            }
        }
        keep_last(&mut definitions.services, |(service, _)| &service.service.id);
        definitions.warn_about_checks(diagnostics);
        keep_last(&mut definitions.checks, |(check, _)| &check.id);
        definitions
    }

    pub fn is_empty(&self) -> bool {
        self.services.is_empty() && self.checks.is_empty()
    }

    /// Returns whether the files contain a service with this ID. It may be invalid.
    pub fn has_service(&self, id: &str) -> bool {
        self.service_ids.contains(&id.to_lowercase())
    }

    /// Reports an error if more sidecars need a port than the agent can assign.
    pub fn check_sidecar_ports(&self, ports: Option<RangeInclusive<u16>>, diagnostics: &Diagnostics) {
        let sidecars = self.services.iter().filter_map(|(service, _)| service.sidecar.as_deref());
        let size = ports.map_or(0, Iterator::count);
        if let Some(sidecar) = sidecars.filter(|sidecar| sidecar.needs_port()).nth(size) {
            let text = format!(
                "no port is left for {:?}, because ports.sidecar_min_port to ports.sidecar_max_port has {size} ports; set the port of the sidecar, or extend the range",
                sidecar.service.id
            );
            diagnostics.error(SourceLocation::default(), text);
        }
    }

    fn read_service(&mut self, mut fields: Fields) {
        let id = ["id", "name"].into_iter().filter_map(|key| fields.peek(key)).find_map(|value| match &value
            .kind
        {
            Kind::Text(text) if !text.is_empty() => Some(text.to_lowercase()),
            _ => None,
        });
        self.service_ids.extend(id);
        let (diagnostics, location) = (fields.diagnostics, fields.location.clone());
        let service = read_service(fields, None);
        let sidecar = service.as_ref().and_then(|(service, _)| service.sidecar.as_deref());
        self.service_ids.extend(sidecar.map(|sidecar| sidecar.service.id.to_lowercase()));
        for ServiceDefinition { service, .. } in service.iter().map(|(service, _)| service).chain(sidecar) {
            self.files.entry(service.id.to_lowercase()).or_default().push(location.file.clone());
            if let Some(earlier) = self.service_locations.insert(service.id.to_lowercase(), location.clone())
            {
                diagnostics.warn(location.clone(), repeated_id("service", &service.id, &earlier));
                break;
            }
        }
        self.services.extend(service);
    }

    /// Warns about checks that have the ID of another one, or that can never pass.
    fn warn_about_checks(&self, diagnostics: &Diagnostics) {
        let of_services = self.services.iter().flat_map(|(service, locations)| {
            let of_sidecar = service.sidecar.iter().flat_map(|sidecar| &sidecar.checks);
            service.checks.iter().chain(of_sidecar).zip(locations)
        });
        let mut seen = AHashMap::new();
        for (check, location) in
            of_services.chain(self.checks.iter().map(|(check, location)| (check, location)))
        {
            if let Some(earlier) = seen.insert(check.id.to_lowercase(), location) {
                diagnostics.warn(location.clone(), repeated_id("check", &check.id, earlier));
            }
            if let Some(warning) = check.timeout_warning(&check.id) {
                diagnostics.warn(location.clone(), warning);
            }
            if let Some(fault) = target_fault(&check.kind) {
                diagnostics
                    .warn(location.clone(), format!("the check {:?} can never pass: {fault}", check.id));
            }
        }
    }
}

/// Returns the ports that are assigned to sidecars. `bounds` has the keys for the lowest and the highest one: `None` if
/// a key is unset, and `Some(None)` if it turns the assignment off.
pub fn sidecar_ports(block: &Fields, bounds: [Option<Option<u16>>; 2]) -> Option<RangeInclusive<u16>> {
    let min = bounds[0].unwrap_or(Some(*SIDECAR_PORTS.start()))?;
    let max = bounds[1].unwrap_or(Some(*SIDECAR_PORTS.end()))?;
    if min > max {
        let text = format!(
            "ports.sidecar_min_port is {min}, which is more than ports.sidecar_max_port ({max}), so each sidecar needs a port of its own"
        );
        block.warn("sidecar_min_port", text);
    }
    (min <= max).then_some(min..=max)
}

/// Returns the blocks of a key that has a plural and a singular name.
fn both<'a>(fields: &mut Fields<'a>, plural: &str, singular: &str) -> Vec<Fields<'a>> {
    let mut blocks = fields.blocks(plural);
    blocks.append(&mut fields.blocks(singular));
    blocks
}

fn repeated_id(kind: &str, id: &str, earlier: &SourceLocation) -> String {
    let SourceLocation { file, line, column } = earlier;
    format!(
        "the {kind} at {file}:{line}:{column} also has the ID {id:?}, so only one of them is registered; give each its own id"
    )
}

/// Returns what is wrong with the URL or address of a check. It is not quoted, because it may contain a password.
fn target_fault(kind: &CheckKind) -> Option<&'static str> {
    match kind {
        CheckKind::Http { url, .. } => {
            let scheme = url.trim_start().split_once(':').map(|(scheme, _)| scheme.to_ascii_lowercase());
            let is_valid = matches!(scheme.as_deref(), Some("http" | "https"));
            (!is_valid).then_some("expected a URL that begins with http:// or https://")
        }
        CheckKind::Tcp { address, .. } | CheckKind::Udp { address } => {
            let is_valid = address.contains(':') && !address.contains("://");
            (!is_valid).then_some("expected an address of the form HOST:PORT")
        }
        _ => None,
    }
}

/// Removes all definitions whose ID is repeated later. The case of IDs is ignored.
fn keep_last<T>(definitions: &mut Vec<T>, id: fn(&T) -> &str) {
    let mut seen = AHashSet::new();
    definitions.reverse();
    definitions.retain(|definition| seen.insert(id(definition).to_lowercase()));
    definitions.reverse();
}

/// Reads a service, or the sidecar of `parent`. Also returns the positions of its checks, followed by those of its
/// sidecar.
fn read_service(
    mut fields: Fields,
    parent: Option<&Service>,
) -> Option<(ServiceDefinition, Vec<SourceLocation>)> {
    let (diagnostics, location) = (fields.diagnostics, fields.location.clone());
    let errors_before = diagnostics.error_count();
    let checks = both(&mut fields, "checks", "check");
    let (check_paths, mut check_locations): (Vec<String>, Vec<SourceLocation>) =
        checks.iter().map(|check| (check.path.clone(), check.location.clone())).unzip();
    let checks = checks.into_iter().filter_map(read_check).collect();
    let (mut name, token) = (fields.text("name"), read_token(&mut fields));
    let path = fields.path.clone();
    let locality = crate::dns::locality::read(&mut fields);
    let (connect_native, sidecar) = read_connect(&mut fields);
    let mut keys = fields.decode_rest::<ServiceKeys>();
    if let Some(Err(error)) = parent.map(|parent| keys.complete_sidecar(&mut name, sidecar.is_some(), parent))
    {
        diagnostics.error(location.clone(), format!("{path}: {}", error.to_string().trim_end()));
    }
    let (spec, proxy) = keys.split();
    let spec = ServiceSpec { name, token, checks, meta: spec.meta.map(merge), ..spec };
    if let Some(key) = proxy.as_ref().and_then(enterprise_key) {
        fields.error("proxy", format!("{path}.proxy: unknown field {key:?}"));
    }
    if diagnostics.error_count() > errors_before {
        return None;
    }
    let name = spec.name.clone().unwrap_or_default();
    if parent.is_none() {
        warn_about_dns_name(&name, &location, diagnostics);
    }
    let mut definition = match spec.build() {
        Ok(definition) => definition,
        Err(error) => {
            let (location, text) = match error {
                Invalid::Check { at, id, fault } => {
                    let text = format!("{}: service {name:?}: check {id:?}: {fault}", check_paths[at]);
                    (check_locations[at].clone(), text)
                }
                Invalid::Meta(error) => {
                    (location, format!("{path}: invalid meta for service {name}: {error}"))
                }
                Invalid::NoServiceName => {
                    (location, format!("{path}: Service name missing; expected the key name"))
                }
                error => (location, format!("{path}: service {name:?}: {error}")),
            };
            diagnostics.error(location, text);
            return None;
        }
    };
    (definition.service.proxy, definition.service.connect_native) =
        (proxy.and_then(stored_proxy), connect_native);
    definition.service.locality = (!locality.is_empty()).then(|| locality.into());
    definition.meta_warnings().for_each(|warning| diagnostics.warn(location.clone(), warning));
    // The service of a sidecar checks it.
    let mut checked = if parent.is_none() { check_mesh(&definition.service) } else { Ok(()) };
    if let Some(sidecar) = sidecar.filter(|_| checked.is_ok()) {
        let (sidecar, locations) = read_service(sidecar, Some(&definition.service))?;
        check_locations.extend(locations);
        checked = definition.set_sidecar(sidecar);
    }
    if let Err(error) = checked {
        let text = format!("{path}: service {name:?}: {}", error.to_string().trim_end());
        diagnostics.error(location, text);
        return None;
    }
    Some((definition, check_locations))
}

fn read_token(fields: &mut Fields) -> Option<Secret> {
    fields.text("token").map(|token| Secret(token.into()))
}

/// Leaves one pair for each key: its last value, at its first position.
fn merge(mut pairs: Vec<(String, String)>) -> Vec<(String, String)> {
    let mut last: AHashMap<String, String> = pairs.iter().cloned().collect();
    pairs.retain_mut(|(key, value)| last.remove(key).map(|last| *value = last).is_some());
    pairs
}

/// Returns the first key of an upstream that names another namespace or partition than the default one.
fn enterprise_key(proxy: &ProxySettings) -> Option<&'static str> {
    let mut names = proxy.upstreams.iter().flat_map(|it| {
        [
            ("destination_namespace", &it.destination_namespace),
            ("destination_partition", &it.destination_partition),
        ]
    });
    names.find(|(_, name)| !name.is_empty() && !name.eq_ignore_ascii_case("default")).map(|(key, _)| key)
}

/// Returns whether the service accepts mesh connections itself, and the block of its sidecar.
fn read_connect<'a>(fields: &mut Fields<'a>) -> (bool, Option<Fields<'a>>) {
    let Some(mut connect) = fields.block("connect") else { return (false, None) };
    let found = (connect.bool("native").unwrap_or(false), connect.block("sidecar_service"));
    connect.finish();
    found
}

/// Reads a check that belongs to the node, or to a service by `service_id`.
fn read_node_check(fields: Fields) -> Option<Definition> {
    let (diagnostics, path, location) = (fields.diagnostics, fields.path.clone(), fields.location.clone());
    let spec = read_check(fields)?;
    let id = spec.id.clone().unwrap_or_default();
    let report = |error| diagnostics.error(location, format!("{path}: check {id:?}: {error}"));
    spec.build().map_err(report).ok()
}

/// Reads a check. Returns `None` if a key is unknown or has the wrong type.
fn read_check(mut fields: Fields) -> Option<CheckSpec> {
    let diagnostics = fields.diagnostics;
    let errors_before = diagnostics.error_count();
    CHECK_ALIASES.iter().for_each(|(alias, key)| fields.alias(alias, key));
    let (id, token) = (fields.text("id"), read_token(&mut fields));
    let spec = CheckSpec { id, token, ..fields.decode_rest::<CheckKeys>().spec };
    (diagnostics.error_count() == errors_before).then_some(spec)
}

/// Warns if a service cannot be found over DNS by this name. It is registered nevertheless.
fn warn_about_dns_name(name: &str, location: &SourceLocation, diagnostics: &Diagnostics) {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    let reason = if !name.bytes().all(is_valid) {
        "invalid characters. Valid characters include all alpha-numerics and dashes."
    } else if name.len() > LABEL_BYTES_MAX {
        "it being too long. Valid lengths are between 1 and 63 bytes."
    } else {
        return;
    };
    let text = format!("Service name will not be discoverable via DNS due to {reason}: service={name:?}");
    diagnostics.warn(location.clone(), text);
}
