//! Tests an agent as the resolver of a host. Its recursor is a validating Unbound, behind which BIND serves a signed
//! root zone that lacks `consul`. The clients are `delv` and the C library.
#![cfg(target_os = "linux")]

use std::{collections::HashSet, fs, net::SocketAddr};

use hickory_proto::{
    op::{Message, ResponseCode},
    rr::RecordType,
};

use crate::{
    resolvers::free_address,
    support::{
        Agent, DEADLINE, Folder, MOUNTS, Process, exchange_udp, fresh_address, piped, query_with_edns,
        require, run, try_ask, unbound::long_timeouts, wait_for,
    },
};

const ZONE: &str = "$TTL 300\n@ SOA ns.example. host.example. 1 3600 600 86400 300\n@ NS ns.example.\n\
    ns.example. A 127.0.0.1\nbogus.example. A 203.0.113.66\n\
    wiki.example. CNAME web.service.consul.\n*.wild.example. CNAME web.service.consul.\nsd.example. DNAME consul.\n\
    $GENERATE 1-4 four.example. A 203.0.113.$\n";
const SERVICES: &str = r#"
    services { name = "web", id = "a", address = "10.1.2.3" }
    services { name = "web", id = "b", address = "10.1.2.4" }"#;

/// Starts BIND and Unbound. Returns them and the address of Unbound. `anchors` in the folder has the key for `delv`.
fn start_recursor(folder: &Folder) -> ([Process; 2], SocketAddr) {
    folder.write("zone", ZONE);
    let output =
        |program, arguments: &[&str]| run(piped(program).args(arguments).current_dir(&**folder)).success();
    let key_file =
        output("dnssec-keygen", &["-a", "ECDSAP256SHA256", "-f", "KSK", "."]).trim().to_string() + ".key";
    output("dnssec-signzone", &["-z", "-S", "-o", ".", "-f", "signed", "zone"]);
    let read = |file: &str| fs::read_to_string(folder.join(file)).unwrap();
    folder.write("signed", &read("signed").replace("203.0.113.66", "203.0.113.67"));
    let key = read(&key_file).split_once("257 3 13 ").unwrap().1.trim().to_string();
    folder.write("anchors", &format!("trust-anchors {{ . static-key 257 3 13 \"{key}\"; }};"));
    // BIND listens only on the addresses of interfaces, so this needs a free port of the usual loopback address.
    let port = free_address().port();
    let (directory, address) = (folder.display(), fresh_address());
    let named = format!(
        r#"options {{
            directory "{directory}"; pid-file none; session-keyfile none; recursion no; dnssec-validation no; notify no;
            listen-on port {port} {{ 127.0.0.1; }}; listen-on-v6 {{ none; }};
        }};
        controls {{ }};
        zone "." {{ type primary; file "signed"; }};"#
    );
    folder.write("named.conf", &named);
    let named = Process::start(piped("named").args(["-g", "-n", "1", "-c"]).arg(folder.join("named.conf")));
    named.wait_for_log(" running\n");
    let timeouts = long_timeouts();
    let unbound = format!(
        r#"server:
        interface: {address}@5353
        access-control: 127.0.0.0/8 allow
        do-daemonize: no
        use-syslog: no
        chroot: ""
        username: ""
        pidfile: ""
        do-not-query-localhost: no
        rrset-roundrobin: no
        ede: yes
        {timeouts}
        trust-anchor-file: "{directory}/{key_file}"
        remote-control:
        control-enable: no
        forward-zone:
        name: "."
        forward-addr: 127.0.0.1@{port}
        "#
    );
    folder.write("unbound.conf", &unbound);
    let unbound = Process::start(piped("unbound").arg("-c").arg(folder.join("unbound.conf")));
    let address = SocketAddr::from((address, 5353));
    let has_address = |response: &Message| !response.answers.is_empty();
    wait_for(
        "unbound",
        || try_ask(address, "ns.example.", RecordType::A).ok().filter(has_address),
        || unbound.log(),
    );
    ([named, unbound], address)
}

fn ask_with_signatures(server: SocketAddr, name: &str) -> Message {
    let mut query = query_with_edns(name, RecordType::A);
    query.edns.as_mut().unwrap().set_dnssec_ok(true);
    exchange_udp(server, &query, DEADLINE).unwrap()
}

#[test]
fn clients_can_use_the_responses_of_a_validating_recursor() {
    require!("named", "unbound", "dnssec-signzone", "delv", "getent", MOUNTS);
    let folder = Folder::new();
    let (_servers, recursor) = start_recursor(&folder);
    let config =
        format!("recursors = [\"{recursor}\"]\ndns_config {{ recursor_timeout = \"10s\" }}{SERVICES}");
    let agent = Agent::start_with(&["-dev", "-dns-port=53"], &[("a.hcl", &config)]);
    let server = SocketAddr::from((agent.address, 53));

    let first =
        |_| ask_with_signatures(server, "four.example.").answers.iter().find_map(|it| it.data.ip_addr());
    assert_eq!((0..100).filter_map(first).collect::<HashSet<_>>().len(), 4, "each address is first");
    for _ in 0..4 {
        let mut delv = piped("delv");
        delv.arg(format!("@{}", agent.address)).arg("-a").arg(folder.join("anchors")).arg("four.example");
        let output = run(&mut delv).text();
        assert!(output.contains("; fully validated"), "{output}");
    }

    let bogus = ask_with_signatures(server, "bogus.example.");
    let error = bogus.edns.as_ref().and_then(|edns| edns.option(15.into())).map(Vec::<u8>::try_from);
    assert_eq!(bogus.metadata.response_code, ResponseCode::ServFail);
    assert!(
        error.is_some_and(|error| error.unwrap().starts_with(b"\0\x06reported by a recursor")),
        "{bogus}"
    );

    folder.write("resolv.conf", &format!("nameserver {}\n", agent.address));
    let wait_for_addresses = |expected: &[&str]| {
        // `getent ahostsv4` would send no query on a host that has only a loopback address.
        let script = "mount --bind \"$1\" /etc/resolv.conf && exec getent hosts wiki.example";
        let look_up = || {
            run(piped("unshare").args(["-m", "sh", "-c", script, "sh"]).arg(folder.join("resolv.conf")))
                .text()
        };
        let is_expected = |text: &String| {
            text.lines().count() == expected.len() && expected.iter().all(|address| text.contains(address))
        };
        wait_for("the addresses", || Some(look_up()).filter(is_expected), look_up);
    };
    wait_for_addresses(&["10.1.2.3", "10.1.2.4"]);
    agent.put_ok("/v1/agent/service/maintenance/a?enable=true", "");
    wait_for_addresses(&["10.1.2.4"]);

    // A validator behind the agent gets the signatures of the aliases, and the proof for a wildcard.
    for (name, answers, authorities) in [
        ("wiki.example.", "CNAME RRSIG A", ""),
        ("a.wild.example.", "CNAME RRSIG A", "NSEC RRSIG"),
        ("web.service.sd.example.", "DNAME RRSIG CNAME A", ""),
    ] {
        let response = ask_with_signatures(server, name);
        let types = [&response.answers, &response.authorities].map(|records| {
            records.iter().map(|it| it.record_type().to_string()).collect::<Vec<_>>().join(" ")
        });
        assert!(types[0] == answers && types[1].starts_with(authorities), "{response}");
        assert_eq!(types[1].is_empty(), authorities.is_empty(), "{response}");
        assert!(
            !response.metadata.authentic_data && response.metadata.response_code == ResponseCode::NoError
        );
    }
}
