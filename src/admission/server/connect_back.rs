//! Connects to a new host, so that `lictor init` learns whether others can reach it. The server only reads.

use std::{
    io::{self, ErrorKind},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use futures_util::future::try_join_all;
use tokio::{io::AsyncReadExt, time::timeout};
use uuid::Uuid;

use super::admit::{Admissions, now_or_latest};
use crate::decide::connect_back::{OwnListeners, check};
use lictor_catalog::Subscribe;
use lictor_cluster::now;
use lictor_io::{
    mutex::lock,
    net::{Stream, reason},
};
use lictor_rpc::{ConnectBack, ConnectedBack, HostResponse};

/// Time limit for a connection, and again for its first bytes. A lost packet is sent again within it.
const STEP_TIME: Duration = Duration::from_secs(3);

impl Admissions {
    /// Tests the ports of a host whose request has come from `source`. The response is `Deferred` if the test cannot run.
    pub(super) async fn connect_back(&self, request: &ConnectBack, source: IpAddr) -> HostResponse {
        let identity = self.context.cluster.identity();
        let ports = [identity.server_port, identity.serf_lan_port].into_iter().chain(identity.serf_wan_port);
        let own = OwnListeners { address: self.context.pool.local().ip(), ports: ports.collect() };
        let checked = check(&self.server.raft().catalog(), request, &own, now_or_latest());
        if let Err(refusal) = checked.and_then(|()| lock(&self.tests).admit(now())) {
            return HostResponse::Deferred(refusal.to_string());
        }

        let from = self.context.local_address();
        let tests =
            request.ports.iter().map(|port| test(from, (request.address, *port).into(), request.nonce));
        match try_join_all(tests).await {
            Ok(results) => {
                let ports = request.ports.iter().zip(results);
                let failures = ports.filter_map(|(port, failure)| Some((*port, failure?))).collect();
                HostResponse::ConnectedBack(ConnectedBack { source: source.to_canonical(), failures })
            }
            Err(error) => HostResponse::Deferred(error.to_string()),
        }
    }
}

/// Returns why the host with this nonce does not answer at a port. `None` if it does.
///
/// # Errors
/// If the cause may be on this server, such as a lack of file descriptors.
async fn test(from: IpAddr, to: SocketAddr, nonce: Uuid) -> io::Result<Option<String>> {
    let mut stream = match timeout(STEP_TIME, Stream::connect_from(from, to)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            let of_network =
                [ErrorKind::ConnectionRefused, ErrorKind::HostUnreachable, ErrorKind::NetworkUnreachable];
            return if of_network.contains(&error.kind()) { Ok(Some(reason(&error))) } else { Err(error) };
        }
        Err(_) => return Ok(Some("no response".into())),
    };
    let found = timeout(STEP_TIME, stream.read_u128()).await;
    let is_host = matches!(found, Ok(Ok(number)) if number == nonce.as_u128());
    Ok((!is_host).then(|| "another host or program answers there".into()))
}
