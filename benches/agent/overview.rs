//! Measures the CPU time of the lists in `/v1/catalog/overview`, and of the writes that change them, with 100,000
//! instances. Every hundredth instance fails.
//!
//! ```text
//! cargo bench --bench agent -- overview
//! ```

use std::{hint::black_box, sync::Arc};

use lictor_catalog::{Catalog, Check, Command, ListRange, Node, Register, Service, View};

use crate::support::{Outcome, own_cpu_micros};

const INSTANCES: usize = 100_000;
/// Numbers of services and nodes.
const LAYOUTS: [(usize, usize); 3] = [(10_000, 10_000), (10_000, 100_000), (1, 100_000)];
const TIMES: usize = 20;
const WRITES: usize = 100_000;

pub fn run() -> Outcome<()> {
    println!(
        "{:<10}{:>9}{:>13}{:>13}{:>13}{:>13}",
        "services", "nodes", "first, us", "last, us", "search, us", "write, us"
    );
    for (services, nodes) in LAYOUTS {
        let mut catalog = Catalog::default();
        for at in 0..INSTANCES {
            let status = if at % 100 == 0 { "critical" } else { "passing" };
            register(&mut catalog, at, services, nodes, status);
        }
        let first = ListRange { limit: 50, ..ListRange::default() };
        let last = ListRange { from: usize::MAX, ..first };
        let search = ListRange { search: "99", ..first };
        let reads = [first, last, search].map(|page| read_micros(&catalog, page));
        let start = own_cpu_micros();
        for at in 0..WRITES {
            let status = if at % 2 == 0 { "critical" } else { "passing" };
            register(&mut catalog, at / 2 * 7 % INSTANCES, services, nodes, status);
        }
        let write = (own_cpu_micros() - start) / WRITES as f64;
        let [first, last, search] = reads;
        println!("{services:<10}{nodes:>9}{first:>13.0}{last:>13.0}{search:>13.0}{write:>13.1}");
    }
    Ok(())
}

/// Returns the time for a part of each list.
fn read_micros(catalog: &Catalog, page: ListRange<'_>) -> f64 {
    let start = own_cpu_micros();
    for _ in 0..TIMES {
        let view = View::new(Arc::new(catalog.clone()), None);
        let overview = view.overview();
        let services = overview.services(page);
        services.items.iter().for_each(|(service, _)| drop(black_box(service.tags(20))));
        black_box((
            overview.instance_count(),
            overview.nodes(page).items,
            overview.failing_checks(page).items,
        ));
    }
    (own_cpu_micros() - start) / TIMES as f64
}

fn register(catalog: &mut Catalog, at: usize, services: usize, nodes: usize, status: &str) {
    let node =
        Node { name: format!("node-{}", at % nodes).into(), address: "10.0.0.1".into(), ..Node::default() };
    let id = format!("service-{}-{at}", at % services);
    let service = Service {
        id: id.as_str().into(),
        name: format!("service-{}", at % services).into(),
        ..Service::default()
    };
    let check = Check {
        id: format!("check-{at}").into(),
        service_id: id.into(),
        status: status.into(),
        output: "connection refused".into(),
        ..Check::default()
    };
    let register = Register { node, skip_node_update: false, service: Some(service), checks: vec![check] };
    let (result, _) = catalog.apply(Command::Register(Box::new(register)));
    result.expect("the registration is valid");
}
