//! Signed records for simulated members. They have the size of real ones, but a hash replaces the signatures.

use std::sync::Arc;

use crate::{Control, Presence, Prover, Tags};
use lictor_io::telemetry::Counter;

/// Signs and verifies for one node.
#[derive(Default)]
pub struct CountingProver {
    /// Number of verified records. A real one costs two signatures, or about 0.27 ms.
    pub verifications: Counter,
}

const CREDENTIAL_BYTES: usize = 138;
const SIGNATURE_BYTES: usize = 73;

impl CountingProver {
    pub(super) fn control(self: &Arc<Self>) -> Control {
        Control { prover: self.clone(), credential: vec![1; CREDENTIAL_BYTES], is_required: true }
    }
}

impl Prover for CountingProver {
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let mut signature = crc32fast::hash(message).to_le_bytes().to_vec();
        signature.resize(SIGNATURE_BYTES, 0);
        Some(signature)
    }

    fn verify(&self, _name: &str, _tags: &Tags, message: &[u8], proof: &[u8]) -> bool {
        self.verifications.add(1);
        proof.get(CREDENTIAL_BYTES..) == self.sign(message).as_deref()
    }
}

/// Returns the tags of an invited client agent, except its role, its ID and its datacenter.
pub(super) fn host_tags() -> Tags {
    let tags = [
        ("build", "1.16.4:"),
        ("https_port", "8501"),
        ("lictor", "0.3.0"),
        (Presence::TAG, Presence::Running.as_str()),
        ("segment", ""),
        ("vsn", "2"),
        ("vsn_max", "3"),
        ("vsn_min", "2"),
    ];
    tags.into_iter().map(|(name, value)| (name.into(), value.into())).collect()
}
