//! Measures the time for each DNS response in process, without sockets.
//!
//! ```text
//! cargo bench --bench dns -- micro [CALLS]
//! ```

use std::{sync::Arc, time::Instant};

use lictor_catalog::{Catalog, Check, Command, EntryWrite, FailedHosts};
use lictor_dns::{
    CatalogState, Datacenter, Datacenters, Responder, Settings, StaticZones, UnknownDatacenters, View,
};

use crate::{
    cases::{A, CASES, CLIENT, NODES, SMALL_SERVICES, SRV, Target, catalog, instance, question},
    support::Outcome,
};

pub fn run(arguments: &[&str]) -> Outcome<()> {
    match arguments {
        [] => measure_cases(200_000),
        [calls] => measure_cases(calls.parse()?),
        _ => return Err("micro [CALLS]".into()),
    }
    Ok(())
}

/// Answers `calls` queries of each case. A small number is enough to count instructions, for example with valgrind.
fn measure_cases(calls: usize) {
    let (catalog, settings, zones) = (catalog(), Settings::default(), StaticZones::default());
    println!("{:<16}{:>12}{:>12}", "", "us/response", "bytes");
    for case in &CASES {
        let state = if case.stale { CatalogState::Stale } else { CatalogState::Current };
        let view = View::new(Some(&catalog), &settings, &zones, state);
        measure(case.name, &view, &case.questions(), calls);
    }
    // No server responds, and every tenth host has failed.
    let failed: FailedHosts = catalog.nodes().step_by(10).map(|it| (it.node().name.clone(), None)).collect();
    for case in CASES.iter().filter(|case| case.stale) {
        let view = View::new(Some(&catalog), &settings, &zones, CatalogState::Stale);
        let name = case.name.replace("stale", "failed");
        measure(&name, &View { failed_hosts: Some(&failed), ..view }, &case.questions(), calls);
    }
    // The same services in another datacenter, of which there is a replica.
    let south = Datacenter::new("south");
    south.catalog.store(Some(Arc::new(catalog.clone())));
    let datacenters = Datacenters::new([Arc::new(south)], UnknownDatacenters::Missing);
    let own = View::new(Some(&catalog), &settings, &zones, CatalogState::Current);
    for (name, kind) in [("south-3-A", A), ("south-3-SRV", SRV)] {
        let names = (0..SMALL_SERVICES).map(|at| Target::Small.name(at).replace("consul", "south.consul"));
        let questions: Vec<_> = names.map(|name| question(&name, kind, None)).collect();
        measure(name, &View { datacenters: &datacenters, ..own }, &questions, calls);
    }
    measure_policies(catalog.clone(), &own, &datacenters, calls);
    // Responses with a split have three instances like `3-A`. The rows `beside` are for services without rules.
    let catalog = with_splits(catalog.clone());
    let view = View::new(Some(&catalog), &settings, &zones, CatalogState::Current);
    for (prefix, service) in [("beside", "small"), ("split", "split")] {
        for (name, kind) in [("3-A", A), ("3-SRV", SRV)] {
            let names = (0..SMALL_SERVICES).map(|at| Target::Small.name(at).replace("small", service));
            let questions: Vec<_> = names.map(|name| question(&name, kind, None)).collect();
            measure(&format!("{prefix}-{name}"), &view, &questions, calls);
        }
    }
}

/// Measures services with `lictor-min-healthy` or `lictor-datacenters`. The rows `no-policy` are for a service beside them.
fn measure_policies(mut catalog: Catalog, own: &View, datacenters: &Datacenters, calls: usize) {
    let share = r#""lictor-min-healthy": "50%", "lictor-below-min": "failing""#;
    let (small, big) = (Target::Small.service(0), Target::Big.service(0));
    let mut services = vec![("no-policy-3".to_string(), Target::Small.service(1))];
    let mut add = |catalog: &mut Catalog, row: String, service: &str, meta: &str| {
        let entry = format!(r#"{{"Kind": "service-defaults", "Name": "{service}", "Meta": {{{meta}}}}}"#);
        let write = EntryWrite::parse("dc1", &entry).expect("a valid entry");
        catalog.apply(Command::ConfigEntries(write)).0.expect("a valid chain");
        services.push((row, service.into()));
    };
    add(&mut catalog, "enough-3".into(), &small, share);
    add(&mut catalog, "two-dc-10000".into(), &big, r#""lictor-datacenters": "south""#);
    // Every tenth instance is healthy.
    for count in [1_000, NODES] {
        let service = format!("few-{count}");
        for node in 0..count {
            let Command::Register(mut register) = instance(&service, node, 8_000) else { unreachable!() };
            let (id, status) = (service.as_str(), if node % 10 == 0 { "passing" } else { "critical" });
            register.checks = vec![Check {
                id: id.into(),
                service_id: id.into(),
                status: status.into(),
                ..Check::default()
            }];
            catalog.apply(Command::Register(register)).0.expect("a plain registration");
        }
        add(&mut catalog, service.clone(), &service, share);
    }
    let view = View { catalog: Some(&catalog), datacenters, ..*own };
    for (row, service) in services {
        for (name, kind) in [("A", A), ("SRV", SRV)] {
            let questions = [question(&format!("{service}.service.consul"), kind, None)];
            measure(&format!("{row}-{name}"), &view, &questions, calls);
        }
    }
}

/// Adds as many services as there are small ones. Each is split 90:10 between two subsets with three instances.
fn with_splits(mut catalog: Catalog) -> Catalog {
    for at in 0..SMALL_SERVICES {
        let name = format!("split-{at:03}");
        for n in 0..6 {
            catalog
                .apply(instance(&name, (at * 6 + n) % NODES, 8_001 + n / 3))
                .0
                .expect("a plain registration");
        }
        let entries = format!(
            r#"[{{"Kind": "service-resolver", "Name": "{name}", "Meta": {{"lictor-dns": "true"}}, "Subsets": {{
                "v1": {{"Filter": "Service.Port == 8001"}}, "v2": {{"Filter": "Service.Port == 8002"}} }} }},
            {{"Kind": "service-splitter", "Name": "{name}", "Splits": [
                {{"Weight": 90, "ServiceSubset": "v1"}}, {{"Weight": 10, "ServiceSubset": "v2"}}] }}]"#
        );
        let write = EntryWrite::parse("dc1", &entries).expect("valid entries");
        catalog.apply(Command::ConfigEntries(write)).0.expect("a valid chain");
    }
    catalog
}

/// Prints the time for each response and its size.
fn measure(name: &str, view: &View, questions: &[Vec<u8>], calls: usize) {
    let mut responder = Responder::new(7);
    let mut answer = |calls: usize| {
        let mut reply = Vec::new();
        for question in questions.iter().cycle().take(calls) {
            reply.clear();
            responder.respond(view, &CLIENT, question, &mut reply);
        }
        reply.len()
    };
    answer(calls / 10);
    let start = Instant::now();
    let bytes = answer(calls);
    let micros = start.elapsed().as_secs_f64() * 1e6 / calls as f64;
    println!("{name:<16}{micros:>12.3}{bytes:>12}");
}
