//! Tests of real agents while things fail: kills, full disks, partitions and floods. Most of them run in network
//! namespaces, and need root, `ip` and `nft`. They are a program of their own, so that their load disturbs no other test.

#[allow(dead_code, reason = "the simulator uses other parts")]
mod api;
mod history;
mod network;
#[allow(dead_code, reason = "the simulator uses other parts")]
mod world;
mod writes;

mod containers;
mod crash_recovery;
mod external_database;
mod fleet_benchmark;
mod full_disk;
mod hanging_disk;
mod hosts;
mod linearizable;
mod lock;
mod netns;
mod nomad;
mod overload;
mod patroni;
mod released;
mod shared_reads;
mod strangers;
mod two_datacenters;

use lictor_test_support as support;
