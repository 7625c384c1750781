//! The key and the current secrets of this host, as the tasks of an agent share them.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, atomic::AtomicBool},
    time::Duration,
};

use rustls::{pki_types::CertificateDer, sign::CertifiedKey};
use tokio::{
    sync::{SetOnce, oneshot, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    files::Files,
    key::{DisplacedKeys, HostKey, HostProver, KEY_FILE, authority_key, is_credential_of},
    rejoin,
    sidecar::SidecarKey,
    stored::{Stored, authorities},
    validity::Objection,
};
use crate::decide::progress::Patience;
use lictor_catalog::{HostAgent, Key, Secret};
use lictor_cluster::{
    AgentTokens, Identity,
    pki::{CertificateInfo, first_certificate},
};
use lictor_gossip::{Control, Kind};
use lictor_io::{
    atomic_file,
    mutex::lock,
    net::tls::{AuthorityFiles, Tls, certificate_key, is_issued_by},
};
use lictor_rpc::{HostSecrets, KeyStep};

pub struct HostCredentials {
    identity: Arc<Identity>,
    tls: Arc<Tls>,
    pub(crate) key: Arc<HostKey>,
    /// The place of the key in the configuration, if it was not there at the start.
    missing_key_file: Option<PathBuf>,
    pub(super) stored: watch::Sender<Arc<Stored>>,
    /// The keys to which each pool changes, and how far it is.
    pub(super) pools: Mutex<[(Vec<Secret>, KeyStep); 2]>,
    pub(super) files: Files,
    /// The certificate of this agent that was parsed last, and its end in seconds since 1970.
    parsed_certificate: Mutex<Option<(Arc<CertifiedKey>, i64)>>,
    pub(crate) displaced: DisplacedKeys,
    /// The addresses at which servers have last called, or that members have named. The newest comes last.
    pub(super) heard: Mutex<Vec<(SocketAddr, Kind)>>,
    /// The addresses from which servers have asked this leader for its datacenter ID, or have called this server of a
    /// secondary datacenter. The newest comes first.
    pub(crate) other_servers: Mutex<Vec<SocketAddr>>,
    /// Whether this server of the primary datacenter sees another set with a leader.
    pub(crate) sees_other_set: AtomicBool,
    /// The last version of the secrets that each client agent has reported to this server as completed.
    pub(crate) completed: Mutex<BTreeMap<Key, u64>>,
    pub(crate) patience: Mutex<Patience>,
    pub(super) hints: watch::Sender<Vec<Hint>>,
    /// Cancelled once this agent has secrets, or has tried to fetch them. Other members would refuse it before.
    pub may_join: CancellationToken,
    /// Cancelled once the servers have said that this host was removed.
    pub removed: CancellationToken,
    /// The first objection of the servers to this agent.
    pub objection: SetOnce<Objection>,
}

/// Addresses at which an operator expects a server.
pub(super) struct Hint {
    pub addresses: Vec<IpAddr>,
    pub kind: Kind,
    /// Receives whether that server has given this agent its secrets.
    pub reply: oneshot::Sender<bool>,
}

/// Maximum number of waiting hints. Further ones are ignored.
const HINTS_MAX: usize = 8;

/// Maximum number of addresses of servers that a host keeps from calls and from other members. The oldest is dropped.
const HEARD_MAX: usize = 4;

const HINT_WAIT: Duration = Duration::from_secs(8);

impl HostCredentials {
    /// Loads the key and the secrets, and makes `tls` trust the current authorities. A host of 0.1.0 gets its key now.
    /// Returns `None` unless the agent was invited.
    pub fn open(
        identity: &Arc<Identity>,
        tls: &Arc<Tls>,
        data_dir: Option<&Path>,
    ) -> Result<Option<Arc<HostCredentials>>, String> {
        let settings = tls.current().settings().clone();
        let (true, Some(files)) = (settings.auto_encrypt.is_invited, settings.internal_rpc.authorities)
        else {
            return Ok(None);
        };
        let (AuthorityFiles::File(path) | AuthorityFiles::Directory(path)) = files;
        let key_file = path.with_file_name(KEY_FILE);
        let (key, missing_key_file) = match read_key(&key_file)? {
            Some(key) => (key, None),
            None => (key_in_data(data_dir)?, Some(key_file)),
        };
        data_dir.into_iter().for_each(rejoin::follow_order);
        let files = Files::new(data_dir, &path);
        let stored = files.read();
        stored.apply_trust(tls);
        if !stored.removed_servers.is_empty() {
            stored.refuse_removed_servers(tls);
        }
        let may_join = CancellationToken::new();
        if stored.secrets.is_some() {
            may_join.cancel();
        }
        Ok(Some(Arc::new(HostCredentials {
            identity: identity.clone(),
            tls: tls.clone(),
            key: key.into(),
            missing_key_file,
            stored: watch::Sender::new(stored.into()),
            pools: Mutex::default(),
            files,
            parsed_certificate: Mutex::default(),
            displaced: Arc::default(),
            heard: Mutex::default(),
            other_servers: Mutex::default(),
            sees_other_set: AtomicBool::default(),
            completed: Mutex::default(),
            patience: Mutex::default(),
            hints: watch::Sender::default(),
            objection: SetOnce::new(),
            may_join,
            removed: CancellationToken::new(),
        })))
    }

    pub(crate) fn stored(&self) -> Arc<Stored> {
        self.stored.borrow().clone()
    }

    /// Notes where a server may be. One address cannot displace the others.
    pub(crate) fn hear_of(&self, server: (SocketAddr, Kind)) {
        let mut heard = lock(&self.heard);
        heard.retain(|(other, _)| other.ip() != server.0.ip());
        if heard.len() == HEARD_MAX {
            heard.remove(0);
        }
        heard.push(server);
    }

    /// Notes where a server of another set may be, with the limits of [`HostCredentials::hear_of`].
    pub(crate) fn hear_of_other_set(&self, server: SocketAddr) {
        let mut other_servers = lock(&self.other_servers);
        other_servers.retain(|other| other.ip() != server.ip());
        other_servers.insert(0, server);
        other_servers.truncate(HEARD_MAX);
    }

    /// Returns whether `lictor rejoin` has moved this host away from the agent at this address.
    pub fn has_abandoned(&self, address: IpAddr) -> bool {
        self.stored().abandoned.addresses.contains(&address)
    }

    /// Returns how a pool proves and checks identities. `None` while the keys spread by gossip.
    pub fn control(&self, kind: Kind) -> Option<Control> {
        let stored = self.stored();
        let secrets = stored.secrets.as_ref().filter(|it| it.are_managed && !it.credential.is_empty())?;
        let authorities = authorities(secrets).filter_map(|pem| authority_key(pem)).collect();
        let prover = Arc::new(HostProver {
            key: self.key.clone(),
            kind,
            authorities,
            displaced: self.displaced.clone(),
            abandoned: stored.abandoned.ids.clone(),
        });
        Some(Control { prover, credential: secrets.credential.clone(), is_required: stored.requires_proofs })
    }

    /// Returns whether the servers remove this host once it is gone. `None` until they have said it.
    pub fn is_ephemeral(&self) -> Option<bool> {
        self.stored().secrets.as_ref()?.is_ephemeral
    }

    /// Returns whether the gossip keys come from the servers.
    pub fn are_keys_managed(&self) -> bool {
        self.stored().secrets.as_ref().is_some_and(|secrets| secrets.are_managed)
    }

    /// Replaces the tokens of the configuration, if there has been a rotation.
    pub fn apply_tokens(&self, tokens: &AgentTokens) {
        let stored = self.stored();
        if !stored.token.0.is_empty() {
            tokens.set_rotated(stored.token.clone(), stored.replication_token.clone());
        }
        let rotated = stored.secrets.as_ref().filter(|secrets| secrets.rotation.number > 0);
        tokens.set_successor(rotated.is_some_and(|secrets| secrets.token != stored.token));
    }

    /// Fetches the secrets from a server that gossip cannot reach. Returns whether a join is worth another attempt.
    pub async fn find_server(&self, addresses: Vec<IpAddr>, kind: Kind) -> bool {
        let (reply, found) = oneshot::channel();
        let hint = Hint { addresses, kind, reply };
        self.hints.send_modify(|hints| hints.extend((hints.len() < HINTS_MAX).then_some(hint)));
        timeout(HINT_WAIT, found).await == Ok(Ok(true))
    }

    /// Returns the newest token of this host that it has fetched. A server uses it only once its catalog has it.
    pub(crate) fn newest_token(&self) -> Option<Secret> {
        Some(self.stored().secrets.as_ref()?.token.clone())
    }

    /// Returns what the servers should store about this agent.
    pub(crate) fn agent(&self) -> HostAgent {
        HostAgent {
            is_key_in_data: self.missing_key_file.as_ref().is_some_and(|file| !file.exists()),
            expires_secs: self.certificate_end_secs().unwrap_or(0),
            ..self.key.agent()
        }
    }

    /// Returns the end of this agent's certificate. Each certificate is parsed once, because an idle agent asks every second.
    fn certificate_end_secs(&self) -> Option<i64> {
        let own = self.tls.automatic().own?;
        let mut parsed = lock(&self.parsed_certificate);
        if !parsed.as_ref().is_some_and(|(known, _)| Arc::ptr_eq(known, &own)) {
            let end_secs = CertificateInfo::from_der(own.end_entity_cert().ok()?).ok()?.not_after;
            *parsed = Some((own, end_secs));
        }
        parsed.as_ref().map(|(_, end_secs)| *end_secs)
    }

    /// Returns whether the certificate of this agent has its key, and the authority that signs now has signed it.
    pub(crate) fn has_current_certificate(&self) -> bool {
        let own = self.tls.automatic().own;
        let Some(certificate) = own.as_ref().and_then(|own| own.end_entity_cert().ok()) else { return false };
        certificate_key(certificate).is_some_and(|key| key == self.key.public())
            && self.has_current_issuer(certificate)
    }

    /// Returns whether the authority that signs now has signed a certificate.
    pub(crate) fn has_current_issuer(&self, certificate: &CertificateDer) -> bool {
        let stored = self.stored();
        let rotated = stored.secrets.as_ref().filter(|secrets| secrets.rotation.number > 0);
        rotated.is_none_or(|secrets| has_issued(&secrets.authority, certificate))
    }

    pub fn sidecar_key(&self) -> SidecarKey {
        SidecarKey::new(&self.key)
    }

    /// Returns whether other agents would accept the authority of a certificate. A server that was off may have a former one.
    pub(crate) fn trusts_issuer(&self, certificate: &CertificateDer) -> bool {
        let stored = self.stored();
        let rotated = stored.secrets.as_ref().filter(|secrets| secrets.rotation.number > 0);
        rotated.is_none_or(|secrets| authorities(secrets).any(|authority| has_issued(authority, certificate)))
    }

    /// Returns a receiver that is notified when the secrets change.
    pub(crate) fn changes(&self) -> watch::Receiver<Arc<Stored>> {
        self.stored.subscribe()
    }

    /// Returns whether the authority that signs now has signed the credential in `secrets`, for the key of this host.
    pub(super) fn is_credential_current(&self, secrets: &HostSecrets) -> bool {
        let host = (&*self.identity.datacenter, &*self.identity.node_name, self.identity.server);
        secrets.credential.starts_with(self.key.public())
            && authority_key(&secrets.authority)
                .is_some_and(|key| is_credential_of(&secrets.credential, host, &key))
    }

    /// Returns the keys to which a pool changes, and how far it is.
    pub(crate) fn key_progress(&self, kind: Kind) -> (Vec<Secret>, KeyStep) {
        lock(&self.pools)[kind as usize].clone()
    }
}

fn has_issued(authority: &str, certificate: &CertificateDer) -> bool {
    first_certificate(authority).is_ok_and(|authority| is_issued_by(certificate, &authority))
}

fn read_key(path: &Path) -> Result<Option<HostKey>, String> {
    let parse = |bytes: Vec<u8>| HostKey::parse(String::from_utf8_lossy(&bytes).into());
    atomic_file::read(path)?.map(parse).transpose().map_err(|error| format!("{}: {error}", path.display()))
}

/// Returns the key in the data directory, and creates it if it is missing. An agent with a full disk must still start.
fn key_in_data(data_dir: Option<&Path>) -> Result<HostKey, String> {
    let Some(path) = data_dir.map(|folder| folder.join(KEY_FILE)) else { return HostKey::create() };
    if let Some(key) = read_key(&path)? {
        return Ok(key);
    }
    let key = HostKey::create()?;
    if let Err(error) = atomic_file::write(&path, key.pem().as_bytes()) {
        tracing::warn!(
            error,
            "cannot store the key of this host; it registers another one at its next start"
        );
    }
    Ok(key)
}
