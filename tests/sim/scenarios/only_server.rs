//! Faults of the only server that must not keep a dead host in DNS.

use crate::{
    simulator::{disk::Syncs, links::links, seed},
    site::{Site, sleep, watch_name},
    support::{Finished, machine},
};

scenarios![dead_host_leaves_dns_while_the_only_server_cannot_write: 0..2, only_server_that_cannot_send_still_probes: 0..4];

const WEB: &str = "web.service.consul.";

fn datacenter() -> [Site; 3] {
    let oak = Site::joined("oak", &[]);
    let [ash, fir] = ["ash", "fir"].map(|name| Site::joined(name, &[&oak.invite(&[])]));
    sleep(20);
    [oak, ash, fir]
}

fn dead_host_leaves_dns_while_the_only_server_cannot_write() {
    let [oak, ash, mut fir] = datacenter();
    let server = machine(&oak.address.to_string());
    match seed() % 2 {
        0 => server.disk.set_syncs(Syncs::Hang),
        _ => server.disk.set_free_bytes(Some(0)),
    }
    fir.agent = None;
    sleep(30);
    watch_name(&[&oak, &ash], WEB, &[&oak, &ash], 40);

    server.disk.set_syncs(Syncs::Work);
    server.disk.set_free_bytes(None);
    fir.restart();
    ash.wait_for_name(WEB, &[&oak, &ash, &fir]);
    ash.wait_for_status(Finished::is_success);
}

/// The server hears that the others have declared it failed, and renews its identity. No member responds to that.
fn only_server_that_cannot_send_still_probes() {
    let [oak, ash, mut fir] = datacenter();
    links().cut(&[oak.address], &[ash.address, fir.address]);
    sleep(10);
    fir.agent = None;
    sleep(30);
    assert!(oak.run(&["members", "-status=failed"]).text().contains("fir"), "{}", oak.log());
    links().heal();
    ash.wait_for_name(WEB, &[&oak, &ash]);
}
