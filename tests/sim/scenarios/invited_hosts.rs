//! What happens to the hosts of `lictor init` afterwards: new addresses, copies of disks, mistakes, and their end.

use std::{fs, net::IpAddr};

use serde_json::json;

use crate::{
    simulator::{links::links, now},
    site::{Site, servers, sleep},
    support::{Finished, Folder, Process, fresh_address, run, run_with_input, wait_for},
};

scenarios![
    init_succeeds_on_a_leader_that_reports_the_other_servers,
    each_kind_of_invitation_adds_each_role_to_both_datacenters,
    agents_wait_for_an_address_and_follow_a_new_one,
    datacenter_survives_random_changes_of_addresses,
    agent_with_bind_names_the_line_when_its_address_is_gone,
    init_names_a_wrong_address_and_a_blocked_port,
    copy_of_a_client_stays_refused_while_its_original_is_down,
    copy_of_the_only_server_is_refused,
    copy_of_one_of_several_servers_is_refused,
    policy_of_the_hosts_stays_and_must_permit_something,
    root_explains_and_maintains_without_servers,
    dropped_udp_is_a_problem,
    failed_reload_is_a_problem_until_one_succeeds,
    secured_data_is_not_served_without_protection,
    removed_host_says_so_and_frees_its_name: 0..8,
    reset_leaves_and_keeps_what_init_has_not_written,
    reset_refuses_a_server_that_the_others_need,
];

const WEB: &str = "web.service.consul.";

/// Returns three voting servers that choose their addresses.
pub fn roaming_servers() -> [Site; 3] {
    let oak = Site::roaming("oak").join(&[]);
    let invitation = oak.invite(&["-server", "-uses=2"]);
    let [elm, yew] = ["elm", "yew"].map(|name| Site::roaming(name).join(&[&invitation]));
    wait_for("three voters", || (oak.voters() == 3).then_some(()), || oak.log());
    [oak, elm, yew]
}

pub fn reset(site: &Site, flags: &[&str]) -> Finished {
    site.run(&[&["reset", &format!("-dir={}", site.folder.display())], flags].concat())
}

/// Fails unless `work` takes at most this many simulated seconds.
#[track_caller]
fn within<T>(secs: u64, work: impl FnOnce() -> T) -> T {
    let start = now();
    let result = work();
    assert!(now() - start <= secs * 1000, "it took {} ms", now() - start);
    result
}

/// Joins with an invitation in an argument, in a quoted mail on standard input, in a file, or in the environment of the
/// agent.
fn join_in_way(name: &'static str, invitation: &str, way: usize) -> Site {
    let mut site = Site::roaming(name);
    let mail = Folder::new();
    let (start, end) = invitation.split_at(60);
    let text = format!("Please run this:\r\n> sudo lictor init {start}\r\n> {end}\r\n\r\nThanks\r\n");
    mail.write("mail", &text);
    let finished = match way % 4 {
        0 => run(&mut site.init(&[start, end])),
        1 => run_with_input(&mut site.init(&["-"]), &text),
        2 => run(&mut site.init(&[&format!("-invitation-file={}", mail.join("mail").display())])),
        _ => {
            site.folder.write("web.hcl", r#"service { name = "web" port = 80 }"#);
            let data = site.folder.join("own");
            let mut command =
                site.command(&["agent", &format!("-node={name}"), &format!("-client={}", site.address)]);
            command
                .arg(format!("-data-dir={}", data.display()))
                .arg(format!("-config-dir={}", site.folder.display()));
            site.agent = Some(Process::start(command.env("LICTOR_INVITATION", invitation)));
            site.joined_data = Some(data);
            return site;
        }
    };
    finished.success();
    site.complete(&[]);
    site
}

fn each_kind_of_invitation_adds_each_role_to_both_datacenters() {
    let oak = Site::roaming("oak").join(&[]);
    let admin = format!("-token={}", oak.token("admin"));
    let far = join_in_way("far", &oak.invite(&["-datacenter=dc2"]), fastrand::usize(..4));
    oak.wait_for_name("web.service.dc2.consul.", &[&far]);
    let mut datacenters = [vec![oak], vec![far]];
    let groups = [
        (0, "-server", ["s1", "s2", "s3", "s4"]),
        (0, "-server=false", ["c1", "c2", "c3", "c4"]),
        (1, "-server", ["t1", "t2", "t3", "t4"]),
        (1, "-server=false", ["d1", "d2", "d3", "d4"]),
    ];
    for (at, role, names) in groups {
        for (way, name) in names.into_iter().enumerate() {
            // Each datacenter invites for both.
            let invitation =
                datacenters[way % 2][0].invite(&[&admin, role, &format!("-datacenter=dc{}", at + 1)]);
            datacenters[at].push(join_in_way(name, &invitation, way));
        }
    }
    for sites in &datacenters {
        wait_for("five voters", || (sites[0].voters() == 5).then_some(()), || sites[0].log());
        sites[8].wait_for_name(WEB, &Vec::from_iter(sites));
        sites[0].run(&["status", &admin]).success();
    }
    datacenters.iter().flatten().for_each(Site::assert_no_warning);

    // Both survive the loss of their first server.
    datacenters.iter_mut().for_each(|sites| drop(sites.remove(0)));
    let [first, second] = &datacenters;
    first[4].wait_for_name("web.service.dc2.consul.", &Vec::from_iter(second));
    second[4].wait_for_name("web.service.dc1.consul.", &Vec::from_iter(first));
    let late = Site::roaming("late").join(&[&second[0].invite(&[&admin])]);
    late.run(&["kv", "put", &admin, "a", "1"]).success();
}

fn agents_wait_for_an_address_and_follow_a_new_one() {
    let [oak, elm, yew] = roaming_servers();
    let ash = Site::roaming("ash").join(&[&oak.invite(&[])]);
    assert!(!fs::read_to_string(ash.folder.join("lictor.hcl")).unwrap().contains("bind_addr"));
    let mut all = [oak, elm, yew, ash];

    // Each host gets another lease while it runs. No server ever loses its vote.
    for at in 0..all.len() {
        all[at].set_host_address(Some(fresh_address()));
        let witness = &all[(at + 1) % 3];
        for _ in 0..30 {
            sleep(1);
            assert_eq!(witness.voters(), 3, "{}", all[at].log());
        }
        all.iter().for_each(|site| site.wait_for_name(WEB, &all.each_ref()));
        all[at].wait_for_status(Finished::is_success);
    }

    // An agent whose address is gone for a while keeps answering.
    let former = all.each_ref().map(|site| site.host_address());
    let restore = |site: &Site, address: Option<IpAddr>| {
        site.set_host_address(address.unwrap().to_string().parse().ok())
    };
    all[3].set_host_address(None);
    all[3].wait_for_problem(&["is missing on the interface eth0"]);
    restore(&all[3], former[3]);
    all[3].wait_for_status(Finished::is_success);

    // All hosts boot before their switch.
    for site in &mut all {
        site.agent = None;
        site.set_host_address(None);
        site.start();
    }
    sleep(200);
    all[0].wait_for_problem(&["address_lost", "is missing on the interface eth0"]);
    all[..3].iter().zip(former).for_each(|(site, address)| restore(site, address));
    all[3].set_host_address(Some(fresh_address()));
    for site in &all {
        site.wait_for_name(WEB, &all.each_ref());
        site.wait_for_status(Finished::is_success);
    }
}

/// No change may make an agent take itself for a copy.
fn datacenter_survives_random_changes_of_addresses() {
    let [oak, elm, yew] = roaming_servers();
    let [ash, fir] = ["ash", "fir"].map(|name| Site::roaming(name).join(&[&oak.invite(&[])]));
    let mut all = [oak, elm, yew, ash, fir];
    for _ in 0..8 {
        // Two hosts change at about the same time, with or without a reboot.
        for _ in 0..2 {
            let site = &mut all[fastrand::usize(..5)];
            site.set_host_address(None);
            if fastrand::bool() {
                site.start();
            }
            sleep(fastrand::u64(..15));
            site.set_host_address(Some(fresh_address()));
            sleep(fastrand::u64(..3));
        }
        for site in &all {
            site.wait_for_name(WEB, &all.each_ref());
            site.wait_for_status(Finished::is_success);
        }
    }
}

fn agent_with_bind_names_the_line_when_its_address_is_gone() {
    let oak = Site::joined("oak", &[]);
    let mut ash = Site { is_bound: true, ..Site::roaming("ash") }.join(&[&oak.invite(&[])]);
    let path = ash.folder.join("lictor.hcl");
    let text = fs::read_to_string(&path).unwrap();
    let line = text.lines().position(|line| line.starts_with("bind_addr")).unwrap() + 1;
    let advice = format!("delete bind_addr at {}:{line}:", path.display());
    // Without a replica, the state of the services would be unknown, which has another exit code.
    wait_for("a replica", || ash.folder.join("data/replica.snapshot").exists().then_some(()), || ash.log());
    ash.set_host_address(Some(fresh_address()));
    ash.wait_for_problem(&[&advice]);
    ash.start();
    ash.wait_for_problem(&["address_lost", &advice]);
    fs::write(&path, text.replace("\nbind_addr", "\n#")).unwrap();
    ash.start();
    oak.wait_for_name(WEB, &[&oak, &ash]);
}

fn init_names_a_wrong_address_and_a_blocked_port() {
    let oak = Site::joined("oak", &[]);
    let invitation = oak.invite(&[]);
    let ash = Site::new("ash");
    let wrong = within(1, || run(&mut ash.init(&["-bind=10.9.9.9", &invitation])));
    assert!(wrong.stderr.contains(&format!("10.9.9.9; it has {} on eth0", ash.address)), "{}", wrong.text());
    links().cut_off(ash.address, &[oak.address]);
    within(10, || ash.is_refused(&invitation, "reaches no server on TCP port 8300"));
    links().cuts.clear();

    let mistakes = [
        (&["join", &invitation][..], "run `sudo lictor init -`"),
        (
            &["reload", "-token", &oak.folder.join("keys/admin.token").display().to_string()],
            "Use -token-file",
        ),
    ];
    for (words, hint) in mistakes {
        let refused = oak.run(words);
        assert!(!refused.is_success() && refused.stderr.contains(hint), "{}", refused.text());
    }
    let mut fir = Site::new("fir");
    let flags =
        ["agent", &fir.folder.data_flag(), &format!("-bind={}", fir.address), "-retry-join", &invitation];
    fir.agent = Some(Process::start(fir.command(&flags).arg(format!("-client={}", fir.address))));
    fir.agent.as_ref().unwrap().wait_for_log("pass it to `sudo lictor init`");
    assert!(!fir.log().contains(&invitation[..30]), "{}", fir.log());
    ash.join(&[&invitation]);
}

/// Boots a copy of a host's disk with another address.
fn boot_copy(original: &Site) -> Site {
    let mut copy = Site::copy_of(original.name, &original.folder, original.address);
    copy.start();
    copy
}

fn copy_of_a_client_stays_refused_while_its_original_is_down() {
    let [oak, elm, yew] = servers();
    let mut ash = Site::roaming("ash").join(&[&oak.invite(&[])]);
    // No server is at an address of the setup any more.
    let path = ash.folder.join("lictor.hcl");
    let text = fs::read_to_string(&path).unwrap().replace(":8301", "0:8301");
    fs::write(path, text).unwrap();
    sleep(2);
    let mut copy = boot_copy(&ash);
    let address = copy.host_address().unwrap().to_string();
    within(5, || copy.wait_for_problem(&["copy of the disk of ash", &address]));

    // The original reboots, and takes long. The copy reboots with another address.
    ash.agent.as_ref().unwrap().signal("TERM");
    oak.wait_for_name(WEB, &[&oak, &elm, &yew]);
    copy.set_host_address(Some(fresh_address()));
    copy.start();
    sleep(120);
    let address = copy.host_address().unwrap().to_string();
    for site in [&oak, &elm, &yew] {
        within(1, || site.wait_for_problem(&["host_copied", "ash", &address]));
        within(1, || site.wait_for_name(WEB, &[&oak, &elm, &yew]));
    }
    ash.start();
    oak.wait_for_name(WEB, &[&oak, &elm, &yew, &ash]);

    copy.agent = None;
    assert!(reset(&copy, &["-yes"]).success().contains("it is a copy of ash"));
    oak.wait_for_status(Finished::is_success);
    ash.wait_for_status(Finished::is_success);

    // A copy that has not run yet is recognized, too.
    let mut unused = boot_copy(&ash);
    unused.agent = None;
    assert!(reset(&unused, &["-yes"]).success().contains("it is a copy of ash"));

    // An operator decides that a copy replaces its original.
    let heir = boot_copy(&ash);
    heir.wait_for_problem(&["refused-copy.json"]);
    drop(ash);
    fs::remove_file(heir.folder.join("data/refused-copy.json")).unwrap();
    oak.wait_for_name(WEB, &[&oak, &elm, &yew, &heir]);
    oak.wait_for_status(Finished::is_success);
}

fn copy_of_the_only_server_is_refused() {
    let mut oak = Site::roaming("oak").join(&[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let copy = boot_copy(&oak);
    let address = copy.host_address().unwrap().to_string();
    copy.wait_for_problem(&["copy of the disk of oak", &address]);
    oak.agent = None;
    sleep(60);
    oak.start();
    ash.wait_for_problem(&["host_copied", &address]);
    ash.wait_for_name(WEB, &[&oak, &ash]);
}

fn copy_of_one_of_several_servers_is_refused() {
    let mut all = roaming_servers();
    // The first one leads.
    for at in [0, 1] {
        let mut copy = boot_copy(&all[at]);
        let address = copy.host_address().unwrap().to_string();
        copy.wait_for_problem(&["copy of the disk", &address]);
        all[at].agent = None;
        copy.start();
        sleep(40);
        all[2].wait_for_problem(&["host_copied", &address]);
        assert!(!all[2].run(&["members"]).success().contains(&format!("{address}:")));
        all[at].start();
        drop(copy);
        all[2].wait_for_status(Finished::is_success);
    }
}

fn policy_of_the_hosts_stays_and_must_permit_something() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let admin = oak.token("admin");
    let refused = oak.run(&["acl", "policy", "delete", "-token", &admin, "-name=invited-hosts"]);
    assert!(refused.stderr.contains("DNS needs it"), "{}", refused.text());
    let set_rules = |rules: &str| {
        let body = json!({"Name": "invited-hosts", "Rules": rules}).to_string();
        assert_eq!(
            oak.request(&admin, "PUT", &format!("/v1/acl/policy/{}", lictor_catalog::HOSTS_POLICY), &body).0,
            200
        );
    };
    set_rules("");
    for site in [&oak, &ash] {
        let problems = || site.request(&admin, "GET", "/v1/agent/problems", "").1;
        wait_for(
            "the problem",
            || problems().contains("the token for DNS has no permissions").then_some(()),
            problems,
        );
        site.wait_for_problem(&["dns_token_invalid"]);
    }
    set_rules(r#"node_prefix "" { policy = "read" } service "web" { policy = "read" }"#);
    ash.wait_for_status(Finished::is_success);
}

fn root_explains_and_maintains_without_servers() {
    let mut oak = Site::joined("oak", &[]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    ash.wait_for_name(WEB, &[&oak, &ash]);
    sleep(120);
    links().cut_off(ash.address, &[oak.address]);
    ash.wait_for_problem(&["NO CONTACT"]);
    assert!(!ash.run(&["status"]).text().contains("NO LEADER"));
    oak.agent = None;
    ash.start();
    sleep(5);
    assert!(ash.run(&["explain", "web"]).success().contains(&ash.address.to_string()));
    for target in [&["-service=web"][..], &[]] {
        ash.run(&[&["maint", "-enable"], target].concat()).success();
        assert!(ash.run(&["maint"]).success().contains("Reason"));
        ash.run(&[&["maint", "-disable"], target].concat()).success();
    }
    let token = ash.token("host");
    assert_eq!(ash.request(&token, "PUT", "/v1/agent/service/register", r#"{"Name": "web"}"#).0, 403);
    assert_eq!(ash.request("other", "PUT", "/v1/agent/service/maintenance/web?enable=true&", "").0, 403);
}

fn dropped_udp_is_a_problem() {
    let [oak, ..] = &servers();
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    links().closed_for_udp.insert((ash.address, 8301).into());
    within(20, || oak.wait_for_problem(&["ash", "no member responds over UDP on port 8301"]));
    links().closed_for_udp.clear();
    oak.wait_for_status(Finished::is_success);
}

fn failed_reload_is_a_problem_until_one_succeeds() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    ash.folder.write("broken.hcl", r#"log_level = "hidden""#);
    ash.agent.as_ref().unwrap().signal("HUP");
    within(5, || oak.wait_for_problem(&["the last reload has failed", "broken.hcl:1"]));
    assert!(!oak.run(&["status"]).text().contains("hidden"));
    assert!(ash.run(&["validate"]).stderr.contains("hidden"));
    ash.folder.write("broken.hcl", "");
    sleep(60);
    within(1, || ash.wait_for_problem(&["the last reload has failed"]));
    ash.run(&["reload"]).success();
    within(5, || oak.wait_for_status(Finished::is_success));
}

fn secured_data_is_not_served_without_protection() {
    let mut oak = Site::joined("oak", &[]);
    oak.folder.write("z.hcl", "tls { internal_rpc { verify_incoming = false } }");
    assert!(oak.run(&["reload"]).stderr.contains("lacks tls { internal_rpc { verify_incoming = true } }"));
    oak.folder.write("z.hcl", "");
    let data = oak.folder.join("data");
    let address = oak.address;
    let open =
        format!("server = true\ndata_dir = {data:?}\nbind_addr = \"{address}\"\nclient_addr = \"{address}\"");
    oak.folder.write("lictor.hcl", &open);
    let flag = "-ignore-security-key=lictor.invited";
    assert!(oak.run(&["validate"]).stderr.contains(flag));
    oak.restart();
    oak.wait_for_problem(&["reload_failed", "lictor.hcl"]);
    assert_eq!(oak.request("", "PUT", "/v1/kv/a", "").0, 403, "the last configuration protects the data");
    std::fs::remove_file(oak.folder.join("keys/known/last-config.json")).unwrap();
    oak.start();
    assert_eq!(oak.agent.as_mut().unwrap().exit_code(), Some(1));
    assert!(oak.log().contains(flag), "{}", oak.log());
    let mut command = oak.command(&["agent", &format!("-config-dir={}", oak.folder.display()), flag]);
    oak.agent = Some(Process::start(&mut command));
    oak.wait_for_status(|status| status.is_success() && status.stdout.contains("security_ignored"));
    oak.folder.write("data/agent.pem", "-----BEGIN CERTIFICATE-----");
    oak.run(&["validate"]).success();
}

fn removed_host_says_so_and_frees_its_name() {
    let [oak, _elm, yew] = servers();
    let invitation = oak.invite(&["-uses=3"]);
    let ash = Site::joined("ash", &[&invitation]);
    oak.run(&["remove", "ash"]).success();
    within(3, || ash.wait_for_status(|status| status.text().contains("this host was removed")));
    let mut heir = within(15, || Site::joined("ash", &[&invitation]));

    // The name of a host that has just lost its power is free, too.
    heir.agent = None;
    oak.run(&["remove", "ash"]).success();
    let _ash = within(20, || Site::joined("ash", &[&invitation]));

    oak.run(&["remove", "yew"]).success();
    // `status` would first wait for a leader.
    let problems = || yew.request(&yew.token("host"), "GET", "/v1/agent/problems", "").1;
    within(3, || {
        wait_for("the removal", || problems().contains("this host was removed").then_some(()), problems)
    });
    reset(&yew, &["-yes"]).success();
}

fn reset_leaves_and_keeps_what_init_has_not_written() {
    let [oak, elm, yew] = servers();
    let admin = oak.token("admin");
    let invitation = oak.invite(&["-uses=2"]);
    let ash = Site::joined("ash", &[&invitation]);
    let flags = ["reset", &format!("-dir={}", ash.folder.display())];
    assert!(run_with_input(&mut ash.command(&flags), "no\n").stderr.contains("nothing was changed"));
    ash.wait_for_status(Finished::is_success);
    let token = ash.token("host");
    assert!(run_with_input(&mut ash.command(&flags), "yes\n").success().contains("its name is free"));
    assert_eq!(oak.request(&token, "GET", "/v1/catalog/nodes", "").0, 403);
    assert_eq!(
        Vec::from_iter(fs::read_dir(&ash.folder).unwrap().map(|entry| entry.unwrap().file_name())),
        ["web.hcl"]
    );
    assert!(reset(&ash, &["-yes"]).stderr.contains("has not set this host up"));
    let ash = ash.join(&[&invitation]);

    // The leader leaves, and becomes the first server of another datacenter.
    wait_for("a backup", || fs::read_dir(oak.folder.join("data/backups")).ok()?.next(), || oak.log())
        .unwrap();
    for file in ["data/before.snap", "data/backups/before.snap", "data/own/notes", "data/agent.tgz"] {
        oak.folder.write(file, "saved");
    }
    // The first server usually has the oldest backup, about which the operator must decide.
    let printed = reset(&oak, &["-yes", "-delete-backups"]).success();
    elm.wait_for_name(WEB, &[&elm, &yew, &ash]);
    assert_eq!((elm.voters(), oak.token("admin")), (2, admin.clone()));
    for file in ["before.snap", "before.snap.kept", "own/notes", "agent.tgz"] {
        assert_eq!(fs::read_to_string(oak.folder.join("data/backups").join(file)).unwrap(), "saved");
    }
    assert_eq!(printed.matches("Moved").count(), 3, "no file of the agent is left: {printed}");
    assert_eq!(fs::read_dir(oak.folder.join("data")).unwrap().count(), 1);
    let oak = oak.join(&[]);
    assert_ne!(oak.token("admin"), admin);
    assert_eq!(fs::read_to_string(oak.folder.join("keys/admin.token.1")).unwrap().trim(), admin);
}

fn reset_refuses_a_server_that_the_others_need() {
    let [mut oak, mut elm, mut yew] = servers();
    let is_refused = |site: &Site, reason: &str| {
        let refused = reset(site, &["-yes"]);
        assert!(refused.stderr.contains(reason) && refused.stderr.contains("-force"), "{}", refused.text());
        assert!(site.folder.join("data/raft").exists());
    };
    for (text, reason) in [("ports { http = 8555 }", "does not respond"), ("ports {", "Correct that file")] {
        elm.folder.write("z.hcl", text);
        assert!(reset(&elm, &["-yes"]).stderr.contains(reason));
    }
    elm.folder.write("z.hcl", "");
    assert!(reset(&elm, &["-yes", "-local"]).stderr.contains("-force"));
    let admin = oak.token("admin");
    oak.run(&["operator", "autopilot", "set-config", "-token", &admin, "-cleanup-dead-servers=false"])
        .success();
    yew.agent = None;
    is_refused(&yew, "the agent does not respond");
    sleep(20);
    is_refused(&elm, "there would be no quorum");
    oak.agent = None;
    sleep(20);
    is_refused(&elm, "reaches no leader");
    elm.agent = None;
    assert!(reset(&elm, &["-yes", "-force"]).success().contains("lictor remove -datacenter dc1 elm"));
    is_refused(&Site::joined("fir", &[]), "the only voting server");
}

fn init_succeeds_on_a_leader_that_reports_the_other_servers() {
    let oak = Site::joined("oak", &[]);
    let invitation = oak.invite(&["-server", "-uses=2"]);
    let _elm = Site::joined("elm", &[&invitation]);
    sleep(60);
    oak.wait_for_problem(&["only two servers vote"]);
    assert!(run(&mut oak.init(&[])).success().contains("oak is a healthy member"));

    let mut yew = Site::joined("yew", &[&invitation]);
    oak.wait_for_status(|status| status.is_success() && oak.voters() == 3);
    yew.agent = None;
    oak.wait_for_problem(&["server_unhealthy", "yew"]);
    assert!(run(&mut oak.init(&[])).success().contains("oak is a healthy member"));
}
