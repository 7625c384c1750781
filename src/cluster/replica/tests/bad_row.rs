//! Tests a follower whose server sends a row that it cannot apply.

use std::net::IpAddr;

use arc_swap::ArcSwap;
use tokio::time::{advance, pause, resume};

use super::*;
use crate::{Replica, ReplicaSettings, problems::Code};
use lictor_catalog::{NodeCoordinate, NodeEntry, Reply, Text};
use lictor_io::supervisor::{GRACE, Supervisor};
use lictor_rpc as rpc;
use lictor_rpc::{Failure, Pending, Pieces, ReplicaEnd, ReplicaParts};

/// A server whose catalog has an instance on a node that does not exist. It answers no other request.
struct BadRow;

type Answer<T> = Pending<Result<T, Failure>>;

impl rpc::Handler for BadRow {
    fn replica(self: Arc<Self>, _: ReplicaRequest) -> Result<ReplicaParts, Failure> {
        let service = Arc::new(Service { id: "web".into(), name: "web".into(), ..Service::default() });
        let row = ReplicaRow::Instance { node: "missing".into(), service, checks: vec![], index: 1 };
        let end = Some(ReplicaEnd { datacenter_id: DATACENTER, ..ReplicaEnd::default() });
        let rows = pack_rows([row]).unwrap().remove(0);
        let part = ReplicaPart { is_complete: true, rows, end, ..ReplicaPart::default() };
        Ok(Box::pin(tokio_stream::once(part).chain(tokio_stream::pending())))
    }

    fn identity(&self) -> Option<Arc<rpc::ServerIdentity>> {
        None
    }

    fn is_server(&self, _: IpAddr) -> bool {
        false
    }

    fn node(self: Arc<Self>, _: Text, _: Secret) -> Answer<Option<Arc<NodeEntry>>> {
        unreachable!()
    }

    fn propose(self: Arc<Self>, _: rpc::ProposeRequest) -> Answer<Reply> {
        unreachable!()
    }

    fn http(self: Arc<Self>, _: rpc::HttpRequest, _: Pieces) -> Answer<(rpc::HttpResponse, Pieces)> {
        unreachable!()
    }

    fn dns(self: Arc<Self>, _: rpc::DnsRequest) -> Answer<rpc::DnsResponse> {
        unreachable!()
    }

    fn coordinate(self: Arc<Self>, _: NodeCoordinate, _: Secret) -> Answer<()> {
        unreachable!()
    }

    fn token(self: Arc<Self>, _: rpc::TokenRequest) -> Answer<rpc::TokenResponse> {
        unreachable!()
    }

    fn describe(self: Arc<Self>) -> Answer<rpc::Description> {
        unreachable!()
    }

    fn follow(self: Arc<Self>, _: rpc::FollowRequest) -> Answer<rpc::FollowResponse> {
        unreachable!()
    }

    fn raft_connection(self: Arc<Self>) -> Box<dyn rpc::RaftConnection> {
        unreachable!()
    }
}

#[tokio::test]
async fn row_that_cannot_be_applied_is_a_problem() {
    let (stop, supervisor) = (CancellationToken::new(), Supervisor::default());
    let server = rpc::Server::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let client = rpc::Client::new(rpc::Settings::default(), stop.clone());
    client.update(&[rpc::Address { name: "oak".into(), address: server.address() }], 2);
    tokio::spawn(server.run(Arc::new(BadRow), Arc::new(ArcSwap::default()), stop.clone()));
    let settings =
        ReplicaSettings { datacenter: "dc1".into(), bytes_max: 1 << 20, file: None, has_followers: false };
    let replica = Replica::open(settings, client, Default::default(), None).await;
    let mut state = replica.state();
    let follower = tokio::spawn(replica.run(supervisor.clone(), stop));
    // The follower also tries a complete copy, and then pauses.
    let is_problem = async {
        while supervisor.failures().is_empty() {
            state.changed().await.unwrap();
            pause();
            advance(GRACE).await;
            resume();
        }
    };
    timeout(100 * DEADLINE, is_problem).await.unwrap();
    let failure = supervisor.failures().remove(0);
    assert_eq!(failure.code, Code::ReplicaRowInvalid.into());
    assert!(failure.cause.text.contains("missing"), "{failure:?}");
    assert!(state.borrow().is_unusable && !follower.is_finished());
}
