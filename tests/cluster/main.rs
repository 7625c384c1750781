//! Tests of real agents: alone, in a datacenter, and in several datacenters.

mod agent;
mod api;
mod authority;
mod backups;
mod checks;
mod client;
mod config_entries;
mod consul_dir;
mod dns_history;
mod dns_rules;
mod durability;
mod encryption;
mod existing_files;
mod explain;
mod foreign_servers;
mod gossip_sockets;
mod grpc;
mod import;
mod members;
mod mesh_proxy;
mod messages;
mod metrics;
mod monitor;
mod names;
mod near;
mod port_of_the_agent;
mod process;
mod released;
mod replica;
mod restart;
mod rpc_rights;
mod rpc_tls;
mod servers;
mod stored_hosts;
mod xds;

use lictor_test_support as support;
