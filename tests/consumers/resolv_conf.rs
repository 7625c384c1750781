//! Tests of an agent that is the name server of its host. Each runs a script in its own network namespace, with an overlay
//! over `/etc`.
#![cfg(target_os = "linux")]

use crate::support::{Folder, examples, lictor_path, piped, require, run};

const NAMESPACES: &str = "unshare --mount --net true";

/// Defines the functions of the scripts. `former` starts a name server at an address.
const PRELUDE: &str = r#"
set -eu
ip link set lo up
mount -t tmpfs none /run
mkdir /run/upper /run/work
mount -t overlay none -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
rm -f /etc/resolv.conf
cd "$FOLDER"
started=
trap 'kill $started 2>/dev/null || true; wait; cat *.log' EXIT
eventually() { tries=0; until "$@"; do sleep 0.05; tries=$((tries + 1)); [ $tries -lt 1200 ]; done; }
is() { expected=$1; shift; found=$("$@" || true); [ "$found" = "$expected" ] || { echo "$*: $found" >>found.log; false; }; }
fails() { text=$1; shift; if "$@" >out 2>&1; then cat out; false; else grep -F "$text" out || { cat out; false; }; fi; }
agent() {
    "$LICTOR" agent -node=oak "$@" >agent.log 2>&1 & agent=$!
    started="$started $agent"
    eventually grep -q "agent running" agent.log
}
stop() { kill $agent; wait $agent || true; : >agent.log; }
former() {
    address=$1; shift
    dnsmasq -k -C /dev/null --no-hosts --user= --pid-file= --bind-interfaces --listen-address=$address "$@" &
    started="$started $!"
    eventually dig @$address +tries=1 +time=1 version.bind TXT CH >/dev/null
}
"#;

fn run_script(script: &str) -> String {
    let (folder, mut command) = (Folder::new(), piped("unshare"));
    command.args(["-mn", "sh", "-c", &format!("{PRELUDE}{script}")]);
    command
        .env("LICTOR", lictor_path())
        .env("FOLDER", &folder)
        .env("SHIPPED", examples().join("systemd/lictor.hcl"));
    let output = run(command.env_remove("CONSUL_HTTP_ADDR"));
    assert!(output.is_success(), "{}", output.text());
    output.stdout
}

/// The agent has the shipped configuration, and its HTTP API refuses the command.
#[test]
fn former_name_servers_become_recursors_without_a_restart() {
    require!("dnsmasq", "dig", "getent", NAMESPACES);
    let output = run_script(
        r#"
former 127.0.0.2 --no-resolv --address=/example.com/192.0.2.7 --local=/example.com/ --local=/consul/
printf 'nameserver 127.0.0.2\noptions rotate ndots:1\n' | tee before >/etc/resolv.conf
start() { agent -config-file="$SHIPPED" -data-dir=data "$@"; }
start -hcl='http_config { block_endpoints = ["/v1/agent/self"] }'
outside() { dig +short "$1.example.com"; }
first() { getent hosts "$1" | cut -d' ' -f1; }
"$LICTOR" dns install -apply
is 192.0.2.7 outside a
for _ in 1 2 3 4 5 6 7 8; do is 127.0.0.1 first oak.node.consul; done
"$LICTOR" reload
is 192.0.2.7 outside b
"$LICTOR" dns install -resolver=resolv.conf -apply
stop
is 192.0.2.7 first c.example.com
start
is 192.0.2.7 dig +short @127.0.0.1 d.example.com
"$LICTOR" dns install -undo
cmp before /etc/resolv.conf
refuses() { dig @127.0.0.1 e.example.com | grep -q REFUSED; }
eventually refuses
"#,
    );
    for text in ["Test query for example.com A at 127.0.0.1:53: succeeded.", "already configured"] {
        assert!(output.contains(text), "{text}\n{output}");
    }
}

/// The company's server responds only after the public one has denied the name.
#[test]
fn later_name_server_does_not_deny_a_slow_inner_name() {
    require!("dnsmasq", "dig", "getent", NAMESPACES);
    run_script(
        r#"
former 127.0.0.2 --no-resolv --address=/example.com/192.0.2.7 --address=/corp.example/10.0.0.7
company=$!
former 127.0.0.3 --no-resolv --local=/corp.example/ --log-queries --log-facility=- 2>public.log
printf 'nameserver 127.0.0.2\nnameserver 127.0.0.3\n' >/etc/resolv.conf
agent -config-file="$SHIPPED" -data-dir=data
"$LICTOR" dns install -resolver=resolv.conf -apply
kill -STOP $company
(eventually grep -q 'db.corp.example is NXDOMAIN' public.log || true; kill -CONT $company) &
ip address add 10.0.0.1/32 dev lo
getent ahostsv4 db.corp.example | grep 10.0.0.7
"#,
    );
}

#[test]
fn installation_that_cannot_succeed_changes_nothing() {
    require!("dnsmasq", "dig", NAMESPACES);
    run_script(
        r#"
refused() {
    echo "nameserver $1" | tee before >/etc/resolv.conf
    fails "$2" "$LICTOR" dns install -resolver=resolv.conf -apply
    cmp before /etc/resolv.conf
    [ ! -e /etc/resolv.conf.before-lictor ]
}
former 127.0.0.2 --no-resolv --address=/example.com/192.0.2.7
agent -dev
refused 127.0.0.2 'lictor { dns { listen = ["127.0.0.1:53"] } }'
stop
agent -dev -dns-port=53 -recursor=127.0.0.4
refused 127.0.0.3 'No name server in /etc/resolv.conf resolves example.com (127.0.0.3:53: connection refused)'
refused 127.0.0.2 'All changes were reverted'
"#,
    );
}

#[test]
fn listeners_work_as_soon_as_their_address_exists() {
    require!("dig", NAMESPACES);
    run_script(
        r#"
agent -dev -client='127.0.0.1 172.17.0.1' -hcl='lictor { dns { listen = ["172.17.0.1:53"] } }'
grep -q 'No interface of this machine has the address 172.17.0.1' agent.log
grep -q ' DNS: 127.0.0.1:8600 172.17.0.1:8600 172.17.0.1:53$' agent.log
ip address add 172.17.0.1/16 dev lo
eventually is 127.0.0.1 dig +short @172.17.0.1 oak.node.consul
is 127.0.0.1 dig +short +tcp @172.17.0.1 oak.node.consul
is dc1 "$LICTOR" catalog datacenters -http-addr=172.17.0.1:8500
"#,
    );
}
