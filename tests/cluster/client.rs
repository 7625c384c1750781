//! Tests of client agents. Each test starts a server and a client agent. The client agent forwards requests about the
//! datacenter to the server, and registers its own services there.

use std::{
    fs,
    io::{ErrorKind, Read},
    net::{Ipv4Addr, TcpStream},
};

use crate::support::{self, Agent, fresh_address};

fn start(name: &str, address: Ipv4Addr, arguments: &[&str], files: &[(&str, &str)]) -> Agent {
    Agent::start_at(address, &[&["-dev", &format!("-node={name}")], arguments].concat(), files)
}

#[test]
fn root_page_describes_the_agent() {
    let oak = start("oak", fresh_address(), &["-ui=false"], &[]);
    let flags = ["-server=false", "-bootstrap=false", "-dns-port=-1", "-ui=false"];
    let elm = start("elm", fresh_address(), &flags, &[]);
    let version = env!("CARGO_PKG_VERSION");
    for (agent, kind, dns) in [
        (&oak, "server oak", format!("{} (domain consul.)", oak.dns())),
        (&elm, "client agent elm", "disabled".into()),
    ] {
        let expected = format!(
            "Consul Agent: lictor {version}, {kind} in datacenter dc1\nHTTP API: /v1/\nDNS: {dns}\nWeb UI: disabled; enable it with ui_config {{ enabled = true }}\n"
        );
        assert_eq!(agent.request("GET", "/", ""), (200, expected));
    }
}

#[test]
fn rpc_connection_limit_can_be_reloaded() {
    let limits =
        |most| format!("limits {{ rpc_handshake_timeout = \"1h\" rpc_max_conns_per_client = {most} }}");
    let oak = start("oak", fresh_address(), &[], &[("limits.hcl", &limits(100))]);
    let connect = || TcpStream::connect((oak.address, 8300)).unwrap();
    let _first = connect();
    fs::write(oak.folder.join("limits.hcl"), limits(1)).unwrap();
    assert_eq!(oak.request("PUT", "/v1/agent/reload", "").0, 200);
    let mut second = connect();
    second.set_read_timeout(Some(support::DEADLINE)).unwrap();
    let heard = second.read(&mut [0]);
    let is_closed = match &heard {
        Ok(bytes) => *bytes == 0,
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    };
    assert!(is_closed, "{heard:?}");
}
