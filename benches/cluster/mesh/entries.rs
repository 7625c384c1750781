//! Measures the CPU time that a server needs to write one config entry, among few and among many unrelated ones.

use serde_json::{Value, json};

use crate::support::{Client, Outcome, Served};

const WRITES: usize = 2_000;

pub fn run() -> Outcome<()> {
    let served = Served::agent("")?;
    let (mut client, mut stored) = (Client::connect(served.http)?, 0);
    let mut write = |body: Value| client.put("/v1/config", &body).map(drop);
    for count in [100, 10_000] {
        for first in (stored..count).step_by(100) {
            write((first..first + 100).map(|at| resolver(&format!("other-{at}"), "shared")).collect())?;
        }
        stored = count;
        let start = served.cpu_micros()?;
        (0..WRITES).try_for_each(|turn| write(resolver("web", &format!("backup-{turn}"))))?;
        let micros = (served.cpu_micros()? - start) / WRITES as f64;
        println!("writing an entry among {count} others: {micros:.0} µs of CPU");
    }
    Ok(())
}

fn resolver(service: &str, failover: &str) -> Value {
    json!({"Kind": "service-resolver", "Name": service, "Failover": {"*": {"Service": failover}}})
}
