//! The servers to which a proxy without an agent can connect.

use std::net::IpAddr;

use super::{leader::Member, state::Cluster};
use lictor_catalog::Text;
use lictor_gossip::{self as gossip, Status};

/// A server that is alive and has a gRPC port.
pub struct GrpcEndpoint {
    pub name: Text,
    pub id: uuid::Uuid,
    pub address: IpAddr,
    /// Version of Consul with which the server is compatible.
    pub version: Text,
}

impl Cluster {
    /// Returns the servers of this datacenter that serve gRPC, sorted by ID.
    pub fn grpc_endpoints(&self) -> Vec<GrpcEndpoint> {
        let has_port =
            |member: &gossip::Member| member.tag("grpc_port").or(member.tag("grpc_tls_port")).is_some();
        let members = self.members.borrow().clone();
        let servers =
            members.values().filter(|it| it.status == Status::Alive && it.is_server() && has_port(it));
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
