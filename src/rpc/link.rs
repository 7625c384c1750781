//! The call between the leaders of invited datacenters. This crate only proves the sender's key, and passes the bodies on.

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use tokio_stream::StreamExt;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use uuid::Uuid;

use crate::message::Pieces;

/// A server of any datacenter at the other end of a connection.
#[derive(Clone)]
pub(crate) struct LinkPeer {
    /// The ID of the key in its certificate.
    pub key: Uuid,
    /// Cancelled when this server stops, or refuses that certificate. A waiting call must not delay that.
    pub closing: CancellationToken,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LinkHead {
    pub forwarded_key: Option<Uuid>,
}

/// Maximum size of the global data that a linked datacenter copies. A larger copy fails.
const BODY_BYTES_MAX: usize = 256 << 20;

pub(crate) fn pieces(body: Bytes) -> Pieces {
    Box::pin(tokio_stream::once(Ok(body)))
}

/// Receives a whole body. The caller sets the time limit.
pub(crate) async fn collect(mut pieces: Pieces) -> Result<Bytes, Status> {
    let mut body = BytesMut::new();
    while let Some(piece) = pieces.next().await {
        body.extend_from_slice(&piece?);
        if body.len() > BODY_BYTES_MAX {
            return Err(Status::out_of_range(format!("the message is larger than {BODY_BYTES_MAX} bytes")));
        }
    }
    Ok(body.freeze())
}
