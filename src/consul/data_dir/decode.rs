//! Decodes the files in which Consul saves services, checks and the results of TTL checks. It does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use uuid::Uuid;

use crate::DecodeService;
use lictor_catalog::{
    Key, NODE_MAINTENANCE, SERVICE_MAINTENANCE, Secret, Status, Text, fold,
    syntax::{DurationText, decode::Object},
};
use lictor_check::{CheckKeys, CheckSpec, Definition};
use lictor_local::{PersistedEntry, RegisteredService, TtlState};

/// The contents of the files that were added so far.
#[derive(Default)]
pub struct Registrations {
    services: BTreeMap<Key, ServiceParts>,
    of_node: Vec<PersistedEntry>,
    states: BTreeMap<Key, TtlState>,
    /// The checks that replace unusable ones.
    substitutes: BTreeSet<Key>,
    /// The programs that checks run.
    pub programs: Vec<String>,
}

/// What several files say about one service.
#[derive(Default)]
struct ServiceParts {
    id: Text,
    registered: Option<RegisteredService>,
    is_sidecar: bool,
    checks: Vec<Arc<Definition>>,
    maintenance: Option<Text>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ServiceFile {
    service: Map<String, Value>,
    #[serde(default)]
    token: String,
    #[serde(default)]
    locally_registered_as_sidecar: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CheckFile {
    check: CheckRecord,
    /// The definition. Maintenance mode has none.
    chk_type: Option<Map<String, Value>>,
    #[serde(default)]
    token: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CheckRecord {
    #[serde(rename = "CheckID")]
    id: String,
    #[serde(default)]
    name: String,
    #[serde(default)]
    notes: String,
    #[serde(default, rename = "ServiceID")]
    service_id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StateFile {
    #[serde(rename = "CheckID")]
    id: String,
    status: String,
    #[serde(default)]
    output: String,
    expires: u64,
}

/// Beginning of the name of a sidecar's default check. Older versions of Consul mark a sidecar in no other way.
const SIDECAR_ALIAS: &str = "Connect Sidecar Aliasing ";
/// TTL in hours of a check that replaces an unusable one. It is long, because expiry would overwrite the output.
const SUBSTITUTE_HOURS: i64 = 24 * 365;

pub fn node_id(bytes: &[u8]) -> Result<Uuid, String> {
    Uuid::try_parse_ascii(bytes.trim_ascii()).map_err(|_| "expected a UUID; this node gets another ID".into())
}

impl Registrations {
    /// Adds a file of `services`, by the rules for a registration over HTTP.
    pub fn add_service(&mut self, bytes: &[u8], decode_service: DecodeService) -> Result<(), String> {
        let ServiceFile { mut service, token, locally_registered_as_sidecar } = parse(bytes)?;
        let is_sidecar = service.remove("LocallyRegisteredAsSidecar") == Some(true.into());
        let name = service.remove("Service").unwrap_or_default();
        let invalid = |reason| format!("the service {name} is left out: {reason}");
        service.insert("Name".into(), name.clone());
        service.retain(is_set);
        if let Some(Value::Object(proxy)) = service.get_mut("Proxy") {
            proxy.retain(is_set);
            let upstreams = proxy.get_mut("Upstreams").and_then(Value::as_array_mut).into_iter().flatten();
            upstreams.filter_map(Value::as_object_mut).for_each(|upstream| upstream.retain(is_set));
        }
        let definition = to_body(service).and_then(|body| decode_service(body, Secret(token.into())));
        let definition = definition.map_err(invalid)?;
        let parts = self.service(&definition.service.id);
        parts.is_sidecar |= is_sidecar || locally_registered_as_sidecar;
        parts.registered =
            Some(RegisteredService { service: Arc::new(definition.service), token: definition.token });
        Ok(())
    }

    /// Adds a file of `checks`. A critical check replaces an unusable one, so that its instance does not look healthy.
    pub fn add_check(&mut self, bytes: &[u8]) -> Result<(), String> {
        let CheckFile { check: CheckRecord { id, name, notes, service_id }, chk_type, token } = parse(bytes)?;
        if id == NODE_MAINTENANCE {
            self.of_node.push(PersistedEntry::Maintenance(notes.into()));
            return Ok(());
        }
        if let Some(service) = id.strip_prefix(SERVICE_MAINTENANCE).filter(|id| !id.is_empty()) {
            self.service(service).maintenance = Some(notes.into());
            return Ok(());
        }
        let build = |spec: CheckSpec| {
            let text = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
            let (id, name, notes, service_id) = (text(&id), text(&name), text(&notes), text(&service_id));
            let token = text(&token).map(|token| Secret(token.into()));
            let spec = CheckSpec { id, name, notes, service_id, token, ..spec };
            spec.build().map_err(|invalid| invalid.to_string())
        };
        let reason = match check_spec(chk_type).and_then(build) {
            Ok(definition) => {
                self.insert_check(definition);
                return Ok(());
            }
            Err(reason) => format!("the check {id:?} is critical until it is registered again: {reason}"),
        };
        let ttl = DurationText {
            nanos: SUBSTITUTE_HOURS * 3_600_000_000_000,
            text: format!("{SUBSTITUTE_HOURS}h"),
        };
        let substitute = build(CheckSpec { ttl: Some(ttl), ..CheckSpec::default() })?;
        let (check, output): (Key, _) = (fold(&substitute.id).into(), reason.as_str().into());
        self.substitutes.insert(check.clone());
        self.states
            .insert(check.clone(), TtlState { check, expires: u64::MAX, output, status: Status::Critical });
        self.insert_check(substitute);
        Err(reason)
    }

    /// Adds a file of `checks/state`. The agent drops expired results at each start.
    pub fn add_state(&mut self, bytes: &[u8]) -> Result<(), String> {
        let StateFile { id, status, output, expires } = parse(bytes)?;
        let (check, status): (Key, _) = (fold(&id).into(), Status::of_input(&status));
        if matches!(status, Status::Other(_)) {
            return Err(format!(
                "the check {id:?} has the status {:?}; expected passing, warning or critical",
                status.as_str()
            ));
        }
        if !self.substitutes.contains(&check) {
            self.states.insert(check.clone(), TtlState { check, expires, output: output.into(), status });
        }
        Ok(())
    }

    /// Returns everything in the form in which this agent saves it.
    pub fn finish(self) -> (Vec<PersistedEntry>, Vec<TtlState>) {
        let services = self.services.into_values().map(|parts| {
            let ServiceParts { id, registered, is_sidecar, checks, maintenance } = parts;
            let is_sidecar = is_sidecar || checks.iter().any(|check| check.name.starts_with(SIDECAR_ALIAS));
            let sidecar_port = registered.as_ref().filter(|_| is_sidecar).map(|it| it.service.port);
            PersistedEntry::Service { id, registered, checks, maintenance, tags: None, sidecar_port }
        });
        (services.chain(self.of_node).collect(), self.states.into_values().collect())
    }

    fn insert_check(&mut self, definition: Definition) {
        if let lictor_check::Kind::Script { args } = &definition.kind {
            self.programs.extend(args.first().cloned());
        }
        match &*definition.service_id.clone() {
            "" => self.of_node.push(PersistedEntry::Check(Arc::new(definition))),
            service => self.service(service).checks.push(Arc::new(definition)),
        }
    }

    /// Returns the parts of a service. It may have only checks, if a configuration file defines it.
    fn service(&mut self, id: &str) -> &mut ServiceParts {
        let new = || ServiceParts { id: id.into(), ..ServiceParts::default() };
        self.services.entry(fold(id).into()).or_insert_with(new)
    }
}

fn check_spec(keys: Option<Map<String, Value>>) -> Result<CheckSpec, String> {
    let mut keys = keys.ok_or("it has no definition")?;
    // The record has the ID, and Consul derives the two addresses from the settings of a proxy.
    keys.retain(|key, _| !["CheckID", "ProxyHTTP", "ProxyGRPC"].contains(&&**key));
    // This is the only key whose default is not the empty value.
    keys.retain(|key, value| key == "H2PingUseTLS" || is_set(key, value));
    to_body(keys)?.decode::<CheckKeys>().map(|keys| keys.spec).map_err(|error| error.to_string())
}

/// Returns whether a key has a value. Consul writes all keys that it knows, also those that this agent does not.
fn is_set(_key: &String, value: &mut Value) -> bool {
    !(value.is_null() || *value == "" || *value == 0 || *value == false)
}

fn to_body(keys: Map<String, Value>) -> Result<Object, String> {
    Object::parse(Value::Object(keys).to_string().as_bytes()).map_err(|error| error.to_string())
}

fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    serde_json::from_slice(bytes).map_err(|error| format!("it is not the JSON that Consul writes: {error}"))
}
