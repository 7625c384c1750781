//! Sends the reports about names in use.

use std::net::SocketAddr;

use futures_util::future::BoxFuture;

use super::{Client, Kind, PEER_WAIT};
use crate::{
    call_error::CallError,
    dispatch,
    message::Empty,
    name_report::{HostNames, SharedNames},
};

impl Client {
    /// Sends the report of this client agent to a server.
    pub fn report_names(&self, names: HostNames) -> BoxFuture<'_, Result<(), CallError>> {
        Box::pin(async move {
            let Empty {} = self.unary(dispatch::NAMES, Kind::Read, self.time_limit(), &names).await?;
            Ok(())
        })
    }

    /// Passes reports on to the server at this address, or asks for those that it has.
    pub fn share_names<'a>(
        &'a self,
        address: SocketAddr,
        request: &'a SharedNames,
    ) -> BoxFuture<'a, Result<SharedNames, CallError>> {
        Box::pin(async move {
            self.at(address).unary(dispatch::SHARE_NAMES, Kind::Read, PEER_WAIT, request).await
        })
    }
}
