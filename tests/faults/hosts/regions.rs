//! Three datacenters of the previous release are upgraded, and then lose the first one while the other two use each other.

use super::{
    PACKAGE, assert_fails, boot, invite,
    kind::Kind,
    lab::{Host, Lab, on_all},
    no_harm::{end_loop, start_loop},
    packages,
};

const ADMIN_TOKEN: &str = "/etc/lictor.d/keys/admin.token";
/// Starts and registers a service that sends the name of its host.
const WEB: &str = r#"systemd-run -q systemd-socket-activate -l 8080 --inetd -a hostname
    echo 'service { name = "web", port = 8080 }' >/etc/lictor.d/web.hcl; lictor reload"#;

#[test]
fn survivors_of_the_first_datacenter_grow_and_take_over_without_a_failed_request() {
    if !packages::add_previous() {
        return;
    }
    Lab::run_first(|lab| {
        let _name_server = lab.name_server("10.98.0.254", "192.0.2.9");
        let mut hosts = [("oak", 1), ("far", 2), ("bay", 3), ("fen", 4)]
            .map(|(name, number)| lab.add(name, Kind::Static, number));
        boot(&mut hosts);
        let [oak, far, bay, fen] = &mut hosts;
        let survivors = [&*far, &*bay];

        // The previous release sets up all datacenters, and creates the invitation of a later host.
        on_all([&*oak, far, bay], |host| drop(host.sh("dpkg -i /packages/previous.deb").success()));
        oak.sh("lictor init").success();
        let admin = oak.sh(&format!("cat {ADMIN_TOKEN}")).success();
        for (host, datacenter) in survivors.into_iter().zip(["dc2", "dc3"]) {
            host.type_line("sudo lictor init -", &invite(oak, &format!("-datacenter {datacenter}")))
                .success();
            host.sh(&format!("{WEB}; umask 077; echo {} >{ADMIN_TOKEN}", admin.trim())).success();
            oak.wait_for(&request(datacenter), host.name);
        }
        let invitation = invite(oak, "-datacenter dc2");
        for (client, server, datacenter) in [(&*far, &*bay, "dc3"), (bay, far, "dc2")] {
            client.wait_for(&request(datacenter), server.name);
            start_loop(client, "requests", &format!("{} | grep {}", request(datacenter), server.name));
        }

        [&*far, oak, bay].into_iter().for_each(upgrade);
        for host in survivors {
            host.wait_for("lictor operator primary show", "dc2, dc3");
        }
        fen.sh(PACKAGE).success();

        // Without the first datacenter, a host joins one survivor, is removed, and joins the other one.
        oak.lose_power();
        fen.type_line("sudo lictor init -", &invitation).success();
        fen.wait_for(&request("dc2"), "far");
        far.type_line("sudo lictor remove fen", "").success();
        fen.sh("lictor reset -yes -local").success();
        fen.type_line("sudo lictor init -", &invite(bay, "")).success();

        assert_fails(&bay.sh("lictor intention check web db"), &["Denied"]);
        far.type_line("sudo lictor operator primary move -force -yes dc2", "").success();
        far.type_line("sudo lictor intention create web db", "").success();
        bay.wait_for("lictor intention check web db", "Allowed");
        fen.wait_for(&request("dc2"), "far");

        // The first datacenter returns as a secondary one, and then gets the role back.
        oak.set_link(true);
        oak.boot();
        oak.wait_for("lictor intention check web db", "Allowed");
        oak.wait_for("lictor status", "healthy");
        oak.type_line("sudo lictor operator primary move -yes dc1", "").success();
        assert!(oak.type_line("sudo lictor rotate -yes", "").success().contains("fen"));
        on_all([&*oak, far, bay, fen], |host| host.wait_for("lictor status", "healthy"));
        on_all(survivors, |host| end_loop(host, "requests"));
    });
}

/// Returns a command that resolves `web` in a datacenter, connects to it, and prints the name of its host.
fn request(datacenter: &str) -> String {
    format!("bash -c 'cat </dev/tcp/web.service.{datacenter}.consul/8080'")
}

fn upgrade(host: &Host) {
    host.sh(&format!("{PACKAGE}; systemctl restart lictor; lictor init")).success();
}
