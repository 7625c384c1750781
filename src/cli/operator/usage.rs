//! `lictor operator usage instances`: counts services, instances and nodes.

use std::collections::BTreeMap;

use clap::Args;
use serde::Deserialize;

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    output::{OutputFormat, print, print_json, wide_table},
};
use lictor_client::Request;

#[derive(Args)]
pub struct Instances {
    /// count all datacenters
    #[arg(long)]
    all_datacenters: bool,
    /// count only billable instances: neither the servers themselves nor mesh proxies
    #[arg(long)]
    billable: bool,
    /// count only instances of the service mesh
    #[arg(long)]
    connect: bool,
    #[command(flatten)]
    output: OutputFormat,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Response {
    usage: BTreeMap<String, Usage>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Usage {
    services: u64,
    connect_service_instances: BTreeMap<String, u64>,
    billable_service_instances: u64,
    nodes: u64,
}

pub async fn instances(client: Client, arguments: Instances) -> Outcome {
    let Instances { all_datacenters: all, billable, connect, output } = arguments;
    if billable && connect {
        return Err(Failure::new("Cannot specify both -billable and -connect"));
    }
    let request = Request::get("/v1/operator/usage").with_any("global", all.then_some(""));
    let response = client.ok(request).await.context("Error fetching usage information")?;
    if output.is_json() {
        return print_json(&response.body);
    }
    let Response { usage } = response.read().context("Error fetching usage information")?;
    if !connect {
        let total: u64 = usage.values().map(|usage| usage.billable_service_instances).sum();
        print(format_args!("Billable Service Instances Total: {total}"))?;
        for (datacenter, usage) in &usage {
            let count = usage.billable_service_instances;
            print(format_args!("{datacenter} Billable Service Instances: {count}"))?;
        }
        print("\nBillable Services")?;
        let mut lines = vec!["Datacenter\tServices\tService instances".to_string()];
        lines.extend(usage.iter().map(|(datacenter, usage)| {
            format!("{datacenter}\t{}\t{}", usage.services, usage.billable_service_instances)
        }));
        if all {
            let services: u64 = usage.values().map(|usage| usage.services).sum();
            lines.push(format!("Total\t{services}\t{total}"));
        }
        print_table(lines, all)?;
        print("\nNodes")?;
        let mut lines = vec!["Datacenter\tCount".to_string()];
        lines.extend(usage.iter().map(|(datacenter, usage)| format!("{datacenter}\t{}", usage.nodes)));
        lines.push(format!("Total\t{}", usage.values().map(|usage| usage.nodes).sum::<u64>()));
        print_table(lines, true)?;
    }
    if !billable {
        print(if connect { "Connect Services" } else { "\nConnect Services" })?;
        let mut lines = vec!["Datacenter\tType\tService instances".to_string()];
        for (datacenter, usage) in &usage {
            let instances = usage.connect_service_instances.iter();
            lines.extend(instances.map(|(kind, count)| format!("{datacenter}\t{kind}\t{count}")));
        }
        print_table(lines, all)?;
    }
    Ok(())
}

/// Prints a table whose first column is the datacenter. This column is left out unless `all` datacenters are shown.
fn print_table(mut lines: Vec<String>, all: bool) -> Outcome {
    if !all {
        lines.iter_mut().for_each(|line| *line = line.split('\t').skip(1).collect::<Vec<_>>().join("\t"));
    }
    print(wide_table(&lines))
}
