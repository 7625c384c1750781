//! Creates the files of a host: for the first server by itself, and for other hosts with an invitation.

use std::{
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
};

use tokio::time::Instant;
use uuid::Uuid;

use super::{
    backup::{Backup, Purpose},
    consul::ConsulAgent,
    layout::{
        ADMIN_TOKEN, AUTHORITY, CONFIG, HOST, HOST_KEY, HOST_TOKEN, HostFile, KEYS, KNOWN, Layout, SECRETS,
    },
    permissions::{self, set_mode},
    render::{self, KeptTokens, Own},
    user::User,
};
use crate::{
    agent::address::{self, ADDRESS_FILE},
    output::{print_error, report},
};
use lictor_admission::{
    InvitationLine, SEED_FILE, SNAPSHOT_FILE, Seed,
    authority::create_first_authority,
    decide::address::Choice,
    host::{HostKey, SERVERS_FILE, join},
    restore::{ORIGINAL_FILE, TAKE_OVER_FILE},
};
use lictor_catalog::{HostRole, Invitation, Secret, check_host_name};
use lictor_cluster::node::data_dir::{BACKUPS_DIRECTORY, DEFAULT_AUDIT_DIRECTORY, DataDir};
use lictor_io::{atomic_file, random};
use lictor_rpc::{HostAction, HostResponse, Joined};

pub enum Origin {
    /// The first server. It can restore a snapshot.
    First {
        datacenter: String,
        domain: String,
        /// Whether the snapshot replaces lost servers, whose `admin.token` stays valid.
        is_recovery: bool,
        /// The snapshot from `-restore`. `None` on a host that is already set up.
        backup: Option<Box<Backup>>,
    },
    Invited(InvitationLine),
}

/// The setup of one host.
pub struct Setup {
    pub layout: Layout,
    pub origin: Origin,
    pub own: Own,
    pub http_addr: String,
    pub no_dns: bool,
    /// The first address of an agent that chooses its own.
    pub address: Option<Choice>,
    /// The user of the agent, unless it is that of this process.
    pub owner: Option<User>,
    /// The agent whose files and registrations the host gets.
    pub consul: Option<ConsulAgent>,
    /// The time until which the host keeps asking servers that cannot decide.
    pub deadline: Instant,
    /// See [`HostFile::packaged_file`].
    pub packaged_file: Option<PathBuf>,
}

/// What existed before a setup, so that it can be taken back.
pub struct Before {
    packaged: Option<Vec<u8>>,
    /// The directories that did not exist, from the innermost one.
    missing: Vec<PathBuf>,
    /// The new name of an `admin.token` that `lictor reset` has kept, unless this setup restores its datacenter.
    former_token: Option<PathBuf>,
}

/// The files `lictor.hcl` of the packages, without comments and white space.
const PACKAGED: [&str; 2] = [
    r#"server=truebootstrap_expect=1data_dir="/var/lib/lictor"bind_addr="127.0.0.1"lictor{dns{listen=["127.0.0.1:53"]}}"#,
    r#"server=truebootstrap_expect=1datacenter="dc1"data_dir="/var/lib/lictor"bind_addr="127.0.0.1"recursors=[]lictor{dns{listen=["127.0.0.1:53"]}}"#,
];

/// Returns whether a configuration file is the unchanged one of a package.
pub fn is_packaged(text: &[u8]) -> bool {
    let text = String::from_utf8_lossy(text);
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    PACKAGED.contains(&&*lines.flat_map(str::split_whitespace).collect::<String>())
}

/// Returns the paths in a directory, except that of the file system itself.
pub fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let all = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    all.filter(|path| !path.ends_with("lost+found"))
}

impl Setup {
    fn invitation(&self) -> Uuid {
        if let Origin::Invited(line) = &self.origin { Invitation::id_of(line.secret) } else { Uuid::nil() }
    }

    /// Looks up the DNS name of the invitation, if it has one.
    pub async fn find_servers(&mut self) {
        if let Origin::Invited(line) = &mut self.origin
            && let Err(error) = line.resolve().await
        {
            let name = line.dns_name.as_deref().unwrap_or_default();
            print_error(format_args!(
                "Using the addresses in the invitation, because {name} does not resolve: {error}"
            ));
        }
    }

    /// Returns the address to which the agent binds, unless it chooses one.
    pub fn bind(&self) -> Option<IpAddr> {
        self.own.bind.or_else(|| self.consul.as_ref()?.bind())
    }

    /// Returns whether this setup creates an isolated copy of a backup.
    pub fn is_trial(&self) -> bool {
        matches!(self.origin, Origin::First { is_recovery: false, backup: Some(_), .. })
    }

    fn writes_admin_token(&self) -> bool {
        matches!(self.origin, Origin::First { is_recovery: false, .. })
    }

    /// Checks that the setup overwrites nothing. Returns `None` if a setup has been completed before.
    ///
    /// # Errors
    /// If the host is set up in another way.
    pub fn check(&self) -> Result<Option<Before>, String> {
        let Layout { config, data } = &self.layout;
        if self.own.node.starts_with("lictor1-") {
            return Err("-node: found an invitation; expected the name of this host".into());
        }
        check_host_name("node", &self.own.node)?;
        let (host, existing) = (self.layout.host(), atomic_file::read(&self.layout.file(CONFIG))?);
        let is_repeated = host.as_ref().is_some_and(|host| host.invitation == self.invitation());
        let is_set_up = existing.as_ref().is_some_and(|text| !is_packaged(text));
        if is_set_up && host.is_some() {
            return Ok(None);
        }
        // An interrupted setup leaves only its own files, and no agent has run with them.
        let may_resume = is_repeated && (!self.invitation().is_nil() || data.join(SEED_FILE).exists());
        let own: &[&str] = match host {
            Some(_) if may_resume => &[],
            Some(_) => &[SECRETS],
            None => &[SECRETS, AUTHORITY, HOST_TOKEN, HOST_KEY],
        };
        let has_copied_data = may_resume && self.consul.is_some();
        let is_state = |path: &PathBuf| {
            path != config
                && !has_copied_data
                && ![
                    "format",
                    "lock",
                    ADDRESS_FILE,
                    SEED_FILE,
                    SERVERS_FILE,
                    SNAPSHOT_FILE,
                    ORIGINAL_FILE,
                    TAKE_OVER_FILE,
                    BACKUPS_DIRECTORY,
                    DEFAULT_AUDIT_DIRECTORY,
                ]
                .iter()
                .any(|name| path.ends_with(name))
        };
        let obstacle = own.iter().map(|name| self.layout.file(name)).find(|path| path.exists());
        let obstacle =
            is_set_up.then(|| self.layout.file(CONFIG)).or(obstacle).or_else(|| entries(data).find(is_state));
        if let Some(path) = obstacle {
            return Err(format!(
                "this host is set up already: {} exists. To start again, stop its agent, and empty {} and {}; backups may stay",
                path.display(),
                config.display(),
                data.display()
            ));
        }
        let keys = self.layout.file(KEYS);
        if keys.is_symlink() {
            return Err(format!("{}: found a link; expected a directory or nothing", keys.display()));
        }
        let is_token_replaced = !matches!(self.origin, Origin::First { is_recovery: true, .. })
            && host.is_none()
            && self.layout.file(ADMIN_TOKEN).exists();
        let mut names = (1..).map(|number| self.layout.file(&format!("{ADMIN_TOKEN}.{number}")));
        let former_token = names.find(|path| !path.exists()).filter(|_| is_token_replaced);
        let mut missing: Vec<PathBuf> =
            keys.ancestors().chain(data.ancestors()).filter(|it| !it.exists()).map(Into::into).collect();
        missing.sort_by(|a, b| b.cmp(a));
        Ok(Some(Before { packaged: existing, missing, former_token }))
    }

    /// Writes all files. After an error, nothing is left, unless the error says so.
    pub async fn create(&self, before: &Before) -> Result<Joined, String> {
        let is_resumed = self.layout.host().is_some_and(|host| host.invitation == self.invitation());
        let (token, key) = self.prepare(before, is_resumed).inspect_err(|_| self.remove_files(before))?;
        let copied = self.consul.as_ref().map(|consul| consul.copy(&self.layout, self.owner)).transpose();
        let copied = match copied {
            Ok(copied) => copied,
            Err(error) if is_resumed => return Err(self.take_back(before, &error).await),
            Err(error) => {
                self.remove_files(before);
                return Err(error);
            }
        };
        let (joined, authorities) = match &self.origin {
            Origin::First { datacenter, domain, backup, .. } => self
                .first(datacenter, domain, backup.as_deref())
                .inspect_err(|_| self.remove_files(before))?,
            Origin::Invited(line) => {
                let (node, token) = (self.own.node.as_str().into(), Secret(token.as_str().into()));
                let join =
                    HostAction::Join { invitation: line.secret, node, token, agent: Some(key.agent()) };
                match join::send_until(line, join, self.deadline).await {
                    Ok((HostResponse::Joined(joined), authorities)) => (*joined, authorities),
                    Ok(_) => return Err(self.unsure("a server has sent an unexpected response")),
                    Err(error) if error.is_unsure || is_resumed && !error.is_final => {
                        return Err(self.unsure(&error.text));
                    }
                    Err(error) => {
                        self.remove_files(before);
                        return Err(error.text);
                    }
                }
            }
        };
        if let Err(error) = self.write_config(&joined, &authorities, &token) {
            return Err(self.take_back(before, &error).await);
        }
        if let (Some(consul), Some(copied)) = (&self.consul, &copied) {
            consul.report(copied, &self.layout);
        }
        Ok(joined)
    }

    /// Gives the use of the invitation back, and removes all files. Returns the error with the result.
    pub async fn take_back(&self, before: &Before, error: &str) -> String {
        if let (Origin::Invited(line), Some(token)) = (&self.origin, self.layout.token(HOST_TOKEN))
            && join::send(line, HostAction::Withdraw { token: Secret(token.into()) }).await.is_err()
        {
            self.remove_except_token(before);
            return self.unsure(error);
        }
        self.remove_files(before);
        error.into()
    }

    fn unsure(&self, error: &str) -> String {
        let keys = self.layout.file(KEYS);
        format!(
            "{error}\nThe servers may have admitted this host, so {} was kept. Run the same command again.",
            keys.display()
        )
    }

    /// Stores the token and the key of this host, before any server knows them.
    fn prepare(&self, before: &Before, is_resumed: bool) -> Result<(String, HostKey), String> {
        if let Some(former) = &before.former_token {
            fs::rename(self.layout.file(ADMIN_TOKEN), former).map_err(atomic_file::with_path(former))?;
            report(format!("The former admin.token is now {}.", former.display()));
        }
        // Each directory is private at first, so that the umask never lets others write. The data directory may contain
        // that of the configuration, but not before it has its format.
        let data = &self.layout.data;
        atomic_file::create_directory(data)?;
        DataDir::open(data)?;
        for directory in before.missing.iter().rev() {
            atomic_file::create_directory(directory)?;
            set_mode(directory, if directory == data { 0o700 } else { 0o755 })?;
        }
        // An interrupted setup may have had another role.
        [SEED_FILE, SNAPSHOT_FILE, ORIGINAL_FILE, TAKE_OVER_FILE]
            .iter()
            .try_for_each(|name| atomic_file::remove(&self.layout.data.join(name)))?;
        let token =
            self.layout.token(HOST_TOKEN).filter(|_| is_resumed).unwrap_or_else(|| random::id().to_string());
        let host = HostFile {
            invitation: self.invitation(),
            http_addr: self.http_addr.clone(),
            no_dns: self.no_dns,
            is_trial: self.is_trial(),
            packaged_file: self.packaged_file.clone(),
        };
        if !is_resumed {
            [HOST_TOKEN, HOST_KEY]
                .iter()
                .try_for_each(|name| atomic_file::remove(&self.layout.file(name)))?;
        }
        let stored = atomic_file::read(&self.layout.file(HOST_KEY))?;
        let key = stored
            .map_or_else(HostKey::create, |bytes| HostKey::parse(String::from_utf8_lossy(&bytes).into()))?;
        self.write(HOST, &serde_json::to_string(&host).map_err(|error| error.to_string())?)?;
        self.write(HOST_TOKEN, &format!("{token}\n"))?;
        self.write(HOST_KEY, key.pem())?;
        Ok((token, key))
    }

    fn first(
        &self,
        datacenter: &str,
        domain: &str,
        backup: Option<&Backup>,
    ) -> Result<(Joined, String), String> {
        let management = Secret(random::id().to_string().into());
        match backup.map(|backup| &backup.purpose) {
            None => self.write(ADMIN_TOKEN, &format!("{}\n", management.0))?,
            Some(Purpose::Trial(admin)) => self.write(ADMIN_TOKEN, &format!("{}\n", admin.0))?,
            Some(Purpose::Recovery { .. }) => {}
        }
        let authority = match backup {
            None => create_first_authority(datacenter)?,
            Some(backup) => backup.write(&self.layout.data).map(|()| backup.authority.clone())?,
        };
        let joined = Joined {
            role: HostRole::Server,
            datacenter: datacenter.into(),
            primary_datacenter: datacenter.into(),
            domain: domain.into(),
            gossip_key: authority.gossip_key.clone(),
            signs_https: true,
            ..Joined::default()
        };
        let certificate = format!("{}{}", authority.certificate, authority.shared.rotation.other_authority);
        Seed { authority: Some(authority), management }.write(&self.layout.data)?;
        Ok((joined, certificate))
    }

    /// The main file comes last, because it marks the setup as complete.
    fn write_config(&self, joined: &Joined, authorities: &str, token: &str) -> Result<(), String> {
        if joined.role == HostRole::Datacenter {
            Seed::default().write(&self.layout.data)?;
        } else if let Origin::Invited(line) = &self.origin {
            // These servers may have other ports than this agent.
            atomic_file::write_json(&self.layout.data.join(SERVERS_FILE), &line.servers)?;
        }
        if joined.role != HostRole::Client {
            atomic_file::create_directory(&self.layout.data.join(DEFAULT_AUDIT_DIRECTORY))?;
        }
        self.write(AUTHORITY, authorities)?;
        let no_tokens = KeptTokens::default();
        let kept = self.consul.as_ref().map_or(&no_tokens, |consul| &consul.tokens);
        self.write(SECRETS, &render::secrets(joined, token, kept))?;
        self.address.iter().try_for_each(|choice| address::store(choice, &self.layout.data))?;
        self.write(CONFIG, &render::config(&self.own, joined, &self.layout))?;
        set_mode(&self.layout.file(CONFIG), 0o644)?;
        permissions::apply(&self.layout, self.owner)
    }

    fn write(&self, name: &str, text: &str) -> Result<(), String> {
        atomic_file::write(&self.layout.file(name), text.as_bytes())
    }

    /// Removes as much as possible. The error of the setup matters more than one of this function.
    fn remove_files(&self, before: &Before) {
        self.remove_except_token(before);
        for name in [HOST_TOKEN, HOST_KEY, HOST] {
            let _is_gone = fs::remove_file(self.layout.file(name));
        }
        before.missing.iter().for_each(|directory| drop(fs::remove_dir(directory)));
    }

    fn remove_except_token(&self, before: &Before) {
        let Layout { config, data } = &self.layout;
        let own = [SECRETS, AUTHORITY, KNOWN].map(|name| self.layout.file(name));
        let admin_token = self.layout.file(ADMIN_TOKEN);
        let _is_restored = match &before.former_token {
            Some(former) => fs::rename(former, admin_token),
            None if self.writes_admin_token() => fs::remove_file(admin_token),
            None => Ok(()),
        };
        // An agent that uses the data directory keeps it.
        let state: Vec<PathBuf> = DataDir::open(data)
            .map(|_| entries(data).filter(|it| it != config && !it.ends_with(BACKUPS_DIRECTORY)).collect())
            .unwrap_or_default();
        let copies = self.consul.iter().flat_map(|consul| consul.copies(&self.layout));
        for path in own.into_iter().chain(copies).chain(state) {
            let _is_gone = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        }
        let _is_restored = match &before.packaged {
            Some(text) => {
                let path = self.layout.file(CONFIG);
                atomic_file::write(&path, text).and_then(|()| set_mode(&path, 0o644))
            }
            None => atomic_file::remove(&self.layout.file(CONFIG)),
        };
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_unchanged_file_of_the_package_is_replaced() {
        let packaged = std::fs::read_to_string("../../examples/systemd/lictor.hcl").unwrap();
        assert!(super::is_packaged(packaged.as_bytes()));
        assert!(!super::is_packaged(packaged.replace("dc1", "north").as_bytes()));
    }
}
