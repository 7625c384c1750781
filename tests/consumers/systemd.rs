//! Tests of the support for systemd: socket activation, service notifications, and the units in `examples/`.
#![cfg(target_os = "linux")]

use std::{
    fs,
    net::{SocketAddr, TcpListener, UdpSocket},
    os::{fd::OwnedFd, unix::net::UnixDatagram},
    process::{Command, Stdio},
};

use hickory_proto::rr::RecordType;

use crate::support::{
    Agent, DEADLINE, Folder, ask, examples, fresh_address, lictor_path, request, require, wait_for,
};

const WEB: &[(&str, &str)] = &[("web.hcl", "service {\n  name = \"web\"\n  port = 80\n}\n")];

/// The agent inherits three usable and two unusable sockets. Like systemd, the shell passes them as descriptors from 3
/// on, and sets `LISTEN_PID`.
#[test]
fn inherited_sockets_are_used() {
    let (address, folder) = (fresh_address(), Folder::new());
    let dns: SocketAddr = (address, 5300).into();
    let (udp, tcp) = (UdpSocket::bind(dns).unwrap(), TcpListener::bind(dns).unwrap());
    let http = TcpListener::bind((address, 8500)).unwrap();
    let log = folder.join("log");
    let script = "exec 3<&0 4<&1 5<&2 6</dev/null 7<&1 >\"$LOG\" 2>&1; export LISTEN_PID=$$; exec \"$@\"";
    // The sockets stay open in the test, so that a second agent can use them.
    for _ in 0..2 {
        let mut command = Command::new("sh");
        command.args(["-c", script, "sh", lictor_path()]).env("LOG", &log);
        command.env("LISTEN_FDS", "5").env("LISTEN_FDNAMES", "dns:dns:http:x:lictor.socket");
        command.stdin(Stdio::from(OwnedFd::from(tcp.try_clone().unwrap())));
        command.stdout(Stdio::from(OwnedFd::from(udp.try_clone().unwrap())));
        command.stderr(Stdio::from(OwnedFd::from(http.try_clone().unwrap())));
        let mut agent = Agent::launch(command, address, &["-dev", "-dns-port=-1"], WEB);
        agent.log_file = Some(log.clone());
        agent.wait_for_log("agent running!");
        wait_for(
            "a response on the inherited socket",
            || (ask(dns, "web.service.consul.", RecordType::SRV).answers.len() == 1).then_some(()),
            || agent.log(),
        );
        assert_eq!(request(agent.http(), "GET", "/v1/status/leader", "").0, 200);
        for text in [
            "inherited socket 3 (\"x\") is not used: it is neither a UDP nor a TCP socket".into(),
            format!(
                "inherited socket 4 (\"lictor.socket\") is not used: UDP {dns} is not a listener of this agent"
            ),
        ] {
            assert!(agent.log().contains(&text), "{text}\n{}", agent.log());
        }
        agent.signal("TERM");
        agent.exit_code();
    }
}

/// `systemd-socket-activate` waits for the first query and then starts the agent with the UDP socket. The agent opens
/// its TCP socket itself.
#[test]
fn first_query_starts_the_agent() {
    require!("systemd-socket-activate");
    let address = fresh_address();
    let mut command = Command::new("systemd-socket-activate");
    command.arg(format!("--listen={address}:8600")).args([
        "--datagram",
        "--fdname=lictor.socket",
        lictor_path(),
    ]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let agent = Agent::launch(command, address, &["-dev"], WEB);
    agent.wait_for_log("Listening on");
    let message = ask(agent.dns(), "consul.", RecordType::NS);
    assert!(message.metadata.authoritative, "{}", agent.log());
    agent.wait_for_answers("web.service.consul.", RecordType::SRV, &["SRV 1 1 80 test-1.node.dc1.consul."]);
    assert!(
        !agent.log().contains("inherited socket"),
        "a socket is recognized by its address: {}",
        agent.log()
    );
}

#[test]
fn agent_notifies_the_service_manager() {
    let folder = Folder::new();
    let path = folder.join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(DEADLINE)).unwrap();
    let mut command = Command::new(lictor_path());
    command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "20000");
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut agent = Agent::launch(command, fresh_address(), &["-dev"], WEB);
    // Receives notifications until one contains the text, and returns all of them.
    let until = |text: &str| {
        let mut received = Vec::new();
        while received.last().is_none_or(|last: &String| !last.contains(text)) {
            let mut packet = [0; 256];
            let length =
                manager.recv(&mut packet).unwrap_or_else(|error| panic!("{text}: {error}: {received:?}"));
            received.push(String::from_utf8_lossy(&packet[..length]).into_owned());
        }
        received
    };
    assert_eq!(until("READY=1").len(), 1, "READY is the first notification");
    assert!(
        ask(agent.dns(), "consul.", RecordType::NS).metadata.authoritative,
        "the agent answers queries when it is ready"
    );
    until("WATCHDOG=1");
    agent.signal("HUP");
    assert!(until("RELOADING=1").last().unwrap().contains("MONOTONIC_USEC="));
    until("READY=1");
    agent.signal("TERM");
    until("STOPPING=1");
    agent.exit_code();
}

#[test]
fn systemd_accepts_the_example_units() {
    require!("systemd-analyze");
    let folder = Folder::new();
    let mut verify = Command::new("systemd-analyze");
    verify.arg("verify");
    for unit in [
        "lictor.service",
        "lictor.socket",
        "lictor-shutdown.service",
        "lictor-stop-last.service",
        "lictor-wait-lookup.service",
        "lictor-wait-online.service",
    ] {
        let text = fs::read_to_string(examples().join("systemd").join(unit)).unwrap();
        let own = folder.join(unit);
        fs::write(&own, text.replace("/usr/local/bin/lictor", lictor_path())).unwrap();
        verify.arg(own);
    }
    let output = verify.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !errors.contains("lictor"), "{errors}");
}

#[test]
fn example_configuration_is_valid() {
    let file = examples().join("systemd/lictor.hcl");
    let output = Command::new(lictor_path()).arg("validate").arg(file).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
