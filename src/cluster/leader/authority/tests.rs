//! Tests of the life of a certificate authority in two datacenters, with a simulated clock.

use super::Authority;
use crate::pki::{
    CertificateInfo, IntermediateRequest, LeafRequest, Signer, SpiffeId, create_key, create_request,
    verify_chain,
};
use lictor_catalog::{
    Answer, CaSettings, Catalog, Command, KeyKind, Restore, Row, Secret, Table, config_entry::EntryWrite,
};

const START: i64 = 1_800_000_000;
const HOUR: i64 = 3600;

struct Datacenter {
    name: &'static str,
    catalog: Catalog,
}

impl Datacenter {
    fn new(name: &'static str) -> Datacenter {
        Datacenter { name, catalog: Catalog::default() }
    }

    fn primary() -> Datacenter {
        let mut north = Datacenter::new("north");
        north.configure("{}", START).unwrap();
        north
    }

    fn authority(&self) -> Authority {
        Authority::of(&self.catalog, &self.name.into())
    }

    /// Changes the authority as the leader does: it writes only a difference.
    fn change<T>(&mut self, change: impl FnOnce(&mut Authority) -> Result<T, String>) -> Result<T, String> {
        let mut next = self.authority();
        let result = change(&mut next)?;
        if next != self.authority() {
            assert_eq!(self.catalog.apply(next.command()).0.unwrap().answer, Answer::Done);
        }
        self.catalog.assert_consistent();
        Ok(result)
    }

    fn configure(&mut self, json: &str, now: i64) -> Result<(), String> {
        self.change(|authority| authority.configure(settings_of(json)?, now))
    }

    fn maintain(&mut self, now: i64) {
        self.change(|authority| authority.maintain(now)).unwrap();
    }

    /// Does what the leader of a secondary datacenter does when it receives the roots.
    fn follow(&mut self, primary: &mut Datacenter, now: i64) {
        let (roots, name) = (primary.authority().roots, self.name.into());
        let follow = |own: &mut Authority| {
            own.follow(&roots, now);
            if !own.needs_intermediate(&roots, now) {
                return Ok(());
            }
            let (key, leaf_secs) = (create_key(own.state.settings.key_kind)?, own.state.settings.leaf_secs());
            let request = IntermediateRequest::create(&key)?;
            let certificate = primary.change(|it| it.sign_intermediate(&request, &name, leaf_secs, now))?;
            own.adopt(&roots, &certificate, Secret(key.into()), now)
        };
        self.change(follow).unwrap();
    }

    /// Returns a new leaf with its chain.
    fn leaf(&self, now: i64) -> String {
        let authority = self.authority();
        let trust_domain = authority.roots.trust_domain.to_string();
        let id = SpiffeId::Service { trust_domain, datacenter: self.name.into(), name: "web".into() };
        let request = LeafRequest::parse(&create_request(&id, &[], &[]).unwrap().request).unwrap();
        let leaf = authority
            .signer()
            .unwrap()
            .sign_leaf(&request, now, authority.state.settings.leaf_secs())
            .unwrap();
        let root = authority.roots.active().unwrap();
        assert_eq!(CertificateInfo::parse(&leaf).unwrap().authority_key_id, *root.signing_key_id);
        leaf + &root.chain()
    }

    fn trusted(&self) -> String {
        self.authority().roots.pem()
    }

    fn root_count(&self) -> usize {
        self.authority().roots.roots.len()
    }

    /// Writes the intention from `web` to a destination.
    fn set_intention(&mut self, destination: &str, action: &str) {
        let sources = format!(r#"[{{"Name": "web", "Action": "{action}"}}]"#);
        let entry =
            format!(r#"{{"Kind": "service-intentions", "Name": "{destination}", "Sources": {sources}}}"#);
        self.catalog.apply(Command::ConfigEntries(EntryWrite::parse(self.name, &entry).unwrap())).0.unwrap();
    }

    fn intentions(&self) -> Vec<String> {
        let all = self.catalog.all_intentions(&|_| true);
        all.iter().map(|it| format!("{} {}", it.destination_name, it.action.as_str())).collect()
    }

    fn restore(&mut self, snapshot: &Catalog) {
        let (id, rows) = (uuid::Uuid::nil(), snapshot.rows().collect::<Vec<Row>>());
        let end = Restore::End { id, rows: rows.len() as u64 };
        for step in [Restore::Begin { id }, Restore::Rows { id, rows: rows.into() }, end] {
            self.catalog.apply(Command::Restore(step)).0.unwrap();
        }
        self.catalog.assert_consistent();
    }
}

fn length(chain: &str) -> usize {
    chain.matches("BEGIN CERTIFICATE").count()
}

const OTHER_KEY: &str = r#"{"PrivateKeyBits": 384}"#;

#[test]
fn rotation_in_two_datacenters_leaves_each_leaf_valid_for_each_peer() {
    let (mut north, mut south) = (Datacenter::primary(), Datacenter::new("south"));
    south.follow(&mut north, START);
    let (mut leaves, mut peers) = (Vec::new(), Vec::new());
    let mut check = |north: &Datacenter, south: &Datacenter| {
        leaves.extend([north.leaf(START), south.leaf(START)]);
        peers.extend([north.trusted(), south.trusted()]);
        for (leaf, roots) in leaves.iter().flat_map(|leaf| peers.iter().map(move |roots| (leaf, roots))) {
            verify_chain(leaf, roots, START).unwrap();
        }
        leaves[leaves.len() - 2..].iter().map(|leaf| length(leaf)).collect::<Vec<_>>()
    };
    assert_eq!(check(&north, &south), [1, 2]);
    north.configure(OTHER_KEY, START).unwrap();
    assert_eq!(check(&north, &south), [2, 2]);
    south.follow(&mut north, START);
    assert_eq!(check(&north, &south), [2, 3]);

    north.maintain(START + 143 * HOUR);
    assert_eq!(north.root_count(), 2);
    let last = north.leaf(START + 143 * HOUR);
    verify_chain(&last, &peers[0], START + 214 * HOUR).expect("the bridge outlives its leaves");
    let end = START + 144 * HOUR;
    north.maintain(end);
    south.follow(&mut north, end);
    assert_eq!([north.root_count(), south.root_count()], [1, 1]);
    assert_eq!([length(&north.leaf(end)), length(&south.leaf(end))], [1, 2]);
    verify_chain(&south.leaf(end), &north.trusted(), end).unwrap();
}

#[test]
fn chains_do_not_grow_and_the_number_of_roots_is_limited() {
    let (mut north, mut south) = (Datacenter::primary(), Datacenter::new("south"));
    for settings in [OTHER_KEY, "{}"].iter().cycle().take(15) {
        north.configure(settings, START).unwrap();
        south.follow(&mut north, START);
        assert_eq!([length(&north.leaf(START)), length(&south.leaf(START))], [2, 3]);
    }
    assert!(north.configure("{}", START).unwrap_err().starts_with("16 roots are trusted"));
}

#[test]
fn former_root_stays_until_the_longest_leaves_of_any_datacenter_have_ended() {
    let hours_trusted = |mut north: Datacenter| {
        north.configure(r#"{"PrivateKeyBits": 384, "LeafCertTTL": "1h"}"#, START).unwrap();
        (1..).find(|hours| {
            north.maintain(START + hours * HOUR);
            north.root_count() == 1
        })
    };
    assert_eq!(hours_trusted(Datacenter::primary()), Some(72), "leaves of the former settings");
    let (mut north, mut south) = (Datacenter::primary(), Datacenter::new("south"));
    south.follow(&mut north, START);
    let longer = |south: &mut Authority| {
        settings_of(r#"{"LeafCertTTL": "100h"}"#).map(|it| south.configure_secondary(it, START))
    };
    south.change(longer).unwrap();
    south.follow(&mut north, START);
    assert_eq!(hours_trusted(north), Some(200));
}

#[test]
fn secondary_datacenter_that_missed_a_rotation_still_trusts_its_own_leaves() {
    let (mut north, mut south) = (Datacenter::primary(), Datacenter::new("south"));
    south.follow(&mut north, START);
    north.configure(OTHER_KEY, START).unwrap();
    let now = START + 500 * HOUR;
    north.maintain(now);
    let leaf = south.leaf(now);
    south.follow(&mut north, now);
    verify_chain(&leaf, &south.trusted(), now).unwrap();
    verify_chain(&south.leaf(now), &north.trusted(), now).unwrap();
    south.follow(&mut north, now + 144 * HOUR);
    assert_eq!(south.root_count(), 1);
}

#[test]
fn roots_and_intermediates_are_renewed_for_decades_with_few_writes() {
    let (mut north, mut south) = (Datacenter::primary(), Datacenter::new("south"));
    for month in 0..20 * 12 {
        let now = START + month * 730 * HOUR;
        north.maintain(now);
        south.follow(&mut north, now);
        if month % 5 == 0 {
            verify_chain(&south.leaf(now), &north.trusted(), now + 71 * HOUR).unwrap();
        }
    }
    assert!((35..=50).contains(&south.catalog.index()), "{} writes", south.catalog.index());
    assert_eq!(north.catalog.index(), 8, "3 roots, each with its secondary datacenter, and 2 removals");
}

#[test]
fn own_root_is_used_and_its_key_is_needed_only_once() {
    let (mut north, key) = (Datacenter::primary(), create_key(KeyKind::Rsa(2048)).unwrap());
    let (before, root) =
        (north.trusted(), Signer::create_root(&key, "other.consul", START, START + 1000 * HOUR).unwrap());
    let own = |root: &str, key: &str| serde_json::json!({"RootCert": root, "PrivateKey": key}).to_string();
    let other_key = create_key(KeyKind::Ec(256)).unwrap();
    for (json, error) in [
        (own(&root.certificate, ""), "must provide a private key when providing a root cert"),
        (own(&root.certificate, &other_key), "the private key does not belong to the certificate"),
        (own("abc", &key), "no PEM-encoded data found: expected a certificate"),
        (own("", "abc"), "no PEM-encoded data found: expected a private key without a password"),
    ] {
        assert_eq!(north.configure(&json, START).unwrap_err(), error);
    }
    let expired = north.configure(&own(&root.certificate, &key), START + 1000 * HOUR).unwrap_err();
    assert!(expired.contains("expired on"), "{expired}");

    north.configure(&own(&(key.clone() + &root.certificate), &key), START).unwrap();
    verify_chain(&north.leaf(START), &root.certificate, START).unwrap();
    verify_chain(&north.leaf(START), &before, START).unwrap();
    assert!(!format!("{:?}", north.authority()).contains("PRIVATE KEY"));
    let index = north.catalog.index();
    north.configure(&own(&root.certificate, ""), START).unwrap();
    north.configure(&own(&root.certificate, &key), START).unwrap();
    assert_eq!(north.catalog.index(), index);

    north.maintain(START + 999 * HOUR);
    assert!(north.authority().is_root_near_end(START + 999 * HOUR), "only the operator replaces this root");
    north.configure("{}", START + 999 * HOUR).unwrap();
    verify_chain(&north.leaf(START + 999 * HOUR), &root.certificate, START + 999 * HOUR).unwrap();
}

#[test]
fn certificates_from_clocks_that_were_ahead_are_replaced() {
    let (mut north, mut south) = (Datacenter::primary(), Datacenter::new("south"));
    south.follow(&mut north, START + 6 * HOUR);
    // At first only the intermediate is not valid yet, and then also the root.
    for (now, roots) in [(START + 3 * HOUR, 1), (START - 3 * HOUR, 2)] {
        assert!(verify_chain(&south.leaf(now), &north.trusted(), now).is_err());
        north.maintain(now);
        south.follow(&mut north, now);
        assert_eq!(north.root_count(), roots);
        verify_chain(&south.leaf(now), &north.trusted(), now).unwrap();
        verify_chain(&north.leaf(now), &south.trusted(), now).unwrap();
    }
    north.maintain(HOUR);
    assert_eq!(north.root_count(), 2, "a clock that was reset to 1970 replaces no root");
}

#[test]
fn forced_rotation_has_no_bridge() {
    let mut north = Datacenter::primary();
    let (before, forced) =
        (north.trusted(), CaSettings { skips_bridge: true, ..settings_of(OTHER_KEY).unwrap() });
    north.change(|authority| authority.configure(forced, START)).unwrap();
    assert!(verify_chain(&north.leaf(START), &before, START).is_err());
    verify_chain(&north.leaf(START), &north.trusted(), START).unwrap();
    let before = north.trusted();
    north.maintain(START + 80_000 * HOUR);
    verify_chain(&north.leaf(START + 80_000 * HOUR), &before, START + 80_000 * HOUR)
        .expect("a renewal has a bridge");
}

#[test]
fn datacenter_can_become_a_secondary_one_and_the_primary_one_again() {
    let (mut north, mut south) = (Datacenter::primary(), Datacenter::new("south"));
    south.configure("{}", START).unwrap();
    south.follow(&mut north, START);
    let leaf = south.leaf(START);
    verify_chain(&leaf, &north.trusted(), START).unwrap();
    south.configure("{}", START).unwrap();
    assert!(south.authority().has_root_key());
    assert_eq!(south.catalog.trust_domain(), north.catalog.trust_domain());
    verify_chain(&leaf, &south.trusted(), START).unwrap();
}

#[test]
fn outdated_change_is_not_written() {
    let mut north = Datacenter::primary();
    let outdated = north.authority();
    north.configure(OTHER_KEY, START).unwrap();
    assert_eq!(north.catalog.apply(outdated.command()).0.unwrap().answer, Answer::NotDone);
}

#[test]
fn restore_replaces_intentions_only_in_the_primary_datacenter_by_those_of_a_mesh() {
    let (mut north, mut south) = (Datacenter::primary(), Datacenter::new("south"));
    south.follow(&mut north, START);
    for (mut datacenter, expected) in [(north, &["cache allow", "db allow"][..]), (south, &["db deny"])] {
        datacenter.set_intention("db", "deny");
        datacenter.restore(&Catalog::default());
        assert_eq!(datacenter.intentions(), ["db deny"], "the snapshot is from before the mesh");

        let mut earlier = Datacenter { name: datacenter.name, catalog: datacenter.catalog.clone() };
        ["cache", "db"].into_iter().for_each(|destination| earlier.set_intention(destination, "allow"));
        datacenter.restore(&earlier.catalog);
        assert_eq!(datacenter.intentions(), expected);
    }
}

#[test]
fn restore_replaces_the_authority_only_by_a_newer_or_a_foreign_one() {
    let (mut north, mut south) = (Datacenter::primary(), Datacenter::new("south"));
    let first = north.catalog.clone();
    north.configure(OTHER_KEY, START).unwrap();
    south.follow(&mut north, START);
    let (current, own) = (north.authority(), south.authority());
    for snapshot in [&Catalog::default(), &first, &south.catalog] {
        north.restore(snapshot);
        assert_eq!(north.authority(), current);
    }
    for snapshot in [&north.catalog, &Datacenter::primary().catalog] {
        south.restore(snapshot);
        assert_eq!(south.authority(), own);
    }

    let mut rebuilt = Datacenter::primary();
    for snapshot in [&first, &north.catalog] {
        let index = rebuilt.catalog.table_index(Table::CaRoots);
        rebuilt.restore(snapshot);
        assert_eq!(rebuilt.catalog.ca_roots(), snapshot.ca_roots());
        assert!(rebuilt.catalog.table_index(Table::CaRoots) > index, "blocking queries return");
        verify_chain(&rebuilt.leaf(START), &north.trusted(), START).unwrap();
    }
}

#[test]
fn cluster_id_names_the_trust_domain_and_cannot_change() {
    let settings = |id: &str| format!(r#"{{"cluster_id": "{id}1111111-2222-3333-4444-555555555555"}}"#);
    let mut north = Datacenter::new("north");
    for same in [settings("A"), settings("a"), "{}".into()] {
        north.configure(&same, START).unwrap();
        assert_eq!(&*north.authority().roots.trust_domain, "a1111111-2222-3333-4444-555555555555.consul");
    }
    assert_eq!(north.authority().roots.roots.len(), 1);
    assert!(north.configure(&settings("b"), START).unwrap_err().contains("cannot change the trust domain"));
    assert!(north.configure(&settings("x"), START).unwrap_err().contains("expected a UUID"));
}

#[test]
fn new_servers_with_the_same_cluster_id_get_the_authority_of_a_snapshot() {
    let [lost, mut rebuilt] = [(); 2].map(|()| {
        let mut north = Datacenter::new("north");
        north.configure(r#"{"cluster_id": "11111111-2222-3333-4444-555555555555"}"#, START).unwrap();
        north
    });
    rebuilt.restore(&lost.catalog);
    verify_chain(&lost.leaf(START), &rebuilt.trusted(), START).unwrap();
}

fn settings_of(json: &str) -> Result<CaSettings, String> {
    match lictor_catalog::syntax::json::parse(&"test".into(), json).unwrap().kind {
        lictor_catalog::syntax::Kind::Object(members) => CaSettings::read(&members),
        _ => panic!("{json} is not an object"),
    }
}
