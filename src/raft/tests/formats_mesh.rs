//! The commands of version 5 for the files in `tests/formats`: those of the service mesh and of zone transfers.

use lictor_catalog::{
    AnyRecord, Authorization, CaRoot, CaRoots, CaSettings, CaState, Catalog, Command, Intermediate, KeyKind,
    ReadRules, RecordKey, Secret, SetCa, Text, ZoneSettings, ZoneWrite,
    config_entry::{
        ConfigEntry, EntryBody, EntryChange, EntryKind, EntryWrite, IntentionSource, IntentionWrite,
        SourceChange,
    },
};

const ENTRIES: &str = r#"[
  {"Kind": "mesh", "TLS": {"Incoming": {"TLSMinVersion": "TLSv1_2"}}},
  {"Kind": "proxy-defaults", "Config": {"protocol": "http", "local_connect_timeout_ms": 1000}},
  {"Kind": "service-defaults", "Name": "web", "Protocol": "http", "Meta": {"team": "shop"}},
  {"Kind": "service-resolver", "Name": "web", "ConnectTimeout": "3s", "DefaultSubset": "v1",
   "Subsets": {"v1": {"Filter": "Service.Meta.v == 1"}, "v2": {"OnlyPassing": true}},
   "Failover": {"*": {"Datacenters": ["south"]}}},
  {"Kind": "service-splitter", "Name": "web",
   "Splits": [{"Weight": 90.5, "ServiceSubset": "v1"}, {"Weight": 9.5, "ServiceSubset": "v2"}]},
  {"Kind": "service-router", "Name": "web",
   "Routes": [{"Match": {"HTTP": {"PathPrefix": "/api"}}, "Destination": {"Service": "api", "NumRetries": 2}}]},
  {"Kind": "service-intentions", "Name": "web",
   "Sources": [{"Name": "*", "Action": "deny"},
               {"Name": "mail", "Permissions": [{"Action": "allow", "HTTP": {"Methods": ["GET"]}}]}]}
]"#;

/// Returns commands of every kind for an early turn, which the snapshot has, and for the last one, which is in the log.
pub(super) fn mesh_commands(turn: u16, catalog: &Catalog) -> Vec<Command> {
    if ![1, 11].contains(&turn) {
        return Vec::new();
    }
    let datacenter = Text::from("north");
    let mut changes: Vec<EntryChange> = entries(ENTRIES).into_iter().map(EntryChange::put).collect();
    changes.push(EntryChange::delete(EntryKind::Resolver, "copied-1"));
    let copied = format!(
        r#"{{"Kind": "service-resolver", "Name": "copied-{turn}", "Redirect": {{"Service": "db"}}}}"#
    );
    let id = uuid::Uuid::from_u128(turn.into()).to_string();
    let with_id = format!(r#"{{"Name": "old", "Action": "allow", "LegacyID": "{id}"}}"#);
    let intention = |destination: &str, change| {
        Command::Intention(IntentionWrite {
            datacenter: datacenter.clone(),
            destination: destination.into(),
            change,
        })
    };
    vec![
        Command::SetCa(authority(turn, catalog).into()),
        Command::SetVirtualRange("198.18.0.0/15".parse().unwrap()),
        Command::ConfigEntries(EntryWrite { datacenter: datacenter.clone(), changes }),
        Command::Records {
            deleted: vec![RecordKey::Intentions("unknown".into())],
            records: entries(&copied)
                .into_iter()
                .map(|entry| AnyRecord::ConfigEntries(entry.into()))
                .collect(),
        },
        intention("db", SourceChange::Put(source(r#"{"Name": "web", "Action": "allow"}"#))),
        intention("db", SourceChange::Delete("mail".into())),
        intention("cache", SourceChange::CreateWithId(source(&with_id))),
        intention("cache", SourceChange::UpdateById(source(&with_id))),
        intention("cache", SourceChange::DeleteById(id.into())),
        Command::Zone(ZoneWrite::Stop),
        Command::Zone(ZoneWrite::Mark { unix_secs: 1_800_000_000, settings: zone_settings().into() }),
        Command::Zone(ZoneWrite::RequestMark),
    ]
}

/// Returns settings of a DNS zone in which each field is set.
pub(super) fn zone_settings() -> ZoneSettings {
    ZoneSettings {
        format: 1,
        domains: vec!["consul".into()],
        datacenter: "north".into(),
        is_of_datacenter: true,
        name_servers: vec!["ns1.corp.example".into()],
        mailbox: Some("dns.corp.example".into()),
        soa_secs: [30, 5, 86400, 1],
        node_ttl_secs: 2,
        service_ttl_secs: vec![("w*".into(), 3)],
        only_passing: true,
        records_max: 100,
        readable: ReadRules::of(&Authorization::of_recovery_token("ash")),
    }
}

fn entries(json: &str) -> Vec<ConfigEntry> {
    let mut entries = ConfigEntry::parse_file("test", json).unwrap();
    entries.iter_mut().for_each(|entry| entry.normalize().unwrap());
    entries
}

fn source(json: &str) -> Box<IntentionSource> {
    let entry = format!(r#"{{"Kind": "service-intentions", "Name": "db", "Sources": [{json}]}}"#);
    let EntryBody::Intentions(mut intentions) = entries(&entry).remove(0).body else { unreachable!() };
    intentions.sources.remove(0).into()
}

/// Returns an authority in which each field is set. Its texts are no real keys or certificates.
fn authority(turn: u16, catalog: &Catalog) -> SetCa {
    let root = |id: &str, active| CaRoot {
        id: id.into(),
        name: "root".into(),
        serial_number: u64::MAX,
        signing_key_id: "0a:0b".into(),
        external_trust_domain: "1".into(),
        not_before: 1_800_000_000,
        not_after: 1_900_000_000,
        root_cert: "certificate".into(),
        intermediate_certs: Some(vec!["bridge".into(), "intermediate".into()]),
        active,
        private_key_type: "rsa".into(),
        private_key_bits: 2048,
        ..CaRoot::default()
    };
    let roots = vec![root("01", false), root("02", true)];
    let settings = CaSettings {
        key_kind: KeyKind::Rsa(2048),
        root_cert: "certificate".into(),
        requests_per_second_max: 0.5,
        concurrent_requests_max: turn.into(),
        ..CaSettings::default()
    };
    let state = CaState {
        datacenter: "north".into(),
        settings,
        key: Secret("key".into()),
        is_own_key: true,
        intermediate: Some(Intermediate { certificate: "intermediate".into(), leaf_secs: 3600 }),
        retired: [("01".into(), 1_800_000_100)].into(),
        secondary_leaf_secs: [("south".into(), 7200)].into(),
        longer_leaves_end: 1_800_000_200,
        ..CaState::default()
    };
    let roots = CaRoots { active_root_id: "02".into(), trust_domain: "1.consul".into(), roots };
    SetCa { cas: catalog.ca_index(), roots, state }
}
