//! Types the drill of `docs/operate/backup.md` beside a datacenter under requests, and then moves a host between two sets of servers.

use std::fs;

use super::{
    PACKAGE, RESOLV_CONF, api, assert_fails, boot,
    kind::Kind,
    lab::Lab,
    no_harm::{end_loop, start_loop},
    server_and_client,
};
use crate::support::repository;

const RESTORE: &str = "lictor init -restore /backup/lictor.snap";

#[test]
fn drill_fails_no_request_and_root_moves_a_host_between_two_sets() {
    Lab::run(|lab| {
        let _name_server = lab.name_server("10.98.0.254", "192.0.2.9");
        let [oak, ash] = server_and_client(lab);
        let mut machines = [lab.add("spare", Kind::Static, 3)];
        boot(&mut machines);
        let [spare] = &machines;
        let api = api(&oak);
        let snapshot = oak
            .sh("lictor kv put colour blue >/dev/null; lictor snapshot save /root/a >/dev/null; base64 -w0 /root/a")
            .success();
        spare
            .sh(&format!("{PACKAGE}; mkdir /backup; echo {snapshot} | base64 -d >/backup/lictor.snap"))
            .success();
        let resolver = spare.sh(RESOLV_CONF).success();

        let request =
            format!("getent hosts consul.service.consul | grep '^10.98.0.1 ' && {api}/kv/a -X PUT -d 1");
        start_loop(&ash, "requests", &request);
        assert_fails(&spare.sh(RESTORE), &["10.98.0.1", "-trial", "-take-over"]);
        let page = fs::read_to_string(repository().join("docs/operate/backup.md")).unwrap();
        let mut printed = String::new();
        for line in page.lines().filter_map(|line| line.strip_prefix("spare$ ")) {
            printed += &spare.type_line(line, "").success();
            assert_eq!(spare.sh(RESOLV_CONF).success(), resolver, "{line}");
        }
        assert!(printed.contains("The backup holds") && printed.contains("colour:blue"), "{printed}");
        oak.wait_for("lictor status", "healthy");

        spare.sh(&format!("{RESTORE} -take-over")).success();
        oak.wait_for("! lictor status", "it answers at 10.98.0.3");
        end_loop(&ash, "requests");
        for server in ["10.98.0.3", "10.98.0.1"] {
            ash.type_line(&format!("sudo lictor rejoin {server}"), "").success();
            ash.wait_for(&format!("{api}/status/leader"), server);
            ash.wait_for("getent hosts consul.service.consul", server);
        }
    });
}
