//! Hosts that join without an operator: from the user data of `examples/first-boot`, and by a variable in the package's unit.

use std::fs;

use super::{PACKAGE, WEB, boot, kind::Kind, lab::Lab};
use crate::support::repository;

#[test]
fn hosts_join_from_user_data_and_from_the_unit_of_the_package() {
    Lab::run(|lab| {
        let _name_server = lab.name_server("10.98.0.254", "192.0.2.9");
        let mut hosts = [lab.add("oak", Kind::Static, 1), lab.add("elm", Kind::Static, 2)];
        boot(&mut hosts);
        let [oak, elm] = &hosts;
        assert!(oak.sh(PACKAGE).success().contains("sudo lictor init"));
        oak.sh("lictor validate /usr/share/lictor/web.hcl; grep -q 'lictor init' /usr/share/doc/lictor/docs/setup/start.md; lictor init").success();

        // The package's `lictor.hcl` describes a single server, and must not win over the invitation.
        let invitation = oak.sh("lictor invite -output /root/elm >/dev/null; cat /root/elm").success();
        elm.sh(&format!(
            "{PACKAGE}; systemctl set-environment LICTOR_INVITATION={invitation} systemctl start lictor"
        ))
        .success();
        elm.sh("echo 'node_meta { rack = \"a1\" }' >>/etc/lictor.d/lictor.hcl; systemctl restart lictor; systemctl reload lictor").success();
        oak.wait_for("lictor catalog nodes -node-meta rack=a1", "10.98.0.2");
        elm.wait_for("lictor members | grep elm", "client");
        elm.wait_for("lictor status", "healthy");

        assert!(
            elm.sh("lictor validate; lictor init -join -format json")
                .success()
                .contains("\"Changed\": false")
        );
        let invalid = elm.sh("echo 'service { nme = 1 }' >/etc/lictor.d/b.hcl; ! lictor validate").success();
        assert!(invalid.contains("b.hcl") && !invalid.contains("acl.enabled"), "{invalid}");

        // The machine boots while its server is down.
        let example =
            |name: &str| fs::read_to_string(repository().join("examples/first-boot").join(name)).unwrap();
        oak.type_line(example("README.md").lines().find_map(|line| line.strip_prefix("$ ")).unwrap(), "")
            .success();
        let invitation = oak.sh("systemctl stop lictor; cat /root/web.invitation").success();
        let user_data = example("user-data").replace("INVITATION", invitation.trim());
        let mut ash = lab.add("ash", Kind::CloudInit, 3);
        let seed = ash.root().join("var/lib/cloud/seed/nocloud");
        fs::create_dir_all(&seed).unwrap();
        fs::write(seed.join("user-data"), user_data.replace("PACKAGE_URL", "file:///packages/lictor.deb"))
            .unwrap();
        fs::write(seed.join("meta-data"), "instance-id: first\nlocal-hostname: ash\n").unwrap();
        ash.boot();
        ash.wait_for("cat /var/log/cloud-init-output.log", "Waiting: this host reaches no server");
        ash.sh(&format!("{WEB}; cloud-init schema --config-file /var/lib/cloud/seed/nocloud/user-data"))
            .success();
        oak.sh("systemctl start lictor").success();
        ash.wait_for(
            "cat /var/log/cloud-init-output.log; test ! -e /run/lictor.invitation",
            "healthy member",
        );
        ash.wait_for("getent hosts web.service.consul", "10.98.0.3");
        oak.wait_for("lictor hosts ash", "ephemeral");
        ash.power_off();
        oak.wait_for("! getent hosts web.service.consul && lictor status", "healthy");
    });
}
