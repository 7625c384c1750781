//! Uses each public name of the released commit, so this file compiles only while they all exist. After a release, add its
//! new names. Generic types and generic methods are checked only as far as they can be named without arguments.

#![allow(unused_imports, dead_code, irrefutable_let_patterns)]

mod acl {
    use lictor::acl::{
        Authorizer, Builtin, Decision, DefaultPolicy, InvalidRight, Level, Match, NamedRules, Operation,
        Resource, Right, Rule, Rules, RulesError, is_identity_name, node_identity_rules,
        service_identity_rules,
    };
}

mod agent {
    use lictor::agent::{
        Activation, Agent, Configured, DataDir, IgnoredSecurity, JoinAddress, JoinSettings,
        ParseJoinAddressError, PoolSettings, ReadConfig, Reloadable, Resources, Settings,
    };
}

mod agent_port_conflict {
    use lictor::agent::port_conflict::{Holder, explain, holders};
}

mod catalog {
    use lictor::catalog::{
        ANONYMOUS, Access, AclDifference, AclExport, AclId, AclRefusal, AclRow, AclWrite, Answer, Applied,
        AuthMethod, Authorization, Authorizers, Autopilot, Behavior, BindingRule, Blob, Bootstrap,
        COMMAND_VERSION, COMMAND_VERSION_MIN, CaRoot, CaRoots, CaSettings, CaState, Caller, Catalog, Changes,
        Check, Chunk, CloneToken, Command, Coordinate, Denied, DnsTarget, Entry, EntryWrite, Exclusion,
        FailedHosts, Failover, FailoverTarget, FormerCatalog, Health, HealthCounts, Indexes, Instance,
        Intermediate, InvalidMesh, InvalidMeta, InvalidTemplate, Journal, Key, KeyKind, KvOp, KvVerb,
        KvWrite, Link, Links, ListPart, ListRange, Locality, LockDelay, Map, Mismatch, Need, Network, Node,
        NodeCoordinate, NodeEntry, NodeIdentity, NodeRow, Op, OpError, OpResult, Overview, OwnedRight,
        ParseNetworkError, PermittedCatalog, Policy, Proxy, Query, QueryNotFound, QueryResult, QueryWrite,
        ReadRules, ReadScope, Refusal, Register, ReplicaRow, ReplicaUpdate, Reply, Restore, Role, RoleWrite,
        Row, RowKey, RowVerb, SERF_HEALTH, Secret, Service, ServiceAddress, ServiceEntry, ServiceIdentity,
        ServiceQuery, ServiceRow, Session, SessionCheck, SessionWrite, SetAutopilot, SetCa, Source, Status,
        Subscribe, Subscription, Table, Tables, Target, Template, Text, Token, TokenError, TokenWrite, Topic,
        View, VirtualRange, WakeReason, Weights, ZoneSerial, ZoneSettings, ZoneWrite, check_mesh, check_meta,
        fold,
    };
}

mod check {
    use lictor::check::{
        Alias, CheckSpec, CheckUpdate, Counters, Definition, DurationText, HttpProbe, Invalid, Kind,
        NODE_MAINTENANCE, Runner, SERVICE_MAINTENANCE, ServiceDefinition, ServiceSpec, Settings, Thresholds,
        Tls, Trust, Verdict, cut_output, format_duration, output_or_reason, parse_duration, run_command,
    };
}

mod cli {
    use lictor::cli::main;
}

mod cli_log {
    use lictor::cli::log::{LevelHandle, start};
}

mod cluster {
    use lictor::cluster::{
        AclReplicationStatus, AclSettings, Acls, AgentSecrets, AgentTokens, Archive, COMPATIBLE_VERSION,
        Cluster, ClusterTasks, Consistency, Contact, Datacenter, DatacenterError, Datacenters, DownPolicy,
        Identity, MassFailure, MeshSettings, NodeCache, PeerName, Place, RemoteServer, Repeat, Replica,
        ReplicaLimits, ReplicaSettings, ReplicaState, Resolution, Rules, Sender, ServerSettings,
        ServerStatus, Suspicion, TokenPurpose, WriteError, affects_all_calls, unix_nanos,
    };
}

mod config {
    use lictor::config::{
        Config, ConfigErrors, FlagError, Flags, Format, Handler, Log, Scripts, Watch, WatchParameters,
        WatchTarget, command, file_states, is_switch, load, load_services, parse, parse_bool, parse_flags,
    };
}

mod dns {
    use lictor::dns::{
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
}

mod dns_udp_batch {
    #[cfg(target_os = "linux")]
    use lictor::dns::udp_batch::{Threads, Waiter, exchange};
}

mod gossip {
    use lictor::gossip::{
        BindError, Coordinates, Counters, DATACENTER_ID, Effect, Encryption, EndReason, JoinOutcome,
        JournalEntry, Key, Keyring, Kind, Machine, Member, Members, OpenError, Operation, ParseKeyError,
        Pool, PoolEnded, PoolEvent, PoolSettings, Query, Refusal, Report, RequestError, RequestId,
        SavedState, Seal, SealSettings, Settings, StartError, Status, Tags, Timing, TooLarge, Traffic,
        UnknownMember, UserEvent,
    };
}

mod http {
    use lictor::http::{
        About, Agent, AgentEvent, Api, BindError, ByteStream, Counters, Event, ForwardHandler, GrpcServer,
        Json, Key, KeyOperation, KeyReport, KeyScope, Limits, Member, MemberStatus, Mode, PAGE_PATH, PROXY,
        PageFiles, Pending, Rates, Refused, Server, Settings, Shape, UnixError, UnixSocket, decode_proxy,
        pattern, response_header,
    };
}

mod local {
    use lictor::local::{
        Change, ChangeError, Local, Owner, Registrations, Settings, Source, StorageThread, Unknown, node_id,
        process_check_results, run,
    };
}

mod net {
    use lictor::net::{
        Accept, ClientLimiter, ClientLimits, LimitReached, Permit, bind, close_if_peer_dies,
        close_if_peer_stalls, connect, connect_to_host, lookup, lookup_blocking, reachable_address, reason,
        serve, unspecified_address,
    };
}

mod net_http1 {
    use lictor::net::http1::{RequestError, send_request};
}

mod net_tls {
    use lictor::net::tls::{
        AuthorityFiles, AutoEncrypt, Certificate, CipherSuiteError, ConnectionSettings, Connections,
        HandshakeLog, IdentityFiles, Loaded, Missing, RecursorClients, Settings, Tls, TrustedServers,
        Version, certificate_error, check_name, client_config, explain, parse_cipher_suite, provider,
    };
}

mod raft {
    use lictor::raft::{
        ArchiveError, ArchiveHead, ArchiveSummary, ArchiveTable, Change, Connection, Counters, Leadership,
        NoPeers, Peer, ProposeError, Published, Publisher, Raft, RecentChanges, Recovery, Server, ServerId,
        Settings, Stats, Status, Timing, Transport, Types, Waiter, Waiters, bytes_of, inspect_archive,
        read_archive, write_archive,
    };
}

mod rpc {
    use lictor::rpc::{
        Address, AgentTls, BindError, Body, CallError, Client, Connector, Counters, Description, DnsRequest,
        DnsResponse, FailoverQuery, Failure, FollowRequest, FollowResponse, Handler, HttpRequest,
        HttpResponse, Lane, LaneError, Lanes, Limits, Pending, Pieces, ProposeRequest, RaftConnection,
        ReplicaEnd, ReplicaPart, ReplicaParts, ReplicaRequest, ReplicaStream, Rows, Server, ServerIdentity,
        Settings, SignRequest, SignResponse, Signed, StreamList, TokenRequest, TokenResponse, pack_rows,
        unpack_rows,
    };
}

mod syntax {
    use lictor::syntax::{
        Diagnostic, DurationText, Kind, Member, SourceLocation, Value, format_duration, parse_duration,
    };
}

mod syntax_hcl {
    use lictor::syntax::hcl::parse;
}

mod syntax_json {
    use lictor::syntax::json::{parse, parse_repeated};
}

mod telemetry {
    use lictor::telemetry::{
        Counter, Dogstatsd, Facility, Filter, Histogram, HistogramValue, INTERVAL, Interval, InvalidRule,
        Line, LogFile, LogFileSettings, LogLines, Metric, Monitor, ReadSummary, SYSLOG_SOCKET, Settings,
        Summary, SummaryValue, Syslog, Telemetry, Value, log_filter, nanos, process_metrics, send_statsd,
    };
}

/// Uses the fields, the variants, and the methods and constants of types.
macro_rules! members {
    ($($($path:ident)::+ $(fields [$($field:ident)*])? $(variants [$($variant:ident)*])? $(items [$($item:ident)*])?;)*) => {$(
        const _: () = {
            use lictor::$($path)::+ as Type;
            fn uses(value: &Type) {
                $($(let _ = &value.$field;)*)?
                $($(if let Type::$variant { .. } = value {})*)?
                $($(let _ = Type::$item;)*)?
                let _ = value;
            }
        };
    )*};
}

members! {
    acl::Authorizer items [new may may_all read_rules];
    acl::Builtin variants [GlobalManagement GlobalReadOnly] items [ALL id name description rules];
    acl::Decision fields [allowed rule];
    acl::DefaultPolicy variants [Allow Deny] items [ALL as_str];
    acl::InvalidRight variants [Resource Operation];
    acl::Level variants [Read List Write Deny] items [as_str];
    acl::Match variants [Exact Prefix];
    acl::NamedRules fields [policy rules];
    acl::Operation variants [Read List Write WritePrefix] items [as_str];
    acl::Resource variants [Acl Agent Event Intention Key Keyring Mesh Node Operator Peering Query Service Session]
        items [ALL as_str has_names];
    acl::Right fields [resource operation name] items [parse];
    acl::Rule fields [resource matches name level intentions];
    acl::Rules items [parse];
    acl::RulesError variants [Syntax Level NamedLevel];
    agent::Activation fields [dns http https unused] items [take dns_addrs http_addrs https_addrs try_clone];
    agent::Agent items [start reload leave_requested ready http_addrs leave failed stop set_reload_warnings objection
        supervisor];
    agent::Configured fields [dns http https has_certificate];
    agent::DataDir items [open path];
    agent::IgnoredSecurity fields [keys lacks_acls];
    agent::JoinAddress items [resolve parse_configured of_provider ip];
    agent::JoinSettings fields [addresses interval retries_max];
    agent::ParseJoinAddressError variants [Provider Template Malformed];
    agent::PoolSettings fields [bind timing allowed joining rejoin_after_leave advertise_reconnect_timeout
        coordinate_interval server_tags];
    agent::Reloadable fields [dns http rpc_limits tls node_meta services checks local telemetry tokens kubernetes audit
        backup external_checks];
    agent::Resources fields [data_dir activation tls monitor];
    agent::Settings fields [reloadable checks dns_addrs dns_tls_addrs http_addrs https_addrs grpc_addrs grpc_sockets
        grpc_tls_addrs is_grpc_tls_default http_sockets sidecar_ports in_memory free_bytes_min raft_multiplier autopilot
        replicas acls saves_tokens mass_failure rpc pool wan_pool encryption mesh tagged_addresses ignored_security
        containers];
    agent::port_conflict::Holder fields [process user];
    catalog::Access variants [Direct Mesh];
    catalog::AclDifference fields [deleted rows];
    catalog::AclExport fields [indexes objects rows tokens_denied denied_accessors] items [index is_complete difference
        deny_tokens adapt_to];
    catalog::AclId variants [Policy Role Token];
    catalog::AclRefusal variants [NotFound NotBootstrapped RootAcl AlreadyBootstrapped ResetIndex BootstrapSecret
        IdInUse NoUuid ReservedId ExpiresTooEarly NoLinkByName NoLinkById NoTokenToUpdate NoTokenToClone SecretChanged
        LocalChanged ExpirationChanged AuthMethodChanged AuthMethodGiven CloneOfLogin OwnToken AnonymousToken
        NoAuthMethodAtLogin NoServiceName ServiceName ServiceDatacenters NoNodeName NoNodeDatacenter NodeName NoName
        PolicyNameLength PolicyNamePrefix PolicyName Name NameInUse RenamedPolicy NoPolicy BuiltinRules
        BuiltinDatacenters BuiltinDeletion NoRole AuthMethodType AuthMethodTypeChanged TokenLocality NoBindingField
        BindType NoAuthMethod BindingAuthMethodChanged NoBindingRule UnknownTemplate NoTemplateVariable
        UnusedTemplateVariable TemplateVariable UnusedBindVars];
    catalog::AclRow variants [Policy Role AuthMethod BindingRule Token Bootstrapped];
    catalog::AclWrite variants [Prepare Bootstrap CreateToken Login UpdateToken CloneToken DeleteToken ExpireTokens
        CreatePolicy UpdatePolicy DeletePolicy CreateRole UpdateRole DeleteRole SetAuthMethod DeleteAuthMethod
        CreateBindingRule UpdateBindingRule DeleteBindingRule Copy] items [prepare];
    catalog::Answer variants [Done NotDone Found];
    catalog::Applied fields [index changed answer];
    catalog::AuthMethod fields [name kind display_name description token_ttl_nanos token_locality config created
        modified];
    catalog::Authorization items [without_rights of_recovery_token by_default token is_anonymous may decide may_all
        may_read_services read_scope service_scope may_list_query check check_all meet denied_ops is_filtered renewed
        with_new_flag from_rows NO_SERVER of_own_host is_unchecked may_read_no_instance readable_prefixes
        mark_as_filtered check_any meet_as_agent check_registration reads_no_records check_table];
    catalog::Authorizers items [authorize_token new get authorize_rows];
    catalog::Autopilot fields [cleanup_dead_servers last_contact_threshold_nanos max_trailing_logs min_quorum
        server_stabilization_nanos redundancy_zone_tag disable_upgrade_migration upgrade_version_tag created
        modified];
    catalog::Behavior variants [Release Delete] items [as_str];
    catalog::BindingRule fields [id description auth_method selector bind_type bind_name created modified
        template_variable variable_spelling];
    catalog::Bootstrap fields [accessor secret description now reset_index];
    catalog::CaRoot fields [id name serial_number signing_key_id external_trust_domain not_before not_after root_cert
        intermediate_certs active private_key_type private_key_bits create_index modify_index] items [chain];
    catalog::CaRoots fields [active_root_id trust_domain roots] items [active root pem];
    catalog::CaSettings fields [leaf_ttl intermediate_ttl root_ttl key_kind root_cert private_key
        requests_per_second_max concurrent_requests_max skips_bridge cluster_id written] items [LEAF_SECS_MAX read
        read_as_written written_json leaf_secs intermediate_secs root_secs];
    catalog::CaState fields [datacenter revision first_root settings key is_own_key intermediate retired
        secondary_leaf_secs longer_leaves_end created modified];
    catalog::Caller fields [node address connection token has_default_token];
    catalog::Catalog items [export_acls needs right_for_query needs_of_txn rows_of_token token token_by_secret tokens
        next_token_expiry policy policy_by_name policies role role_by_name roles auth_method check_new_auth_method
        auth_methods binding_rule binding_rules acl_reset_index has_acls resolve_token residents apply autopilot
        ca_roots trust_domain coordinates coordinates_of entry_count entry entries_under entry_index lock_delays
        lock_delay tombstones tombstone_count locked_keys execute node_at find_query has_query query queries row_keys
        replica_row row_count without_other_tables copy_node_from restoring without_restore indexes rows session
        sessions node_sessions dry_run datacenter_id index table_index service_gone mesh_service_gone node_gone node
        is_parent_of_node service service_by node_by_id node_by_id_prefix nodes services node_count service_count
        assert_consistent http_slot chain chain_within intentions_to intentions_from all_intentions intention
        intentions_with_id merge_central_config check_cost config_entry config_entries proxy_defaults service_defaults
        service_resolver has_dns_rules dns_route dns_policy dns_policies dns_services dns_targets_without_splits
        dns_steps ca_state ca_index denied_ops privileged_tokens privileged_auth_methods invitation invitations
        agents_authority host_tokens hosts has_invited_server invited_datacenters removed_hosts rotation all_hosts
        invited_servers has_host_keys borrow_query near_node key_changes is_parent_deleted_after kv_index zone_version
        zone_version_with zone_serial has_had_zone zone_restart is_zone_mark_requested kubernetes_name kubernetes_names
        virtual_address virtual_range positions_of coordinates_version with_coordinates export leave_out consul_origin
        is_behind version former with_former];
    catalog::Changes fields [index tables topics rows];
    catalog::Check fields [node id name status notes output service_id service_name service_tags kind interval timeout
        exposed_port definition created modified] items [name_or_id stream_timeout];
    catalog::Chunk items [instances dns_slot http_slot new];
    catalog::CloneToken fields [original accessor secret description now];
    catalog::Command variants [Register Deregister Kv Session Txn EndLockDelays ForgetTombstones Coordinates Query
        Autopilot Restore SetDatacenterId Acl Permitted SetVirtualRange Records SetCa ConfigEntries Intention Zone Host]
        items [version writes_acls has_shared_cost remove_named_ports without_rights copy];
    catalog::Coordinate fields [vec error adjustment height] items [DIMENSIONS origin is_valid distance];
    catalog::Denied variants [Token Anonymous Unknown];
    catalog::DnsTarget fields [service subset datacenter filter only_passing is_undefined] items [is_valid selector
        is_readable_by];
    catalog::Entry fields [key value flags session lock_index created modified];
    catalog::EntryWrite fields [datacenter changes] items [parse only_deletes];
    catalog::Exclusion variants [MissingTag UnwantedTag NodeMeta ServiceMeta Peer Unhealthy MissingPort];
    catalog::FailedHosts items [with_corrections corrections is_empty has_reports is_clone_of contains mark
        apply_reports];
    catalog::Failover fields [nearest datacenters targets] items [order];
    catalog::FailoverTarget fields [peer datacenter];
    catalog::FormerCatalog items [new catalog is_only_source_of];
    catalog::Health variants [Passing Warning Unknown Critical];
    catalog::HealthCounts fields [passing warning unknown critical] items [total is_failing];
    catalog::Indexes fields [index nodes services checks service_gone node_gone mesh_service_gone kv tombstones sessions
        coordinates queries autopilot acl_tokens acl_policies acl_roles acl_auth_methods acl_binding_rules restore
        tables consul_origin];
    catalog::Instance fields [node node_checks service checks health] items [has_tag all_checks region zone
        is_in_maintenance standing];
    catalog::Intermediate fields [certificate leaf_secs];
    catalog::InvalidMesh items [check];
    catalog::InvalidMeta variants [TooMany Pair];
    catalog::InvalidPorts variants [TooMany Name RepeatedName NoNumber Defaults OtherPort];
    catalog::InvalidTemplate variants [Kind Regexp Text];
    catalog::Journal items [new restart add add_rows since];
    catalog::KeyKind variants [Ec Rsa] items [type_and_bits];
    catalog::KvOp fields [verb key value flags index session] items [is_read];
    catalog::KvVerb variants [Set Cas Lock Unlock Delete DeleteCas DeleteTree];
    catalog::KvWrite fields [verb key value flags];
    catalog::Link variants [Id Name];
    catalog::Links fields [policies services nodes templated];
    catalog::ListRange fields [search from limit] items [of_instances];
    catalog::Locality fields [region zone] items [is_empty];
    catalog::LockDelay fields [since nanos];
    catalog::Mismatch variants [NoIndexes NoGroup SecondGroup FarIndex NoInstance Order NoHolder NoNodeUnder NoNode
        NoNodeOfService NoNodeOf NoSessionOf NoAclObject Record];
    catalog::NamedPort fields [name port default] items [is_valid_name];
    catalog::Need fields [at any_of unknown];
    catalog::Network items [contains];
    catalog::Node fields [id name address datacenter tagged_addresses meta locality created modified] items
        [with_trimmed_addresses];
    catalog::NodeCoordinate fields [node segment coordinate];
    catalog::NodeEntry items [node checks instances instance instance_count index all_checks];
    catalog::NodeIdentity fields [node datacenter];
    catalog::NodeRow fields [node index checks services];
    catalog::Op variants [Kv Node Service Check] items [is_read];
    catalog::OpError fields [at what is_stale];
    catalog::OpResult variants [Entry Node Service Check];
    catalog::Overview items [services nodes failing_checks instance_count instances_on];
    catalog::OwnedRight fields [resource operation name] items [borrowed];
    catalog::PermittedCatalog items [new update own_topics];
    catalog::Policy fields [id name description rules datacenters created modified];
    catalog::Ports items [is_empty named service_port];
    catalog::Proxy fields [destination json] items [settings];
    catalog::Query fields [id name session token template service ttl ttl_secs created modified] items [HIDDEN_TOKEN
        check_template is_template];
    catalog::QueryNotFound variants [Unknown TemplateById];
    catalog::QueryResult fields [instances is_by_distance has_unhealthy];
    catalog::QueryWrite variants [Create Update Delete];
    catalog::ReadRules items [of];
    catalog::ReadScope fields [services queries];
    catalog::Refusal variants [NoNode NoServiceName NoCheckId OtherNode UnknownService Meta Reserved NoKey NoSession
        NoSuchNode NoSuchCheck CriticalCheck Txn NoQuery QueryNameTaken QueryNameIsId SecondCatchAll OtherRestore
        RowsMissing NoCatalog Acl OtherRights Record];
    catalog::Register fields [node skip_node_update service checks];
    catalog::ReplicaRow variants [NoNode Node NoInstance Instance Service MeshService NoQuery Query NodeChecks State
        NoRecord Record] items [key];
    catalog::ReplicaUpdate items [new finish for_complete_copy];
    catalog::Restore variants [Begin Rows End GiveUp];
    catalog::Role fields [id name description links created modified];
    catalog::RoleWrite fields [id name description policies services nodes templated];
    catalog::Row variants [Indexes Group Node Session Entry Tombstone LockDelay MoreServices Coordinate Query Autopilot
        Staged DatacenterId Acl Record ZoneSerial] items [virtual_address record];
    catalog::RowKey variants [Node Instance Service MeshService Query NodeChecks State Record] items [is_only_index
        version];
    catalog::RowVerb variants [Get Set Cas Delete DeleteCas Unknown];
    catalog::Service fields [id name kind tags address tagged_addresses port socket_path meta weights
        enable_tag_override proxy connect_native virtual_address locality created modified ports] items [mesh_name
        is_proxy id_or_name source with_trimmed_addresses check_names];
    catalog::ServiceAddress fields [address port];
    catalog::ServiceEntry items [name key index chunks health_counts tags dns_slot instances on_node with_instances];
    catalog::ServiceIdentity fields [service datacenters];
    catalog::ServiceQuery fields [service failover only_passing ignore_checks near tags node_meta service_meta connect
        peer] items [exclusion access selects_all selects_same health];
    catalog::ServiceRow fields [service checks];
    catalog::Session fields [id name node lock_delay behavior ttl ttl_nanos node_checks service_checks checks created
        modified] items [all_checks];
    catalog::SessionCheck fields [id namespace];
    catalog::SessionWrite variants [Create Destroy];
    catalog::SetAutopilot fields [autopilot cas];
    catalog::SetCa fields [cas roots state];
    catalog::Source fields [caller near];
    catalog::Status variants [Passing Warning Critical Other] items [as_str health of_input];
    catalog::Table variants [Nodes Services Checks Kv Tombstones Sessions Coordinates Queries Autopilot AclTokens
        AclPolicies AclRoles AclAuthMethods AclBindingRules CaRoots CaState ConfigEntries Intentions VirtualPool
        VirtualAddresses Invitations AgentsAuthority KubernetesNames];
    catalog::Tables items [contains];
    catalog::Target variants [Node Service Check];
    catalog::Template fields [kind regexp remove_empty_tags];
    catalog::Token fields [accessor accessor_spelling secret description links roles is_local auth_method expires_at
        created_at created modified host] items [is_expired accessor_text];
    catalog::TokenError variants [Refused Rules MissingRow Lookup] items [is_unknown_token];
    catalog::TokenWrite fields [accessor accessor_spelling secret description policies roles services nodes is_local
        auth_method expires_at now templated];
    catalog::Topic variants [Nodes Services Checks Node NodeChecks Service ServiceGone MeshService NodeGone State Kv
        KvTree Tombstones LockDelays Sessions Session NodeSessions Coordinates Coordinate Queries Query Autopilot Acl
        AclObject Everything Restoring DatacenterId Table Record ZoneVersions] items [of_replicas];
    catalog::View items [overview new unfiltered authorization has_node has_instance has_check nodes services instances
        has_whole_service node_with_permitted_services instances_on checks_on entries_under has_session coordinates
        queries execute may_measure_from with_new_flag];
    catalog::WakeReason variants [Change Replacement];
    catalog::Weights fields [passing warning];
    catalog::ZoneSerial fields [serial is_stopped];
    catalog::ZoneSettings fields [format domains datacenter is_of_datacenter name_servers mailbox soa_secs
        node_ttl_secs service_ttl_secs only_passing records_max readable];
    catalog::ZoneWrite variants [Mark RequestMark Stop];
    check::Alias fields [node service with_node];
    check::CheckSpec fields [id name notes status service_id token args shell docker_container_id http method header
        body disable_redirects tcp tcp_use_tls udp grpc grpc_use_tls h2ping h2ping_use_tls alias_node alias_service
        os_service ttl interval timeout tls_server_name tls_skip_verify success_before_passing failures_before_warning
        failures_before_critical deregister_critical_service_after output_max_size] items [build];
    check::CheckUpdate fields [id status output];
    check::Counters items [metrics record_run record_status results durations];
    check::Definition fields [id name notes status service_id token kind interval timeout interval_text timeout_text
        thresholds deregister_critical_service_after output_bytes_max written container_port] items [record];
    check::DurationText fields [nanos text];
    check::HttpProbe fields [url method header body follow_redirects tls] items [run];
    check::Invalid variants [IntervalAndTtl NoInterval AliasInterval AliasTtl NoTtl OutputSize Thresholds NoCheckId
        NoServiceName Port WildcardAddress SocketAndAddress NoPassingWeight WeightRange Meta Check Ports];
    check::Kind variants [Grpc Http Ttl Tcp Udp Alias Docker Script H2Ping OsService] items [NAMES starts_process
        runs_program name];
    check::Runner items [new set_tls put remove record_report is_current counters stop set_shortage];
    check::ServiceDefinition fields [service checks token sidecar] items [set_sidecar with_sidecar needs_port
        registered_sidecar];
    check::ServiceSpec fields [id name tags address port socket_path tagged_addresses meta weights enable_tag_override
        token kind checks ports] items [build];
    check::Settings fields [output_bytes_max discard_output];
    check::Thresholds fields [success_before_passing failures_before_warning failures_before_critical];
    check::Tls fields [server_name skip_verify];
    check::Trust items [new set_agent client];
    check::Verdict items [new record];
    cli::log::LevelHandle items [set];
    cluster::AclReplicationStatus fields [is_running source with_tokens indexes last_success last_error];
    cluster::AclSettings fields [default_policy down_policy token_ttl key_list_policy initial_management
        primary_datacenter replicates_tokens] items [new];
    cluster::Acls items [new settings has_tokens remember authorize resolve];
    cluster::AgentTokens items [open configure get own dns used_for subscribe set save set_rotated set_successor
        notify];
    cluster::Archive fields [index pieces];
    cluster::Cluster items [read_source published rows_since leader contact place leader_lost check_read server_lost
        failed propose propose_for update_coordinate metrics authorize describe_token is_local_token
        recovery_authorization primary_datacenter token_elsewhere describe follow set_joining wait_for_datacenter_id
        peers servers remove_peer transfer_leadership_to transfer_leadership wait_for_removal propose_as_leader
        propose_permitted feed_replica catalog_for publish_permitted acl_replication renew_session unconfirmed
        confirm_failed save restore finish_snapshots service_metrics refresh_own_node expect_writes correct_writes
        registrations_written follows_server replica_age connected_until wait_for_replica follow_servers configure_mesh
        is_mesh_enabled open start write_coordinates identity raft replica tokens acls datacenters known_datacenters rpc
        ready server_changes servers_changed members member_count grpc_endpoints merges_central_config sign sign_request
        set_ignored_keys set_cut_off_hosts server require_server client token_resolver supervisor shortage admission
        alias_targets datacenter_id other_live_servers foreign_servers];
    cluster::ClusterTasks items [stop];
    cluster::Consistency variants [Leader Consistent Stale] items [STALE not_stale as_str];
    cluster::Contact fields [has_leader age];
    cluster::Datacenter items [name round_trip rpc replica queries dns has_failed_recently];
    cluster::DatacenterError variants [Unknown Unreachable];
    cluster::Datacenters items [new set_joining is_joining changes update get by_distance names_by_distance
        update_with_ids];
    cluster::DownPolicy variants [Allow Deny ExtendCache AsyncCache] items [ALL as_str];
    cluster::Identity fields [node_name node_id datacenter server bootstrap_expect advertise advertise_wan server_port
        serf_lan_port serf_wan_port is_read_replica];
    cluster::MassFailure fields [percent members_min confirm_after];
    cluster::MeshSettings fields [is_enabled signs_agents ignores_central_config domain authority virtual_range
        primary_datacenter entries];
    cluster::NodeCache items [new apply correct catalog changes own_node refresh];
    cluster::PeerName variants [Id Address];
    cluster::Place variants [Here Leader AnyServer];
    cluster::RemoteServer fields [datacenter address is_alive round_trip];
    cluster::Repeat variants [Always IfNotExecuted Never];
    cluster::Replica items [open published state datacenters changed_rows run registrations_changed
        registrations_written metrics received];
    cluster::ReplicaLimits fields [bytes_max others_bytes_max];
    cluster::ReplicaSettings fields [datacenter bytes_max file has_followers];
    cluster::ReplicaState fields [server confirmed is_unusable is_filtered bytes report_interval] items [age
        current_until];
    cluster::Resolution variants [Known Remote] items [wait];
    cluster::Rules fields [consistency sender repeat waits];
    cluster::Sender variants [Client ClientAgent Server];
    cluster::ServerSettings fields [pool raft mass_failure suspicion coordinate_interval];
    cluster::ServerStatus fields [id node address version leads votes gossip_status healthy last_term last_index
        last_contact stable_since is_read_replica];
    cluster::Suspicion fields [multiplier probe_interval] items [longest];
    cluster::TokenPurpose variants [Default Agent AgentRecovery ConfigFileRegistration Replication Dns] items [ALL
        name old_name from_name];
    cluster::WriteError variants [Raft Rpc Denied Token] items [is_stopping affects_all_calls is_forbidden];
    config::Config fields [node_name node_id datacenter server may_bootstrap bootstrap_expect data_dir advertise
        advertise_wan server_port serf_lan_port serf_wan_port scripts agent leave_on_terminate skip_leave_on_interrupt
        auto_reload files log watches pid_file warnings read_replica consul_dir address_source] items
        [keys_changed_until_restart identity];
    config::FlagError variants [Unknown NoValue Value TooMany Help];
    config::Flags fields [dev paths format fragments ignored_security keys extra validate invitation_file own_address];
    config::Format variants [Hcl Json] items [parse];
    config::Handler variants [Program Http];
    config::Log fields [level json file syslog];
    config::Scripts variants [Off Local All];
    config::Watch fields [target handler datacenter token];
    config::WatchParameters fields [kind key prefix service tags passing_only state name filter service_id];
    config::WatchTarget variants [Key Prefix Path Events AgentService] items [new];
    dns::AnswerError variants [InvalidToken InvalidQuery];
    dns::Authority fields [datacenter name_servers mailbox serial];
    dns::BindError fields [protocol addr source];
    dns::CatalogState variants [Current Stale Incomplete Forwarded];
    dns::Client fields [transport ip];
    dns::Counters fields [cache_hits cache_misses shed turned_away] items [metrics query_counts ignored_packets
        durations waiting];
    dns::Datacenter fields [catalog freshness queries] items [new name];
    dns::Datacenters items [get];
    dns::DeferredQueries items [new forwarding wait_for_tasks];
    dns::ExplainedCheck fields [id name status output];
    dns::ExplainedConnection fields [from to status conditions] items [add];
    dns::ExplainedInstance fields [id service node datacenter address port tags answered reason checks cause source]
        items [add_output add_outputs lacks_output];
    dns::ExplainedQuery fields [packet client response] items [new answered_by host_in reverse_name];
    dns::Explanation fields [name record_type meaning service tags datacenter query source command response instances
        instances_total steps connection notes suggestions has_reasons is_of_catalog message is_by_policy] items
        [hide_records add_from_server];
    dns::ExtendedError fields [code text];
    dns::ForwardError variants [Unreachable Forbidden Failed];
    dns::ForwardHandler items [new answer];
    dns::ForwardedQuery fields [packet tcp from settings datacenter prepared_query target token];
    dns::ForwardedResponse fields [reply left unsure name_exists name_is_missing is_of_target];
    dns::Forwarding variants [Failed OtherDatacenters All];
    dns::Freshness items [new get set complete of_catalog set_lacks_reports set_has_corrections];
    dns::HttpsQueries items [answer subject history latest_queries sources flush endpoint_finder too_few_healthy
        viewpoint respond respond_with_token];
    dns::HttpsResponse fields [message cache_secs];
    dns::InheritedSockets fields [udp tcp];
    dns::KeyError variants [NoPrivateKey NoKey Unsupported NoRandomNumbers];
    dns::Level variants [Node Zone Region Datacenter] items [from_name as_str];
    dns::Listeners fields [addrs covered] items [new];
    dns::Outcome variants [Answered NoResponse Deferred];
    dns::Primary items [new has_changed clear];
    dns::PrivateKey items [generate_pem parse public];
    dns::PublicKey items [parse pem ds_record];
    dns::Published fields [catalog settings zones freshness datacenters counters rights token_catalogs failed_hosts
        primary] items [load];
    dns::QueryCount fields [kind record_type rcode transport count];
    dns::QueryKind variants [Service Query Node Address Zone Other Reverse StaticZone Recursion Outside Invalid] items
        [ALL label is_of_domain];
    dns::QueryTransport variants [UdpBatch UdpPlain Tcp Tls Https] items [ALL label];
    dns::Recursion fields [recursors forward strategy timeout from interfaces cache_bytes_max in_flight_max] items
        [is_on serves set_interfaces negative_ttl_secs_max set_negative_ttl_max set_forward total_timeout];
    dns::Recursor fields [addr protocol];
    dns::RecursorProtocol variants [Plain Tls Https];
    dns::Responder items [new without_tables with_forwarding respond];
    dns::Response fields [status flags extended_errors answers answers_total authority additional] items [read
        is_stale is_successful];
    dns::ResponseRecord fields [name ttl_secs record_type data];
    dns::Rights variants [Unlimited OwnToken ForwardedToken PreparedQuery] items [may_use_replicas];
    dns::Server items [bind bind_with_sockets with_tls with_forwarder with_datacenter_forwarder addrs tls_addrs run
        start];
    dns::ServiceTtl fields [exact prefixes] items [for_service];
    dns::Settings fields [domain alt_domain datacenter node locality prefer node_ttl service_ttl only_passing
        enable_truncate udp_answer_limit a_record_limit disable_compression node_meta_txt soa authority transfer
        udp_bytes_max_loopback udp_bytes_max_private udp_bytes_max zones zone_files udp_batch recursion reverse failover
        fallback wan_addresses is_client_elsewhere allow_stale max_stale dnssec joins_families part] items [address_kind
        domains for_zone];
    dns::Soa fields [refresh_secs retry_secs expire_secs min_ttl_secs];
    dns::StaticZones items [find];
    dns::Strategy variants [Sequential Random];
    dns::Subject variants [Service MeshService Node Query Other];
    dns::TcpLimits fields [connections_max connections_per_client_max responses_max deferred_max first_query_timeout
        next_query_timeout send_timeout] items [for_tls];
    dns::TransferSettings fields [keys from notify records_max];
    dns::Transport variants [Udp Tcp];
    dns::TransportSettings fields [udp_batch udp_threads tcp tls] items [new];
    dns::UnknownDatacenters variants [Missing Possible Forwarded];
    dns::View fields [catalog settings zones state datacenters prepared_query target hosts rights failed_hosts former]
        items [new without_other_datacenters without_unused_catalog has_other_rights_than_queries is_stale
        mark_stale];
    dns::ZoneFiles items [have_changed read zones configure errors];
    dns::ZoneKeys items [new];
    dns::ZoneLoadEvent variants [Error KeptOldZone Invalid Loaded Removed Warning] items [is_fault];
    dns::udp_batch::Threads items [start];
    gossip::BindError fields [address error];
    gossip::Coordinates items [new coordinate resets update forget];
    gossip::Counters fields [malformed unknown_version misaddressed conflicts over_limit rejected_members probes
        probes_failed suspected cleared failed refuted renewed syncs synced_rows pauses probes_by_stream];
    gossip::Effect variants [Send Request Emit];
    gossip::Encryption fields [key keyring verify_incoming verify_outgoing];
    gossip::EndReason variants [Stopped Left Conflict];
    gossip::JournalEntry variants [Here Gone Generation Clock Left Datacenter];
    gossip::Key items [parse from_bytes bytes base64];
    gossip::Keyring items [new parse json primary keys is_empty after];
    gossip::Kind variants [Lan Wan];
    gossip::Machine items [fire query respond join leave force_leave coordinate all_coordinates on_packet on_reply
        on_request new members counters next_timer tick effects set_tags set_datacenter_id set_tag ping set_control
        is_controlled take_impostors];
    gossip::Member fields [name address status tags generation] items [tag tag_or_empty is_server rpc_address];
    gossip::OpenError variants [Size Version Unencrypted Key Broken Replayed] items [ALL index];
    gossip::Operation variants [List Install Use Remove Replace];
    gossip::ParseKeyError variants [NoBase64 Size];
    gossip::Pool items [start members events ended local coordinate all_coordinates is_encrypted counters traffic join
        leave force_leave fire set_tags keyring start_with admitted ping supervisor set_tag set_datacenter_id
        set_control];
    gossip::PoolEvent variants [MembersChanged UserEvent Query Response QueryFinished JoinFinished Left Conflict Save
        Admitted PingFinished];
    gossip::PoolSettings fields [node bind encryption journal rejoin_after_leave allowed];
    gossip::Query fields [name payload];
    gossip::Refusal variants [Empty Unknown Primary Full];
    gossip::Report fields [members silent failed answered refused keys primary] items [new add error];
    gossip::RequestError variants [Refused TimedOut Failed];
    gossip::SavedState fields [peers generation clock datacenter_ids];
    gossip::Seal items [seal_chunk open_chunk new keyring set_keyring seal_packet open_packet encrypts];
    gossip::SealSettings fields [packets streams verify_incoming verify_outgoing];
    gossip::Settings fields [kind name id datacenter advertise tags timing generation saved_state members_max
        coordinates event_bytes_max];
    gossip::StartError variants [Bind Keyring Node Thread];
    gossip::Status variants [Alive Leaving Left Failed] items [is_present];
    gossip::Timing fields [probe_interval probe_timeout indirect_probes gossip_interval gossip_nodes suspicion_mult
        suspicion_max_mult retransmit_mult eager_delay eager_interval ping_retry stream_timeout sync_interval
        reconnect_interval reconnect_timeout tombstone_timeout leave_timeout leave_propagate_delay refused_floor]
        items [lan wan transmissions suspicion_min refused_min query_timeout];
    gossip::TooLarge variants [Event Tags Name Queries];
    gossip::Traffic fields [packets_in packets_out packet_bytes_in packet_bytes_out streams_in streams_out
        stream_bytes_in stream_bytes_out streams_shed streams_broken packets_unsent not_allowed refused] items
        [refused];
    gossip::UserEvent fields [name payload time];
    http::About fields [dns_domain dns_addrs debug_config member coordinate stats];
    http::AgentEvent fields [index time kind status service node instance health_before health_after is_gap text];
    http::Api fields [cluster registrations agent dns settings stop] items [new datacenter follow_mesh authorize
        authorize_again with_mesh with_audit with_sidecar_key];
    http::BindError fields [protocol addr source];
    http::ByteStream items [until];
    http::Counters items [metrics answered took durations refused answers refusals];
    http::Event fields [id name payload node_filter service_filter tag_filter time];
    http::ForwardHandler items [new answer is_quick answer_from];
    http::GrpcServer items [bind run bind_tls bind_plain bind_unix plain_addrs tls_addrs with_api];
    http::Json variants [Null Bool Int Large Float Text List Object] items [kind];
    http::KeyOperation variants [List Install Use Remove];
    http::KeyReport fields [wan datacenter segment messages keys primary_keys members failed fault];
    http::KeyScope variants [ThisAgent ThisDatacenter BothPools];
    http::Limits fields [connections_max header_bytes_max body_bytes_max kv_value_bytes_max txn_bytes_max
        archive_bytes_max bodies_max handshake_wait request_wait body_wait send_wait stop_wait];
    http::Member fields [name status gossip tags];
    http::MemberStatus variants [Alive Leaving Left Failed];
    http::Mode variants [Disabled Permissive Enforcing] items [ALL as_str];
    http::PageFiles variants [Embedded Directory];
    http::Rates fields [mode reads_per_sec writes_per_sec];
    http::Refused variants [Connections ConnectionsOfClient BodyBytes BodiesAtOnce BodyWait ReadRate WriteRate] items
        [ALL as_str];
    http::Server items [bind bind_with_inherited with_https with_unix_sockets counters forward_handler addrs
        https_addrs run];
    http::Settings fields [response_headers connections_per_address_max pretty coordinates query_wait query_wait_max
        session_ttl_min limits rates blocked writers any_character use_cache wan_addresses page page_path
        is_page_read_only];
    http::Shape variants [Text TextAlways TextOr TextDefault Flag Port Object ObjectAlways Objects Settings];
    http::UnixError fields [path source];
    http::UnixSocket fields [path user group mode];
    local::Change variants [RegisterService DeregisterService RegisterCheck DeregisterCheck Maintain Resume Reload
        Permitted] items [aliases];
    local::ChangeError variants [Unknown ScriptsDisabled NotSaved];
    local::Local items [apply owners owner_of_check service_entry check_entry restore saves_ttl_state restore_state
        take_unsaved token_of_service token_of_removed_service token_of_check checks_of written register_service
        register_check deregister_service deregister_check reload update_check failure registrations_since ttl_check
        overdue next_due services service checks take_rerun rerun_programs is_from_file definition has_changes health
        adopt_restored_results check_fails service_fails left_out awaits_comparison set_sidecar_ports await_containers
        containers_listed keeps awaits_result is_container containers is_taken put_container];
    local::Owner variants [Node Service];
    local::Registrations items [open start stop set node services service_name checks changes node_meta watchers may_run
        owners owner_of_check change reload update_check wait_for_sync refusals refusal_of metrics set_locality
        advertise mesh_services service health change_count was_cut_off change_for unsaved reload_for update_check_for
        repeat_refused];
    local::Settings fields [check_update_interval remote_scripts];
    local::Source variants [File FileService Api Container];
    local::Unknown variants [Service Check ServiceOfCheck NoTtl OtherOwners SidecarPort];
    net::ClientLimiter items [acquire];
    net::ClientLimits fields [all per_client];
    net::LimitReached variants [All Client];
    net::http1::RequestError variants [Timeout Hyper];
    net::tls::AuthorityFiles variants [File Directory] items [read certificates];
    net::tls::AutoEncrypt fields [requests allows dns_names addresses is_for_grpc is_invited is_for_https];
    net::tls::Certificate fields [file expires_secs];
    net::tls::CipherSuiteError variants [Unsupported Unknown];
    net::tls::ConnectionSettings fields [authorities identity verify_incoming verify_outgoing verify_server_hostname
        version_min cipher_suites] items [check];
    net::tls::Connections fields [server client authorities key certificate];
    net::tls::HandshakeLog items [add warn];
    net::tls::IdentityFiles fields [certificate key] items [read];
    net::tls::Loaded fields [https dns grpc internal_rpc recursors] items [load has_files settings certificates
        anonymous_client client_for_known_servers];
    net::tls::Missing variants [AuthorityForIncoming AuthorityForOutgoing Certificate];
    net::tls::RecursorClients items [new for_tls for_https];
    net::tls::Settings fields [https grpc internal_rpc recursor_authorities checks server_name auto_encrypt] items
        [has_https_certificate];
    net::tls::Tls fields [rejected] items [current replace replaced reload_changed automatic];
    net::tls::TrustedServers variants [Of WithAnyName OfSystem All Known];
    net::tls::Version variants [Tls12 Tls13];
    raft::ArchiveError variants [Compression Damaged];
    raft::ArchiveHead fields [id term index];
    raft::ArchiveSummary fields [head version catalog_index tables keys bytes];
    raft::ArchiveTable fields [name rows bytes];
    raft::Change variants [AddLearner Promote Remove Update];
    raft::Connection items [new];
    raft::Counters fields [entry_commands commit sync snapshots appends last_contact install_snapshot thread_saturation
        apply_saturation] items [refused last_restore];
    raft::Leadership variants [None Follows Leads] items [leads];
    raft::Peer fields [node_id name address];
    raft::ProposeError variants [NoLeader Overloaded DiskFull Unsupported Unknown Late Stopped] items [ALL label];
    raft::Publisher items [new publish];
    raft::Raft items [set_command_version servers has_data wait_for_data initialize change_configuration
        prepare_for_new_server complete_change transfer_leadership voters_with_disk_space replicated_to open lead
        datacenter_id answer_connection leadership may_read confirm_leadership last_contact catalog_age fresh
        is_complete failed propose propose_in published recent_changes waiters leader peers id is_leader status stats
        counters change_with_version is_disk_exhausted supervisor twin is_disk_full timing election_counts sample
        oldest_entry_age stall leader_is_slow leader_called command_version required_command_version command_versions];
    raft::RecentChanges items [lock health];
    raft::Recovery fields [catalog last servers] items [open make_only_voter];
    raft::Server fields [id peer votes];
    raft::Settings fields [peer timing log_bytes_max folder free_bytes_min];
    raft::Stats fields [log_bytes term applied_index last snapshot];
    raft::Status fields [address leads last_term applied_index last_index];
    raft::Timing fields [heartbeat lease lost] items [new vote_wait pre_vote_wait election_wait];
    raft::Waiter items [changed];
    raft::Waiters items [register waiting woken];
    rpc::Address fields [name address];
    rpc::AgentTls items [new of_datacenter server_name accepts_plain has_authorities check_own_certificate
        has_expired_certificate is_invited authorities enrollment_problem https_problem];
    rpc::BindError fields [address source];
    rpc::Body variants [Whole Stream];
    rpc::CallError variants [NoServers Dial NoLeader NotSent Broken Denied TimedOut Forbidden Refused WithKind] items
        [kind is_refusal may_be_executed];
    rpc::Client items [http new at set_identity identity update connector problem servers is_server counters leader_wait
        time_limit stopped propose node dns replica prepare_replicas server_failed next_server coordinate token sign
        describe follow clear_identity expect_datacenter expect_slow_servers propose_attributed node_and_version
        server_except problems report proxy_streams probe replica_avoiding preferring_leader http_with];
    rpc::Connector fields [local_address tls] items [connect];
    rpc::Counters fields [calls failed accepted turned_away requests not_done shared_reads] items [client_metrics
        server_metrics];
    rpc::Description fields [raft_id node_id datacenter_id has_data last_log_term last_log_index command_version
        last_contact_millis is_disk_full has_expired_certificate are_servers_healthy failure_tolerance problems];
    rpc::DnsRequest fields [packet tcp from settings datacenter prepared_query target token];
    rpc::DnsResponse fields [reply left unsure name_exists name_is_missing is_of_target];
    rpc::FailoverQuery fields [query attempts];
    rpc::Failure variants [NoLeader Forbidden Other WithKind] items [kind mesh_disabled unchecked_token];
    rpc::FollowRequest fields [group];
    rpc::FollowResponse fields [accepted raft_id];
    rpc::HttpRequest fields [method uri headers node source forwarded datacenter wan_addresses_for failover id];
    rpc::HttpResponse fields [status headers length no_leader leader];
    rpc::Lane variants [Control Log Snapshot];
    rpc::LaneError variants [Refused Unreachable Denied TooLarge Broken Rejected];
    rpc::Lanes items [new call];
    rpc::Limits fields [connections_per_address_max handshake_wait];
    rpc::ProposeRequest fields [command forwarded token is_from_server attribution];
    rpc::ReplicaEnd fields [datacenter_id indexes age_millis datacenters scope report_millis is_lagging digest
        coordinates];
    rpc::ReplicaPart fields [is_complete rows end refusal datacenter_id];
    rpc::ReplicaRequest fields [is_preparation datacenter known scope token compares_digests version wants_coordinates];
    rpc::ReplicaStream items [server next datacenter_id];
    rpc::Rows fields [node checks services] items [digest own_digest of];
    rpc::Server items [bind with_tls address counters run];
    rpc::ServerIdentity fields [datacenter_id node];
    rpc::Settings fields [local_address tls leader_wait time_limit check_wait];
    rpc::SignRequest fields [request token datacenter only_agent forwarded id];
    rpc::SignResponse fields [signed];
    rpc::Signed fields [chain roots];
    rpc::StreamList fields [version proxies];
    rpc::TokenRequest fields [secret datacenter forwarded id];
    rpc::TokenResponse fields [rows refusal];
    syntax::Diagnostic fields [location text];
    syntax::DurationText fields [nanos text];
    syntax::Kind variants [Object List Text Int Large Float Bool Null];
    syntax::Member fields [key value];
    syntax::SourceLocation fields [file line column];
    syntax::Value fields [kind location] items [type_name display_short blocks block json_type_name wrong_type];
    telemetry::Counter items [add add_single_writer get];
    telemetry::Dogstatsd fields [address tags] items [send];
    telemetry::Facility items [parse];
    telemetry::Filter fields [default] items [add allows prefixes];
    telemetry::Histogram items [record record_many read];
    telemetry::HistogramValue items [and buckets count sum_secs];
    telemetry::Interval fields [gauges counters samples] items [to_json];
    telemetry::Line items [new warning time level format text message json];
    telemetry::LogFile items [open write open_private new write_text sync];
    telemetry::LogFileSettings fields [path bytes_max age_max archives_max];
    telemetry::LogLines items [next];
    telemetry::Metric fields [name labels help value] items [gauge count summary time histogram];
    telemetry::Monitor items [follow];
    telemetry::Settings fields [prefix with_node prometheus_with_node filter prometheus statsd dogstatsd retention];
    telemetry::Summary items [record record_time record_many read take combine];
    telemetry::SummaryValue fields [count sum squares min max quantiles] items [per and since mean deviation];
    telemetry::Syslog items [new write];
    telemetry::Telemetry items [new set_filter time_until_end end_interval newest current_interval follow settings];
    telemetry::Value variants [Gauge Count Total Summary Histogram];
}
