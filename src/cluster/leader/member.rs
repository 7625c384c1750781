//! Member of the gossip pool with its tags parsed, as the catalog needs it. Missing or invalid tags count as
//! absent.

use std::net::IpAddr;

use uuid::Uuid;

use crate::{
    node::identity::{COMPATIBLE_VERSION, Identity},
    servers::member::is_read_replica,
};
use lictor_catalog::Text;
use lictor_gossip as gossip;

/// Another agent, or this server itself.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    pub name: Text,
    pub id: Option<Uuid>,
    pub address: IpAddr,
    pub datacenter: Text,
    /// RPC port, if the member is a server.
    pub port: Option<u16>,
    /// Whether the member has the setting `read_replica`.
    pub is_read_replica: bool,
    /// Version of Consul with which the member is compatible, such as `1.16.4`.
    pub version: Text,
    pub status: gossip::Status,
}

impl From<&gossip::Member> for Member {
    fn from(member: &gossip::Member) -> Self {
        let tag = |name| member.tag_or_empty(name);
        let build = tag("build");
        Member {
            name: member.name.clone(),
            id: tag("id").parse().ok(),
            address: member.address.ip(),
            datacenter: tag("dc").into(),
            port: tag("port").parse().ok().filter(|_| member.is_server()),
            is_read_replica: is_read_replica(member),
            version: build.split_once(':').map_or(build, |(version, _)| version).into(),
            status: member.status,
        }
    }
}

impl From<&Identity> for Member {
    fn from(own: &Identity) -> Self {
        Member {
            name: own.node_name.clone(),
            id: Some(own.node_id),
            address: own.advertise,
            port: Some(own.server_port),
            is_read_replica: own.is_read_replica,
            datacenter: own.datacenter.clone(),
            version: COMPATIBLE_VERSION.into(),
            status: gossip::Status::Alive,
        }
    }
}
