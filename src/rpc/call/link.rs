//! Sends a call to the leader of another invited datacenter.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio_stream::StreamExt;
use tonic::Status;
use uuid::Uuid;

use super::{Client, Kind, streaming};
use crate::{
    body_parts,
    call_error::CallError,
    dispatch,
    link::{LinkHead, collect, pieces},
    sender::Sender,
};

impl Client {
    /// Returns the body of the response. The call may be sent to several servers.
    pub fn link(
        &self,
        body: Bytes,
        forwarded_key: Option<Uuid>,
        time_limit: Duration,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        Box::pin(self.call(Kind::Read, time_limit, move |sender| {
            Box::pin(send(sender, LinkHead { forwarded_key }, body.clone()))
        }))
    }
}

async fn send(sender: Sender, head: LinkHead, body: Bytes) -> Result<Bytes, Status> {
    let parts = body_parts::join(head, pieces(body)).map_while(Result::ok);
    let (_, response) =
        body_parts::split::<LinkHead>(streaming(sender, dispatch::LINK, parts).await?).await?;
    collect(response).await
}
