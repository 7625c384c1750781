//! Tests of agents together with the programs that users have: clients, resolvers, proxies, a browser and systemd.

#[allow(dead_code, reason = "tests/faults uses other parts")]
#[path = "../faults/containers/engine.rs"]
mod engine;
#[allow(dead_code, reason = "tests/faults uses other parts")]
#[path = "../faults/network.rs"]
mod network;

mod alarms;
mod certificates;
mod check_certificates;
mod clients;
mod company_dns;
mod compare;
mod compose;
mod consul;
mod consul_dir;
mod consul_follow;
mod consul_move;
mod consul_snapshot;
mod deployments;
mod dnssec;
mod encrypted_dns;
mod encrypted_recursors;
mod envoy;
mod envoy_failures;
mod envoy_without_agent;
mod examples;
mod grpc_clients;
mod hcl;
mod install;
mod kubernetes;
mod kubernetes_login;
mod monitoring;
mod page;
mod page_access;
mod page_agent;
mod page_changes;
mod page_dialogs;
mod page_input;
mod page_lists;
mod page_names;
mod page_old_data;
mod page_sign_in;
mod page_verdict;
mod prometheus;
mod published_programs;
mod read_back;
mod resolv_conf;
mod resolvers;
mod service_certificates;
mod sidecar_unit;
mod systemd;
mod tls;
mod tools;
mod validating_recursor;
mod zone_resolution;

use lictor_test_support as support;
