//! All hosts of a datacenter start this program at once, with the files that an earlier one has written.
//!
//! `tests/formats/hosts/save` has made the archives, and describes the hosts.

use std::{fs, net::Ipv4Addr, time::SystemTime};

use hickory_proto::rr::RecordType;
use serde_json::Value;

use crate::support::{
    Finished, Folder, ask_tcp, clock::Clock, piped, repository, run, site::Site, try_request, wait_for,
};

const NAMES: [&str; 5] = ["oak", "elm", "ash", "fir", "far"];
/// A stored token, which may only read the key `colour`.
const READER: &str = "-token=00000001-1111-4000-8000-000000000000";

struct Stored {
    sites: Vec<Site>,
    snapshot: String,
    _files: (Folder, Clock),
}

impl Stored {
    /// Unpacks an archive. The clock of the hosts continues an hour after it was saved, so no certificate has expired.
    fn unpack(name: &str, network: u8) -> Option<Stored> {
        let (folder, clock) = (Folder::new(), Clock::new()?);
        let archive = repository().join(format!("tests/formats/hosts/{name}.tar.gz"));
        run(piped("tar").arg("-xf").arg(archive).args(["--no-same-owner", "-C"]).arg(&folder)).success();
        let snapshot = folder.join("saved.snap");
        #[allow(clippy::disallowed_methods, reason = "the offset undoes the real time")]
        let age = SystemTime::now().duration_since(snapshot.metadata().unwrap().modified().unwrap());
        clock.set_offset_secs(3600 - age.unwrap_or_default().as_secs().cast_signed());

        let hosts = NAMES.into_iter().zip(1..).filter(|(name, _)| folder.join(name).exists());
        let sites = hosts.map(|(name, number)| {
            let (address, environment) = (Ipv4Addr::new(127, 1, network, number), clock.environment());
            let site = Site { name, address, agent: None, folder: Folder::new(), environment };
            let script = r#"cp -a "$1/." "$2"; grep -rIl "$3" "$2" | xargs sed -i "s|$3|$2|g""#;
            let mut relocate = piped("sh");
            relocate.args(["-ec", script, "sh"]).arg(folder.join(name)).arg(&site.folder);
            run(relocate.arg(format!("/tmp/lictor-hosts/{name}"))).success();
            site
        });
        Some(Stored {
            sites: sites.collect(),
            snapshot: snapshot.display().to_string(),
            _files: (folder, clock),
        })
    }
}

fn wait_for_text(site: &Site, words: &[&str], text: &str) -> String {
    site.run_until(words, |finished| finished.is_success() && finished.stdout.contains(text))
}

fn wait_for_record(site: &Site, name: &str, kind: RecordType, text: &str) {
    let response = || ask_tcp((site.address, 8600).into(), name, kind);
    let has_record = || response().answers.iter().any(|it| it.data.to_string().contains(text)).then_some(());
    wait_for(name, has_record, || format!("{}\n{}", response(), site.log()));
}

/// Checks the stored data, and then what needs the newest version on all servers. `flags` select the agent and the token.
fn check_datacenter(stored: &Stored, flags: &[&str]) {
    let [oak, elm, ash, fir, ..] = &stored.sites[..] else { panic!("hosts are missing") };
    let at_oak = |words: &[&str], text| wait_for_text(oak, &[&words[..2], flags, &words[2..]].concat(), text);
    at_oak(&["kv", "get", "colour"], "blue");
    for site in &stored.sites {
        site.wait_for_name("web.service.dc1.consul.", &[oak, elm, ash, fir]);
        wait_for_record(site, "db.service.dc1.consul.", RecordType::A, "10.0.0.8");
    }

    fir.folder.write(
        "api.hcl",
        r#"service { name = "api" ports = [{ name = "grpc", port = 90, default = true }] }"#,
    );
    let address = format!("-http-addr={}:8500", fir.address);
    fir.run_until(&["reload", &address], Finished::is_success);
    wait_for_record(elm, "api.service.grpc.port.consul.", RecordType::SRV, " 90 fir.");

    at_oak(&["kv", "put", "colour", "red"], "Success");
    at_oak(&["snapshot", "restore", &stored.snapshot], "Restored");
    at_oak(&["kv", "get", "colour"], "blue");
}

/// `has_host_keys` says whether the earlier program has given each host a key.
fn check_invited_hosts(name: &str, network: u8, has_host_keys: bool) {
    let Some(mut stored) = Stored::unpack(name, network) else { return };
    stored.sites.iter_mut().filter(|site| site.name != "fir").for_each(Site::restart);
    let admin = stored.sites[0].admin_flag();
    if !has_host_keys {
        let names_fir = |it: &Finished| !it.is_success() && it.stderr.contains("fir in dc1");
        stored.sites[0].run_until(&["rotate", "-yes"], names_fir);
    }
    stored.sites[3].restart();
    for site in &stored.sites {
        let (bind, client) = (format!("-bind={}", site.address), format!("-client={}", site.address));
        let (node, folder) = (format!("-node={}", site.name), format!("-dir={}", site.folder.display()));
        wait_for_text(site, &["init", &node, &bind, &client, &folder], "is a healthy member");
    }
    check_datacenter(&stored, &[&admin]);

    let [oak, _, _, fir, far] = &stored.sites[..] else { panic!("hosts are missing") };
    wait_for_text(far, &["kv", "get", READER, "-datacenter=dc1", "colour"], "blue");
    let refused = run(&mut fir.command(&["kv", "put", READER, "colour", "red"]));
    assert!(refused.stderr.contains("403"), "{}", refused.text());

    wait_for_text(oak, &["operator", "primary", "show"], "dc2");
    let keys = |site: &Site| fs::read_to_string(site.folder.join("data/serf/local.keyring")).unwrap();
    let former = keys(fir);
    oak.run_until(&["rotate", "-yes"], Finished::is_success);
    assert_ne!(keys(fir), former);
    // The rotation has ended the management token with which this service was registered.
    let register = ["services", "register", &oak.admin_flag(), "-name=db", "-address=10.0.0.8"];
    oak.run_until(&register, Finished::is_success);
    for site in &stored.sites {
        let status = wait_for_text(site, &["status"], " on all agents");
        assert!(!status.contains("security_ignored"), "{status}");
    }
}

#[test]
fn hosts_of_0_3_0_start_together() {
    check_invited_hosts("0.3.0", 3, true);
}

#[test]
fn hosts_of_0_2_0_start_together() {
    check_invited_hosts("0.2.0", 2, true);
}

#[test]
fn hosts_of_0_1_0_start_together() {
    check_invited_hosts("0.1.0", 1, false);
}

#[test]
fn hosts_from_before_named_ports_start_together() {
    check_hosts_without_security("8aa1c525", 101);
}

#[test]
fn hosts_from_before_the_mesh_start_together_and_create_its_authority() {
    check_hosts_without_security("dbeb856", 100);
}

/// The builds before 0.1.0 had no `lictor init`.
fn check_hosts_without_security(name: &str, network: u8) {
    let Some(mut stored) = Stored::unpack(name, network) else { return };
    stored.sites.iter_mut().for_each(Site::restart);
    let oak = &stored.sites[0];
    check_datacenter(&stored, &[&format!("-http-addr={}:8500", oak.address)]);
    let roots = || {
        let (_, body) = try_request((oak.address, 8500).into(), "GET", "/v1/connect/ca/roots", "").ok()?;
        serde_json::from_str::<Value>(&body).ok()?["Roots"].as_array().map(Vec::len)
    };
    assert_eq!(wait_for("the authority", roots, || oak.log()), 1);
}
