//! Scenarios with a fixed course. Their seed decides only the order of events that happen at about the same time.

mod alarms;
mod audit;
mod audit_trail;
mod backups;
mod blocked_gossip;
mod broken_files;
mod client;
mod clones;
mod consul_snapshot;
mod corrections;
mod datacenters;
mod default_audit;
mod delegations;
mod departures;
mod dials;
mod early_images;
mod example;
mod external_checks;
mod external_database;
mod failover;
mod findings;
mod full_disk;
mod gossip;
mod gossip_keys;
mod grpc_clients;
mod guards;
mod handover;
mod health_history;
mod health_reports;
mod host_list;
mod https;
mod intruders;
mod invitations;
mod invited_hosts;
mod kept_voters;
mod large_pools;
mod latest_queries;
mod link_callers;
mod listeners;
mod long_runs;
mod lost_datacenters;
mod members;
mod membership;
mod mesh_secondary;
mod mesh_state;
mod metrics;
mod missing_token;
mod named_ports;
mod names_in_use;
mod near;
mod networks;
mod notifications;
mod older_primary;
mod only_server;
mod outage_reports;
mod outages;
mod overload;
mod own_hosts;
mod own_services;
mod primary_commands;
mod primary_role;
mod problems;
mod read_replicas;
mod refusals;
mod regions;
mod remote_requests;
mod removals;
mod repairs;
mod repeated_setup;
mod replicas;
mod reset_backups;
mod restarts;
mod restores;
mod rotation;
mod served_certificates;
mod servers;
mod service_certificates;
mod service_roles;
mod sessions;
mod sick_leader;
mod silent_hosts;
mod simulator;
mod slips;
mod sources;
mod status;
mod stranded;
mod supervision;
mod templated_policies;
mod too_few_healthy;
mod two_sets;
mod undo;
mod verdicts;
mod wary_hosts;
mod wire;
mod without_quorum;
mod write_events;
mod written_failures;

pub const ALL: &[&[crate::runner::Scenario]] = &[
    alarms::SCENARIOS,
    audit::SCENARIOS,
    audit_trail::SCENARIOS,
    backups::SCENARIOS,
    blocked_gossip::SCENARIOS,
    broken_files::SCENARIOS,
    client::SCENARIOS,
    clones::SCENARIOS,
    consul_snapshot::SCENARIOS,
    corrections::SCENARIOS,
    datacenters::SCENARIOS,
    default_audit::SCENARIOS,
    delegations::SCENARIOS,
    departures::SCENARIOS,
    dials::SCENARIOS,
    early_images::SCENARIOS,
    example::SCENARIOS,
    external_checks::SCENARIOS,
    external_database::SCENARIOS,
    failover::SCENARIOS,
    findings::SCENARIOS,
    full_disk::SCENARIOS,
    gossip::SCENARIOS,
    handover::SCENARIOS,
    health_history::SCENARIOS,
    health_reports::SCENARIOS,
    grpc_clients::SCENARIOS,
    guards::SCENARIOS,
    gossip_keys::SCENARIOS,
    host_list::SCENARIOS,
    rotation::SCENARIOS,
    https::SCENARIOS,
    intruders::SCENARIOS,
    invitations::SCENARIOS,
    invited_hosts::SCENARIOS,
    kept_voters::SCENARIOS,
    large_pools::SCENARIOS,
    latest_queries::SCENARIOS,
    listeners::SCENARIOS,
    long_runs::SCENARIOS,
    lost_datacenters::SCENARIOS,
    members::SCENARIOS,
    names_in_use::SCENARIOS,
    own_services::SCENARIOS,
    near::SCENARIOS,
    networks::SCENARIOS,
    notifications::SCENARIOS,
    membership::SCENARIOS,
    mesh_secondary::SCENARIOS,
    mesh_state::SCENARIOS,
    metrics::SCENARIOS,
    missing_token::SCENARIOS,
    named_ports::SCENARIOS,
    older_primary::SCENARIOS,
    only_server::SCENARIOS,
    outage_reports::SCENARIOS,
    outages::SCENARIOS,
    overload::SCENARIOS,
    link_callers::SCENARIOS,
    own_hosts::SCENARIOS,
    primary_role::SCENARIOS,
    primary_commands::SCENARIOS,
    problems::SCENARIOS,
    read_replicas::SCENARIOS,
    refusals::SCENARIOS,
    remote_requests::SCENARIOS,
    removals::SCENARIOS,
    repairs::SCENARIOS,
    repeated_setup::SCENARIOS,
    replicas::SCENARIOS,
    restores::SCENARIOS,
    reset_backups::SCENARIOS,
    restarts::SCENARIOS,
    served_certificates::SCENARIOS,
    servers::SCENARIOS,
    sessions::SCENARIOS,
    sick_leader::SCENARIOS,
    silent_hosts::SCENARIOS,
    simulator::SCENARIOS,
    sources::SCENARIOS,
    status::SCENARIOS,
    slips::SCENARIOS,
    stranded::SCENARIOS,
    supervision::SCENARIOS,
    templated_policies::SCENARIOS,
    service_certificates::SCENARIOS,
    service_roles::SCENARIOS,
    too_few_healthy::SCENARIOS,
    undo::SCENARIOS,
    verdicts::SCENARIOS,
    two_sets::SCENARIOS,
    wary_hosts::SCENARIOS,
    without_quorum::SCENARIOS,
    write_events::SCENARIOS,
    written_failures::SCENARIOS,
];
