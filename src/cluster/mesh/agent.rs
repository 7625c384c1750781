//! The service mesh on any agent: whether it is enabled, and the signing of certificates.

use super::{settings::MeshSettings, sign_error::SignError};
use crate::{handle::state::Cluster, requests::router::Sender};
use lictor_catalog::{Secret, acl::DefaultPolicy};
use lictor_rpc::{SignRequest, Signed};

impl Cluster {
    /// Sets the settings of the service mesh, which is disabled until then. Call this once, before [`Cluster::start`].
    pub fn configure_mesh(&self, settings: MeshSettings) {
        self.is_mesh_enabled.get_or_init(|| settings.is_enabled);
        self.ignores_central_config.get_or_init(|| settings.ignores_central_config);
        self.default_intention_policy.get_or_init(|| settings.default_intention_policy);
        if settings.is_enabled && !settings.primary_datacenter.is_empty() {
            self.resolver.set_primary_datacenter(settings.primary_datacenter.clone());
        }
        if let Some(server) = self.server().filter(|_| settings.is_enabled) {
            server.enable_entries(&settings.entries);
            server.enable_mesh(settings);
        }
    }

    pub fn is_mesh_enabled(&self) -> bool {
        self.is_mesh_enabled.get() == Some(&true)
    }

    /// Returns whether the proxies that are registered at this agent get the defaults of the config entries.
    pub fn merges_central_config(&self) -> bool {
        self.ignores_central_config.get() != Some(&true)
    }

    /// Returns what applies at this agent to a connection that no intention matches.
    pub fn default_intention_policy(&self) -> DefaultPolicy {
        self.default_intention_policy.get().copied().flatten().unwrap_or_else(|| self.default_acl_policy())
    }

    fn default_acl_policy(&self) -> DefaultPolicy {
        self.acls().map_or(DefaultPolicy::Allow, |acls| acls.settings().default_policy)
    }

    /// Has the leader of a datacenter sign a request in PEM. An empty `datacenter` means that of this agent. The token
    /// needs the right to write the service, or the node of the agent.
    pub async fn sign(&self, request: &str, token: &Secret, datacenter: &str) -> Result<Signed, SignError> {
        let (request, token, datacenter) = (request.into(), token.clone(), datacenter.into());
        self.sign_request(SignRequest { request, token, datacenter, ..SignRequest::default() }).await
    }

    /// Works like [`Cluster::sign`], for a complete request.
    pub async fn sign_request(&self, request: SignRequest) -> Result<Signed, SignError> {
        let response = match self.server() {
            Some(server) => server.sign(Sender::Client, request).await?,
            None => self.rpc.sign(&request).await?,
        };
        response.signed.ok_or(SignError::RateLimited)
    }
}
