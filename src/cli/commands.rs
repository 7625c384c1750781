//! All commands with their descriptions and examples. The flags of a command are declared in its own file.

use clap::Subcommand;

use super::{
    acl::{self, login},
    agent::{self, reload, validate},
    catalog::{list, maint, may_be_empty, own_services, services, watch},
    client::{WithAgent, WithServers},
    cluster::{event, hosts, invite, keygen, keyring, members, remove, rotate, rtt},
    connect,
    dns::{explain, flush, key::DnsKey},
    failure::Outcome,
    help,
    host_setup::{cert, dns_install, init},
    import,
    inspect::{events, info, monitor, status, version},
    kv::{self, transfer},
    lock,
    operator::{
        autopilot, confirm_failed, external_checks, partial_restore, primary, raft, recover, snapshot, usage,
    },
    output::OutputFormat,
    prometheus, tls,
    traffic::{config_entry, grpc, intention},
    ui,
};
use lictor_config::{self as config, Flags};

#[derive(Subcommand)]
pub enum Command {
    /// Manages access control: tokens, policies and roles
    #[command(subcommand)]
    Acl(acl::Acl),
    /// Runs an agent
    #[command(after_help = "Example: lictor agent -dev -config-dir /etc/lictor.d")]
    Agent(Flags),
    /// Lists datacenters, nodes and services
    #[command(subcommand)]
    Catalog(Catalog),
    /// Gets certificates for the DNS names of services, and makes this host trust them
    #[command(subcommand)]
    Cert(cert::Cert),
    /// Prints a script that lets a shell complete commands and flags
    #[command(
        alias = "completion",
        after_help = "Example: lictor completions bash > /etc/bash_completion.d/lictor"
    )]
    Completions(help::Completions),
    /// Reads and writes config entries: protocols, subsets, failover, splits and routes of services
    #[command(subcommand)]
    Config(config_entry::Config),
    /// Manages the service mesh
    #[command(subcommand)]
    Connect(connect::Connect),
    /// Configures the DNS resolver of this host, flushes an agent's cache, and creates keys for DNSSEC
    #[command(subcommand)]
    Dns(Dns),
    /// Sends a custom event to all agents or to some of them
    #[command(after_help = "Example: lictor event -name deploy -service web v2")]
    Event(WithServers<event::Event>),
    /// Prints what has happened recently: failing checks, new instances, lost members, new leaders
    #[command(after_help = "Example: lictor events -service web -since 12h")]
    Events(WithAgent<events::Events>),
    /// Shows the DNS response to a name, and why each instance is in it or not
    #[command(after_help = "Example: lictor explain web.service.consul SRV")]
    Explain(WithAgent<explain::Explain>),
    /// Takes another, failed host out of the catalog; it can return
    #[command(after_help = "Example: lictor force-leave -prune oak")]
    ForceLeave(WithAgent<members::ForceLeave>),
    /// Configures gRPC clients, so that they follow the healthy instances of a service without a proxy
    #[command(subcommand)]
    Grpc(grpc::Grpc),
    /// Lists the invited hosts, or changes the services that one may register
    #[command(after_help = "Example: lictor hosts -services 'web,api-*' ash")]
    Hosts(WithAgent<hosts::Hosts>),
    /// Copies services, keys and tokens from a Consul datacenter
    #[command(after_help = "Example: lictor import -from http://consul:8500 -follow")]
    Import(WithServers<import::Import>),
    /// Prints statistics of the agent
    Info(WithAgent<OutputFormat>),
    /// Sets this host up: as the first server of a secured datacenter, or with an invitation
    #[command(after_help = "Example: lictor init -bind 10.0.0.1")]
    Init(init::Init),
    /// Manages intentions, which say which services may connect to each other
    #[command(subcommand)]
    Intention(intention::Intentions),
    /// Creates the invitation with which another host joins, or lists or revokes invitations
    #[command(after_help = "Example: lictor invite -uses 50 -ttl 24h")]
    Invite(WithAgent<invite::Invite>),
    /// Makes the agent join other agents
    #[command(after_help = "Example: lictor join 10.0.0.1 10.0.0.2")]
    Join(WithAgent<members::Join>),
    /// Prints a new encryption key for gossip
    Keygen,
    /// Lists and changes the gossip encryption keys of all members
    #[command(after_help = "Example: lictor keyring -list")]
    Keyring(WithAgent<keyring::Keyring>),
    /// Reads and writes the key-value store
    #[command(subcommand)]
    Kv(Kv),
    /// Makes the agent of this host leave and stop; it keeps its files, and can return
    Leave(WithAgent<()>),
    /// Runs a program while holding a lock
    #[command(after_help = "Example: lictor lock -n 2 jobs/backup ./backup.sh")]
    Lock(WithServers<lock::Lock>),
    /// Exchanges the credentials of an identity provider for an access token
    #[command(
        after_help = "Example: lictor login -method ci -bearer-token-file ci.jwt -token-sink-file ci.token"
    )]
    Login(WithServers<login::Login>),
    /// Deletes the access token of the request, which lictor login has created
    #[command(after_help = "Example: lictor logout -token-file ci.token")]
    Logout(WithServers<()>),
    /// Enables, disables or lists maintenance mode of the node or a service
    #[command(after_help = "Example: lictor maint -enable -service web1 -reason upgrade")]
    Maint(WithAgent<maint::Maint>),
    /// Writes man pages for all commands
    #[command(after_help = "Example: lictor man /usr/local/share/man/man1")]
    Man(help::ManPages),
    /// Lists the members of the cluster
    #[command(after_help = "Example: lictor members -status failed")]
    Members(WithAgent<members::Members>),
    /// Prints the log of the agent while it runs
    #[command(after_help = "Example: lictor monitor -log-level debug")]
    Monitor(WithAgent<monitor::Monitor>),
    /// Manages the servers of the datacenter
    #[command(subcommand)]
    Operator(Operator),
    /// Prints a configuration with a new token, with which Prometheus scrapes all agents of the datacenter
    #[command(after_help = "Example: lictor prometheus -output /etc/prometheus/prometheus.yml")]
    Prometheus(WithAgent<prometheus::Prometheus>),
    /// Moves this invited host to the servers at an address, even if it has refused them before
    #[command(after_help = "Example: lictor rejoin 10.0.0.1")]
    Rejoin(init::rejoin::Rejoin),
    /// Makes the agent read its configuration again
    Reload(WithAgent<OutputFormat>),
    /// Removes another host or a datacenter for good, and revokes its tokens and certificates
    #[command(after_help = "Example: lictor remove ash")]
    Remove(WithAgent<remove::Remove>),
    /// Removes this host for good: undoes lictor init, and deletes its unit, its secrets and its data
    #[command(after_help = "Example: lictor reset -yes")]
    Reset(init::reset::Reset),
    /// Replaces all secrets after a stolen server or a leaked backup
    #[command(after_help = "Example: lictor rotate")]
    Rotate(WithAgent<rotate::Rotate>),
    /// Estimates the round-trip time between two nodes
    #[command(after_help = "Example: lictor rtt oak elm")]
    Rtt(WithAgent<rtt::Rtt>),
    /// Adds, lists and removes the services of this host
    #[command(subcommand)]
    Services(Services),
    /// Saves, restores and inspects the state of the servers
    #[command(subcommand)]
    Snapshot(Snapshot),
    /// Shows failing services, problems of lictor, and the servers; exits with code 1 if anything fails
    #[command(after_help = "Example: lictor status")]
    Status(WithAgent<status::Arguments>),
    /// Creates and renews the certificates of agents and commands
    #[command(subcommand)]
    Tls(Tls),
    /// Prints a link to the web UI that signs in once, with a token that expires
    #[command(after_help = "Example: lictor ui -read-only -ttl 1h")]
    Ui(WithAgent<ui::Ui>),
    /// Checks configuration files and directories
    #[command(after_help = "Example: lictor validate /etc/lictor.d")]
    Validate(validate::Validate),
    /// Prints the version
    Version(OutputFormat),
    /// Runs a program on each change of a key, service, node or check, or prints the current value
    #[command(after_help = "Example: lictor watch -type service -service web ./reload-proxy.sh")]
    Watch(WithServers<watch::Watch>),
}

#[derive(Subcommand)]
pub enum Catalog {
    /// Lists all known datacenters, nearest first
    Datacenters(WithServers<OutputFormat>),
    /// Lists nodes
    #[command(after_help = "Example: lictor catalog nodes -service web -near _agent")]
    Nodes(WithServers<list::Nodes>),
    /// Lists services
    #[command(after_help = "Example: lictor catalog services -tags -node-meta rack=a1")]
    Services(WithServers<list::Services>),
}

#[derive(Subcommand)]
pub enum Dns {
    /// Removes responses of recursors from the cache of an agent
    #[command(after_help = "Example: lictor dns flush www.example.com")]
    Flush(Box<WithAgent<flush::Flush>>),
    /// Makes the DNS resolver of this host forward queries for the consul domain to lictor; only prints the changes
    /// without -apply or -undo
    #[command(after_help = "Example: lictor dns install -apply")]
    Install(Box<WithAgent<dns_install::Install>>),
    /// Creates the keys that sign DNS responses (DNSSEC), and prints their DS records
    #[command(subcommand)]
    Key(DnsKey),
}

#[derive(Subcommand)]
pub enum Kv {
    /// Deletes a key, or all keys with a prefix
    #[command(after_help = "Example: lictor kv delete -recurse config/web/")]
    Delete(WithServers<kv::Delete>),
    /// Prints all keys with a prefix as JSON
    #[command(after_help = "Example: lictor kv export config/ > config.json")]
    Export(WithServers<transfer::Export>),
    /// Prints the value of a key, or all keys with a prefix
    #[command(after_help = "Example: lictor kv get -recurse config/web/")]
    Get(WithServers<kv::Get>),
    /// Writes the keys that kv export printed
    #[command(after_help = "Example: lictor kv import -prefix copy/ @config.json")]
    Import(WithServers<transfer::Import>),
    /// Writes a key
    #[command(after_help = "Example: lictor kv put config/web/port 8080")]
    Put(WithServers<kv::Put>),
}

#[derive(Subcommand)]
pub enum Operator {
    /// Manages the automatic maintenance of the servers
    #[command(subcommand)]
    Autopilot(Autopilot),
    /// Confirms the failure of members that failed together with many others
    #[command(after_help = "Example: lictor operator confirm-failed oak elm")]
    ConfirmFailed(WithServers<confirm_failed::ConfirmFailed>),
    /// Prints or changes the networks in which the servers check hosts without an agent
    #[command(after_help = "Example: lictor operator external-checks -allow 10.0.7.0/24")]
    ExternalChecks(WithServers<external_checks::ExternalChecks>),
    /// Shows or moves the role of the primary datacenter
    #[command(subcommand)]
    Primary(Primary),
    /// Manages the servers that take part in Raft
    #[command(subcommand)]
    Raft(Raft),
    /// Counts services and nodes
    #[command(subcommand)]
    Usage(Usage),
}

#[derive(Subcommand)]
pub enum Primary {
    /// Accepts the older data of a restored primary datacenter, or the writes that a former one has lost
    #[command(after_help = "Example: lictor operator primary confirm -datacenter dc2")]
    Confirm(WithServers<primary::Confirm>),
    /// Makes another datacenter the primary one
    #[command(after_help = "Example: lictor operator primary move dc2")]
    Move(WithAgent<primary::Move>),
    /// Prints which datacenter is the primary one, and the state of the link to it
    Show(WithServers<OutputFormat>),
}

#[derive(Subcommand)]
pub enum Autopilot {
    /// Prints the autopilot settings
    GetConfig(WithServers<OutputFormat>),
    /// Changes autopilot settings; those without a flag stay the same
    #[command(after_help = "Example: lictor operator autopilot set-config -min-quorum 3")]
    SetConfig(WithServers<autopilot::SetConfig>),
    /// Prints the health of the servers
    State(WithServers<OutputFormat>),
}

#[derive(Subcommand)]
pub enum Raft {
    /// Lists the Raft peers and their state
    ListPeers(WithServers<OutputFormat>),
    /// Removes a failed server from the Raft peers
    #[command(after_help = "Example: lictor operator raft remove-peer -address 10.0.0.3:8300")]
    RemovePeer(WithServers<raft::RemovePeer>),
    /// Makes another server the leader
    TransferLeader(WithServers<raft::TransferLeader>),
    /// Makes a stopped server the only voter, if most servers are lost
    #[command(after_help = "Example: lictor operator raft recover -data-dir /var/lib/lictor")]
    Recover(recover::Recover),
}

#[derive(Subcommand)]
pub enum Usage {
    /// Counts services, instances and nodes
    Instances(WithServers<usage::Instances>),
}

#[derive(Subcommand)]
#[expect(clippy::large_enum_variant, reason = "there is only one, for the whole process")]
pub enum Services {
    /// Publishes a program of this host: writes its file with a check, and waits until its name answers
    #[command(after_help = "Example: lictor services add web 8080 -http /health")]
    Add(WithAgent<own_services::add::Add>),
    /// Deregisters services from the agent, by file or ID
    #[command(after_help = "Example: lictor services deregister -id web1")]
    Deregister(WithAgent<services::Deregister>),
    /// Lists the services of this host, with their health and where each is defined
    List(WithAgent<OutputFormat>),
    /// Declares that a name may have no instance, so that its lookups raise no alarm
    #[command(after_help = "Example: lictor services may-be-empty blue.web")]
    MayBeEmpty(WithAgent<may_be_empty::MayBeEmpty>),
    /// Registers services with the agent, from files or flags
    #[command(after_help = "Example: lictor services register -name web -port 80 -tag v2")]
    Register(WithAgent<services::Register>),
    /// Drains a service of this host, and deletes the file that services add has written
    #[command(after_help = "Example: lictor services remove web")]
    Remove(WithAgent<own_services::remove::Remove>),
}

#[derive(Subcommand)]
pub enum Snapshot {
    /// Checks a snapshot and prints what it contains
    #[command(after_help = "Example: lictor snapshot inspect -kvdetails backup.snap")]
    Inspect(snapshot::Inspect),
    /// Brings back only some keys, a config entry or a prepared query from a snapshot
    #[command(after_help = "Example: lictor snapshot recover -prefix=app/ backup.snap")]
    Recover(WithServers<partial_restore::Recover>),
    /// Restores a snapshot of lictor or of Consul
    #[command(after_help = "Example: lictor snapshot restore backup.snap")]
    Restore(WithServers<snapshot::Restore>),
    /// Saves the state of the servers to a file
    #[command(after_help = "Example: lictor snapshot save backup.snap")]
    Save(WithServers<snapshot::Save>),
}

#[derive(Subcommand)]
pub enum Tls {
    /// Manages the authority that signs the certificates
    #[command(subcommand)]
    Ca(TlsCa),
    /// Manages certificates
    #[command(subcommand)]
    Cert(TlsCert),
}

#[derive(Subcommand)]
pub enum TlsCa {
    /// Creates a certificate authority in the current directory
    #[command(after_help = "Example: lictor tls ca create -name-constraint")]
    Create(tls::CreateAuthority),
}

#[derive(Subcommand)]
pub enum TlsCert {
    /// Creates a certificate with its private key in the current directory
    #[command(after_help = "Example: lictor tls cert create -server -dc dc1 -additional-ipaddress 10.0.0.1")]
    Create(tls::CreateCertificate),
    /// Replaces certificates by new ones with the same names and private keys, which are valid longer
    #[command(after_help = "Example: lictor tls cert renew dc1-server-consul-0.pem")]
    Renew(tls::RenewCertificate),
}

/// Returns the declaration of all commands.
pub fn command_line() -> clap::Command {
    let mut command_line = Command::augment_subcommands(
        config::command("lictor").bin_name("lictor").about(env!("CARGO_PKG_DESCRIPTION")),
    );
    command_line.build();
    command_line
}

impl Command {
    pub fn run(self) -> Outcome {
        match self {
            Command::Acl(command) => command.run(),
            Command::Agent(flags) => agent::run(flags),
            Command::Catalog(Catalog::Datacenters(command)) => command.run(list::datacenters),
            Command::Catalog(Catalog::Nodes(command)) => command.run(list::nodes),
            Command::Catalog(Catalog::Services(command)) => command.run(list::services),
            Command::Cert(command) => command.run(),
            Command::Completions(arguments) => help::completions(arguments, command_line()),
            Command::Config(command) => command.run(),
            Command::Connect(command) => command.run(),
            Command::Dns(Dns::Flush(command)) => command.run(flush::flush),
            Command::Dns(Dns::Install(command)) => command.run(dns_install::install),
            Command::Dns(Dns::Key(command)) => command.run(),
            Command::Event(command) => command.run(event::event),
            Command::Events(command) => command.run(events::events),
            Command::Explain(command) => command.run(explain::explain),
            Command::ForceLeave(command) => command.administer(members::force_leave),
            Command::Grpc(command) => command.run(),
            Command::Hosts(command) => command.administer(hosts::hosts),
            Command::Import(command) => command.run(import::import),
            Command::Info(command) => command.run(info::info),
            Command::Intention(command) => command.run(),
            Command::Init(flags) => init::init(flags),
            Command::Invite(command) => command.administer(invite::invite),
            Command::Rejoin(flags) => init::rejoin::rejoin(flags),
            Command::Reset(flags) => init::reset::reset(flags),
            Command::Remove(command) => command.administer(remove::remove),
            Command::Rotate(command) => command.administer(rotate::rotate),
            Command::Join(command) => command.run(members::join),
            Command::Keygen => keygen::keygen(),
            Command::Keyring(command) => command.administer(keyring::keyring),
            Command::Kv(Kv::Delete(command)) => command.administer(kv::delete),
            Command::Kv(Kv::Export(command)) => command.administer(transfer::export),
            Command::Kv(Kv::Get(command)) => command.administer(kv::get),
            Command::Kv(Kv::Import(command)) => command.administer(transfer::import),
            Command::Kv(Kv::Put(command)) => command.administer(kv::put),
            Command::Leave(command) => command.run(members::leave),
            Command::Lock(command) => command.run(lock::lock),
            Command::Login(command) => command.run(login::login),
            Command::Logout(command) => command.run(login::logout),
            Command::Maint(command) => command.run(maint::maint),
            Command::Man(arguments) => help::man_pages(arguments, command_line()),
            Command::Members(command) => command.run(members::members),
            Command::Monitor(command) => command.run(monitor::monitor),
            Command::Operator(Operator::Autopilot(Autopilot::GetConfig(command))) => {
                command.administer(autopilot::get_config)
            }
            Command::Operator(Operator::Autopilot(Autopilot::SetConfig(command))) => {
                command.administer(autopilot::set_config)
            }
            Command::Operator(Operator::Autopilot(Autopilot::State(command))) => {
                command.administer(autopilot::state)
            }
            Command::Operator(Operator::ExternalChecks(command)) => {
                command.administer(external_checks::external_checks)
            }
            Command::Operator(Operator::ConfirmFailed(command)) => {
                command.administer(confirm_failed::confirm_failed)
            }
            Command::Operator(Operator::Primary(Primary::Confirm(command))) => {
                command.administer(primary::confirm)
            }
            Command::Operator(Operator::Primary(Primary::Move(command))) => {
                command.administer(primary::move_role)
            }
            Command::Operator(Operator::Primary(Primary::Show(command))) => command.administer(primary::show),
            Command::Operator(Operator::Raft(Raft::ListPeers(command))) => {
                command.administer(raft::list_peers)
            }
            Command::Operator(Operator::Raft(Raft::RemovePeer(command))) => {
                command.administer(raft::remove_peer)
            }
            Command::Operator(Operator::Raft(Raft::TransferLeader(command))) => {
                command.administer(raft::transfer_leader)
            }
            Command::Operator(Operator::Raft(Raft::Recover(arguments))) => recover::recover(arguments),
            Command::Operator(Operator::Usage(Usage::Instances(command))) => {
                command.administer(usage::instances)
            }
            Command::Prometheus(command) => command.administer(prometheus::prometheus),
            Command::Reload(command) => command.run(reload::reload),
            Command::Rtt(command) => command.run(rtt::rtt),
            Command::Services(Services::Add(command)) => command.run(own_services::add::add),
            Command::Services(Services::List(command)) => command.run(own_services::list),
            Command::Services(Services::MayBeEmpty(command)) => {
                command.administer(may_be_empty::may_be_empty)
            }
            Command::Services(Services::Remove(command)) => command.run(own_services::remove::remove),
            Command::Services(Services::Deregister(command)) => command.run(services::deregister),
            Command::Services(Services::Register(command)) => command.run(services::register),
            Command::Snapshot(Snapshot::Inspect(arguments)) => snapshot::inspect(arguments),
            Command::Snapshot(Snapshot::Recover(command)) => command.administer(partial_restore::recover),
            Command::Snapshot(Snapshot::Restore(command)) => command.administer(snapshot::restore),
            Command::Snapshot(Snapshot::Save(command)) => command.administer(snapshot::save),
            Command::Status(command) => command.run(status::status),
            Command::Tls(Tls::Ca(TlsCa::Create(arguments))) => tls::create_ca(arguments),
            Command::Tls(Tls::Cert(TlsCert::Create(arguments))) => tls::create_cert(arguments),
            Command::Tls(Tls::Cert(TlsCert::Renew(arguments))) => tls::renew_cert(arguments),
            Command::Ui(command) => command.administer(ui::ui),
            Command::Validate(arguments) => validate::validate(arguments),
            Command::Version(format) => version::version(format),
            Command::Watch(command) => command.run(watch::watch),
        }
    }
}
