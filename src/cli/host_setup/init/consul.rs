//! `lictor init -from-consul`: gives a new host the configuration, the registrations and the node ID of its client agent
//! of Consul. Consul's files are only read.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use nix::unistd::AccessFlags;
use tokio::time::timeout;

use super::{layout::Layout, permissions, render::KeptTokens, user::User};
use crate::output::{count, print_error, report};
use lictor_admission::InvitationLine;
use lictor_api::http::decode_service;
use lictor_catalog::{Secret, acl::DefaultPolicy};
use lictor_check::{Kind, ServiceDefinition};
use lictor_cluster::{AgentSecrets, TokenPurpose};
use lictor_config::{
    AddressSource, Config,
    consul_files::{self, ConsulFiles},
};
use lictor_consul::data_dir::{self, Summary, TOKENS_FILE};
use lictor_io::{
    atomic_file,
    net::{Stream, reachable_address},
};

/// The client agent of Consul that a host replaces.
pub struct ConsulAgent {
    files: ConsulFiles,
    data: PathBuf,
    pub http_addr: SocketAddr,
    pub tokens: KeptTokens,
}

/// Time after which a port of Consul that does not respond counts as closed.
const CONNECT_TIME: Duration = Duration::from_secs(2);

/// Checks that a host without `-from-consul` does not replace its client agent of Consul, whose services the catalog would lose.
pub fn check_absent(layout: &Layout, node: &str) -> Result<(), String> {
    let paths = [layout.config.with_file_name("consul.d").display().to_string()];
    if !consul_files::exist(&paths) {
        return Ok(());
    }
    let [path] = &paths;
    match consul_files::read(&paths).map(|files| files.config) {
        Ok(config) if config.server => {}
        Ok(config) if config.consul_dir.is_some() && config.node_name.eq_ignore_ascii_case(node) => {
            return Err(format!(
                "this host would replace its agent of Consul, and the catalog would lose its services. Add `-from-consul {path}` to keep them, or move that directory away"
            ));
        }
        // Flags may give that agent its name and its data.
        _ => print_error(format_args!(
            "Warning: this host starts without the services of its agent of Consul. To keep them, run `lictor reset`, and use a new invitation with `-from-consul {path}`."
        )),
    }
    Ok(())
}

impl ConsulAgent {
    /// Reads the configuration in these files and directories, and the saved tokens.
    pub fn read(paths: &[String]) -> Result<ConsulAgent, String> {
        let files = consul_files::read(paths)?;
        let config = &files.config;
        if config.server {
            return Err("this is a server of Consul; expected a client agent. `lictor snapshot restore` moves the data of servers".into());
        }
        let data = match (&config.consul_dir, &config.data_dir) {
            (Some(data), _) => data.clone(),
            (None, Some(path)) => {
                return Err(format!("found no files of a client agent of Consul in {}", path.display()));
            }
            (None, None) => {
                return Err(
                    "the files have no data_dir. If Consul has settings in flags, put them into a file"
                        .into(),
                );
            }
        };
        let http_addr = config.agent.http_addrs.first().copied().map(reachable_address);
        let http_addr = http_addr
            .ok_or("the files turn HTTP off, or put it only on a Unix socket; the commands of lictor need a port, at least on 127.0.0.1")?;

        let mut secrets = config.agent.reloadable.tokens.clone();
        if config.agent.saves_tokens {
            add_saved_tokens(&mut secrets, data.join(TOKENS_FILE))?;
        }
        let tokens = kept_tokens(config, &secrets);
        Ok(ConsulAgent { files, data, http_addr, tokens })
    }

    pub fn config(&self) -> &Config {
        &self.files.config
    }

    /// Returns the address to which the agent binds, if the files have one.
    pub fn bind(&self) -> Option<IpAddr> {
        if let AddressSource::Awaited(ip, _) = self.config().address_source { Some(ip) } else { None }
    }

    /// Returns the paths of the copies of the configuration.
    pub fn copies(&self, layout: &Layout) -> Vec<PathBuf> {
        self.files.copies.iter().map(|(name, _)| layout.file(name)).collect()
    }

    /// Checks that the host can move with this invitation, and says what will change for its clients.
    pub async fn check(&self, line: &InvitationLine, layout: &Layout) -> Result<(), String> {
        let config = self.config();
        let domain = config.agent.reloadable.dns.domain.trim_end_matches('.');
        let own = format!("{}.{domain}", config.datacenter);
        let invited = line.server_name.trim_start_matches("server.").trim_end_matches('.');
        if !own.eq_ignore_ascii_case(invited) {
            return Err(format!(
                "the datacenter and the domain of Consul are {own}, but those of the invitation are {invited}. `lictor init -datacenter` names the datacenter; put another domain into alt_domain"
            ));
        }
        for (name, text) in &self.files.copies {
            let path = layout.file(name);
            if atomic_file::read(&path)?.is_some_and(|found| found != text.as_bytes()) {
                return Err(format!("{} exists with other contents; move it away", path.display()));
            }
        }
        let copies = self.copies(layout);
        if let Some(path) = consul_files::copies_in(&layout.config).iter().find(|it| !copies.contains(it)) {
            return Err(format!("{} is no copy of a current file of Consul; move it away", path.display()));
        }
        let gossip = reachable_address((config.agent.pool.bind, config.serf_lan_port).into());
        let connected =
            timeout(CONNECT_TIME, Stream::connect_from(Ipv4Addr::UNSPECIFIED.into(), gossip)).await;
        if matches!(connected, Ok(Ok(_))) {
            return Err(format!("Consul still listens at {gossip}; stop it first"));
        }
        changes_for_clients(config).for_each(|text| print_error(format_args!("Warning: {text}.")));
        let services = &config.agent.reloadable.services;
        let lacks_token =
            |it: &&ServiceDefinition| it.sidecar.as_ref().is_some_and(|it| it.token.0.is_empty());
        let names = Vec::from_iter(services.iter().filter(lacks_token).map(|it| &*it.service.name));
        if !names.is_empty() && self.tokens.registration.is_none() {
            print_error(format_args!(
                "Warning: the sidecars of {names:?} have no token. They are only registered if `lictor invite -services` or `lictor hosts -services` names their services."
            ));
        }
        Ok(())
    }

    /// Writes the copies, and fills the data directory.
    pub fn copy(&self, layout: &Layout, owner: Option<User>) -> Result<Summary, String> {
        for (name, text) in &self.files.copies {
            let path = layout.file(name);
            atomic_file::write(&path, text.as_bytes())?;
            // Definitions can contain tokens.
            permissions::make_secret(&path, owner)?;
        }
        let summary = data_dir::copy(&self.data, &layout.data, true, decode_service)?;
        owner.map_or(Ok(()), |owner| self.check_rights(owner, &summary.programs))?;
        Ok(summary)
    }

    /// Checks that the new user may read the certificates and run the scripts. A check that fails would end its sessions.
    /// `registered` has the programs of the checks that are not in files.
    fn check_rights(&self, owner: User, registered: &[String]) -> Result<(), String> {
        let settings = &self.config().agent.reloadable;
        let of_services = with_sidecars(&settings.services).flat_map(|service| &service.checks);
        let programs = of_services.chain(&settings.checks).filter_map(|check| match &check.kind {
            Kind::Script { args } => args.first(),
            _ => None,
        });
        let programs = programs.chain(registered).map(PathBuf::from).filter(|path| path.is_absolute());
        let certificates = self.files.certificates.iter().map(|path| (path.clone(), AccessFlags::R_OK));
        let denied =
            owner.denied(programs.map(|path| (path, AccessFlags::X_OK)).chain(certificates).collect());
        let denied =
            denied.map_err(|error| format!("cannot check the permissions of the user lictor: {error}"))?;
        if denied.is_empty() {
            return Ok(());
        }
        let paths = Vec::from_iter(denied.iter().map(|path| format!("{path:?}"))).join(", ");
        Err(format!(
            "the agent runs as the user lictor, which may not use these scripts and certificates of Consul: {paths}. Permit that, for example with `usermod -aG consul lictor`, and run the same command again"
        ))
    }

    /// Says what was copied.
    pub fn report(&self, Summary { services, checks, invalid, .. }: &Summary, layout: &Layout) {
        for path in self.copies(layout) {
            report(format!("Wrote {}.", path.display()));
        }
        let keys = Vec::from_iter(self.files.left_out.iter().map(String::as_str));
        report(format!("The copies of Consul's files lack these keys: {}.", keys.join(", ")));
        let (services, checks) = (count(*services, "service"), count(*checks, "check"));
        report(format!(
            "Took over what programs have registered in {}: {services} and {checks}.",
            self.data.display()
        ));
        for (path, reason) in invalid {
            print_error(format_args!("Warning: cannot take over {}: {reason}", path.display()));
        }
    }
}

fn with_sidecars(services: &[ServiceDefinition]) -> impl Iterator<Item = &ServiceDefinition> {
    services.iter().chain(services.iter().filter_map(|service| service.sidecar.as_deref()))
}

/// Replaces the configured tokens by those in Consul's file, if there is one.
fn add_saved_tokens(secrets: &mut AgentSecrets, path: PathBuf) -> Result<(), String> {
    let Some(bytes) = atomic_file::read(&path)? else { return Ok(()) };
    let saved: BTreeMap<String, String> = serde_json::from_slice(&bytes)
        .map_err(|_| format!("{}: expected the saved tokens of Consul, in JSON", path.display()))?;
    for (name, secret) in saved.into_iter().filter(|(_, secret)| !secret.is_empty()) {
        if let Some(purpose) = TokenPurpose::from_name(&name) {
            secrets[purpose as usize] = Secret(secret.into());
        }
    }
    Ok(())
}

/// Returns the tokens on which the clients and the definitions of a host depend.
fn kept_tokens(config: &Config, secrets: &AgentSecrets) -> KeptTokens {
    let secret =
        |purpose: TokenPurpose| Some(secrets[purpose as usize].clone()).filter(|secret| !secret.0.is_empty());
    let settings = &config.agent.reloadable;
    let of_services = settings.services.iter().map(|service| &service.token);
    let mut of_definitions = of_services.chain(settings.checks.iter().map(|check| &check.token));
    // The token of the host may not register sidecars, unless the invitation lists their services.
    let needs_token = of_definitions.any(|token| token.0.is_empty());
    let registration = secret(TokenPurpose::ConfigFileRegistration).or(secret(TokenPurpose::Default));
    KeptTokens {
        default: secret(TokenPurpose::Default),
        recovery: secret(TokenPurpose::AgentRecovery),
        registration: registration.filter(|_| needs_token),
    }
}

/// Returns what clients and checks of the host must do differently after the move.
fn changes_for_clients(config: &Config) -> impl Iterator<Item = &'static str> {
    let agent = &config.agent;
    let tls = &agent.reloadable.tls;
    let changes = [
        (
            agent.acls.as_ref().is_none_or(|acls| acls.default_policy == DefaultPolicy::Allow),
            "Consul has allowed requests without a token. From now on, the default policy of the new servers applies",
        ),
        (
            !agent.https_addrs.is_empty() && tls.https.identity.is_none(),
            "HTTPS loses the certificate from auto_encrypt. Its clients need the authority in keys/ca.pem, and a token instead of a certificate",
        ),
        (
            !agent.grpc_tls_addrs.is_empty() && tls.grpc.identity.is_none(),
            "ports.grpc_tls loses the certificate from auto_encrypt, and stays closed. Set ports.grpc, or tls.grpc.cert_file",
        ),
        (
            tls.checks,
            "checks with enable_agent_tls_for_checks now use the authority and the certificate of lictor",
        ),
    ];
    changes.into_iter().filter_map(|(applies, text)| applies.then_some(text))
}
