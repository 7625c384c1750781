//! Tests of secured datacenters while things fail. Real agents run in network namespaces, with a gossip key, TLS and
//! `default_policy = "deny"`. The tests need root, `ip` and `nft`; without them they are skipped, except in CI.

#[path = "../support/mod.rs"]
mod support;

mod api;
mod clients;
mod expected;
mod fault;
#[path = "../linearizable/history.rs"]
mod history;
mod network;
mod world;
mod writes;

mod failover;
mod full_disk;
mod lock;
mod membership;
mod patroni;
mod random;
mod replicas;
mod status;
