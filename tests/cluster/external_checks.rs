//! Checks of hosts without an agent, while other servers have the released version.

use std::net::TcpListener;

use hickory_proto::rr::RecordType;

use crate::support::{
    first_released_program, fresh_address,
    host::{Host, NAMES, ONE_OF_THREE, addresses},
    wait_for,
};

#[test]
fn result_of_the_leader_counts_if_the_other_servers_are_released_ones() {
    let Some(released) = first_released_program() else { return };
    let ip = fresh_address();
    let target = TcpListener::bind((ip, 0)).unwrap();
    let mut hosts =
        [Host::new("ash"), Host::with_program("elm", &released), Host::with_program("oak", &released)];
    let config = format!(r#"-hcl=lictor {{ external_checks {{ networks = ["{ip}"] }} }}"#);
    let join = addresses(&hosts);
    hosts[0].start(&join, &[ONE_OF_THREE, &[&*config]].concat());
    hosts[1..].iter_mut().for_each(|host| host.start(&join, ONE_OF_THREE));
    let [ash, elm, _] = &hosts;
    ash.wait_for_voters(&NAMES);
    let id = ash.get("/v1/agent/self")["Config"]["NodeID"].as_str().unwrap().to_string();
    let leads = || {
        // This fails if the server leads already.
        let _status = ash.request("POST", &format!("/v1/operator/raft/transfer-leader?id={id}"), "");
        (ash.wait_for_voters(&NAMES) == "ash").then_some(())
    };
    wait_for("the leadership of the current version", leads, || ash.log());

    let (address, tcp) = (format!("-address={ip}"), format!("-tcp={}", target.local_addr().unwrap()));
    let register = ["services", "register", "-external", "-name=pay", "-interval=1s", &address, &tcp];
    elm.run(&register);
    elm.wait_for_answers("pay.service.consul", RecordType::A, &[&format!("A {ip}")]);
    let checks = || elm.get("/v1/health/checks/pay?consistent");
    let before = checks();
    elm.run(&register);
    assert_eq!(checks(), before);

    drop(target);
    elm.wait_for_answers("pay.service.consul", RecordType::A, &[]);
}
