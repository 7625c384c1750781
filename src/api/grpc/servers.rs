//! `ServerDiscoveryService`: the servers to which a proxy without an agent can connect.

use std::convert::identity;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tonic::Status;

use super::{
    call::{Call, Messages, decode},
    messages::WatchServersRequest,
    server_lists::ServerLists,
};

/// Sends the servers at once, and again after each change. It sends no empty list, because the client would forget the
/// servers that may return. A server that may be cut off ends the stream, so that the client moves to another one.
pub fn watch_servers(call: Call, request: Bytes) -> Result<Messages, Status> {
    let WatchServersRequest { wan } = decode(request)?;
    let due = call.api.cluster.server().map(|server| server.proxy_streams().departures().due(call.client));
    let end = stream::iter(due).then(identity).map(|reason| Err(Status::resource_exhausted(reason)));
    let lists = stream::unfold((call.servers, Bytes::new()), move |(mut lists, sent)| async move {
        let list = |lists: &ServerLists| if wan { lists.wan.clone() } else { lists.lan.clone() };
        let is_new = |lists: &ServerLists| !lists.lan.is_empty() && list(lists) != sent;
        let next = list(&*lists.wait_for(is_new).await.ok()?);
        Some((Ok(next.clone()), (lists, next)))
    });
    Ok(Box::pin(stream::select(lists, end)))
}
