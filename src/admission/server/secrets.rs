//! Answers the requests for secrets on a server.
//!
//! A request passes through one server at most. A server that has missed the start of a rotation still believes false
//! certificates, so it must not pass on what another one claims about a host.

use std::net::IpAddr;

use tokio::time::timeout;

use super::admit::{Admissions, AnswerError, now_or_latest, propose};
use crate::{
    decide::{
        place::Position,
        progress::has_tokens,
        remove::removed_servers,
        secrets::{self, Sender},
        sign::SignError,
    },
    host::{HostCredentials, key::credential, steps::current_keys},
};
use lictor_catalog::{HostWrite, SecretsWrite, Subscribe, WITH_HOST_CHANGES, fold_key};
use lictor_gossip::Kind;
use lictor_io::{mutex::lock, net::tls::host_key_id};
use lictor_rpc::{
    HostAction, HostOrigin, HostResponse, HostStatus, HostValidity, KeyStep, KeyringChange, RequestId,
    SecretsRequest, SecretsResponse, Wait,
};

const NOT_MANAGED: &str = "these servers hand out no secrets, because they were secured by hand";

impl Admissions {
    /// Answers a request whose key the first server has checked. `is_from_host` says whether that is this server.
    pub(crate) async fn answer_secrets(
        &self,
        request: &SecretsRequest,
        origin: HostOrigin,
        is_from_host: bool,
        id: Option<RequestId>,
    ) -> Result<HostResponse, AnswerError> {
        let Some(credentials) = &self.context.credentials else {
            return Ok(HostResponse::Deferred(NOT_MANAGED.into()));
        };
        if credentials.removed.is_cancelled() {
            return Ok(HostResponse::Deferred("this server was removed".into()));
        }
        if let Some(number) = request.completed.filter(|_| is_from_host) {
            return Ok(self.record_completion(credentials, request, number));
        }
        // The copy here may lack the removal of another datacenter's host.
        if self.context.manages_own_hosts() && request.datacenter != *self.context.datacenter() {
            return Ok(HostResponse::Deferred("this server is in another datacenter than the host".into()));
        }
        let local = match self.position().0 {
            Position::Secondary => self.answer_in_secondary(credentials, request).filter(|_| is_from_host),
            position => self.answer_from_catalog(request, position == Position::Leader).await?,
        };
        let mut response = match local {
            Some(response) => response,
            None if is_from_host => {
                self.relay(HostAction::Secrets(request.clone().into()), origin, id).await?
            }
            None => return Err(AnswerError::NoLeader),
        };
        if let (HostResponse::Secrets(response), true) = (&mut response, is_from_host) {
            self.add_own_pool(credentials, request, response).await?;
        }
        Ok(response)
    }

    /// Adds what the host has asked for besides its secrets. The host gets that in time even if the leader does not respond.
    pub(super) async fn add_status(
        &self,
        request: &SecretsRequest,
        from: IpAddr,
        secrets: impl Future<Output = Result<HostResponse, AnswerError>>,
    ) -> HostResponse {
        let secrets = timeout((Wait::RELAYED.0 + Wait::DIRECT.0) / 2, secrets);
        let validity = async { self.validity(request.inquiry.as_ref()?, false, from).await }.await;
        let secrets = match validity {
            None | Some(HostValidity::Good) if !request.skips_secrets => {
                secrets.await.unwrap_or(Err(AnswerError::NoLeader))
            }
            _ => Ok(HostResponse::Deferred("the server has left out the secrets".into())),
        };
        let list = || removed_servers(&self.server.raft().catalog(), self.context.datacenter());
        let removed_servers = request.needs_removed_servers.then(list);
        HostResponse::Status(HostStatus { validity, removed_servers, ..secrets.into() }.into())
    }

    /// Records that a client agent of this datacenter has completed a step of a rotation.
    fn record_completion(
        &self,
        credentials: &HostCredentials,
        request: &SecretsRequest,
        number: u64,
    ) -> HostResponse {
        match secrets::identify(&self.server.raft().catalog(), request, 0) {
            Sender::Host { host, has_stored_key: true, .. }
                if !host.is_server && host.datacenter == *self.context.datacenter() =>
            {
                lock(&credentials.completed).insert(fold_key(&host.node), number);
                HostResponse::Recorded
            }
            _ => HostResponse::UnknownKey,
        }
    }

    /// Returns `None` if the leader must answer.
    async fn answer_from_catalog(
        &self,
        request: &SecretsRequest,
        is_leader: bool,
    ) -> Result<Option<HostResponse>, AnswerError> {
        let raft = self.server.raft();
        let write = match secrets::identify(&raft.catalog(), request, now_or_latest()) {
            Sender::Host { write, .. } => write,
            _ => None,
        };
        match write {
            Some(_) if !is_leader => return Ok(None),
            // Until the leader may write it, the host gets no more than it has, and reports again later.
            Some(write) if raft.command_version() >= WITH_HOST_CHANGES => {
                propose(&self.server, *write).await?
            }
            _ => {}
        }
        let catalog = raft.catalog();
        let Some(authority) =
            catalog.agents_authority().filter(|it| is_leader || it.shared.number >= request.number)
        else {
            return Ok(None);
        };
        Ok(Some(match secrets::identify(&catalog, request, now_or_latest()) {
            Sender::Host { token, host, has_stored_key, .. }
                if has_stored_key || authority.shared.gossip_keys.is_empty() =>
            {
                let mut secrets = secrets::secrets_of(&catalog, authority, token, host);
                if request.needs_credential && has_stored_key {
                    secrets.credential =
                        credential(authority, host, &request.key).map_err(AnswerError::Authorities)?;
                }
                HostResponse::Secrets(
                    SecretsResponse { secrets, is_from_leader: is_leader, ..SecretsResponse::default() }
                        .into(),
                )
            }
            Sender::Host { .. } | Sender::UnknownKey => HostResponse::UnknownKey,
            Sender::Refused(_) if !is_leader => return Ok(None),
            // A removed host learns of its removal from its validity.
            Sender::Refused(error @ SignError::UnknownHost) => HostResponse::Deferred(error.to_string()),
            Sender::Refused(error) => HostResponse::Refused(error.to_string()),
        }))
    }

    /// Answers from the secrets of this server, so that a change of keys can end while the primary datacenter is cut off. Those
    /// name the hosts that may have them, because the catalog here may lack a removal. Returns `None` if they are not enough.
    fn answer_in_secondary(
        &self,
        credentials: &HostCredentials,
        request: &SecretsRequest,
    ) -> Option<HostResponse> {
        let (stored, catalog, key) =
            (credentials.stored(), self.server.raft().catalog(), host_key_id(&request.key));
        let own = stored
            .secrets
            .as_ref()
            .filter(|own| own.number >= request.number && has_tokens(&catalog, own))?;
        let is_listed = own.client_keys.contains(&key) || own.server_keys.contains(&key);
        let needs_primary = request.needs_credential || request.agent.is_some();
        match secrets::identify(&catalog, request, 0) {
            Sender::Host { token, host, has_stored_key: true, .. }
                if is_listed && !needs_primary && host.datacenter == *self.context.datacenter() =>
            {
                let secrets = secrets::for_host(&catalog, own, token, host);
                Some(HostResponse::Secrets(SecretsResponse { secrets, ..SecretsResponse::default() }.into()))
            }
            _ => None,
        }
    }

    /// Says how the host finds this server in gossip, and how far the keys have changed there.
    async fn add_own_pool(
        &self,
        credentials: &HostCredentials,
        request: &SecretsRequest,
        response: &mut SecretsResponse,
    ) -> Result<(), AnswerError> {
        let (identity, secrets) = (self.context.cluster.identity(), &mut response.secrets);
        let is_neighbour = request.datacenter == identity.datacenter;
        // A server checks its own catalog before it uses a token.
        if is_neighbour
            && secrets.wan_keys.is_empty()
            && !self.context.has_authority()
            && !self.wait_for_token(&secrets.token).await
        {
            return Err(AnswerError::Relay(
                "this datacenter has not copied the token of the host yet".into(),
            ));
        }
        let (kind, pool, keys, member) = match is_neighbour {
            true => (
                Kind::Lan,
                Some(&self.context.pool),
                &mut secrets.lan_keys,
                Some((identity.advertise, identity.serf_lan_port)),
            ),
            false => {
                let member = identity.serf_wan_port.map(|port| (identity.advertise_wan, port));
                (Kind::Wan, self.context.wan_pool.as_ref(), &mut secrets.wan_keys, member)
            }
        };
        response.datacenter = Some(identity.datacenter.clone());
        response.datacenter_id = self.server.raft().datacenter_id().filter(|_| is_neighbour);
        response.is_on_hold = self.context.is_on_hold();
        let (target, step) = credentials.key_progress(kind);
        (response.member, response.step) =
            (member.map(Into::into), if target == *keys { step } else { KeyStep::Accept });
        // While a host has no key, `lictor keyring` changes the keys by gossip, so the stored ones may be outdated.
        if let Some(pool) = pool.filter(|_| !secrets.are_managed && !keys.is_empty())
            && let Some(current) = current_keys(pool).await
        {
            (*keys, response.step) = (current, KeyStep::Drop);
        }
        Ok(())
    }

    /// Stores a change of `lictor keyring` on the leader of the primary datacenter.
    pub(crate) async fn change_keys(&self, change: &KeyringChange) -> Result<HostResponse, AnswerError> {
        let catalog = self.server.raft().catalog();
        let Some(shared) = catalog.agents_authority().map(|it| &it.shared).filter(|it| it.are_managed())
        else {
            return Ok(HostResponse::Refused(
                "the servers do not manage the gossip keys at the moment; try again".into(),
            ));
        };
        match secrets::change_keys(&catalog, shared, change) {
            Ok(keys) if keys == shared.gossip_keys => {}
            Ok(keys) => {
                propose(
                    &self.server,
                    HostWrite::Secrets(SecretsWrite::SetKeys { keys, number: shared.number }),
                )
                .await?
            }
            Err(reason) => return Ok(HostResponse::Refused(reason)),
        }
        Ok(HostResponse::KeyringChanged)
    }
}
