//! Tests that an agent asks the name servers to which its zone file delegates a subzone.

use hickory_proto::{op::ResponseCode, rr::RecordType};
use serde_json::json;

use crate::{
    site::{Site, sleep},
    support::{
        ask_tcp, fresh_address,
        system::{Instant, UdpSocket},
    },
};

scenarios![
    addresses_in_the_file_come_before_the_recursors,
    changed_delegation_replaces_cached_responses,
    silent_name_server_is_asked_last,
    delegation_in_a_circle_ends
];

/// Lets an agent serve these records of a zone, also on port 53.
fn name_server(mut site: Site, zone: &str, records: &str, recursors: &[&Site]) -> Site {
    site.folder.write(
        &format!("zones/{zone}.zone"),
        &format!("$ORIGIN {zone}.\n@ 60 SOA ns admin 1 60 60 60 60\n@ NS ns\n{records}"),
    );
    let recursors = Vec::from_iter(recursors.iter().map(|site| site.address));
    let dns = json!({"zones": [site.folder.join("zones")], "listen": [format!("{}:53", site.address)]});
    site.folder.write("more.json", &json!({"recursors": recursors, "lictor": {"dns": dns}}).to_string());
    site.restart();
    site
}

fn addresses_in_the_file_come_before_the_recursors() {
    let public =
        name_server(Site::joined("public", &[]), "example", "* A 203.0.113.1\nfar CNAME pc.ad.corp\n", &[]);
    let inner = name_server(Site::joined("inner", &[]), "ad.corp.example", "pc A 10.5.0.1\n", &[]);
    let records = format!("ad NS ns.ad\nns.ad A {}\ntopc CNAME pc.ad\n", inner.address);
    let oak = name_server(Site::joined("oak", &[]), "corp.example", &records, &[&public]);
    oak.define(&json!({"name": "desk", "address": "pc.ad.corp.example"}));
    sleep(5);
    for name in ["pc.ad.corp.example", "topc.corp.example", "far.example", "desk.service.consul"] {
        assert_eq!(oak.resolve(name)[0], "10.5.0.1", "{name}");
    }
    assert_eq!(oak.resolve("other.example"), ["203.0.113.1"]);
}

fn changed_delegation_replaces_cached_responses() {
    let public = name_server(Site::joined("public", &[]), "example", "* A 203.0.113.1\n", &[]);
    let inner = name_server(Site::joined("inner", &[]), "ad.corp.example", "pc A 10.5.0.1\n", &[]);
    let oak = name_server(Site::joined("oak", &[]), "corp.example", "ad NS NS.other.example.\n", &[&public]);
    sleep(5);
    assert_eq!(oak.resolve("pc.ad.corp.example"), ["203.0.113.1"]);

    // Another file gets the address of the name server.
    let records =
        format!("$ORIGIN other.example.\n@ 60 SOA ns admin 1 60 60 60 60\n@ NS ns\nns A {}\n", inner.address);
    oak.folder.write("zones/other.example.zone", &records);
    sleep(5);
    for _ in ["new", "cached"] {
        let reply = ask_tcp((oak.address, 8600).into(), "pc.ad.corp.example.", RecordType::A);
        assert_eq!(reply.answers[0].data.to_string(), "10.5.0.1");
        assert!(reply.metadata.recursion_available);
    }
}

fn silent_name_server_is_asked_last() {
    let public = name_server(Site::joined("public", &[]), "example", "* A 203.0.113.1\n", &[]);
    let inner = name_server(Site::joined("inner", &[]), "ad.corp.example", "* A 10.5.0.1\n", &[]);
    let first = fresh_address();
    let _silent = UdpSocket::bind((first, 53)).unwrap();
    let records = format!("ad NS a.ad\nad NS b.ad\na.ad A {first}\nb.ad A {}\n", inner.address);
    let oak = name_server(Site::joined("oak", &[]), "corp.example", &records, &[&public]);
    sleep(5);
    let waits = |number: u8| {
        let start = Instant::now();
        assert_eq!(oak.resolve(&format!("pc{number}.ad.corp.example")), ["10.5.0.1"]);
        start.elapsed().as_millis() >= 250
    };
    assert_eq!([1, 2, 3, 4, 5].map(waits), [true, true, true, false, false]);
    sleep(300);
    assert!(oak.run(&["status"]).is_success(), "the server of a subzone is no recursor of this agent");
}

fn delegation_in_a_circle_ends() {
    let [oak, elm] = ["oak", "elm"].map(|name| Site::joined(name, &[]));
    let records = |own: &Site, other: &Site| {
        format!("own NS own\nown A {}\nother NS other\nother A {}\n", own.address, other.address)
    };
    let (of_oak, of_elm) = (records(&oak, &elm), records(&elm, &oak));
    let public = name_server(Site::joined("public", &[]), "example", "* A 203.0.113.1\n", &[]);
    let oak = name_server(oak, "corp.example", &of_oak, &[&public]);
    let _elm = name_server(elm, "corp.example", &of_elm, &[&public]);
    sleep(5);
    for (name, secs_max) in [("pc.own.corp.example.", 1), ("pc.other.corp.example.", 10)] {
        let start = Instant::now();
        let reply = ask_tcp((oak.address, 8600).into(), name, RecordType::A);
        assert_eq!(reply.metadata.response_code, ResponseCode::ServFail, "{name}");
        assert!(start.elapsed().as_secs() < secs_max, "{name} took {:?}", start.elapsed());
    }
}
