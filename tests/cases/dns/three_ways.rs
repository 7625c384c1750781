//! Checks that each name of a random zone has the same addresses directly, behind an alias, and as the address of
//! a service.

use std::collections::BTreeSet;

use super::*;
use crate::support::{
    Folder,
    random_zone::{HEAD, NAMES, zone},
};

async fn addresses(servers: &Servers, case: &Case, name: &str) -> BTreeSet<IpAddr> {
    let replies = servers.ask_all(case, &question(&format!("{name} A rd edns 1232"))).await;
    let message = Message::from_vec(replies[0].1.as_deref().unwrap()).unwrap();
    message.answers.iter().filter_map(|record| record.data.ip_addr()).collect()
}

#[tokio::test]
async fn name_has_the_same_addresses_by_each_way() {
    let fixture = fs::read_to_string("tests/dns/fixture.txt").unwrap();
    let servers = Servers::start().await;
    let recursor = Upstream::start(Script::of(&["fill 1"])).await;
    let fallback =
        Upstream::start(Script::of(&["no-nodata", "record old.service.consul. 0 A 10.9.0.1"])).await;
    let mut found = BTreeSet::new();
    for seed in 0..20 {
        let folder = Folder::new();
        let text = zone(seed);
        let aliases =
            NAMES.iter().enumerate().map(|(number, name)| format!("to{number} CNAME {name}.corp.example.\n"));
        let aliases = format!("{HEAD}corp DNAME corp.example.\n{}", String::from_iter(aliases));
        folder.write("corp.example.zone", &text);
        folder.write("ways.example.zone", &aliases);

        let mut case = Case::new("", "", &fixture);
        case.state(&format!("zones {}", folder.display()));
        case.settings.recursion.recursors = vec![recursor.addr.into()];
        case.settings.fallback = vec![fallback.addr.into()];
        for (number, name) in NAMES.iter().enumerate() {
            case.state(&format!("service way{number} on ash address={name}.corp.example"));
        }
        servers.copied.store(Some(Arc::new(copy_of(&case.catalog))));
        for (number, name) in NAMES.iter().enumerate() {
            let direct = addresses(&servers, &case, &format!("{name}.corp.example")).await;
            for way in [
                format!("to{number}.ways.example"),
                format!("{name}.corp.ways.example"),
                format!("way{number}.service.consul"),
            ] {
                assert_eq!(
                    addresses(&servers, &case, &way).await,
                    direct,
                    "seed {seed}: {name} as {way} in\n{text}"
                );
            }
            found.extend(direct.iter().map(ToString::to_string));
        }
    }
    servers.stop().await;
    for source in ["192.0.2.", "10.1.0.", "10.9.0."] {
        assert!(
            found.iter().any(|address| address.starts_with(source)),
            "no name leads to {source}: {found:?}"
        );
    }
}
