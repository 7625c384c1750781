//! The table of all problems and notes. `docs/reference/problems.md` is generated from it.
//!
//! A group is a kind: its text for the manual, its name, its severity, and whether the metric `lictor.problems` counts it.
//! A row has a code, what is wrong, and what an operator can do. Released names never change.
//!
//! A crate below this one declares the name of its problem as a constant, which the row then uses.
//!
//! A new row that fits no other kind belongs to `work_fails`, or to `unsupported` if it is a note. Never add a kind of
//! note, because the command of the previous release exits with 1 for each kind that it does not know.

use super::rows::{KindRow, Severity, table};
use lictor_gossip::{MEMBER_NOT_VERIFIED, MEMBERS_NOT_SAVED};
use lictor_io::driver::WORK_HANGS;
use lictor_raft::{SNAPSHOT_NOT_SAVED, WRITES_FAIL};
use lictor_rpc::ProblemRow;

table! {
    /// The token of a registration is [deleted or lacks a permission](../secure/access.md#when-a-token-stops-working). Or a
    /// [container](../register/containers.md#invalid-labels-and-permissions) or [Kubernetes service](../register/kubernetes.md#annotations) has a
    /// wrong label, or a name that it may not use.
    RegistrationBlocked = "registration_blocked", Problem, is_counted: true {
        RegistrationDenied = "registration_denied",
            "access control blocks a registration of this agent",
            "grant the permission to its token, or use another token";
        ContainerLabelsInvalid = "container_labels_invalid",
            "a container cannot be registered as its labels say",
            "correct its labels, or give it the label SERVICE_IGNORE=true";
        KubernetesServiceInvalid = "kubernetes_service_invalid",
            "a Kubernetes service is not copied as it wants",
            "correct the service, or the block lictor.kubernetes";
    }

    /// The servers reject the token for DNS of an agent, so it answers SERVFAIL. Or that token may read no service or no
    /// node, so it answers NXDOMAIN.
    DnsTokenInvalid = "dns_token_invalid", Problem, is_counted: true {
        DnsTokenWithoutRights = "dns_token_without_rights",
            "DNS answers NXDOMAIN for every service, because the token for DNS has no permissions",
            "grant service:read and node:read to acl.tokens.dns, on invited hosts in the policy invited-hosts";
        DnsTokenRejected = "dns_token_rejected",
            "DNS queries for the catalog fail, because the servers reject the token for DNS",
            "set a valid one with `lictor acl set-agent-token dns`, and in the configuration";
    }

    /// An agent cannot follow its [container engine](container-rules.md#restarts), or the leader a [Kubernetes
    /// cluster](../register/kubernetes.md#failures). DNS has their last known instances.
    SourceLags = "source_lags", Problem, is_counted: true {
        ContainerEngineUnreachable = "container_engine_unreachable",
            "this agent cannot follow its container engine, so DNS may have old containers",
            "start the engine, or set lictor.containers.socket";
        KubernetesUnreachable = "kubernetes_unreachable",
            "the leader cannot follow a Kubernetes cluster, so DNS keeps its last known instances",
            "look at its API server, and at the kubeconfig and the permissions of lictor";
        KubernetesWritesFail = "kubernetes_writes_fail",
            "the leader cannot write the instances of a Kubernetes cluster",
            "look at the servers, and at lictor.kubernetes.name";
        KubernetesAbandoned = "kubernetes_abandoned",
            "DNS has instances of a Kubernetes cluster that the leader does not follow",
            "give each server its block lictor.kubernetes, or deregister its node";
    }

    /// A replica would exceed its [limit](../operate/members.md#size-of-the-replica), or the agent cannot receive its first one or
    /// apply one of its rows. The agent forwards queries.
    ReplicaUnusable = "replica_unusable", Problem, is_counted: true {
        ReplicaRowInvalid = "replica_row_invalid",
            "this agent cannot apply a row of the catalog to its replica, so DNS depends on the servers",
            "upgrade this agent, or remove what was written at that time";
        ReplicaNotReceived = "replica_not_received",
            "this agent cannot receive a replica of the catalog, so DNS depends on the servers",
            "test port 8300 of the servers, also with large packets";
        ReplicaTooLarge = "replica_too_large",
            "the catalog is too large for the replica of this agent, so DNS depends on the servers",
            "raise that limit and restart this agent, or make the catalog smaller";
    }

    /// A server lacks more than `max_trailing_logs` log entries. Or a secondary datacenter cannot copy tokens, config
    /// entries or roots from the primary one. Only the affected agent shows the other causes. A client agent follows no
    /// server, a server's catalog is older than 10 s, or another datacenter's replica is older than 25 s.
    ReplicaLags = "replica_lags", Problem, is_counted: true {
        MeshRootsNotCopied = "mesh_roots_not_copied",
            "the leader cannot read the roots of the service mesh, so it would miss a new one",
            "test the connection to the primary datacenter";
        AclsNotCopied = "acls_not_copied",
            "the leader cannot copy the tokens, policies and roles of the primary datacenter, so changes of permissions do not apply here",
            "test the connection to that datacenter; in a setup by hand, also give acl.tokens.replication of the servers the rule acl = \"write\"";
        AclsNotExported = "acls_not_exported",
            "another datacenter has a server that is too old to store the ACLs, so revocations and other changes of permissions do not arrive there",
            "upgrade all its servers";
        ConfigEntriesNotCopied = "config_entries_not_copied",
            "the leader cannot copy from the primary datacenter, so intentions and config entries may be outdated",
            "test the connection to that datacenter, and the permissions of acl.tokens.replication of the servers";
        PrimaryHasOlderData = "primary_has_older_data",
            "the primary datacenter has gone back to older data, so this one keeps its own tokens, policies and config entries",
            "with the name of this datacenter, keep its data with `lictor operator primary move -force NAME`, or follow with `lictor operator primary confirm -datacenter NAME`";
        DatacenterWaits = "datacenter_waits",
            "another datacenter has newer data than this primary one, so global writes do not reach it",
            "keep its data with `lictor operator primary move -force NAME`, or let it follow with `lictor operator primary confirm -datacenter NAME`";
        WritesLost = "writes_lost",
            "this former primary datacenter has lost writes in a forced move",
            "repeat those that `lictor operator primary show` lists here, and then run `lictor operator primary confirm`";
        CatalogLags = "catalog_lags",
            "the catalog of this server, or a replica on this agent, may lack recent changes",
            "its text names the cause, such as a missing leader or a blocked port";
        ReplicaMissing = "replica_missing",
            "this client agent has no replica of the catalog and reaches no server",
            "`lictor info` says why";
        ServerLogLags = "server_log_lags",
            "the log of this server lags behind that of the leader",
            "look at its disk and its network";
    }

    /// A server cannot reach [another datacenter](../setup/datacenters.md), and has no replica of it. A blocked port 8300 shows
    /// only after a query or request for that datacenter. The leader also reports an invited datacenter that gossip does
    /// not know, and [a lost primary datacenter](status.md#other-datacenters).
    DatacenterUnreachable = "datacenter_unreachable", Problem, is_counted: true {
        PrimaryUnreachable = "primary_unreachable",
            "the primary datacenter does not respond or has no leader, so global tokens, policies and config entries cannot change",
            "check its servers; if it is lost, restore it or run `lictor operator primary move -force NAME`";
        DatacenterNotInGossip = "datacenter_not_in_gossip",
            "another datacenter responds to requests but not to gossip, so this server will lose track of its servers",
            "test port 8302 of its servers";
        DatacenterNotJoined = "datacenter_not_joined",
            "gossip knows no server of an invited datacenter, so DNS for its names is stale or fails",
            "run `lictor join -wan` there with the address of this server, or remove it with `lictor remove -datacenter NAME -all`";
        DatacenterUnreachable = "datacenter_unreachable",
            "this server cannot reach another datacenter and has no replica of it, so queries for its names fail",
            "test ports 8300 and 8302 of its servers, or remove it with `lictor remove -datacenter NAME -all` (in a setup by hand, `lictor force-leave -wan NAME.DATACENTER`)";
    }

    /// A service has [fewer healthy instances than it needs](../mesh/traffic.md#when-too-few-instances-are-healthy). Each agent
    /// judges this for its own responses.
    TooFewHealthy = "too_few_healthy", Problem, is_counted: false {
        TooFewHealthy = "too_few_healthy",
            "too few instances of a service are healthy",
            "repair its instances; `lictor explain NAME` says why they fail";
    }

    /// A [role](../register/services.md#roles) has had a wrong number of holders for 30 s.
    RoleHolders = "role_holders", Problem, is_counted: true {
        RoleVacant = "role_vacant",
            "no instance of a service holds one of its roles",
            "promote or repair an instance; `lictor explain NAME` shows their checks";
        RoleConflict = "role_conflict",
            "several instances of a service hold a role that is meant for one",
            "demote all but one, or set lictor-role-holders to \"many\"; `lictor explain NAME` lists them";
    }

    /// An agent has lacked file descriptors, memory or processes in the last 45 s. Its [checks](checks.md) keep their
    /// status meanwhile. Without descriptors it accepts no connections, so run `lictor status` on another host.
    OutOfResources = "out_of_resources", Problem, is_counted: true {
        OutOfResources = "out_of_resources",
            "this agent has run out of file descriptors, memory or processes",
            "raise its limits, such as LimitNOFILE, or stop what uses them up";
        OutOfDescriptors = "out_of_descriptors",
            "this agent has no free file descriptors, so it cannot connect to a server, and its checks do not run",
            "raise its limits, such as LimitNOFILE, or stop what uses them up";
    }

    /// An agent cannot write a file, so a restart would lose something. Or it has refused a registration for that reason;
    /// this problem begins at once, and ends when the files could be written.
    NotSaved = "not_saved", Problem, is_counted: true {
        SecretsNotSaved = "secrets_not_saved",
            "this agent cannot save its secrets, so it needs a server after a restart",
            "check the free space and the permissions of its data directory";
        HistoryNotSaved = "history_not_saved",
            "this server cannot write its history of health",
            "check the folder `history` in its data directory; the other servers have their own";
        AuditLogNotSaved = "audit_log_not_saved",
            "the audit log cannot be written",
            "repair its disk, or set another lictor.audit.file and reload";
        DatacenterNamesNotSaved = "datacenter_names_not_saved",
            "this agent cannot store the names of the other datacenters, so a restart would forget those that are down",
            "free some space in its data directory, or repair the disk";
        RegistrationsNotSaved = "registrations_not_saved",
            "this agent cannot save its registrations, so a restart would lose maintenance mode or the status of TTL checks",
            "free some space in its data directory, or repair the disk";
        RegistrationsRefused = "registrations_refused",
            "this agent refuses registrations, because it cannot save them",
            "free some space in its data directory, or repair the disk";
        ReplicaNotSaved = "replica_not_saved",
            "this agent cannot store its replica of the catalog, so a restart needs a server",
            "free some space in its data directory, or repair the disk";
        MembersNotSaved = MEMBERS_NOT_SAVED.0,
            "this agent cannot save the members of the gossip pool, so its next start may not find them",
            "free some space in its data directory, or repair the disk";
        MeshDataNotSaved = "mesh_data_not_saved",
            "this agent cannot store its data of the service mesh, so a restart needs a server",
            "free some space in its data directory, or repair the disk";
        SnapshotNotSaved = SNAPSHOT_NOT_SAVED.0,
            "this server could not write its last snapshot, so its Raft log keeps growing",
            "free some space in its data directory, or repair the disk; it tries again after further writes";
    }

    /// A server cannot make the [backup](../operate/backup.md#scheduled-backups) that is due. Or its last one is too large for a
    /// restore.
    BackupOverdue = "backup_overdue", Problem, is_counted: true {
        BackupOverdue = "backup_overdue",
            "the backup of this server is overdue",
            "a reload tries again at once";
        BackupTooLarge = "backup_too_large",
            "the last backup of this server is too large to be restored",
            "raise lictor.snapshot_bytes_max on all servers, and reload them";
    }

    /// The upload command of a [backup](../operate/backup.md#scheduled-backups) fails or hangs. Or its `directory` looks like a
    /// remote address, or has `~` or a variable.
    BackupNotUploaded = "backup_not_uploaded", Problem, is_counted: true {
        BackupDirectoryMisleading = "backup_directory_misleading",
            "the backups of this server do not go where lictor.backup.directory seems to point",
            "write the full path of a local directory there, and copy backups to other hosts with lictor.backup.upload";
        BackupNotUploaded = "backup_not_uploaded",
            "the last backup of this server is not uploaded",
            "if lictor.backup.upload has failed, the log of this server has its output, and a reload tries again at once";
    }

    /// A server has less free space than `lictor.free_bytes_min`. Or the disk of a client agent is full, which only that
    /// agent shows.
    DiskFull = "disk_full", Problem, is_counted: true {
        ServerDiskFull = "server_disk_full",
            "the disk of this server is almost full, so it rejects writes",
            "free some space in its data directory";
        ClientDiskFull = "client_disk_full",
            "the disk of this client agent is full, so it refuses registrations",
            "free some space in its data directory";
    }

    /// A server does not respond to the leader or to gossip, gets heartbeats late, or cannot be added to the voters. Or a
    /// voting or non-voting server [is lost](../operate/members.md#lost-servers). Or only two servers vote, and `bootstrap_expect` is
    /// not 2; the leader that has removed the third one names it. Or the disk of a server has hung for 10 s. Or the leader
    /// [cannot commit](membership.md#a-leader-that-cannot-commit) for 15 s, and no other server can replace it. Or a server is
    /// [overloaded](../operate/troubleshooting.md#overloaded-servers). Or no member responds to the gossip of the leader.
    ServerUnhealthy = "server_unhealthy", Problem, is_counted: true {
        ServerNotAdded = "server_not_added",
            "this server is alive in gossip, but the leader cannot add it, so it does not vote",
            "test its port 8300, and make sure that it has the certificate of a server (`lictor tls cert create -server`)";
        LeaderWithoutGossip = "leader_without_gossip",
            "the gossip of the leader reaches no member, so it cannot know which hosts have failed, and DNS responses are stale",
            "if other hosts are running, open the gossip port of the servers for TCP and UDP";
        OnlyTwoVoters = "only_two_voters",
            "only two servers vote",
            "add a third one";
        VotersNotChanged = "voters_not_changed",
            "the leader cannot change which servers vote",
            "see `lictor operator raft list-peers` and the log of the leader";
        ServerSilent = "server_silent",
            "this server does not respond to the leader",
            "start it, or remove it with `lictor operator raft remove-peer`";
        ServerNotInGossip = "server_not_in_gossip",
            "this server responds to the leader, but not to gossip",
            "test its port 8301";
        ServerJoining = "server_joining",
            "this server is joining, and has no catalog and no vote yet",
            "if this lasts, read its log";
        HeartbeatsLate = "heartbeats_late",
            "the heartbeats of the leader reach this server late or not at all",
            "look at its load and its network";
        ServerLost = "server_lost",
            "this server has failed and is no longer a Raft peer",
            "start it, add another server, or remove it with `lictor operator raft remove-peer`";
        ServerLogDiverged = "server_log_diverged",
            "this server refuses a leader that its voters have not elected, because their logs have diverged",
            "stop the server that has an old disk or the unwanted data, move `raft` out of its data directory, and start it";
        ServerMissedRotation = "server_missed_rotation",
            "this server runs with the certificate authority from before a rotation, so it may serve an old catalog",
            "stop it, move `raft` out of its data directory, install the current keys/ca.pem, and run `sudo lictor rejoin ADDRESS` there";
        ServerOverloaded = "server_overloaded",
            "this server is overloaded",
            "reduce the load, or give the servers more CPU time";
        ServerStalled = "server_stalled",
            "the disk of this server hangs, or it leads and cannot commit",
            "look at the disks of the servers, and at the network between them";
    }

    /// A server in the gossip pool has [another datacenter ID](membership.md#two-datacenters-with-the-same-name).
    ForeignServer = "foreign_server", Problem, is_counted: true {
        ForeignServer = "foreign_server",
            "this server has the catalog of another datacenter with the same name",
            "stop it and delete its data directory, or run `lictor force-leave` for the servers that it replaces";
        TwoSetsOfServers = "two_sets_of_servers",
            "a second set of servers has the secrets of this datacenter, and a leader of its own",
            "run `sudo lictor reset -local -force` on the servers that you give up, and `sudo lictor rejoin ADDRESS` on the hosts that follow them";
        TwoPrimarySets = "two_primary_sets",
            "the primary datacenter has a second set of servers, with a leader of its own",
            "reset the servers that you give up; if this server follows them, run `sudo lictor rejoin ADDRESS` on it with an address of the others";
        RestoreOnHold = "restore_on_hold",
            "this restored server attracts no further hosts, because it has seen the original servers",
            "run `sudo lictor init -take-over` there if it replaces them, and otherwise `sudo lictor reset -local -force`";
    }

    /// A host [cannot reach the servers](../operate/outages.md#a-host-that-cannot-reach-the-servers), and reports health by gossip
    /// that it cannot write.
    HostCutOff = "host_cut_off", Problem, is_counted: true {
        HostCutOff = "host_cut_off",
            "this host has no contact with the leader, so it cannot write the health of its instances; DNS leaves out those that it reports as failed by gossip",
            "check port 8300 between it and the servers";
    }

    /// An invited host has been [absent for longer than a reboot takes](../operate/restarts.md#a-host-that-does-not-return).
    HostMissing = "host_missing", Problem, is_counted: true {
        HostMissing = "host_missing",
            "this host has shut down or failed, and has not returned",
            "start it, or retire it with `lictor remove NAME`";
        HostWithoutServer = "host_without_server",
            "this host is alive, but reaches no server",
            "check port 8300 between it and the servers, and run `lictor status` there";
    }

    /// An agent runs on a [copy of another host's disk](../operate/hosts.md#copies-of-a-disk).
    HostCopied = "host_copied", Problem, is_counted: true {
        HostCopied = "host_copied",
            "an agent is refused, because it runs on a copy of this host's disk",
            "run `sudo lictor reset` there, and invite it as a new host";
    }

    /// An invited agent has never had an [address](../operate/hosts.md#addresses), or is such a copy. Or the unit of an agent fails at its
    /// start. Only root's `lictor status` on that host shows this.
    AgentWaits = "agent_waits", Problem, is_counted: false {
        AgentWaits = "agent_waits",
            "the agent of this host cannot start yet",
            "give the host an address, or run `sudo lictor reset` if it is a copy";
        UnitFails = "unit_fails",
            "lictor.service cannot start",
            "correct the error that it names; systemd then starts the agent";
    }

    /// Gossip reports failed members, and the leader [doubts it](../operate/members.md#mass-failures).
    MassFailure = "mass_failure", Problem, is_counted: true {
        MassFailure = "mass_failure",
            "the leader doubts that members have failed, so the catalog still has them as healthy",
            "see `lictor operator confirm-failed -list`";
    }

    /// Nodes from a [snapshot of Consul](../migrate/consul.md#move-with-a-snapshot) have no agent yet. Their health is only
    /// current while `lictor import -follow` runs.
    AgentAwaited = "agent_awaited", Problem, is_counted: true {
        AgentAwaited = "agent_awaited",
            "no agent has joined for some nodes from the snapshot of Consul",
            "start lictor there, or deregister them";
    }

    /// The configuration of the leader forbids the check of a [host without an
    /// agent](../register/external.md#checks-that-no-agent-runs).
    CheckRefused = "check_refused", Problem, is_counted: true {
        CheckRefused = "check_refused",
            "a check keeps its status, because the leader may not run it",
            "change the check, or allow it with `lictor operator external-checks` or in lictor.external_checks";
    }

    /// The servers [no longer run](../register/external.md#checks-that-no-agent-runs) such a check, or another leader may not.
    CheckStopped = "check_stopped", Problem, is_counted: true {
        CheckStopped = "check_stopped",
            "a check of a host without an agent has run, but no longer does",
            "register it again with its own CheckID and external-node=true, and allow its network";
        ExternalSettingsDiffer = "external_settings_differ",
            "lictor.external_checks of this server differs from that of the leader",
            "give all servers the same block, or replace it by `lictor operator external-checks`";
    }

    /// The leader has [removed an instance](../register/external.md#removal-of-critical-instances) because such a check stayed critical.
    InstanceRemoved = "instance_removed", Problem, is_counted: true {
        InstanceRemoved = "instance_removed",
            "the leader has removed an instance because of DeregisterCriticalServiceAfter",
            "register it again, or deregister its node";
    }

    /// Such a check keeps failing at the leader, but not at another server.
    CheckDisputed = "check_disputed", Problem, is_counted: true {
        CheckDisputed = "check_disputed",
            "checks of hosts without an agent fail at the leader, but not at another server, whose result counts",
            "repair the network of the leader";
    }

    /// The leader runs such checks more than 30 s late, or lacks the file descriptors for them.
    CheckDelayed = "check_delayed", Problem, is_counted: true {
        CheckDelayed = "check_delayed",
            "the leader cannot run checks of hosts without an agent in time",
            "raise LimitNOFILE, or give the checks longer intervals and shorter timeouts";
    }

    /// The [clock](../mesh/certificates.md#wrong-clocks) of a server differs from those of most others by more than a minute, or that
    /// of an invited host is months behind.
    ClockDiffers = "clock_differs", Problem, is_counted: true {
        ClockDiffers = "clock_differs",
            "the clock of this server differs from those of the others",
            "synchronize the clocks of the servers";
        ClockBehind = "clock_behind",
            "the certificate of this agent was signed months after the current date, so the clock of this host is probably behind",
            "set the clock, for example with NTP. Encrypted recursors need it, so give NTP an IP address";
    }

    /// A TLS certificate of an agent, or an intermediate one in its file, has expired.
    CertificateExpired = "certificate_expired", Problem, is_counted: true {
        CertificateExpired = "certificate_expired",
            "a TLS certificate has expired, so new connections fail",
            "see `lictor tls cert renew`";
    }

    /// An agent cannot get or renew its own certificate, or [that of a
    /// service](../mesh/intentions.md#certificates-that-are-not-renewed). Or the leader cannot renew that of the mesh's
    /// authority.
    CertificateNotRenewed = "certificate_not_renewed", Problem, is_counted: true {
        AgentCertificateNotRenewed = "agent_certificate_not_renewed",
            "this agent cannot get or renew its certificate",
            "check its token, and port 8300 of the servers";
        HttpsCertificateNotRenewed = "https_certificate_not_renewed",
            "this agent cannot get or renew its certificate for HTTPS",
            "check its token, and port 8300 of the servers";
        ServiceCertificateNotRenewed = "service_certificate_not_renewed",
            "the certificate of a service cannot be renewed",
            "check the token of the service, and the clocks and the leader of the servers";
        IssuedCertificateNotRenewed = "issued_certificate_not_renewed",
            "a certificate from `lictor cert issue` is not renewed, or its program is not reloaded",
            "check the unit lictor-cert on this host, and run `lictor cert renew` there";
        ServedCertificateOutdated = "served_certificate_outdated",
            "a program has not loaded its renewed certificate",
            "reload or restart the program, and repeat `lictor cert issue` with a -reload or -command that makes it load its files";
        TrustStoreOutdated = "trust_store_outdated",
            "the trust store of this host does not have exactly the current root for the names of services",
            "check the unit lictor-cert on this host, and run `lictor cert renew` there";
        MeshCaNotRenewed = "mesh_ca_not_renewed",
            "the authority of the service mesh cannot get or renew its certificate",
            "check its root, and the connection to the primary datacenter";
    }

    /// Any other problem. See also [gossip that disagrees with the
    /// catalog](../operate/outages.md#what-gossip-adds), [missing lines of the audit
    /// log](../secure/audit.md#missing-lines), and [hosts](../operate/hosts.md).
    WorkFails = "work_fails", Problem, is_counted: true {
        ServiceListensElsewhere = "service_listens_elsewhere",
            "clients cannot connect to a service, because it does not listen at the address that DNS returns",
            "let the program listen there, or correct the address of the service";
        NotificationFailed = "notification_failed",
            "a status watch cannot deliver its message, and keeps trying",
            "check the receiver and the watch, and run `lictor watch -test` on this host";
        AgentsTooOld = "agents_too_old",
            "agents run a version before 0.4.0, beside which this one is not tested",
            "upgrade them, or remove them with `lictor remove`";
        WorkHangs = WORK_HANGS.0,
            "a background task of this agent has not finished for two minutes",
            "check its disk and its log, and restart it if the problem stays";
        EphemeralHostsNotRemoved = "ephemeral_hosts_not_removed",
            "the leader cannot remove the ephemeral hosts that are gone",
            "check that the primary datacenter has a leader";
        DatacenterIncomplete = "datacenter_incomplete",
            "the first server cannot complete the new datacenter",
            "look at its log";
        RemovedServersNotSaved = "removed_servers_not_saved",
            "this agent cannot save which servers were removed, so it could use one of them after a restart",
            "check the free space and the permissions of its data directory";
        SecretsNotFetched = "secrets_not_fetched",
            "this agent cannot fetch its secrets from the servers, so other agents may refuse it",
            "check port 8300 of the servers";
        SecretsNotReplaced = "secrets_not_replaced",
            "the leader cannot replace the gossip key or go on with a rotation",
            "look at its log";
        RotationStuck = "rotation_stuck",
            "a rotation has not ended, so old secrets are still valid",
            "run `lictor rotate`, which goes on with it, and shows what it waits for";
        GossipDisagrees = "gossip_disagrees",
            "DNS on this agent leaves out hosts that have failed according to its gossip, but not according to the catalog",
            "compare `lictor members` here and on the leader, and check port 8301";
        FailuresNotRecorded = "failures_not_recorded",
            "gossip reports failed hosts, which the catalog still has as healthy, because a new leader waits 15 s before it records that",
            "see `lictor members`";
        ZoneTransfersStalled = "zone_transfers_stalled",
            "secondary DNS servers receive no changes of the zone",
            "set lictor.dns.transfer on all servers, and give them a valid token for DNS";
        ZoneFileInvalid = "zone_file_invalid",
            "a zone file has errors, so DNS responses come from its last valid version or fail",
            "correct it; `lictor validate` lists all errors";
        HostUnreachable = "host_unreachable",
            "this host keeps failing and returning, because it reaches the servers, but the leader cannot connect to it",
            "open that port in its firewall; behind NAT, forward the port and set advertise_addr, or connect the hosts with a VPN";
        GossipUdpBlocked = "gossip_udp_blocked",
            "gossip reaches other agents only over TCP, so changes of members spread slowly",
            "open that port for UDP in the firewalls of this host and of the others";
        TwoPrimaries = "two_primaries",
            "several datacenters act as the primary one, so their tokens, intentions and config entries diverge",
            "set the same primary_datacenter on all servers and restart them, which replaces that data in the other datacenters; after `lictor operator primary move`, test port 8300 between the datacenters instead";
        RemovedPrimaryFollowed = "removed_primary_followed",
            "another datacenter follows a primary one that was removed here, so their tokens, intentions and config entries diverge",
            "to enforce the removal, run `lictor operator primary move -force` with the name of this datacenter, and then `lictor rotate`; otherwise, reset the hosts here";
        PrimaryWithoutAuthority = "primary_without_authority",
            "primary_datacenter names this datacenter, but it lacks the agents' CA, so it cannot invite hosts, renew their certificates or rotate",
            "change the setting back and restart the servers; if the primary datacenter is lost, restore it with `sudo lictor init -restore FILE`";
        WanNotJoined = "wan_not_joined",
            "this server has reached no other datacenter, so queries for their names fail",
            "check the addresses in retry_join_wan, and port 8302";
        WanServerNotAdded = "wan_server_not_added",
            "a server of this datacenter cannot be added to the gossip between datacenters, so its queries for their names may fail",
            "test port 8302 between the servers";
        CertificatesNotLoaded = "certificates_not_loaded",
            "this agent cannot use its changed certificates for TLS, and would not start with them",
            "correct the files";
        ResolvConfUnreadable = "resolv_conf_unreadable",
            "/etc/resolv.conf cannot be read, so the recursors of this agent may be outdated",
            "let the agent read that file, or set `recursors`";
        ResolverDisconnected = "resolver_disconnected",
            "programs of this host no longer ask lictor, so they do not find services",
            "run `sudo lictor dns install -apply`, or -undo if that is intended";
        RecursorDead = "recursor_dead",
            "a recursor of this agent does not respond, so outside names fail or are slow",
            "repair it, or remove it from `recursors` or /etc/resolv.conf";
        HostRemoved = "host_removed",
            "this host was removed from its datacenter",
            "run `sudo lictor reset`, or in a container empty its data directory; to return, it then needs a new invitation";
        ReloadFailed = "reload_failed",
            "the last reload has failed, or the files were invalid at the start, so the agent runs with its former configuration, and no later edit is in force",
            "`sudo lictor reload` shows the error; correct it, and reload again. An agent that was set up by hand cannot start until then";
        HttpLimitReached = "http_limit_reached",
            "the HTTP API has reached a limit of connections, and refuses requests",
            "find the program with `sudo ss -tnp`, and let it open fewer, or raise the named limit; only the total limit is fixed";
        AuditLinesMissing = "audit_lines_missing",
            "lines are missing in the audit log",
            "its lines with the event \"missing\" say when";
        GrpcClientsRefused = "grpc_clients_refused",
            "a limit of this agent has refused gRPC clients in the last 150 s, so they may lack instances",
            "raise the limit if it has a setting, or let the programs use an agent on their own host and share their channels";
        AddressLost = "address_lost",
            "the host lacks the address of this agent, so other agents cannot reach it",
            "check the network or the tunnel of this host";
        MeshCaNotCreated = "mesh_ca_not_created",
            "the leader cannot create the authority of the service mesh, so services get no certificates",
            "correct connect.ca_config of the servers";
        MeshNotJoined = "mesh_not_joined",
            "this datacenter has not joined the service mesh, so its services get no certificates",
            "test the connection to the primary datacenter and the permissions of acl.tokens.replication, or set connect { enabled = false }";
        LeaderWritesFail = "leader_writes_fail",
            "the leader cannot write its own changes, such as failed members or expired sessions",
            "look at the disks and the load of the servers";
        RegistrationsNotSynced = "registrations_not_synced",
            "this agent cannot write its registrations to the catalog, so DNS may have old ones",
            "look at the servers, and at acl.tokens.agent if access is denied";
        MemberNotInvited = "member_not_invited",
            "a member was removed, or was not invited with its name and role, so the leader ignores it",
            "stop or correct its agent, and change the gossip key if you cannot";
        MemberNotVerified = MEMBER_NOT_VERIFIED.0,
            "an agent has the gossip key, but cannot prove its name, so the leader ignores it",
            "stop or invite it; if a stranger runs it, remove the host from which it has the key, or run `lictor rotate`";
        MeshDataOutdated = "mesh_data_outdated",
            "this agent cannot read roots or intentions of the service mesh, so proxies use outdated ones",
            "look at the servers, and test their port 8300";
        LargestWriter = "largest_writer",
            "this host is the largest writer while the leader is overloaded",
            "let its programs write less often, or smaller values";
        WritesFail = WRITES_FAIL.0,
            "writes through this server keep failing",
            "look at the disks of the servers, and test whether large packets pass between them";
    }

    /// A list of problems could not be read. If nothing else fails, `lictor status` exits with 2.
    Unknown = "unknown", Problem, is_counted: false {
        Unknown = "unknown",
            "the state of this agent or of the servers is not known",
            "check the token, and that the servers have a leader";
    }

    /// [No agent runs a check](../register/external.md#checks-that-no-agent-runs), or consul-esm does.
    CheckNotRun = "check_not_run", Note, is_counted: false {
        CheckNotRun = "check_not_run",
            "a check keeps its status, because no agent runs it",
            "let the servers run it, or register it at an agent";
        ChecksLeftToEsm = "checks_left_to_esm",
            "the servers leave the checks of hosts without an agent to consul-esm",
            "stop consul-esm if the servers should run them";
    }

    /// A container has a [label without an effect](../register/containers.md#invalid-labels-and-permissions), or two projects of Compose
    /// share a name.
    ContainerNote = "container_note", Note, is_counted: false {
        ContainerNote = "container_note",
            "a container may not be registered as its labels say",
            "correct its labels; `lictor explain NAME` shows their effects";
    }

    /// Agents run [different versions](../operate/monitoring.md#versions).
    MixedVersions = "mixed_versions", Note, is_counted: false {
        MixedVersions = "mixed_versions",
            "the agents of this datacenter run different versions",
            "finish the upgrade, servers first";
        DatacenterVersionsDiffer = "datacenter_versions_differ",
            "servers of other datacenters run another version",
            "upgrade the remaining datacenters";
    }

    /// A server has `read_replica`, but [still has a vote](../operate/members.md#read-replicas), which it can lose in its next
    /// outage.
    ReadReplicaVotes = "read_replica_votes", Note, is_counted: true {
        ReadReplicaVotes = "read_replica_votes",
            "this server has read_replica, but keeps the vote that it already has",
            "remove the key, or remove the vote with `lictor operator raft remove-peer`";
    }

    /// A replica uses more than 80 % of `lictor.replica.bytes_max`.
    ReplicaNearLimit = "replica_near_limit", Note, is_counted: true {
        ReplicaNearLimit = "replica_near_limit",
            "the replica of the catalog is near lictor.replica.bytes_max",
            "raise it in time";
    }

    /// The agent runs with `-ignore-security-key`, and without these keys. Or the gossip key can pose as any host, because
    /// [some hosts have no key yet](older-versions.md#host-keys). Client agents show only their own and that of the leader.
    SecurityIgnored = "security_ignored", Note, is_counted: true {
        GossipKeyUnmanaged = "gossip_key_unmanaged",
            "the gossip key can pose as any host, and neither `lictor remove` nor `lictor rotate` changes it",
            "upgrade and start the hosts that have no key yet, and invite or remove the others";
        SecurityKeysIgnored = "security_keys_ignored",
            "some settings do not secure this agent, because of -ignore-security-key",
            "replace these settings, and remove the flag";
    }

    /// Any other note. A command takes each kind that it does not know for a problem, so new notes have this kind.
    Unsupported = "unsupported", Note, is_counted: false {
        UnitStartsLate = "unit_starts_late",
            "lictor.service on this host starts after a unit that waits for name resolution, so lookups fail during a boot",
            "delete that line with `sudo systemctl edit lictor`, because the agent needs no address to start";
        DefaultAuditIncomplete = "default_audit_incomplete",
            "lines are missing in the default audit log",
            "if you need all of them, set lictor.audit.file to a file on another disk";
        NameWithoutAnswer = "name_without_answer",
            "programs still look up a name that has had no answer for over a day",
            "stop those lookups, or declare the name with `lictor services may-be-empty`";
        HostInMaintenance = "host_in_maintenance",
            "this host is absent, and in maintenance mode",
            "run `lictor maint -disable` there once it is back";
        HostLeft = "host_left",
            "this host has left the datacenter, but its token is still valid",
            "run `lictor remove NAME` if it will not return";
        LoopbackPublished = "loopback_published",
            "DNS returns a loopback address for a service, so clients on other hosts connect to themselves",
            "remove the address from the service, unless every host runs it";
        PublishedPortClosed = "published_port_closed",
            "nothing listens at the port that DNS returns for a service, and its passing check tests another port",
            "correct the port of the service, or add a check of that port";
        PrimarySettingIgnored = "primary_setting_ignored",
            "servers of this datacenter ignore their primary_datacenter, because the role has moved",
            "you can update the setting before their next restart";
        ConfigNotLoaded = "config_not_loaded",
            "a new, changed or deleted configuration file is not loaded yet",
            "run `sudo lictor reload`";
        WeightsIgnored = "weights_ignored",
            "the catalog has weights or `Near`, but programs of this host may ignore them, because glibc sorts addresses",
            "set lictor.dns.host_port as docs/connect/dns.md describes, or lictor { dns { spread = false } }";
    }
}
