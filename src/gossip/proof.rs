//! Proofs that a record comes from the host with its name. They keep a holder of the gossip key from posing as another host.
//!
//! A proof travels as a further tag, which does not count towards the limit of tags, and which readers of members do not see:
//!
//! ```text
//! base64 of:  identity with address and generation | credential | signature of the identity and the record
//! ```

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD};

use super::{
    identity::Id,
    member::Tags,
    wire::item::{PROOF_TAG, Record},
};

/// Signs the record of this member, and verifies those of others.
pub trait Prover: Send + Sync {
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>>;

    /// Returns whether the member with this name and these tags has signed a message. `proof` is its
    /// [credential](Control::credential), followed by the signature.
    fn verify(&self, name: &str, tags: &Tags, message: &[u8], proof: &[u8]) -> bool;

    /// Returns whether an operator has moved this host away from the set of servers to which a server with these tags belongs.
    fn has_abandoned(&self, _tags: &Tags) -> bool {
        false
    }
}

/// Makes a pool follow the servers: it proves its own record, takes no change of keys from other members, and shows them no key.
#[derive(Clone)]
pub struct Control {
    pub prover: Arc<dyn Prover>,
    /// What other members need to verify the signatures of this one.
    pub credential: Vec<u8>,
    /// Whether members without a valid proof are refused.
    pub is_required: bool,
}

impl Control {
    /// Adds the proof to the record of the member with the identity `id`.
    pub(crate) fn sign(&self, id: &Id, record: &mut Record) {
        let Some(signature) = self.prover.sign(&message(id, record)) else { return };
        let mut bytes = Vec::new();
        id.put(&mut bytes);
        bytes.extend([&self.credential[..], &signature].concat());
        Arc::make_mut(&mut record.tags).insert(PROOF_TAG.into(), STANDARD_NO_PAD.encode(bytes).into());
    }

    /// Returns the identity with which the host has signed a record. `None` without a valid proof.
    pub(crate) fn signer(&self, record: &Record) -> Option<Id> {
        let bytes = STANDARD_NO_PAD.decode(&**record.tags.get(PROOF_TAG)?).ok()?;
        let mut proof = &bytes[..];
        let id = Id::get(&mut proof).ok()?;
        self.prover.verify(&record.name, &record.tags, &message(&id, record), proof).then_some(id)
    }
}

fn message(id: &Id, record: &Record) -> Vec<u8> {
    let tags = Vec::from_iter(record.tags.iter().filter(|(name, _)| ***name != *PROOF_TAG));
    postcard::to_vec(&("lictor member", id, record.version, &record.name, tags))
        .expect("serializing to memory does not fail")
}
