//! The private key of a host, and the credential with which other members verify its signatures in gossip.
//!
//! A credential is the authority's signature of the host's name, role and public key. It is much smaller than a certificate.

use std::{collections::BTreeSet, sync::Arc};

use rcgen::{PublicKeyData, SigningKey};
use uuid::Uuid;

use lictor_catalog::{AgentsAuthority, HostAgent, HostIdentity};
use lictor_cluster::pki::{AuthorityKey, KeyAndRequest, first_certificate, key_pem, new_key, request_pem};
use lictor_gossip::{DATACENTER_ID, Kind, Prover, Tags};
use lictor_io::net::tls::{certificate_key, host_key_id, is_signed_by};

/// Name of the file with the key. It is next to `ca_file`, or else in the data directory.
pub const KEY_FILE: &str = "host.key";

pub struct HostKey {
    pem: String,
    key: AuthorityKey,
}

/// The keys of removed hosts whose names other hosts have taken. Only servers know them.
pub(super) type DisplacedKeys = Arc<std::sync::Mutex<BTreeSet<Uuid>>>;

/// Signs for this host in one pool, and verifies other members.
pub(super) struct HostProver {
    pub key: Arc<HostKey>,
    pub kind: Kind,
    /// The public keys of the trusted authorities.
    pub authorities: Vec<Vec<u8>>,
    pub displaced: DisplacedKeys,
    /// The datacenter IDs from which `lictor rejoin` has moved this host away.
    pub abandoned: BTreeSet<Uuid>,
}

/// Size of a public key of P-256.
const KEY_BYTES: usize = 65;

/// Size of a signature with its length and padding. All proofs have the same size, so packets do not depend on chance.
const SIGNATURE_BYTES: usize = 73;

impl HostKey {
    pub fn create() -> Result<HostKey, String> {
        HostKey::parse(key_pem(&new_key()?)?)
    }

    pub fn parse(pem: String) -> Result<HostKey, String> {
        let key = AuthorityKey::parse(&pem)?;
        match key.der_bytes().len() {
            KEY_BYTES => Ok(HostKey { pem, key }),
            _ => Err("found another kind of key; expected P-256, as `lictor init` creates it".into()),
        }
    }

    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Returns what the servers store about a new agent of this version with this key.
    pub fn agent(&self) -> HostAgent {
        HostAgent { key: self.id(), version: env!("CARGO_PKG_VERSION").into(), ..HostAgent::default() }
    }

    pub(crate) fn public(&self) -> &[u8] {
        self.key.der_bytes()
    }

    pub(crate) fn id(&self) -> Uuid {
        host_key_id(self.public())
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, String> {
        self.key.sign(message).map_err(|error| error.to_string())
    }

    /// Returns this key with a request for its certificate.
    pub(crate) fn request(&self) -> Result<KeyAndRequest, String> {
        Ok(KeyAndRequest { key: self.pem.clone(), request: request_pem(&self.key, Vec::new())? })
    }
}

impl Prover for HostProver {
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        self.key.sign(message).ok().map(pad)
    }

    fn has_abandoned(&self, tags: &Tags) -> bool {
        tags.get(DATACENTER_ID)
            .and_then(|id| id.parse::<Uuid>().ok())
            .is_some_and(|id| self.abandoned.contains(&id))
    }

    fn verify(&self, name: &str, tags: &Tags, message: &[u8], proof: &[u8]) -> bool {
        let tag = |name| tags.get(name).map_or("", |value| value);
        let node = match self.kind {
            Kind::Lan => Some(name),
            Kind::Wan => name.strip_suffix(tag("dc")).and_then(|start| start.strip_suffix('.')),
        };
        let (Some(node), Some((credential, signature))) =
            (node, proof.split_at_checked(KEY_BYTES + SIGNATURE_BYTES))
        else {
            return false;
        };
        let host = (tag("dc"), node, tag("role") == "consul");
        !lictor_io::mutex::lock(&self.displaced).contains(&host_key_id(key_in(credential)))
            && is_signed_by(key_in(credential), message, unpad(signature))
            && self.authorities.iter().any(|authority| is_credential_of(credential, host, authority))
    }
}

/// Returns the credential of a host with this public key.
pub(crate) fn credential(
    authority: &AgentsAuthority,
    host: &HostIdentity,
    key: &[u8],
) -> Result<Vec<u8>, String> {
    let statement = statement((&host.datacenter, &host.node, host.is_server), key);
    let signature =
        AuthorityKey::parse(&authority.key.0)?.sign(&statement).map_err(|error| error.to_string())?;
    Ok([key, &pad(signature)].concat())
}

/// Returns whether the authority with this public key has signed a credential. `host` has the datacenter, the name, and
/// whether it is a server.
pub(crate) fn is_credential_of(credential: &[u8], host: (&str, &str, bool), authority: &[u8]) -> bool {
    credential
        .split_at_checked(KEY_BYTES)
        .is_some_and(|(key, signature)| is_signed_by(authority, &statement(host, key), unpad(signature)))
}

/// Returns the public key in a credential.
pub(crate) fn key_in(credential: &[u8]) -> &[u8] {
    credential.get(..KEY_BYTES).unwrap_or_default()
}

/// Returns the public key in a certificate in PEM.
pub(crate) fn authority_key(certificate: &str) -> Option<Vec<u8>> {
    certificate_key(&first_certificate(certificate).ok()?)
}

fn statement((datacenter, node, is_server): (&str, &str, bool), key: &[u8]) -> Vec<u8> {
    let names = format!("lictor host {datacenter:?} {node:?} {is_server} ").to_ascii_lowercase();
    [names.as_bytes(), key].concat()
}

fn pad(mut signature: Vec<u8>) -> Vec<u8> {
    signature.insert(0, signature.len() as u8);
    signature.resize(SIGNATURE_BYTES, 0);
    signature
}

fn unpad(padded: &[u8]) -> &[u8] {
    padded.split_first().and_then(|(length, rest)| rest.get(..usize::from(*length))).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::create_agents_authority;

    #[test]
    fn proof_is_valid_only_for_the_name_and_the_role_in_its_credential() {
        let [authority, other] = [(); 2].map(|()| create_agents_authority().unwrap());
        let [key, stranger] = [(); 2].map(|()| Arc::new(HostKey::create().unwrap()));
        let host = HostIdentity { datacenter: "dc1".into(), node: "Ash".into(), ..HostIdentity::default() };
        let prover = |key: &Arc<HostKey>, kind| HostProver {
            abandoned: BTreeSet::new(),
            displaced: Arc::default(),
            key: key.clone(),
            kind,
            authorities: Vec::from_iter(authority_key(&authority.certificate)),
        };
        let proof = |authority, signer| {
            let signature = prover(signer, Kind::Lan).sign(b"record").unwrap();
            [credential(authority, &host, key.public()).unwrap(), signature].concat()
        };
        let (own, foreign, stolen) =
            (proof(&authority, &key), proof(&other, &key), proof(&authority, &stranger));
        for (kind, name, datacenter, role, message, proof, expected) in [
            (Kind::Lan, "ash", "dc1", "node", "record", &own[..], true),
            (Kind::Wan, "ash.dc1", "dc1", "node", "record", &own, true),
            (Kind::Wan, "ash.dc2", "dc1", "node", "record", &own, false),
            (Kind::Lan, "elm", "dc1", "node", "record", &own, false),
            (Kind::Lan, "ash", "dc2", "node", "record", &own, false),
            (Kind::Lan, "ash", "dc1", "consul", "record", &own, false),
            (Kind::Lan, "ash", "dc1", "node", "another record", &own, false),
            (Kind::Lan, "ash", "dc1", "node", "record", &foreign, false),
            (Kind::Lan, "ash", "dc1", "node", "record", &stolen, false),
            (Kind::Lan, "ash", "dc1", "node", "record", &own[..100], false),
        ] {
            let tags =
                [("dc", datacenter), ("role", role)].map(|(name, value)| (name.into(), value.into())).into();
            let found = prover(&stranger, kind).verify(name, &tags, message.as_bytes(), proof);
            assert_eq!(found, expected, "{name} {datacenter} {role} {message}");
        }
    }

    #[test]
    fn proof_of_a_removed_host_is_invalid_once_another_host_has_its_name() {
        let authority = create_agents_authority().unwrap();
        let key = Arc::new(HostKey::create().unwrap());
        let host = HostIdentity { datacenter: "dc1".into(), node: "ash".into(), ..HostIdentity::default() };
        let prover = HostProver {
            abandoned: BTreeSet::new(),
            displaced: Arc::default(),
            key: key.clone(),
            kind: Kind::Lan,
            authorities: Vec::from_iter(authority_key(&authority.certificate)),
        };
        let signature = prover.sign(b"record").unwrap();
        let proof = [credential(&authority, &host, key.public()).unwrap(), signature].concat();
        let tags = Tags::from([("dc".into(), "dc1".into())]);
        assert!(prover.verify("ash", &tags, b"record", &proof));

        lictor_io::mutex::lock(&prover.displaced).insert(key.id());
        assert!(!prover.verify("ash", &tags, b"record", &proof));
    }

    #[test]
    fn key_of_another_curve_is_rejected() {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
        let error = HostKey::parse(key.serialize_pem()).err().unwrap();
        assert!(error.contains("expected P-256"), "{error}");
    }
}
