//! What a server keeps in memory to sign certificates for the service mesh.

use std::sync::{Arc, Mutex};

use tokio::sync::Semaphore;

use super::sign_limit::SignLimit;
use crate::{mesh::settings::MeshSettings, pki::Signer};
use lictor_catalog::CaState;

pub(super) struct Signing {
    pub settings: MeshSettings,
    pub limit: Mutex<SignLimit>,
    pub current: Mutex<Option<Arc<Current>>>,
    /// Held during each change of the authority, because generating a key can take seconds.
    pub change: tokio::sync::Mutex<()>,
}

/// The parsed key of one version of the authority.
pub(super) struct Current {
    pub state: Arc<CaState>,
    pub signer: Signer,
    /// One permit for each leaf that may be signed at the same time.
    pub permits: Semaphore,
}
