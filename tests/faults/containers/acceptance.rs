//! What must work with each engine: the example of the manual, health, a slow stop, and a rolling replacement.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    thread,
    time::Duration,
};

use hickory_proto::rr::RecordType::{A, SRV};

use super::{
    ADDRESS,
    engine::{Engine, IMAGE},
    hosts, started, wait_for_text,
};
use crate::support::{Process, SetOnDrop, host::Host, poll, repository, run, run_cli, try_request, wait_for};

/// Runs all checks with an agent at the engine, which has the configuration of the manual. Another host asks.
pub fn check(engine: &Engine, compose: &Path) {
    let manual = fs::read_to_string(repository().join("docs/register/containers.md")).unwrap();
    let example = manual.split("```hcl").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    let [ash, oak] = hosts(["ash", "oak"]);
    let oak = started(oak, engine, &[], &["-server", "-bootstrap"]);
    let ash = started(ash, engine, &[oak.address], &[&format!("-hcl={example}")]);

    check_compose(engine, compose, &ash, &oak);
    check_health(engine, &oak);
    check_rolling_replacement(engine, &oak);
}

fn wait_for_ports(host: &Host, service: &str, ports: &[&str]) {
    let mut records = Vec::from_iter(ports.iter().map(|port| format!("SRV 1 1 {port} ash.node.dc1.consul.")));
    records.sort();
    let records = Vec::from_iter(records.iter().map(String::as_str));
    host.wait_for_answers(&format!("{service}.service.consul."), SRV, &records);
}

/// Two projects have the service `front` in their network `backend`. Its check is redirected from `/bin` to `/bin/`.
fn check_compose(engine: &Engine, compose: &Path, ash: &Host, oak: &Host) {
    let file = format!(
        "services:
           front:
             image: {IMAGE}
             command: [busybox, sh, -c, 'echo up >/bin/index.html; exec busybox httpd -f -p 80 -h /']
             expose: ['80']
             networks: [backend]
             labels: {{SERVICE_CHECK_HTTP: /bin, SERVICE_CHECK_INTERVAL: 1s, SERVICE_81_TAGS: admin}}\n\
         networks: {{backend: {{}}}}"
    );
    engine.folder.write("compose.yaml", &file);
    for project in ["shop", "blog"] {
        run(engine.command(compose).args(["-p", project, "up", "-d"]).current_dir(&engine.folder)).success();
    }
    for project in ["shop", "blog"] {
        let format = format!("{{{{.NetworkSettings.Networks.{project}_backend.IPAddress}}}}");
        let address = engine.run(&format!("inspect -f {format} {project}-front-1")).stdout;
        oak.wait_for_answers(
            &format!("{project}.front.service.consul."),
            A,
            &[&format!("A {}", address.trim())],
        );
    }
    for words in [&["status"][..], &["explain", "front"]] {
        wait_for_text(
            oak,
            words,
            "blog-front-1 of the project blog shares the name front with the project shop",
        );
        wait_for_text(oak, words, "the container shop-front-1 has no use for SERVICE_81_TAGS");
    }
    oak.run(&["status"]);
    let explained = run_cli(ash, &["explain", "shop-front-1"]).0;
    assert!(explained.contains("the check HTTP on port 80 of front"), "{explained}");
}

/// An image names three ports, of which two are published. The container fails, recovers and restarts.
fn check_health(engine: &Engine, oak: &Host) {
    let names = "-e SERVICE_80_NAME=db -e SERVICE_81_NAME=admin -e SERVICE_82_NAME=debug";
    let mut command =
        engine.client(&format!("run -d --name db -p 80 -p 81 --expose 82 {names} --health-retries=1"));
    // Docker runs a health check with /bin/sh, which the image lacks at first.
    let script = "busybox ln -sf busybox /bin/sh; exec busybox httpd -f -p 80 -h /";
    command.args([
        "--health-interval=1s",
        "--health-cmd=busybox test ! -e /failed",
        IMAGE,
        "busybox",
        "sh",
        "-c",
        script,
    ]);
    run(&mut command).success();
    let wait_for_count = |count| {
        // Without systemd, podman runs no health check by itself.
        let has_count = || {
            engine.is_podman().then(|| engine.run("healthcheck run db"));
            let has = |name| oak.answers(name, A).len() == count;
            (has("db.service.consul.") && has("admin.service.consul.")).then_some(())
        };
        wait_for(&format!("{count} instances"), has_count, || run_cli(oak, &["explain", "db"]).0);
    };
    wait_for_count(1);
    wait_for_text(oak, &["explain", "debug"], "the container db has no use for SERVICE_82_NAME");
    for (program, count) in [("touch", 0), ("rm", 1)] {
        engine.run(&format!("exec db busybox {program} /failed")).success();
        wait_for_count(count);
    }

    let mut stop = Process::start(&mut engine.client("stop -t 600 db"));
    wait_for_text(oak, &["explain", "db"], "the container is stopping");
    assert!(oak.answers("db.service.consul.", A).is_empty() && !stop.has_ended(), "the container still runs");
    engine.run("kill db").success();
    stop.exit_code();
    engine.run("start db").success();
    wait_for_count(1);
}

/// A client asks DNS before each round, and calls all instances. Each old container ends only after it has left DNS.
fn check_rolling_replacement(engine: &Engine, oak: &Host) {
    let start = |name: &str| {
        engine.serve(
            name,
            "-p 80 -l SERVICE_NAME=web -l SERVICE_CHECK_HTTP=/etc/hostname -l SERVICE_CHECK_INTERVAL=1s",
        );
        engine.port(name)
    };
    let mut ports = [start("old-0"), start("old-1")];
    wait_for_ports(oak, "web", &[&ports[0], &ports[1]]);

    let (rounds, has_ended) = (AtomicUsize::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        let _end = SetOnDrop(&has_ended);
        let client = scope.spawn(|| {
            let mut is_done = || {
                call_all(oak);
                rounds.fetch_add(1, SeqCst);
                has_ended.load(SeqCst)
            };
            assert!(poll(Duration::from_secs(600), &mut is_done), "the replacement does not end");
        });
        let wait_for_whole_round = || {
            let next = rounds.load(SeqCst) + 2;
            let is_over = || (rounds.load(SeqCst) >= next || client.is_finished()).then_some(());
            wait_for("a round of calls", is_over, || oak.log());
        };
        for at in [0, 1] {
            let new = start(&format!("new-{at}"));
            wait_for_ports(oak, "web", &[&ports[0], &ports[1], &new]);
            wait_for_whole_round();

            let mut stop = Process::start(&mut engine.client(&format!("stop -t 600 old-{at}")));
            ports[at] = new;
            wait_for_ports(oak, "web", &[&ports[0], &ports[1]]);
            wait_for_whole_round();
            assert!(!stop.has_ended(), "the container still runs: {}", stop.log());
            engine.run(&format!("kill old-{at}")).success();
            stop.exit_code();
            wait_for_whole_round();
        }
    });
    println!("no call has failed in {} rounds", rounds.load(SeqCst));
}

fn call_all(oak: &Host) {
    let records = oak.answers("web.service.consul.", SRV);
    assert!(records.len() >= 2, "too few instances: {records:?}");
    for record in &records {
        let address = SocketAddr::from((ADDRESS, record.split(' ').nth(3).unwrap().parse().unwrap()));
        let response = try_request(address, "GET", "/etc/hostname", "");
        assert!(matches!(response, Ok((200, _))), "the call to {record} has failed: {response:?}");
    }
}
