//! Tests with the real podman. It runs in a network of its own, with its own `/run` and `/var/lib`.

use std::{net::Ipv4Addr, path::PathBuf, process::Command};

use hickory_proto::rr::RecordType::{A, SRV};

use crate::{
    network::Network,
    support::{
        Agent, Finished, Folder, Process, host::Host, installed, piped, repository, require, run, run_cli,
        wait_for,
    },
};

const IMAGE: &str = "docker.io/library/busybox";
/// The address of the test in its network.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 98, 0, 254);

struct Podman {
    folder: Folder,
    service: Option<Process>,
}

impl Podman {
    fn start() -> Podman {
        let mut podman = Podman { folder: Folder::new(), service: None };
        let engine =
            "runtime = 'runc'\ncgroup_manager = 'cgroupfs'\nevents_logger = 'file'\nlock_type = 'file'";
        // With aardvark-dns, this version of podman would ask the resolvers of the host first.
        let engine = format!("{engine}\nhelper_binaries_dir = ['/run/podman']");
        let network = "network_config_dir = '/run/networks'";
        podman.folder.write(
            "containers.conf",
            &format!("[containers]\ndefault_ulimits = []\n[engine]\n{engine}\n[network]\n{network}"),
        );
        podman.folder.write(
            "storage.conf",
            "[storage]\ndriver = 'vfs'\ngraphroot = '/run/graph'\nrunroot = '/run/state'",
        );
        let script = format!(
            "mount -t tmpfs none /run && mount -t tmpfs none /var/lib && mkdir /run/podman &&
             ln -s /usr/lib/podman/netavark /run/podman &&
             tar -C / -cf /run/image.tar bin/busybox && podman import -q /run/image.tar {IMAGE}"
        );
        run(podman.command("sh").args(["-c", &script])).success();
        podman.start_service();
        podman
    }

    fn command(&self, program: &str) -> Command {
        let mut command = piped(program);
        command.env("CONTAINERS_CONF", self.folder.join("containers.conf")).env_remove("CONTAINER_HOST");
        command.env("CONTAINERS_STORAGE_CONF", self.folder.join("storage.conf"));
        command
    }

    fn run(&self, words: &str) -> Finished {
        run(self.command("podman").args(words.split_whitespace()))
    }

    fn start_service(&mut self) {
        self.service = Some(Process::start(self.command("podman").args(["system", "service", "--time=0"])));
    }

    /// Starts a web server, which ignores the signal to stop. `flags` are those of `podman run`.
    fn serve(&self, name: &str, flags: &str) {
        self.run(&format!("run -d --name {name} {flags} {IMAGE} busybox httpd -f -p 80 -h /")).success();
    }

    fn port(&self, name: &str) -> String {
        self.run(&format!("port {name} 80")).success().trim().rsplit(':').next().unwrap().into()
    }
}

impl Drop for Podman {
    fn drop(&mut self) {
        self.run("rm --all --force --time=0");
        // Control groups have no namespace here. Those that another podman uses cannot be removed.
        run(piped("sh")
            .args(["-c", "rmdir /sys/fs/cgroup/*/libpod_parent/conmon /sys/fs/cgroup/*/libpod_parent"]));
    }
}

fn wait_for_text(agent: &Agent, words: &[&str], text: &str) {
    wait_for(
        text,
        || run_cli(agent, words).0.contains(text).then_some(()),
        || run_cli(agent, words).0 + &agent.log(),
    );
}

fn started(mut host: Host, join: &[Ipv4Addr], arguments: &[&str]) -> Host {
    host.environment.push(("DOCKER_HOST", PathBuf::new()));
    host.start(join, arguments);
    host.wait_for_log("agent running!");
    host
}

#[test]
fn containers_of_podman_appear_at_other_hosts_and_resolve_names() {
    require!("podman", "runc", "/usr/lib/podman/netavark", "ldd /bin/busybox 2>&1 | grep -q 'not a dynamic'");
    let Some(compose) = installed("clients/compose/bin/docker-compose") else { return };
    Network::isolate(|_| {
        let mut podman = Podman::start();
        let mut hosts = ["oak", "ash", "elm"].map(Host::new);
        (0..).zip(&mut hosts).for_each(|(at, host)| host.address = (ADDRESS.to_bits() - at).into());
        let addresses = hosts[1..].iter().map(|host| format!("ip addr add {}/24 dev hub;", host.address));
        run(piped("sh").args(["-c", &addresses.collect::<String>()])).success();
        let ([oak, ash, elm], example) = (hosts, repository().join("examples/containers"));
        let oak = started(oak, &[], &["-server", "-bootstrap"]);
        let flags = ["-containers", &format!("-config-file={}", example.join("agent.hcl").display())];
        let (mut ash, elm) = (started(ash, &[oak.address], &flags), started(elm, &[oak.address], &[]));
        let wait_for_count = |service: &str, count| {
            elm.wait_for_addresses(&format!("{service}.service.consul."), count, false)
        };

        podman.serve(
            "web",
            "-p 80 -l SERVICE_NAME=web -l SERVICE_CHECK_HTTP=/bin/busybox -l SERVICE_CHECK_HTTP_METHOD=HEAD",
        );
        elm.wait_for_answers(
            "web.service.consul.",
            SRV,
            &[&format!("SRV 1 1 {} ash.node.dc1.consul.", podman.port("web"))],
        );
        // The server redirects from a folder to its name with a final slash, which a probe must not follow.
        podman.serve("moved", "-p 80 -e SERVICE_NAME=moved -e SERVICE_CHECK_HTTP=/bin");
        wait_for_text(&elm, &["explain", "moved"], "302 Found");
        podman.serve("wrong", "-p 80 -l SERVICE_NAME=web -l SERVICE_CHECK_HTTP=http://10.0.0.9/");
        wait_for_text(&elm, &["status"], "the container wrong is not registered: SERVICE_CHECK_HTTP");

        let health = r#"--health-cmd=["/bin/busybox","test","-e","/ready"] --health-retries=1"#;
        podman.serve("db", &format!("-p 80 -l SERVICE_NAME=db {health}"));
        wait_for_text(&elm, &["explain", "db"], "has not passed yet");
        for (program, count) in [("touch", 1), ("rm", 0), ("touch", 1)] {
            podman.run(&format!("exec db busybox {program} /ready")).success();
            podman.run("healthcheck run db");
            wait_for_count("db", count);
        }
        podman.run("pause db").success();
        wait_for_count("db", 0);
        ash.run(&["maint", "-enable", "-service=container:db"]);

        let web = || oak.get("/v1/health/service/web")[0]["Service"].clone();
        let before = web();
        ash.kill();
        podman.service = None;
        podman.run("rm --force --time=0 moved").success();
        ash.start(&[oak.address], &flags);
        ash.wait_for_log("failed to follow the container engine");
        podman.start_service();
        wait_for_text(&elm, &["explain", "moved"], "no instance of the service moved is registered");
        assert_eq!(web(), before, "the instance was written again");

        podman.run("unpause db").success();
        let checks = || oak.get("/v1/health/checks/db").to_string();
        wait_for(
            "the end of the pause",
            || checks().contains("the container is healthy").then_some(()),
            checks,
        );
        assert!(checks().contains("_service_maintenance"), "the restart has ended maintenance mode");
        ash.run(&["maint", "-disable", "-service=container:db"]);
        wait_for_count("db", 1);

        let mut stop = Process::start(podman.command("podman").args(["stop", "--time=600", "db"]));
        wait_for_count("db", 0);
        assert!(!stop.has_ended(), "the container still runs");

        let compose = |words: &str| {
            let mut command = piped(&compose);
            command.env("DOCKER_HOST", "unix:///run/podman/podman.sock").env("LICTOR_DNS", "10.88.0.1");
            run(command.env("HOME", &podman.folder).args(words.split(' ')).current_dir(&example)).success()
        };
        compose("up -d");
        elm.wait_for_answers("v1.shop.service.consul.", A, &[&format!("A {}", ash.address)]);
        let found =
            podman.run("exec containers-shop-1 busybox nslookup -type=a web.service.consul").success();
        assert!(found.contains(&format!("Address: {}", ash.address)), "{found}");
    });
}
