//! `lictor operator raft recover`: makes a stopped server the only voter, after most servers were lost.

use std::path::PathBuf;

use clap::Args;

use crate::{
    client::block_on,
    failure::{Failure, Outcome},
    output::print,
};
use lictor_catalog::{Catalog, Table};
use lictor_cluster::node::data_dir::DataDir;
use lictor_io::host;
use lictor_local::node_id;
use lictor_raft::{Peer, Recovery};

#[derive(Args)]
pub struct Recover {
    /// data directory of this server, which must be stopped
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

pub fn recover(Recover { data_dir }: Recover) -> Outcome {
    block_on(Box::pin(recover_in(data_dir)))
}

async fn recover_in(data_dir: PathBuf) -> Outcome {
    // `DataDir::open` would create a missing directory.
    if !data_dir.join("raft").is_dir() {
        let text =
            format!("{} is not the data directory of a server: it has no directory raft", data_dir.display());
        return Err(Failure::new(text));
    }
    let data_dir = DataDir::open(&data_dir).map_err(Failure::new)?;
    let own = node_id(Some(data_dir.path()), None).map_err(Failure::new)?;
    let recovery = Recovery::open(data_dir.path().join("raft")).await.map_err(Failure::new)?;
    let peer = recovery.servers.iter().find(|server| server.node_id == own).cloned();
    let peer =
        peer.ok_or_else(|| Failure::new("this server is not in the Raft configuration that it has stored"))?;
    let datacenter = datacenter(&recovery.catalog, &peer)?;
    let others = recovery.servers.iter().filter(|server| server.node_id != own);
    let others: Vec<String> = others.map(ToString::to_string).collect();
    print(describe(&recovery, &peer))?;
    print(format_args!(
        "It will be the only voter of the datacenter. Everything that only other servers have is lost.\n\
         Before you start one of these servers again, move \"raft\" out of its data directory: {}\n\n\
         Type the name of the datacenter to continue:",
        if others.is_empty() { "none".into() } else { others.join(", ") }
    ))?;
    let typed = host::read_line().map_err(|error| Failure::new(error.to_string()))?;
    if typed.trim() != datacenter {
        let text = format!("found {:?}, expected {datacenter:?}: nothing was changed", typed.trim());
        return Err(Failure::new(text));
    }
    recovery.make_only_voter(peer).await.map_err(Failure::new)?;
    print("Done. Start this server. Other servers can join if their data directories contain no \"raft\".")
}

/// Returns the name of the datacenter, which is stored in the node of this server.
fn datacenter(catalog: &Catalog, own: &Peer) -> Result<String, Failure> {
    let node = catalog.node_by_id(own.node_id).map(|entry| entry.node().datacenter.to_string());
    node.ok_or_else(|| Failure::new("the stored catalog does not contain this server"))
}

fn describe(recovery: &Recovery, own: &Peer) -> String {
    let (term, index) = recovery.last;
    let catalog = &recovery.catalog;
    format!(
        "The server {own} has this data:\n  last log entry: {index} (term {term})\n  nodes: {}\n  services: {}\n  keys: {} (last change at index {})\n",
        catalog.node_count(),
        catalog.service_count(),
        catalog.entry_count(),
        catalog.table_index(Table::Kv),
    )
}
