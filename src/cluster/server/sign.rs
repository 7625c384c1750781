//! The certificate authority of the service mesh on a server: signs leaves and intermediates, and changes settings.
//! Only the leader does this. Signing a leaf writes nothing.

use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};

use super::{
    Server,
    sign_limit::WAIT_MAX,
    signing::{Current, Signing},
};
use crate::{
    datacenters::known::DatacenterError,
    leader::{Authority, AuthorityTask, IntermediateBody, IntermediateResponse, unix_secs},
    mesh::settings::MeshSettings,
    pki::{LeafRequest, SpiffeId},
    requests::router::{Consistency, Place, Repeat, Rules, Sender},
    time::clock::now,
    tokens::resolver::TokenScope,
};
use lictor_catalog::{
    Answer, CaSettings, Catalog, Subscribe,
    acl::{Operation, Resource, Right},
};
use lictor_io::{mutex::lock, task::spawn_blocking};
use lictor_rpc::{CallError, ErrorKind, Failure, SignRequest, SignResponse, Signed};

const NOT_CREATED: &str = "CA has not finished initializing";
/// Maximum number of attempts to change the authority. An attempt fails if the leader changes it at the same time.
const ATTEMPTS_MAX: usize = 4;

impl Server {
    pub(crate) fn enable_mesh(&self, settings: MeshSettings) {
        self.duties.authority.get_or_init(|| {
            AuthorityTask::new(
                self.identity.datacenter.clone(),
                settings.authority.clone(),
                self.datacenters.clone(),
                self.tokens.clone(),
            )
        });
        self.duties.virtual_range.get_or_init(|| settings.virtual_range);
        self.signing.get_or_init(|| Signing {
            settings,
            limit: Mutex::default(),
            current: Mutex::default(),
            change: tokio::sync::Mutex::default(),
        });
    }

    /// Returns why this leader cannot renew the authority in time. `None` if it can, or if this is not the leader.
    pub fn authority_error(&self) -> Option<String> {
        self.duties
            .authority
            .get()
            .filter(|_| self.raft.is_leader())?
            .error()
            .filter(|it| it.is_overdue)
            .map(|it| it.text)
    }

    /// Returns the error for a request that needs the authority before it exists.
    pub fn missing_authority(&self) -> Failure {
        let text = match self.duties.authority.get().and_then(AuthorityTask::error) {
            Some(error) => format!("{NOT_CREATED}: {}", error.text),
            None => NOT_CREATED.into(),
        };
        Failure::WithKind(ErrorKind::NotReady, text)
    }

    /// Signs a leaf, or forwards the request to the leader or to another datacenter.
    pub fn sign(&self, sender: Sender, request: SignRequest) -> BoxFuture<'_, Result<SignResponse, Failure>> {
        Box::pin(async move {
            let result = if request.datacenter.is_empty() || request.datacenter == self.identity.datacenter {
                let rules =
                    Rules { consistency: Consistency::Leader, sender, repeat: Repeat::Always, waits: false };
                let attempt = async |place| match place {
                    Place::Here => Ok(self.sign_here(&request).await),
                    Place::Leader { address, .. } => self.rpc.at(address).sign(&request).await.map(Ok),
                    Place::AnyServer => self.rpc.sign(&request).await.map(Ok),
                };
                self.router.handle(rules, attempt).await
            } else if request.only_agent {
                let (theirs, own) = (request.datacenter.escape_debug(), &self.identity.datacenter);
                return Err(Failure::Other(format!(
                    "mismatched datacenter (client_dc='{theirs}' server_dc='{own}'); check client has same datacenter set as servers"
                )));
            } else {
                let other = self.datacenters.get(&request.datacenter).map_err(|error| {
                    Failure::Other(match error {
                        DatacenterError::Unknown => error.to_string(),
                        DatacenterError::Unreachable => error.naming(&request.datacenter),
                    })
                })?;
                let token = self.tokens.for_other_datacenters(request.token.clone());
                other.write(other.rpc().sign(&SignRequest { token, ..request.clone() })).await.map(Ok)
            };
            result.unwrap_or_else(|error| {
                Err(match error {
                    CallError::NoLeader => Failure::NoLeader,
                    CallError::Forbidden(text) => Failure::Forbidden(text),
                    CallError::Refused(text) => Failure::Other(text),
                    CallError::WithKind(kind, text) => Failure::WithKind(kind, text),
                    error => Failure::Other(error.to_string()),
                })
            })
        })
    }

    /// Replaces the settings of the authority. The caller has checked the right for that.
    pub fn set_ca_settings(&self, settings: CaSettings) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            let primary = self.duties.authority.get().and_then(AuthorityTask::primary);
            if primary.is_some() && self.raft.catalog().ca_state().is_none() {
                return Err(self.missing_authority());
            }
            let change = move |authority: &mut Authority| {
                match &primary {
                    None => authority.configure(settings.clone(), unix_secs()),
                    Some(primary) if !settings.root_cert.is_empty() || !settings.private_key.0.is_empty() => {
                        Err(format!(
                            "RootCert and PrivateKey can be set only in the primary datacenter {primary}"
                        ))
                    }
                    Some(_) => {
                        authority.configure_secondary(settings.clone(), unix_secs());
                        Ok(())
                    }
                }
                .map(|()| String::new())
                .map_err(|error| format!("error configuring provider: {error}"))
            };
            let (authority, _) = self.change_authority(Arc::new(change)).await?;
            tracing::info!(root = %authority.roots.active_root_id, "changed the settings of the certificate authority");
            Ok(())
        })
    }

    /// Signs the intermediate of a secondary datacenter. The caller has checked the right for that.
    pub fn sign_intermediate(
        &self,
        body: IntermediateBody,
    ) -> BoxFuture<'_, Result<IntermediateResponse, Failure>> {
        Box::pin(async move {
            if let Some(primary) = self.duties.authority.get().and_then(AuthorityTask::primary) {
                return Err(Failure::Other(format!(
                    "this is not the primary datacenter, which is {primary}"
                )));
            }
            let datacenter = body.datacenter.clone();
            // Only known names are stored and logged.
            if self.datacenters.names_by_distance().iter().all(|known| *known != datacenter) {
                return Err(Failure::Other(format!("the datacenter {datacenter:?} is not known here")));
            }
            let sign = move |authority: &mut Authority| {
                authority.sign_intermediate(&body.request, &body.datacenter, body.leaf_secs, unix_secs())
            };
            let (authority, certificate) = self.change_authority(Arc::new(sign)).await?;
            tracing::info!(%datacenter, "signed an intermediate certificate for a secondary datacenter");
            Ok(IntermediateResponse { certificate, roots: authority.roots })
        })
    }

    /// Changes a copy of the authority, and writes it if it differs. Returns it with the text that `change` returns.
    async fn change_authority(&self, change: Arc<Change>) -> Result<(Authority, String), Failure> {
        let busy = || Failure::Other("the certificate authority is being changed, try again".into());
        let _turn =
            timeout(self.rpc.leader_wait(), self.signing()?.change.lock()).await.map_err(|_| busy())?;
        for _ in 0..ATTEMPTS_MAX {
            let stored = Authority::of(&self.raft.catalog(), &self.identity.datacenter);
            let (mut next, change) = (stored.clone(), change.clone());
            let changed = spawn_blocking(move || change(&mut next).map(|text| (next, text))).await;
            let (next, text) =
                changed.map_err(|error| error.to_string()).flatten().map_err(Failure::Other)?;
            if next == stored {
                return Ok((next, text));
            }
            let reply = self.propose_unchecked(next.clone().command(), None).await?;
            if reply.map_err(|refusal| Failure::Other(refusal.to_string()))?.answer == Answer::Done {
                return Ok((next, text));
            }
        }
        Err(busy())
    }

    async fn sign_here(&self, request: &SignRequest) -> Result<SignResponse, Failure> {
        let signing = self.signing()?;
        let mut leaf = LeafRequest::parse(&request.request).map_err(Failure::Other)?;
        let (resource, name) = match &leaf.id {
            SpiffeId::Service { .. } if request.only_agent => {
                return Err(Failure::Other(
                    "this connection may request only the certificate of a client agent".into(),
                ));
            }
            SpiffeId::Agent { .. } if request.only_agent && !signing.settings.signs_agents => {
                return Err(Failure::Other(
                    "AutoEncrypt.AllowTLS must be enabled in order to use this endpoint".into(),
                ));
            }
            SpiffeId::Service { name, .. } => (Resource::Service, name.as_str()),
            SpiffeId::Agent { node, .. } => (Resource::Node, node.as_str()),
        };
        if let Some(authorization) = self.tokens.authorize(&request.token, TokenScope::Catalog).await? {
            // A certificate outlasts the outage and cannot be revoked, so `acl.down_policy` grants none. This is not a
            // rejection of the token either, after which its agent would delete the leaf that it has.
            if authorization.is_unchecked() {
                return Err(Failure::unchecked_token());
            }
            authorization.check(&Right::new(resource, Operation::Write, name))?;
        }
        // Only permitted requests count, so that others cannot use up the limit.
        let rate = self.current(&self.raft.catalog())?.state.settings.requests_per_second_max;
        let Some(wait) = lock(&signing.limit).admit(rate, now()) else { return Ok(SignResponse::default()) };
        if !wait.is_zero() {
            sleep(wait).await;
        }
        let catalog = self.raft.catalog();
        let current = self.current(&catalog)?;
        let roots = catalog.ca_roots().cloned().ok_or_else(|| self.missing_authority())?;
        leaf.admit(&roots.trust_domain, &self.identity.datacenter, &signing.settings.domain)
            .map_err(Failure::Other)?;
        let Ok(_permit) = timeout(WAIT_MAX, current.permits.acquire()).await else {
            return Ok(SignResponse::default());
        };
        let own = current.clone();
        let signed =
            spawn_blocking(move || own.signer.sign_leaf(&leaf, unix_secs(), own.state.settings.leaf_secs()));
        let leaf = signed.await.map_err(|error| error.to_string()).flatten().map_err(Failure::Other)?;
        let chain = leaf + &roots.active().map(|root| root.chain()).unwrap_or_default();
        Ok(SignResponse { signed: Some(Signed { chain, roots }) })
    }

    fn signing(&self) -> Result<&Signing, Failure> {
        self.signing.get().ok_or_else(Failure::mesh_disabled)
    }

    /// Returns the key of the authority in a catalog. It is parsed once for each version.
    fn current(&self, catalog: &Catalog) -> Result<Arc<Current>, Failure> {
        let state = catalog.ca_state().ok_or_else(|| self.missing_authority())?;
        let mut cached = lock(&self.signing()?.current);
        if let Some(current) = cached.as_ref().filter(|current| Arc::ptr_eq(&current.state, state)) {
            return Ok(current.clone());
        }
        let signer = Authority::of(catalog, &self.identity.datacenter).signer().map_err(Failure::Other)?;
        let permits = Semaphore::new(match state.settings.concurrent_requests_max {
            0 => Semaphore::MAX_PERMITS,
            limit => (limit as usize).min(Semaphore::MAX_PERMITS),
        });
        Ok(cached.insert(Arc::new(Current { state: state.clone(), signer, permits })).clone())
    }
}

/// A change of the authority. It may be repeated, and returns a text for its caller.
type Change = dyn Fn(&mut Authority) -> Result<String, String> + Send + Sync;
