//! `lictor acl token create -for` with real agents from `lictor init`. `tests/consumers` runs the programs themselves.

use std::fs;

use serde_json::Value;

use crate::support::{Finished, programs::Datacenter, repository, run, site::Site};

fn create(site: &Site, program: &str, flags: &[&str]) -> Finished {
    run(site.command(&["acl", "token", "create", "-for", program]).args(flags))
}

/// Returns the token, and the text on standard error.
fn create_json(site: &Site, program: &str, flags: &[&str]) -> (Value, String) {
    let finished = create(site, program, &[flags, &["-format=json"]].concat());
    assert!(finished.is_success(), "{}", finished.text());
    (serde_json::from_str(&finished.stdout).unwrap(), finished.stderr)
}

/// Returns whether a token has a right such as `key:read a` at the agent of a host.
fn may(site: &Site, token: &Value, right: &str) -> bool {
    let flag = format!("-token={}", token["SecretID"].as_str().unwrap());
    let finished = run(site.command(&["acl", "check", &flag]).args(right.split(' ')));
    assert!(matches!(finished.code, Some(0 | 2)), "{}", finished.text());
    finished.is_success()
}

#[test]
fn policy_is_reused_and_a_change_of_it_stays() {
    let Datacenter { server, client } = &Datacenter::start();
    let (first, notes) = create_json(server, "traefik", &[]);
    assert!(notes.contains(&format!("CONSUL_HTTP_TOKEN={}", first["SecretID"].as_str().unwrap())), "{notes}");
    assert!(!notes.contains("everything") && !notes.contains("changed"), "{notes}");

    // A client agent does not have the token of the administrator.
    let refused = create(client, "traefik", &[]);
    assert!(!refused.is_success() && refused.stderr.contains("-token-file"), "{}", refused.text());
    let (second, notes) = create_json(client, "traefik", &[&server.admin_flag(), "-description=edge"]);
    assert!(second["SecretID"] != first["SecretID"] && second["Policies"] == first["Policies"], "{second}");
    assert!(second["Description"] == "edge" && !notes.contains("changed"), "{second}\n{notes}");

    let rules = r#"-rules=key_prefix "routes/" { policy = "read" }"#;
    run(&mut server.command(&["acl", "policy", "update", "-name=for-traefik", rules])).success();
    let (third, notes) = create_json(server, "traefik", &[]);
    assert!(notes.contains("The policy for-traefik was changed"), "{notes}");
    assert!(may(client, &third, "key:read routes/a") && !may(client, &third, "service:read web"));

    // Other flags add rights.
    let (both, _) = create_json(server, "watch:web", &["-policy-name=for-traefik"]);
    assert!(may(client, &both, "key:read routes/a") && may(client, &both, "service:read web"));
}

#[test]
fn names_limit_the_rights_and_cannot_add_rules() {
    let oak = Site::start("oak", &[]);
    for (program, granted, denied) in [
        ("patroni", "key:write service/pg/leader", "key:read service/pg2/leader"),
        ("patroni:My_db", "service:write my-db", "key:read service/my-db/leader"),
        ("patroni:my-db", "key:write service/my-db/leader", "key:read service/My_db/leader"),
        ("opentofu", "key:write tofu/state", "key:read tofu/state2"),
        ("opentofu:tofu-state", "key:write tofu-state/.lock", "key:read tofu/state"),
        ("envoy:web", "service:write web-sidecar-proxy", "service:write web2"),
        ("go:web", "service:write web", "service:read db"),
        ("watch:web", "service:read web", "service:write web"),
        ("prometheus", "agent:read oak", "key:read a"),
    ] {
        let (token, notes) = create_json(&oak, program, &[]);
        assert!(may(&oak, &token, granted) && !may(&oak, &token, denied), "{program}");
        assert!(!may(&oak, &token, "acl:read") && !notes.contains("changed"), "{program}: {notes}");
    }

    let policies = || run(&mut oak.command(&["acl", "policy", "list"])).success();
    let before = policies();
    let long = format!("go:{}", "a".repeat(101));
    for (program, error) in [
        (r#"go:a" { policy = "read" } acl = "write" #"#, "Invalid service"),
        ("go:a\nb", "Invalid service"),
        ("go:${a}", "Invalid service"),
        (&long, "expected up to 100 letters"),
        ("patroni:", "Invalid scope"),
        ("patroni:a/b", "Invalid scope"),
        ("opentofu:/", "Invalid path"),
        ("envoy", "envoy needs a name; use -for envoy:SERVICE"),
        ("nomad:web", "nomad takes no name"),
        ("trafik", "patroni[:SCOPE], prometheus, py-consul:SERVICE, traefik"),
    ] {
        let finished = create(&oak, program, &["-format=json"]);
        assert!(finished.code == Some(1) && finished.stdout.is_empty(), "{program}: {}", finished.text());
        assert!(finished.stderr.contains(error), "{program}: {}", finished.stderr);
    }
    assert_eq!(create_json(&oak, "nginx", &[]).0, Value::Null);
    assert_eq!(policies(), before);
}

#[test]
fn each_program_of_the_manual_is_known() {
    let oak = Site::start("oak", &[]);
    let page = fs::read_to_string(repository().join("docs/connect/programs.md")).unwrap();
    let mut powerful = Vec::new();
    for section in page.split("\n## ").skip(1).filter(|section| !section.starts_with("Tokens\n")) {
        let commands =
            section.lines().filter_map(|line| line.strip_prefix("$ sudo lictor acl token create -for "));
        let mut programs: Vec<&str> = commands.filter_map(|rest| rest.split(' ').next()).collect();
        // Such a section has no command, so its title is tried.
        programs.extend(section.lines().next().filter(|_| section.contains("no token, because")));
        assert!(!programs.is_empty(), "this section has no command: {section}");
        for program in programs {
            let printed = create(&oak, program, &[]).success();
            assert_eq!(
                printed.contains("needs no token"),
                section.contains("no token, because"),
                "{program}"
            );
            if printed.contains("can do everything") && printed.contains("`lictor rotate` ends it") {
                powerful.push(program);
            }
        }
    }
    assert_eq!(powerful, ["nomad", "consul"]);
}

#[test]
fn token_works_at_once_in_a_second_datacenter() {
    let oak = Site::start("oak", &[]);
    let far = Site::start("far", &[&oak.invite(&["-datacenter=dc2"])]);
    let admin = oak.admin_flag();
    let (global, _) = create_json(&far, "traefik", &[&admin]);
    assert!(may(&far, &global, "service:read web") && may(&oak, &global, "service:read web"));
    assert_eq!(create_json(&far, "traefik", &[&admin]).0["Policies"], global["Policies"]);

    // A local token is written in dc2, which must first have copied the new policy.
    let (local, _) = create_json(&far, "patroni", &[&admin, "-local"]);
    assert!(local["Local"] == true && may(&far, &local, "service:write pg"), "{local}");
}
