//! Hosts from `lictor init` whose configuration files were damaged, purged or edited.

use std::fs;

use serde_json::json;

use crate::{
    site::{Site, sleep},
    support::{fresh_address, run},
};

scenarios![
    agent_starts_with_its_last_configuration_whatever_a_reload_would_refuse,
    damaged_or_outdated_copy_is_not_used,
    purged_secrets_are_repaired_on_each_kind_of_host,
    token_from_another_source_replaces_the_secrets_file,
    domain_of_the_first_server_reaches_all_hosts_and_edits_get_a_warning,
];

const WEB: &str = "web.service.consul";
const COPY: &str = "keys/known/last-config.json";

fn agent_starts_with_its_last_configuration_whatever_a_reload_would_refuse() {
    let oak = Site::joined("oak", &[]);
    let mut ash = Site::roaming("ash").join(&[&oak.invite(&[])]);
    for (file, text, named) in [
        ("web.hcl", "service {", "web.hcl:1"),
        ("lictor.hcl", "acl {", "lictor.hcl:1"),
        ("web.hcl", "tls { https { cert_file = \"/missing\" key_file = \"/missing\" } }", "web.hcl"),
        ("web.hcl", "ports { http = 8600 }", "web.hcl"),
        ("secrets.hcl", "", "secrets.hcl"),
    ] {
        let former = fs::read_to_string(ash.folder.join(file)).unwrap();
        ash.folder.write(file, text);
        ash.stop();
        ash.restart();
        oak.wait_for_problem(&["reload_failed", named, "no later edit is in force"]);

        // A new address starts the agent again.
        ash.set_host_address(Some(fresh_address()));
        ash.wait_for_name(WEB, &[&oak, &ash]);
        ash.wait_for_problem(&["reload_failed", named]);
        ash.folder.write(file, &former);
        ash.run(&["reload"]).success();
        oak.wait_for_status(|status| status.is_success());
    }
}

fn damaged_or_outdated_copy_is_not_used() {
    let mut oak = Site::joined("oak", &[]);
    for is_damaged in [true, false] {
        if is_damaged {
            oak.folder.write(COPY, "{");
        } else {
            // This makes the next write of the copy fail.
            fs::create_dir(oak.folder.join(format!("{COPY}.tmp"))).unwrap();
            oak.define(&json!({"name": "db"}));
        }
        oak.folder.write("typo.hcl", "service {");
        oak.start();
        assert_eq!(oak.agent.as_mut().unwrap().exit_code(), Some(1));
        assert!(oak.log().contains("typo.hcl:1"), "{}", oak.log());
        oak.folder.write("typo.hcl", "");
        oak.complete(&[]);
    }
}

fn purged_secrets_are_repaired_on_each_kind_of_host() {
    let oak = Site::joined("oak", &[]);
    let ash = Site::joined("ash", &[&oak.invite(&[])]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let mut sites = [oak, ash, far];
    for is_rotated in [false, true] {
        if is_rotated {
            sites[0].run(&["rotate", "-yes"]).success();
        }
        for at in 0..sites.len() {
            let site = &mut sites[at];
            fs::remove_file(site.folder.join("secrets.hcl")).unwrap();
            assert!(site.run(&["reload"]).stderr.contains("found no token"), "{}", site.name);
            // A host that has just been upgraded has no copy, and starts without its token.
            fs::remove_file(site.folder.join(COPY)).unwrap();
            site.restart();
            sleep(5);
            assert!(run(&mut site.init(&[])).success().contains("secrets.hcl again"));
            sleep(30);
            site.wait_for_status(|status| status.is_success());
            sites[at].wait_for_name("web.service.dc1.consul", &[&sites[0], &sites[1]]);
        }
    }
}

fn token_from_another_source_replaces_the_secrets_file() {
    let mut oak = Site::joined("oak", &[]);
    oak.folder.write("saved.hcl", "acl { enable_token_persistence = true }");
    oak.complete(&[]);
    fs::rename(oak.folder.join("secrets.hcl"), oak.folder.join("vault.hcl")).unwrap();
    for is_saved in [false, true] {
        if is_saved {
            for purpose in ["agent", "dns", "config_file_service_registration"] {
                oak.run(&[
                    "acl",
                    "set-agent-token",
                    "-token",
                    &oak.token("admin"),
                    purpose,
                    &oak.token("host"),
                ])
                .success();
            }
            fs::remove_file(oak.folder.join("vault.hcl")).unwrap();
        }
        assert_eq!(oak.run(&["validate"]).stderr, "");
        oak.run(&["reload"]).success();
        run(&mut oak.init(&[])).success();
        assert!(!oak.folder.join("secrets.hcl").exists());
    }
}

fn domain_of_the_first_server_reaches_all_hosts_and_edits_get_a_warning() {
    for domain in ["", "a..b", "a b", "10.0.0.1", &"a.".repeat(70)] {
        Site::new("oak").is_refused(&format!("-domain={domain}"), "expected a domain name");
    }
    let oak = Site::joined("oak", &["-domain=Corp.Internal."]);
    let mut ash = Site::joined("ash", &[&oak.invite(&[])]);
    let far = Site::joined("far", &[&oak.invite(&["-datacenter=dc2"])]);
    ash.wait_for_name("web.service.dc2.corp.internal", &[&far]);
    oak.run(&["rotate", "-yes"]).success();
    far.wait_for_name("web.service.dc1.corp.internal", &[&oak, &ash]);
    assert!(run(&mut oak.init(&["-domain=other"])).stderr.contains("Ignored -domain"));

    for edit in ["domain = \"other\"", "datacenter = \"dc3\"", "node_name = \"elm\"", "server = true"] {
        ash.folder.write("more.hcl", edit);
        for command in ["validate", "reload"] {
            let finished = ash.run(&[command]);
            assert!(
                finished.is_success() && finished.stderr.contains("cuts the host off"),
                "{edit}: {finished:?}"
            );
        }
        assert!(!ash.folder.join(COPY).exists(), "{edit}");
    }
    ash.folder.write("more.hcl", "alt_domain = \"other\"");
    assert_eq!(ash.run(&["validate"]).stderr, "");
    ash.restart();
    ash.wait_for_name("web.service.other", &[&oak, &ash]);
}
