//! `ConnectCAService`: the roots of the service mesh, and the signing of certificates.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use tokio::time::Instant;
use tonic::Status;

use super::{
    call::{Call, Messages, decode, encode, status},
    messages::{Root, SignRequest, SignResponse, WatchRootsResponse},
};
use lictor_catalog::{CaRoot, CaRoots, Secret};
use lictor_cluster::SignError;
use lictor_mesh::{MeshError, Subject, Wait};

/// How long one read of the roots waits for a change. The stream then reads them again.
const CHANGE_WAIT: Duration = Duration::from_secs(300);

pub async fn sign(call: Call, request: Bytes) -> Result<Bytes, Status> {
    call.require_mesh()?;
    let SignRequest { csr } = decode(request)?;
    if csr.is_empty() {
        return Err(Status::invalid_argument("CSR is required"));
    }
    let request = lictor_rpc::SignRequest {
        request: csr,
        token: call.token.clone(),
        id: call.request_id,
        ..Default::default()
    };
    let signed = call.api.cluster.sign_request(request).await.map_err(|error| match error {
        SignError::Forbidden(text) => Status::permission_denied(text),
        SignError::RateLimited => Status::resource_exhausted(error.to_string()),
        SignError::Refused(text) => Status::invalid_argument(text),
        SignError::Unavailable(text) => Status::unavailable(text),
    })?;
    Ok(encode(&SignResponse { cert_pem: signed.chain }))
}

/// Sends the roots at once, and again after each change.
pub fn watch_roots(call: Call, _: Bytes) -> Result<Messages, Status> {
    call.require_mesh()?;
    Ok(Box::pin(stream::try_unfold((call, None), |(call, sent)| async move {
        let next = next_roots(&call, sent).await.map_err(|error| status(error.into()))?;
        Ok(Some((next.1.clone(), (call, Some(next)))))
    })))
}

/// Returns the index and the message of the roots, once they differ from those that were sent.
async fn next_roots(call: &Call, mut sent: Option<(u64, Bytes)>) -> Result<(u64, Bytes), MeshError> {
    while !call.api.stop.is_cancelled() {
        let deadline = Instant::now() + CHANGE_WAIT;
        let wait = sent.as_ref().map_or(Wait::Current, |(index, _)| Wait::Change { index: *index, deadline });
        let snapshot = call.api.mesh.read(Subject::default(), &Secret::default(), wait).await?;
        let message = encode(&roots_message(snapshot.value.roots().ok_or_else(MeshError::unexpected)?));
        if sent.is_none_or(|(_, sent)| sent != message) {
            return Ok((snapshot.index, message));
        }
        sent = Some((snapshot.index, message));
    }
    Err(MeshError::Unavailable("the agent is stopping".into()))
}

fn roots_message(roots: &CaRoots) -> WatchRootsResponse {
    let root = |root: &CaRoot| Root {
        id: root.id.to_string(),
        name: root.name.to_string(),
        serial_number: root.serial_number,
        signing_key_id: root.signing_key_id.to_string(),
        root_cert: root.root_cert.to_string(),
        intermediate_certs: root.intermediate_certs.iter().flatten().map(ToString::to_string).collect(),
        active: root.active,
    };
    WatchRootsResponse {
        active_root_id: roots.active_root_id.to_string(),
        trust_domain: roots.trust_domain.to_string(),
        roots: roots.roots.iter().map(root).collect(),
    }
}
