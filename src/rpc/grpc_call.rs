//! Makes one gRPC call over an open connection.

use bytes::Bytes;
use hyper::{Uri, http::uri::PathAndQuery};
use tokio_stream::Stream;
use tonic::{Request, Status, Streaming, client::Grpc};

use super::{
    codec::{Encoded, MESSAGE_BYTES_MAX, encode},
    dispatch,
    message::Empty,
    sender::Sender,
};

/// Completes when the server has responded, even if it does not know this method. Returns whether the call succeeded.
pub async fn ping(sender: Sender) -> bool {
    let Ok(request) = encode(&Empty {}) else { return false };
    unary(sender, dispatch::PING, request).await.is_ok()
}

pub async fn unary(sender: Sender, path: &'static str, request: Bytes) -> Result<Bytes, Status> {
    let path = PathAndQuery::from_static(path);
    Ok(grpc(sender).unary(Request::new(request), path, Encoded).await?.into_inner())
}

pub async fn streaming(
    sender: Sender,
    path: &'static str,
    request: impl Stream<Item = Bytes> + Send + 'static,
) -> Result<Streaming<Bytes>, Status> {
    let path = PathAndQuery::from_static(path);
    Ok(grpc(sender).streaming(Request::new(request), path, Encoded).await?.into_inner())
}

fn grpc(sender: Sender) -> Grpc<Sender> {
    Grpc::with_origin(sender, Uri::from_static("http://lictor"))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}
