//! Tests what `lictor status` says about versions, and the check of an upgrade in `docs/operate/upgrade.md`.

use std::{collections::BTreeSet, fs, net::Ipv4Addr, path::Path};

use serde_json::{Value, json};

use crate::support::{
    Agent, Finished, host::Host, lictor_path, piped, released_program, repository, run, wait_for,
};

const CURRENT: &str = env!("CARGO_PKG_VERSION");
const SERVER: &[&str] = &["-server", "-bootstrap-expect=1"];

/// Runs a shell command in which `lictor` is this program, and uses the agent of a host.
fn shell(program: &Path, host: &Host, line: &str) -> Finished {
    let mut command = piped("sh");
    command.args(["-c", &format!("lictor() {{ \"$PROGRAM\" \"$@\"; }}; {line}")]).env("PROGRAM", program);
    run(command.env("CONSUL_HTTP_ADDR", host.http().to_string()).env_remove("CONSUL_HTTP_TOKEN"))
}

fn version_of(program: &Path) -> String {
    let output = run(piped(program).args(["version", "-format=json"])).success();
    serde_json::from_str::<Value>(&output).unwrap()["LictorVersion"].as_str().unwrap().into()
}

/// Waits until `lictor status` of this program succeeds, and prints all these texts. Returns its output.
fn wait_for_status(program: &Path, host: &Host, texts: &[&str]) -> String {
    let status = || shell(program, host, "lictor status");
    let is_expected =
        |status: &Finished| status.is_success() && texts.iter().all(|text| status.stdout.contains(text));
    wait_for(&format!("{texts:?}"), || Some(status()).filter(is_expected), || status().text()).stdout
}

/// Types the commands of the section "Check the result". `remaining` are the agents that still need the upgrade.
fn assert_documented_check(host: &Host, remaining: &[&str]) {
    let page = fs::read_to_string(repository().join("docs/operate/upgrade.md")).unwrap();
    let (_, section) = page.split_once("### Check the result\n").expect("the page has the section");
    let section = section.split("\n#").next().unwrap();
    let commands: Vec<&str> = section.lines().filter_map(|line| line.strip_prefix("$ sudo ")).collect();
    let [check, list] = commands[..] else { panic!("expected two commands: {commands:?}") };

    let check = shell(Path::new(lictor_path()), host, check);
    assert_eq!(check.is_success(), remaining.is_empty(), "{check:?}");
    assert!(section.contains(&check.stdout), "the page shows other output than {check:?}");

    let list = shell(Path::new(lictor_path()), host, list);
    let names: Vec<&str> = list.stdout.lines().skip(1).filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(names, remaining, "{list:?}");
    assert_eq!(list.code, Some(if remaining.is_empty() { 2 } else { 0 }), "{list:?}");
}

/// Stops an agent in an orderly way, and starts this program with its data.
fn restart(host: &mut Host, program: &Path, join: &[Ipv4Addr], arguments: &[&str]) {
    let mut agent = host.agent.take().unwrap();
    agent.signal("TERM");
    agent.exit_code();
    host.program = program.into();
    start(host, join, arguments);
}

fn start(host: &mut Host, join: &[Ipv4Addr], arguments: &[&str]) {
    host.start(join, arguments);
    host.agent = host.agent.take().map(Agent::running);
    host.wait_for_write("ready");
}

#[test]
fn status_has_a_note_and_the_documented_check_fails_until_the_upgrade_is_complete() {
    let Some(released) = released_program() else { return };
    let current = Path::new(lictor_path());
    let old = version_of(&released);
    assert_ne!(old, CURRENT, "the version in Cargo.toml must change after a release");
    let [mut oak, mut fir] = ["oak", "fir"].map(|name| Host::with_program(name, &released));
    let join = [oak.address];
    start(&mut oak, &[], SERVER);
    start(&mut fir, &join, &[]);

    // The new program is installed, but no agent has been restarted.
    let line = format!("lictor {old} on all agents; this command is {CURRENT}\n");
    for host in [&oak, &fir] {
        let status = wait_for_status(current, host, &[&line, "2 of 2 healthy"]);
        assert!(!status.contains("mixed"), "{status}");
        assert_documented_check(host, &["oak", "fir"]);
    }

    // Both programs succeed at both agents while versions are mixed.
    restart(&mut oak, current, &[fir.address], SERVER);
    let note = format!("agents run {old} on fir; {CURRENT} on oak\n");
    for (host, version) in [(&oak, CURRENT), (&fir, old.as_str())] {
        let line = format!("lictor {version} on this agent, but versions are mixed");
        wait_for_status(current, host, &[&line, "mixed_versions", &note]);
        wait_for_status(&released, host, &["2 of 2 healthy"]);
        assert_documented_check(host, &["fir"]);
    }
    let status: Value = serde_json::from_str(&fir.run(&["status", "-format=json"])).unwrap();
    assert_eq!(status["LictorVersion"], old);
    assert_eq!(status["Versions"], json!([{"Version": old, "Agents": 1}, {"Version": CURRENT, "Agents": 1}]));

    restart(&mut fir, current, &join, &[]);
    let line = format!("lictor {CURRENT} on all agents\n");
    for host in [&fir, &oak] {
        let status = wait_for_status(current, host, &[&line, "2 of 2 healthy"]);
        assert!(!status.contains("mixed"), "{status}");
        assert_documented_check(host, &[]);
    }

    // The server can go back with its data, as `docs/operate/upgrade.md` says.
    oak.wait_for_write("upgraded");
    restart(&mut oak, &released, &[fir.address], SERVER);
    oak.wait_for_keys(&["upgraded".into()]);
    wait_for_status(current, &fir, &[&format!("agents run {old} on oak; {CURRENT} on fir\n")]);
    assert_documented_check(&fir, &["oak"]);
}

#[test]
fn status_of_a_server_names_the_released_servers_of_other_datacenters() {
    let Some(released) = released_program() else { return };
    let current = Path::new(lictor_path());
    let mut oak = Host::new("oak");
    start(&mut oak, &[], SERVER);
    let mut elm = Host::with_program("elm", &released);
    elm.primary = Some("dc1");
    let join = format!("-retry-join-wan={}", oak.address);
    elm.start(&[], &[SERVER, &["-datacenter=dc2", &join]].concat());

    let note = format!("servers of other datacenters run {} on elm.dc2\n", version_of(&released));
    wait_for_status(current, &oak, &[&format!("lictor {CURRENT} on all agents\n"), &note]);
}

/// Returns whether `new` has all keys and items of `old`, with the same values.
fn extends(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(_), Value::Object(old)) => old.iter().all(|(key, old)| extends(&new[key], old)),
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| extends(new, old))
        }
        _ => new == old,
    }
}

/// Waits until both commands have this exit code at an agent, and the current one has the JSON of the released one,
/// including `text`.
fn wait_for_agreement(released: &Path, host: &Host, code: i32, text: &str) {
    let outputs = |line| [released, Path::new(lictor_path())].map(|program| shell(program, host, line));
    let agree = || {
        let [old, new] = outputs("lictor status -format=json");
        let parse = |output: &Finished| serde_json::from_str(&output.stdout).ok();
        let is_expected = [old.code, new.code] == [Some(code); 2] && old.stdout.contains(text);
        (is_expected && extends(&parse(&new)?, &parse(&old)?)).then_some(())
    };
    wait_for(text, agree, || format!("{:#?}", outputs("lictor status -format=json")));
    let [old, new] = outputs("lictor status | grep ^Version | cut -d';' -f1").map(|output| output.stdout);
    assert!(old == new && old.contains("versions are mixed"), "{old}{new}");
}

#[test]
fn both_commands_agree_at_both_agents_whichever_is_upgraded() {
    let Some(released) = released_program() else { return };
    for [server, client] in [[Path::new(lictor_path()), &released], [&released, Path::new(lictor_path())]] {
        let mut oak = Host::with_program("oak", server);
        let mut fir = Host::with_program("fir", client);
        start(&mut oak, &[], &[SERVER, &["-read-replica"]].concat());
        start(&mut fir, &[oak.address], &[]);
        for host in [&oak, &fir] {
            wait_for_agreement(&released, host, 0, "read_replica_votes");
        }

        let db = json!({"Name": "db", "Port": 1, "Check": {"TTL": "1h"}, "Connect": {"SidecarService": {}}});
        fir.put_ok("/v1/agent/service/register", &db.to_string());
        for host in [&oak, &fir] {
            wait_for_agreement(&released, host, 1, "History");
            let output =
                shell(Path::new(lictor_path()), host, "lictor status -lictor-only -wait=30s").success();
            assert!(output.contains("DOWN") && output.contains("critical on fir since"), "{output}");
        }

        let [of_oak, of_fir] = [&oak, &fir].map(|host| {
            let (_, metrics) = host.request("GET", "/v1/agent/metrics?format=prometheus", "");
            let series =
                metrics.lines().filter_map(|line| line.strip_prefix("lictor_problems{")?.split('}').next());
            BTreeSet::from_iter(series.map(String::from))
        });
        let [expected, current] = if server == released { [of_oak, of_fir] } else { [of_fir, of_oak] };
        assert!(!expected.is_empty());
        assert_eq!(current, expected);
    }
}
