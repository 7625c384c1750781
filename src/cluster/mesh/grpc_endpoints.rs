//! The servers to which a proxy without an agent can connect.

use std::net::IpAddr;

use crate::{handle::state::Cluster, leader::Member, servers::member::has_grpc_port};
use lictor_catalog::Text;
use lictor_gossip::Status;

/// A server that has a gRPC port.
pub struct GrpcEndpoint {
    pub name: Text,
    pub id: uuid::Uuid,
    pub address: IpAddr,
    /// Version of Consul with which the server is compatible.
    pub version: Text,
}

impl Cluster {
    /// Returns the servers of this datacenter that serve gRPC, sorted by ID. A server without a leader also returns failed
    /// ones, because it may be cut off itself, and its proxies must then find the others.
    pub fn grpc_endpoints(&self) -> Vec<GrpcEndpoint> {
        let may_be_cut_off = self.raft().is_some_and(|raft| raft.leader().is_none());
        let is_listed = |status| match status {
            Status::Failed => may_be_cut_off,
            other => other == Status::Alive,
        };
        let members = self.server_view.get();
        let servers =
            members.values().filter(|it| is_listed(it.status) && it.is_server() && has_grpc_port(it));
        let mut endpoints: Vec<_> = servers
            .filter(|member| !self.is_foreign(member))
            .map(|member| Member::from(&**member))
            .filter(|member| member.datacenter == self.identity.datacenter)
            .filter_map(|Member { name, id, address, version, .. }| {
                Some(GrpcEndpoint { name, id: id?, address, version })
            })
            .collect();
        endpoints.sort_by_key(|endpoint| endpoint.id);
        endpoints
    }
}
