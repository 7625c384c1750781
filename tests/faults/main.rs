//! Tests of real agents while things fail: kills, full disks, partitions and floods. Most of them run in network
//! namespaces, and need root, `ip` and `nft`. They are a program of their own, so that their load disturbs no other test.

#[path = "../support/mod.rs"]
mod support;

mod api;
mod clients;
mod expected;
mod fault;
mod history;
mod network;
mod tokens;
mod verdict;
mod world;
mod writes;

mod crash_recovery;
mod failover;
mod full_disk;
mod linearizable;
mod lock;
mod membership;
mod netns;
mod outages;
mod overload;
mod patroni;
mod random;
mod replicas;
mod shared_reads;
mod status;
