//! lictor is a DNS-first service discovery server, compatible with HashiCorp Consul 1.16.
//!
//! A server keeps the catalog of its datacenter in memory and in a Raft log. Client agents answer queries
//! from a replica of it, and send writes to a server over RPC. Servers of several datacenters are connected by gossip.
//!
//! The code is in the crates `lictor-*`, one in each folder of `src`. `docs/architecture.md` shows how they depend on each
//! other. This crate is their stable interface: it names each item that a release has published. The other public items
//! of those crates exist only so that one crate can use another, and can change in any version. That includes the methods
//! and fields that `tests/repository/released.rs` does not list.

/// Rules of access control, and decisions with them.
pub mod acl {
    pub use lictor_catalog::acl::{
        Authorizer, Builtin, Decision, DefaultPolicy, InvalidRight, Level, Match, NamedRules, Operation,
        Resource, Right, Rule, Rules, RulesError, is_identity_name, node_identity_rules,
        service_identity_rules,
    };
}

/// Starts, reloads and stops an agent.
pub mod agent {
    pub use lictor_agent::{Activation, Agent, Configured, ReadConfig, Resources};
    pub use lictor_cluster::data_dir::DataDir;
    pub use lictor_cluster::join::{JoinAddress, JoinSettings, ParseJoinAddressError};
    pub use lictor_config::agent::{IgnoredSecurity, PoolSettings, Reloadable, Settings};

    pub mod port_conflict {
        pub use lictor_agent::sockets::port_conflict::{Holder, explain, holders};
    }
}

/// The replicated state, and the commands that change it.
pub mod catalog {
    pub use lictor_catalog::{
        ANONYMOUS, Access, AclDifference, AclExport, AclId, AclRefusal, AclRow, AclWrite, Answer, Applied,
        AuthMethod, Authorization, Authorizers, Autopilot, Behavior, BindingRule, Blob, Bootstrap,
        COMMAND_VERSION, COMMAND_VERSION_MIN, CaRoot, CaRoots, CaSettings, CaState, Caller, Catalog, Changes,
        Check, Chunk, CloneToken, Command, Coordinate, Denied, DnsTarget, Entry, EntryWrite, Exclusion,
        FailedHosts, Failover, FailoverTarget, FormerCatalog, Health, HealthCounts, Indexes, Instance,
        Intermediate, InvalidMesh, InvalidMeta, InvalidPorts, InvalidTemplate, Journal, Key, KeyKind, KvOp,
        KvVerb, KvWrite, Link, Links, ListPart, ListRange, Locality, LockDelay, Map, Mismatch, NamedPort,
        Need, Network, Node, NodeCoordinate, NodeEntry, NodeIdentity, NodeRow, Op, OpError, OpResult,
        Overview, OwnedRight, ParseNetworkError, PermittedCatalog, Policy, Ports, Proxy, Query,
        QueryNotFound, QueryResult, QueryWrite, ReadRules, ReadScope, Refusal, Register, ReplicaRow,
        ReplicaUpdate, Reply, Restore, RestoreRule, Role, RoleWrite, Row, RowKey, RowVerb, SERF_HEALTH,
        Secret, Service, ServiceAddress, ServiceEntry, ServiceIdentity, ServiceQuery, ServiceRow, Session,
        SessionCheck, SessionWrite, SetAutopilot, SetCa, Source, Status, Subscribe, Subscription, Table,
        Tables, Target, Template, Text, Token, TokenError, TokenWrite, Topic, View, VirtualRange, WakeReason,
        Weights, ZoneSerial, ZoneSettings, ZoneWrite, check_mesh, check_meta, fold,
    };
}

/// Health checks.
pub mod check {
    pub use lictor_catalog::{
        NODE_MAINTENANCE, SERVICE_MAINTENANCE, output_or_reason,
        syntax::{DurationText, format_duration, parse_duration},
    };
    pub use lictor_check::{
        Alias, CheckSpec, CheckUpdate, Counters, Definition, HttpProbe, Invalid, Kind, Runner,
        ServiceDefinition, ServiceSpec, Settings, Thresholds, Tls, Trust, Verdict, cut_output, run_command,
    };
}

/// The command line.
pub mod cli {
    pub use lictor_cli::main;

    pub mod log {
        pub use lictor_cli::log::{LevelHandle, start};
    }
}

/// The servers of the datacenter, as an agent uses them.
pub mod cluster {
    pub use lictor_cluster::{
        AclReplicationStatus, AclSettings, Acls, AgentSecrets, AgentTokens, Archive, COMPATIBLE_VERSION,
        Cluster, ClusterTasks, Consistency, Contact, Datacenter, DatacenterError, Datacenters, DownPolicy,
        Identity, MassFailure, MeshSettings, NodeCache, PeerName, Place, RemoteServer, Repeat, Replica,
        ReplicaLimits, ReplicaSettings, ReplicaState, Resolution, Rules, Sender, ServerSettings,
        ServerStatus, Suspicion, TokenPurpose, WriteError, affects_all_calls, unix_nanos,
    };
}

/// Reads files and flags into one validated configuration.
pub mod config {
    pub use lictor_config::{
        Config, ConfigErrors, FlagError, Flags, Format, Handler, Log, Scripts, Watch, WatchParameters,
        WatchTarget, command, file_states, is_switch, load, load_services, parse, parse_bool, parse_flags,
    };
}

/// The DNS server.
pub mod dns {
    pub use lictor_dns::{
        AnswerError, Authority, BindError, CatalogState, Client, Counters, Datacenter, Datacenters,
        DeferredQueries, DomainRecursors, DuplicateAddress, ExplainedCheck, ExplainedConnection,
        ExplainedInstance, ExplainedQuery, Explanation, ExtendedError, ForwardError, ForwardHandler,
        ForwardedQuery, ForwardedResponse, Forwarder, Forwarding, Freshness, HttpsQueries, HttpsResponse,
        InheritedSockets, KeyError, Level, Listeners, Outcome, PRIVATE_NETWORKS, PendingCatalog, Prefer,
        Primary, PrivateKey, PublicKey, Published, QueryCount, QueryKind, QueryTransport, Recursion,
        Recursor, RecursorProtocol, Responder, Response, ResponseRecord, Rights, Server, ServiceTtl,
        Settings, Soa, StaticZones, Strategy, Subject, TcpLimits, TokenCatalogs, TransferSettings, Transport,
        TransportSettings, UnknownDatacenters, View, ZoneFiles, ZoneKeys, ZoneLoadEvent, covers, explain,
        is_private, private_networks,
    };

    #[cfg(target_os = "linux")]
    pub mod udp_batch {
        pub use lictor_dns::udp_batch::{Threads, Waiter, exchange};
    }
}

/// Membership, failure detection and user events.
pub mod gossip {
    pub use lictor_gossip::{
        BindError, Coordinates, Counters, DATACENTER_ID, Effect, Encryption, EndReason, JoinOutcome,
        JournalEntry, Key, Keyring, Kind, Machine, Member, Members, OpenError, Operation, ParseKeyError,
        Pool, PoolEnded, PoolEvent, PoolSettings, Query, Refusal, Report, RequestError, RequestId,
        SavedState, Seal, SealSettings, Settings, StartError, Status, Tags, Timing, TooLarge, Traffic,
        UnknownMember, UserEvent,
    };
}

/// The HTTP API and the gRPC services.
pub mod http {
    pub use lictor_api::{
        grpc::GrpcServer,
        http::{
            About, Agent, AgentEvent, Api, BindError, ByteStream, Counters, Event, ForwardHandler, Key,
            KeyOperation, KeyReport, KeyScope, Limits, Member, MemberStatus, Mode, PAGE_PATH, PROXY,
            PageFiles, Pending, Rates, Refused, Server, Settings, Shape, UnixError, UnixSocket, decode_proxy,
            response_header,
        },
    };
    pub use lictor_catalog::filter::pattern;
    pub use lictor_catalog::syntax::Json;
}

/// The services and checks that are registered on an agent.
pub mod local {
    pub use lictor_cluster::local::{
        Change, ChangeError, Local, Owner, Registrations, Settings, Source, StorageThread, Unknown, node_id,
        process_check_results, run,
    };
}

/// Listeners, connections and host names.
pub mod net {
    pub use lictor_io::net::{
        Accept, ClientLimiter, ClientLimits, LimitReached, Permit, bind, close_if_peer_dies,
        close_if_peer_stalls, connect, connect_to_host, lookup, lookup_blocking, reachable_address, reason,
        serve, unspecified_address,
    };

    pub mod http1 {
        pub use lictor_io::net::http1::{RequestError, send_request};
    }

    pub mod tls {
        pub use lictor_io::net::tls::{
            AuthorityFiles, AutoEncrypt, Certificate, CipherSuiteError, ConnectionSettings, Connections,
            HandshakeLog, IdentityFiles, Loaded, Missing, RecursorClients, Settings, Tls, TrustedServers,
            Version, certificate_error, check_name, client_config, explain, parse_cipher_suite, provider,
        };
    }
}

/// The replicated log, and snapshots of the catalog.
pub mod raft {
    pub use lictor_catalog::msgpack::bytes_of;
    pub use lictor_raft::{
        ArchiveError, ArchiveHead, ArchiveSummary, ArchiveTable, Change, Connection, Counters, Leadership,
        NoPeers, Peer, ProposeError, Raft, RecentChanges, Recovery, Server, ServerId, Settings, Stats,
        Status, Timing, Transport, Types, inspect_archive,
        publish::{Published, Publisher, Waiter, Waiters},
        read_archive, write_archive,
    };
}

/// Requests between agents.
pub mod rpc {
    pub use lictor_rpc::{
        Address, AgentTls, BindError, Body, CallError, Client, Connector, Counters, Description, DnsRequest,
        DnsResponse, FailoverQuery, Failure, FollowRequest, FollowResponse, Handler, HttpRequest,
        HttpResponse, Lane, LaneError, Lanes, Limits, Pending, Pieces, ProposeRequest, RaftConnection,
        ReplicaEnd, ReplicaPart, ReplicaParts, ReplicaRequest, ReplicaStream, Rows, Server, ServerIdentity,
        Settings, SignRequest, SignResponse, Signed, StreamList, TokenRequest, TokenResponse, pack_rows,
        unpack_rows,
    };
}

/// Parsers for HCL, JSON and durations.
pub mod syntax {
    pub use lictor_catalog::syntax::{
        Diagnostic, DurationText, Kind, Member, SourceLocation, Value, format_duration, parse_duration,
    };

    pub mod hcl {
        pub use lictor_catalog::syntax::hcl::parse;
    }

    pub mod json {
        pub use lictor_catalog::syntax::json::{parse, parse_repeated};
    }
}

/// Metrics and logs.
pub mod telemetry {
    pub use lictor_io::telemetry::{
        Counter, Dogstatsd, Facility, Filter, Histogram, HistogramValue, INTERVAL, Interval, InvalidRule,
        Line, LogFile, LogFileSettings, LogLines, Metric, Monitor, ReadSummary, SYSLOG_SOCKET, Settings,
        Summary, SummaryValue, Syslog, Telemetry, Value, log_filter, nanos, process_metrics, send_statsd,
    };
}
