//! Mistakes that only a host with systemd shows, and what lictor says about them.

use super::{assert_fails, lab::Lab, server_and_client};
use crate::network::shell;

/// Each check needs another part of `programs.conf`. Only `drain` passes without it, although its flag is set.
const SCRIPTS: &str = r#"touch /tmp/drain; mkdir /home/ada; cp /bin/true /home/ada/check
echo 'lictor ALL=(ALL) NOPASSWD: /bin/true' >/etc/sudoers.d/lictor
cat >/etc/lictor.d/scripts.hcl <<END
enable_local_script_checks = true
services { name = "drain" check { interval = "1s" args = ["sh", "-c", "test ! -e /tmp/drain || exit 2"] } }
services { name = "home" check { interval = "1s" args = ["/home/ada/check"] } }
services { name = "ping" check { interval = "1s" args = ["sh", "-c", "/busybox ping -c1 127.0.0.1 || exit 2"] } }
services { name = "sudo" check { interval = "1s" args = ["sh", "-c", "sudo /bin/true || exit 2"] } }
watches = [{ type = "nodes", args = ["/home/ada/check"] }]
END
systemctl restart lictor"#;
const SANDBOX: &str = "the sandbox of lictor.service";

#[test]
fn mistakes_about_the_unit_get_their_cause_and_their_remedy() {
    Lab::run(|lab| {
        let _name_server = lab.name_server("10.98.0.254", "192.0.2.9");
        let hosts = server_and_client(lab);
        let [oak, ash] = &hosts;

        // `init` reports each kind of repair, and nothing else.
        for damage in
            ["true", "lictor dns install -undo", "systemctl disable lictor", "systemctl stop lictor", "true"]
        {
            ash.sh(damage).success();
            let summary = ash.sh("lictor init -format json").success();
            assert!(summary.contains(&format!("\"Changed\": {}", damage != "true")), "{damage}: {summary}");
        }
        let refused = ash.type_line("sudo lictor kv put a 1", "");
        assert!(
            refused.stderr.contains("403") && !refused.stderr.contains("CONSUL_HTTP_TOKEN"),
            "{refused:?}"
        );

        // The wildcard address includes that of systemd-resolved.
        ash.sh("lictor validate; echo 'lictor { dns { listen = [\"0.0.0.0:53\"] } }' >/etc/lictor.d/all.hcl")
            .success();
        assert_fails(&ash.sh("lictor validate"), &["the agent will not start", "DNSStubListener=no"]);
        assert_fails(&ash.sh("systemctl restart lictor"), &[]);
        ash.wait_for("lictor status | grep 'lictor.service cannot start'", "0.0.0.0:53");
        ash.sh("rm /etc/lictor.d/keys/known/last-config.json; echo 'service {' >/etc/lictor.d/all.hcl")
            .success();
        ash.wait_for("lictor status || test $? = 1", "lictor.service cannot start: /etc/lictor.d/all.hcl");
        ash.sh("rm /etc/lictor.d/all.hcl").success();

        shell(&format!("cp /bin/busybox {:?}", ash.root()));
        ash.sh(SCRIPTS).success();
        oak.sh("echo 'lictor { backup { upload = [\"/home/ada/upload\", \"{file}\"] } }' >/etc/lictor.d/upload.hcl; lictor reload").success();
        for host in &hosts {
            host.wait_for("lictor explain drain", &format!("(service:drain on ash) run in {SANDBOX}"));
            host.wait_for("! lictor explain home", "programs.conf");
            host.wait_for("journalctl -u lictor -p warning", SANDBOX);
            host.sh("! journalctl -u lictor -p warning | grep -F -e '[INFO]' -e '<3>'").success();
        }
        ash.wait_for("! lictor explain ping", "permission denied");
        ash.wait_for("! lictor explain sudo", "no new privileges");
        assert!(!ash.sh("lictor explain consul").success().contains(SANDBOX));

        let folder = "/etc/systemd/system/lictor.service.d";
        ash.sh(&format!(
            "mkdir -p {folder}; cp /usr/share/doc/lictor/examples/systemd/programs.conf {folder}
             systemctl daemon-reload; systemctl restart lictor; systemctl start lictor-sidecar@home"
        ))
        .success();
        for service in ["home", "ping", "sudo"] {
            oak.wait_for(&format!("lictor explain {service}"), "10.98.0.2");
        }
        oak.wait_for("! getent hosts drain.service.consul", "");
        ash.wait_for("journalctl -u lictor-sidecar@home", "add connect { sidecar_service {} }");
    });
}
