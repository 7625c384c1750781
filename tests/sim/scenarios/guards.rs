//! The conditions of admission that matter only if servers are slow, outdated or contradict each other.

use std::{
    collections::BTreeSet,
    fs,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
};

use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    link_callers::add_host_without_key,
    refusals::{has_secrets, request_of, revoke},
    slips::delete_token,
    stranded::mesh_roots,
    wire::{FalseServer, Key, ask, fetch, saved_secrets},
};
use crate::{
    simulator::{links::links, seed},
    site::{Site, servers, sleep},
    support::{Process, fresh_address, machine, run, wait_for},
};
use lictor_catalog::{HOSTS_POLICY, Rotation, RotationStep, Secret};
use lictor_rpc::{
    HostAction, HostResponse, HostSecrets, HostStatus, HostValidity, NoSecrets, SecretsRequest,
    SecretsResponse,
};

scenarios![
    host_waits_for_a_known_server_if_an_unknown_one_is_faster,
    host_asks_all_servers_if_the_first_one_is_unknown,
    secondary_server_waits_for_the_primary_datacenter_if_a_neighbour_has_no_news,
    named_primary_server_overrules_the_neighbours_for_an_hour,
    connected_host_ignores_the_server_that_another_member_announces,
    host_completes_a_step_only_with_a_current_credential_and_leaf,
    secondary_server_waits_until_its_catalog_has_its_new_token,
    outdated_secrets_do_not_repeat_a_rotation_in_a_secondary_datacenter,
    host_rejoins_after_a_conflict_has_stopped_its_gossip,
    host_asks_for_its_validity_only_until_it_is_removed,
    server_without_a_leader_asks_for_its_validity_although_gossip_works,
    rejected_host_asks_for_its_validity_before_gossip_notices,
    host_requests_the_removed_servers_rarely_and_believes_only_a_member,
    unavailable_list_does_not_delay_the_next_removal,
    server_cannot_hide_its_removal_by_listing_the_other_one,
    server_without_a_leader_removes_no_ephemeral_host,
    deferred_removal_of_an_ephemeral_host_is_reported,
    refused_revocation_keeps_the_node,
    failed_removal_leaves_a_host_ephemeral: 0..3,
    revoked_server_keeps_its_node_while_it_votes,
    secondary_server_needs_no_force_to_leave_or_after_it_has_stopped,
    first_server_stores_its_own_token_only_after_the_management_token,
];

/// A version of the secrets above all real ones, which start at the current time in milliseconds.
const NEWER: u64 = 1 << 50;

/// A server that responds to each signed request with an [`Offer`], which the scenario can change.
struct ScriptedServer {
    server: FalseServer,
    offer: Arc<Mutex<Offer>>,
}

#[derive(Clone, Default)]
struct Offer {
    secrets: Option<HostSecrets>,
    validity: Option<HostValidity>,
    removed_servers: Option<BTreeSet<Uuid>>,
    delay_secs: u64,
}

impl ScriptedServer {
    /// Starts a server with the certificate and the key of `original`. It claims to be the leader.
    fn start(address: Ipv4Addr, original: &Site, offer: Offer) -> ScriptedServer {
        let offer = Arc::new(Mutex::new(offer));
        let shared = offer.clone();
        let server = FalseServer::start(address, original, move |action| {
            if !matches!(action, HostAction::Secrets(_)) {
                return Ok(HostResponse::Deferred("try again".into()));
            }
            let Offer { secrets, validity, removed_servers, delay_secs } = shared.lock().unwrap().clone();
            sleep(delay_secs);
            let response = secrets.map(|secrets| SecretsResponse {
                secrets,
                is_from_leader: true,
                ..SecretsResponse::default()
            });
            let secrets = response.ok_or(NoSecrets::Unavailable("No cluster leader".into()));
            Ok(HostResponse::Status(HostStatus { secrets, validity, removed_servers }.into()))
        });
        ScriptedServer { server, offer }
    }

    /// Kills the agent of a server, and takes its address.
    fn replace(original: &mut Site, offer: Offer) -> ScriptedServer {
        original.agent = None;
        ScriptedServer::start(original.address, original, offer)
    }

    fn set(&self, offer: Offer) {
        *self.offer.lock().unwrap() = offer;
    }

    /// Returns the number of signed requests that meet a condition.
    fn count(&self, condition: impl Fn(&SecretsRequest) -> bool) -> usize {
        let requests = self.server.requests();
        requests
            .iter()
            .filter(|action| matches!(action, HostAction::Secrets(request) if condition(request)))
            .count()
    }
}

impl Offer {
    fn of(secrets: HostSecrets) -> Offer {
        Offer { secrets: Some(secrets), ..Offer::default() }
    }

    /// Offers the current secrets of a host under another version.
    fn version(host: &Site, number: u64) -> Offer {
        Offer::of(HostSecrets { number, ..saved_secrets(host) })
    }

    fn validity(validity: HostValidity) -> Offer {
        Offer { validity: Some(validity), ..Offer::default() }
    }

    fn removal_of(accessor: Uuid) -> Offer {
        Offer { removed_servers: Some([accessor].into()), ..Offer::default() }
    }

    fn delayed(self) -> Offer {
        Offer { delay_secs: 1, ..self }
    }
}

/// Returns the first server, and a host that has joined with these flags of `lictor invite`.
fn server_and_host(name: &'static str, flags: &[&str]) -> (Site, Site) {
    let oak = Site::joined("oak", &[]);
    let host = Site::joined(name, &[&oak.invite(flags)]);
    sleep(15);
    (oak, host)
}

/// Restarts a host with these addresses as its last known servers.
fn restart_with_servers(host: &mut Site, addresses: &[Ipv4Addr]) {
    let servers = Vec::from_iter(addresses.iter().map(|address| SocketAddr::from((*address, 8300))));
    host.agent = None;
    host.folder.write("data/servers.json", &json!(servers).to_string());
    host.restart();
}

/// Restarts a host with rare probes, so that a replaced server stays alive in its pools for minutes.
fn slow_down_probes(host: &mut Site) {
    host.folder
        .write("slow.hcl", r#"gossip_lan { probe_interval = "60s" } gossip_wan { probe_interval = "60s" }"#);
    host.restart();
    sleep(15);
}

/// Makes a host ask an address for its secrets. The join itself fails, because a scripted server has no gossip.
fn name_server(host: &Site, address: Ipv4Addr, flags: &[&str]) {
    let finished = host.run(&[&["join"], flags, &[&address.to_string()]].concat());
    assert!(finished.text().contains("Failed to join"), "{finished:?}");
}

/// Returns the highest version of the secrets that a host has during the next 20 seconds.
fn highest_version(host: &Site) -> u64 {
    let versions = (0..20).map(|_| {
        sleep(1);
        saved_secrets(host).number
    });
    versions.max().unwrap()
}

fn read_json(site: &Site, file: &str) -> Value {
    serde_json::from_slice(&fs::read(site.folder.join(file)).unwrap()).unwrap()
}

fn saved_removals(host: &Site) -> BTreeSet<Uuid> {
    let content = fs::read(host.folder.join("data/removed-servers.json"));
    content.map(|bytes| serde_json::from_slice(&bytes).unwrap()).unwrap_or_default()
}

fn accessor(server: &Site, host: &Site) -> Uuid {
    let (_, body) = server.request(&host.token("host"), "GET", "/v1/acl/token/self", "");
    let token: Value = serde_json::from_str(&body).unwrap();
    token["AccessorID"].as_str().unwrap().parse().unwrap()
}

fn accepts(server: &Site, token: &str) -> bool {
    server.request(token, "GET", "/v1/catalog/nodes", "").0 == 200
}

fn has_node(first: &Site, node: &str) -> bool {
    first.request(&first.token("admin"), "GET", &format!("/v1/catalog/node/{node}"), "").1.contains(node)
}

/// Admits a server whose agent never starts, and returns its accessor ID.
fn admit_server(first: &Site, name: &'static str) -> Uuid {
    let server = Site::new(name);
    run(&mut server.init(&[&first.invite(&["-server"])])).success();
    accessor(first, &server)
}

/// Adds a host without a key of its own, so that removals do not change the gossip key.
fn freeze_gossip_key(first: &Site) {
    let _far = add_host_without_key(first);
    sleep(10);
}

/// Removes a server, and returns its accessor ID. For `secs`, the host sees the new digest but cannot request the list.
fn announce_removal(first: &Site, host: &Site, secs: u64) -> Uuid {
    let removed = admit_server(first, "yew");
    freeze_gossip_key(first);
    links().without_new_connections.extend([8300, 8301].map(|port| (host.address.into(), port)));
    assert_eq!(revoke(first, "dc1/yew"), 200);
    sleep(secs);
    assert!(saved_removals(host).is_empty());
    links().without_new_connections.clear();
    removed
}

fn host_waits_for_a_known_server_if_an_unknown_one_is_faster() {
    let (mut oak, mut ash) = server_and_host("ash", &[]);
    ash.agent = None;
    let mut elm = Site::joined("elm", &[&oak.invite(&["-server"])]);
    let unknown = ScriptedServer::replace(&mut elm, Offer::version(&ash, NEWER + 1));
    ScriptedServer::replace(&mut oak, Offer::version(&ash, NEWER).delayed());
    restart_with_servers(&mut ash, &[oak.address, elm.address]);
    sleep(5);
    assert_ne!(unknown.count(|_| true), 0);
    assert_eq!(saved_secrets(&ash).number, NEWER);
}

fn host_asks_all_servers_if_the_first_one_is_unknown() {
    let (mut oak, mut ash) = server_and_host("ash", &[]);
    let other = ScriptedServer::start(fresh_address(), &oak, Offer::default());
    restart_with_servers(&mut ash, &[oak.address, other.server.address]);
    slow_down_probes(&mut ash);

    // The host repeats its request while the secrets lack the description of its agent.
    let secrets = HostSecrets { agent: None, ..saved_secrets(&ash) };
    let first = ScriptedServer::replace(&mut oak, Offer::of(secrets.clone()));
    name_server(&ash, oak.address, &[]);
    let before = other.count(|_| true);
    sleep(3);
    assert_eq!(other.count(|_| true), before, "a known server is enough");

    first.set(Offer::of(HostSecrets { server_keys: BTreeSet::new(), ..secrets }));
    sleep(20);
    assert!(other.count(|_| true) > before);
}

fn secondary_server_waits_for_the_primary_datacenter_if_a_neighbour_has_no_news() {
    let mut oak = Site::joined("oak", &[]);
    let mut far = Site::unlinked("far", &oak);
    let neighbour = ScriptedServer::start(fresh_address(), &far, Offer::of(saved_secrets(&far)));
    ScriptedServer::replace(&mut oak, Offer::version(&far, NEWER).delayed());
    restart_with_servers(&mut far, &[neighbour.server.address]);
    wait_for("the newer secrets", || (saved_secrets(&far).number == NEWER).then_some(()), || far.log());
    assert_ne!(neighbour.count(|_| true), 0);
}

fn named_primary_server_overrules_the_neighbours_for_an_hour() {
    let mut oak = Site::joined("oak", &[]);
    let mut far = Site::unlinked("far", &oak);
    let neighbour = ScriptedServer::start(fresh_address(), &far, Offer::default());
    ScriptedServer::replace(&mut oak, Offer::version(&far, NEWER));
    restart_with_servers(&mut far, &[neighbour.server.address]);
    sleep(5);
    let flags = ["-wan", "-token", &oak.token("admin")];

    name_server(&far, fresh_address(), &flags);
    neighbour.set(Offer::version(&far, NEWER + 1));
    assert_eq!(highest_version(&far), NEWER + 1, "an address without a server overrules nothing");

    // A neighbour with the same version as the host would lose in any case.
    name_server(&far, oak.address, &flags);
    neighbour.set(Offer::version(&far, NEWER + 2));
    for (pause_secs, number) in [(3500, NEWER), (100, NEWER + 2)] {
        // A suspended agent needs no time to simulate.
        far.agent.as_ref().unwrap().signal("STOP");
        sleep(pause_secs);
        far.agent.as_ref().unwrap().signal("CONT");
        assert_eq!(highest_version(&far), number);
    }
}

fn connected_host_ignores_the_server_that_another_member_announces() {
    let (oak, ash) = server_and_host("ash", &[]);
    let named = ScriptedServer::start(fresh_address(), &oak, Offer::version(&ash, NEWER));
    name_server(&ash, named.server.address, &[]);
    sleep(3);
    assert_eq!(named.count(|request| &*request.node == "oak"), 0);
    assert_eq!(saved_secrets(&ash).number, NEWER);
}

fn host_completes_a_step_only_with_a_current_credential_and_leaf() {
    let (mut oak, mut ash) = server_and_host("ash", &[]);
    slow_down_probes(&mut ash);
    let roots: Value = serde_json::from_str(&mesh_roots(&oak)).unwrap();
    let root = roots["ActiveRootID"].as_str().unwrap();
    assert_eq!(ash.request(&oak.token("admin"), "GET", "/v1/agent/connect/ca/leaf/web", "").0, 200);
    let [own, foreign] = [&ash, &oak].map(|site| saved_secrets(site).credential);
    let server = ScriptedServer::replace(&mut oak, Offer::default());
    for (title, number, credential, former_roots, is_complete) in [
        ("leaf of a former root", NEWER, own.clone(), vec![root.into()], false),
        ("credential of another host", NEWER + 1, foreign, vec![], false),
        ("current credential and leaf", NEWER + 2, own, vec![], true),
    ] {
        let rotation =
            Rotation { number: 1, step: RotationStep::Replace, former_roots, ..Rotation::default() };
        server.set(Offer::of(HostSecrets { number, credential, rotation, ..saved_secrets(&ash) }));
        name_server(&ash, oak.address, &[]);
        sleep(2);
        assert_eq!(saved_secrets(&ash).number, number, "{title}");
        assert_eq!(server.count(|request| request.completed == Some(number)) > 0, is_complete, "{title}");
    }
}

fn secondary_server_waits_until_its_catalog_has_its_new_token() {
    let mut oak = Site::joined("oak", &[]);
    let far = Site::unlinked("far", &oak);
    let hands_out_secrets = || has_secrets(&fetch(&far, &Key::of(&far), request_of("dc2", "far")));
    assert!(hands_out_secrets());
    let secrets = HostSecrets {
        number: NEWER,
        token: Secret(Uuid::max().to_string().into()),
        rotation: Rotation { number: 1, step: RotationStep::Pin, ..Rotation::default() },
        ..saved_secrets(&far)
    };
    ScriptedServer::replace(&mut oak, Offer::of(secrets));
    name_server(&far, oak.address, &["-wan", "-token", &oak.token("admin")]);
    sleep(2);
    assert_eq!(saved_secrets(&far).number, NEWER);
    assert_eq!(read_json(&far, "data/host-secrets.json")["token"], far.token("host"));
    assert!(!hands_out_secrets(), "the server hands out former tokens under the new version");
}

/// A repeated rotation would revoke the privileged local tokens that were created after it.
fn outdated_secrets_do_not_repeat_a_rotation_in_a_secondary_datacenter() {
    let (oak, mut far) = server_and_host("far", &["-datacenter=dc2"]);
    oak.run(&["rotate", "-yes"]).success();
    let body = json!({"Local": true, "Policies": [{"Name": "global-management"}]}).to_string();
    let (_, created) = far.request(&oak.token("admin"), "PUT", "/v1/acl/token", &body);
    let local: Value = serde_json::from_str(&created).unwrap();

    far.agent = None;
    let mut stored = read_json(&far, "data/host-secrets.json");
    stored["secrets"]["number"] = json!(1);
    stored["secrets"]["rotation"]["step"] = json!(RotationStep::Pin);
    far.folder.write("data/host-secrets.json", &stored.to_string());
    links().cut_off(far.address, &[oak.address]);
    far.restart();
    sleep(10);

    links().heal();
    let is_current = || saved_secrets(&far).rotation.step == RotationStep::Done;
    wait_for("the current secrets", || is_current().then_some(()), || far.log());
    sleep(5);
    assert!(accepts(&far, local["SecretID"].as_str().unwrap()));
}

fn host_rejoins_after_a_conflict_has_stopped_its_gossip() {
    let (oak, ash) = server_and_host("ash", &[]);
    let mut fir = Site::joined("fir", &[&oak.invite(&[])]);
    fir.agent = None;
    links().cut_off(ash.address, &[oak.address, fir.address]);
    sleep(30);
    fs::copy(ash.folder.join("data/node-id"), fir.folder.join("data/node-id")).unwrap();
    fir.restart();
    sleep(5);

    links().heal();
    fir.agent.as_ref().unwrap().wait_for_log("gossip has stopped");
    drop(ash);
    sleep(60);
    let members = oak.run(&["members", "-status=alive"]).success();
    assert!(members.contains("fir"), "{members}{}", fir.log());
}

fn host_asks_for_its_validity_only_until_it_is_removed() {
    let (mut oak, mut ash) = server_and_host("ash", &[]);
    let server = ScriptedServer::replace(&mut oak, Offer::validity(HostValidity::Good));
    ash.restart();
    sleep(10);
    // Only the first request after a start has no inquiry, because the host could not join the pool before.
    assert_eq!(server.count(|request| request.inquiry.is_none()), 1);

    let before = server.count(|request| request.inquiry.is_some());
    server.set(Offer::validity(HostValidity::Removed));
    sleep(30);
    assert_eq!(server.count(|request| request.inquiry.is_some()), before + 1);
}

fn server_without_a_leader_asks_for_its_validity_although_gossip_works() {
    let (mut oak, elm) = server_and_host("elm", &["-server"]);
    let _ash = Site::joined("ash", &[&oak.invite(&[])]);
    ScriptedServer::replace(&mut oak, Offer::validity(HostValidity::Removed));
    sleep(20);
    assert!(elm.log().contains("this host was removed"), "{}", elm.log());
}

fn rejected_host_asks_for_its_validity_before_gossip_notices() {
    let (oak, mut ash) = server_and_host("ash", &[]);
    slow_down_probes(&mut ash);
    links().blocked_ports.insert((ash.address.into(), 8301));
    assert_eq!(revoke(&oak, "dc1/ash"), 200);
    sleep(5);
    assert!(ash.log().contains("this host was removed from its datacenter"), "{}", ash.log());
}

fn host_requests_the_removed_servers_rarely_and_believes_only_a_member() {
    let (mut oak, mut ash) = server_and_host("ash", &[]);
    slow_down_probes(&mut ash);
    let removed = announce_removal(&oak, &ash, 2);
    let member = ScriptedServer::replace(&mut oak, Offer { delay_secs: 3, ..Offer::default() });
    let requests = || member.count(|request| request.skips_secrets);
    sleep(3);
    assert!(requests() <= 2, "the host repeats a request that is still running");
    member.set(Offer::default());
    sleep(15);
    assert!((1..=6).contains(&requests()), "{} requests", requests());

    let outsider = ScriptedServer::start(fresh_address(), &oak, Offer::removal_of(Uuid::max()));
    name_server(&ash, outsider.server.address, &[]);
    assert_ne!(outsider.count(|request| request.needs_removed_servers), 0);
    assert!(saved_removals(&ash).is_empty());

    // The host keeps both entries, so its own digest differs from the announced one.
    for accessor in [Uuid::max(), removed] {
        member.set(Offer::removal_of(accessor));
        name_server(&ash, oak.address, &[]);
    }
    assert_eq!(saved_removals(&ash), BTreeSet::from([Uuid::max(), removed]));
    let before = requests();
    sleep(35);
    assert_eq!(requests(), before, "the host requests a list that it has received");
}

fn unavailable_list_does_not_delay_the_next_removal() {
    let (oak, ash) = server_and_host("ash", &[]);
    let next = admit_server(&oak, "elm");
    announce_removal(&oak, &ash, 50);
    assert_eq!(revoke(&oak, "dc1/elm"), 200);
    sleep(3);
    assert!(saved_removals(&ash).contains(&next));
}

fn server_cannot_hide_its_removal_by_listing_the_other_one() {
    let (mut oak, mut ash) = server_and_host("ash", &[]);
    let mut elm = Site::joined("elm", &[&oak.invite(&["-server"])]);
    let accessors = [&oak, &elm].map(|server| accessor(&oak, server));
    slow_down_probes(&mut ash);
    // After this time, the host pauses its own requests for the list. The join then asks both servers at once.
    announce_removal(&oak, &ash, 50);
    ScriptedServer::replace(&mut elm, Offer::removal_of(accessors[0]));
    ScriptedServer::replace(&mut oak, Offer::removal_of(accessors[1]).delayed());
    name_server(&ash, oak.address, &[]);
    assert_eq!(saved_removals(&ash), BTreeSet::from(accessors));
}

/// This server still reaches the primary datacenter, which would execute the removal.
fn server_without_a_leader_removes_no_ephemeral_host() {
    let (oak, far) = server_and_host("far", &["-datacenter=dc2"]);
    let mut fig = Site::joined("fig", &[&oak.invite(&["-datacenter=dc2", "-server"])]);
    let mut fen = Site::joined("fen", &[&oak.invite(&["-datacenter=dc2", "-ephemeral"])]);
    wait_for("two voters", || (far.voters() == 2).then_some(()), || far.log());
    fen.stop();
    fig.agent = None;
    sleep(40);
    assert!(accepts(&oak, &fen.token("host")));

    fig.restart();
    sleep(50);
    assert!(!accepts(&oak, &fen.token("host")));
}

/// The primary datacenter is lost at the step of a rotation in which the token of a host cannot remove it.
fn deferred_removal_of_an_ephemeral_host_is_reported() {
    let (mut oak, far) = server_and_host("far", &["-datacenter=dc2"]);
    let mut fen = Site::joined("fen", &[&oak.invite(&["-datacenter=dc2", "-ephemeral"])]);
    let command = Process::start(&mut oak.command(&["rotate", "-yes"]));
    far.agent.as_ref().unwrap().wait_for_log("step=LockOut");
    oak.agent = None;
    drop(command);
    fen.stop();
    sleep(100);
    let (_, problems) = far.request(&far.token("host"), "GET", "/v1/agent/problems", "");
    assert!(problems.contains("ephemeral_hosts_not_removed"), "{problems}");
}

/// The catalog refuses the first removal, and the server is killed during the second one.
fn failed_removal_leaves_a_host_ephemeral() {
    let (mut oak, mut ash) = server_and_host("ash", &["-ephemeral"]);
    let policy = json!({"Name": "invited-hosts", "Rules": r#"acl = "write""#});
    oak.administer(&format!("/v1/acl/policy/{HOSTS_POLICY}"), &policy);
    ash.agent = None;
    let path = format!("/v1/acl/token/{}", accessor(&oak, &ash));
    let has_ephemeral_host = |oak: &Site| {
        oak.request(&oak.token("admin"), "GET", "/v1/acl/hosts", "").1.contains(r#""Ephemeral":true"#)
    };
    assert_ne!(oak.request(&ash.token("host"), "DELETE", &path, "").0, 200);
    assert!(has_ephemeral_host(&oak));

    sleep(30);
    let host = machine(&oak.address.to_string());
    host.disk.set_slowness(2000);
    let command = Process::start(&mut oak.command(&["remove", "ash"]));
    sleep(1 + seed() % 3);
    drop(command);
    oak.agent = None;
    host.disk.set_slowness(0);
    oak.restart();
    assert!(has_ephemeral_host(&oak) || !accepts(&oak, &ash.token("host")));
}

/// The catalog does not let a token delete itself.
fn refused_revocation_keeps_the_node() {
    let (oak, mut ash) = server_and_host("ash", &[]);
    let policy = json!({"Name": "invited-hosts", "Rules": r#"acl = "write""#});
    oak.administer(&format!("/v1/acl/policy/{HOSTS_POLICY}"), &policy);
    ash.agent = None;
    let path = format!("/v1/acl/token/{}", accessor(&oak, &ash));
    let (status, text) = oak.request(&ash.token("host"), "DELETE", &path, "");
    assert!(![200, 403].contains(&status), "{status} {text}");
    assert!(has_node(&oak, "ash"));
}

fn revoked_server_keeps_its_node_while_it_votes() {
    let [oak, _elm, _yew] = servers();
    assert_eq!(revoke(&oak, "dc1/yew"), 200);
    // The leader would register a deleted node again, but without its service.
    let (_, node) = oak.request(&oak.token("admin"), "GET", "/v1/catalog/node/yew", "");
    assert!(node.contains("web"), "{node}");
}

fn secondary_server_needs_no_force_to_leave_or_after_it_has_stopped() {
    let (oak, far) = server_and_host("far", &["-datacenter=dc2"]);
    let fig = Site::joined("fig", &[&oak.invite(&["-datacenter=dc3"])]);
    sleep(5);
    drop(fig);
    delete_token(&oak, "Replication at the host fig in dc3", &[]).success();

    assert_eq!(revoke(&oak, "dc2/far"), 409);
    let leave = HostAction::Leave { token: Secret(far.token("host").into()) };
    assert!(matches!(ask(oak.address, leave), Ok(HostResponse::Withdrawn)));
}

/// Any token in the catalog prevents the creation of the first management token.
fn first_server_stores_its_own_token_only_after_the_management_token() {
    const SEED: &str = "data/first-server.json";
    let mut oak = Site::new("oak");
    run(&mut oak.init(&[])).success();
    let seed = read_json(&oak, SEED);
    oak.folder.write(SEED, &json!({"authority": seed["authority"]}).to_string());
    oak.restart();
    sleep(10);

    oak.folder.write(SEED, &seed.to_string());
    oak.restart();
    sleep(10);
    assert!(accepts(&oak, &oak.token("admin")) && accepts(&oak, &oak.token("host")));
}
