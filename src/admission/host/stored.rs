//! All that an invited agent has learned from the servers. It replaces parts of the configuration, which the agent cannot write.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use lictor_catalog::{RotationStep, Secret, Text};
use lictor_cluster::pki::first_certificate;
use lictor_io::net::tls::{InvitedHosts, Tls, Trust};
use lictor_rpc::HostSecrets;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stored {
    /// `None` until a server has responded.
    pub(crate) secrets: Option<HostSecrets>,
    /// Whether all members have had time to sign their records.
    pub(super) requires_proofs: bool,
    /// The token of the host in use. Empty before the first rotation.
    pub token: Secret,
    /// The token for replication in use. Empty before the first rotation.
    pub(super) replication_token: Secret,
    /// The last known servers of the primary datacenter, on a server of another one.
    pub(super) primary_servers: BTreeSet<SocketAddr>,
    /// The datacenter ID of `primary_servers`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) primary_id: Option<Uuid>,
    /// The keys of the servers to which `lictor rejoin` has moved this server. Its catalog has copied their removal from the
    /// former primary servers, and only they can correct that.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) reinstated_keys: BTreeSet<Uuid>,
    /// The gossip addresses of some client agents, by their names. They can say where the servers are.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) neighbours: BTreeMap<Text, SocketAddr>,
    #[serde(skip_serializing_if = "Abandoned::is_empty")]
    pub(super) abandoned: Abandoned,
    /// The last known servers of this datacenter. Those in `retry_join` may have moved long ago.
    #[serde(skip)]
    pub(super) servers: BTreeSet<SocketAddr>,
    /// The accessor IDs in the certificates of removed servers. Only `lictor rejoin` deletes any. A server has them in its catalog
    /// instead.
    #[serde(skip)]
    pub(super) removed_servers: BTreeSet<Uuid>,
    /// The keys of the servers at the start. A host that loses its data after a rotation recognizes them only by these.
    #[serde(skip)]
    pub(super) former_server_keys: BTreeSet<Uuid>,
}

/// The sets of servers from which `lictor rejoin` has moved this host away.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Abandoned {
    /// The datacenter IDs whose secrets this host refuses.
    pub ids: BTreeSet<Uuid>,
    /// The entries of `retry_join` and `retry_join_wan` that the agent skips, because both sets may have the same gossip key.
    pub addresses: BTreeSet<IpAddr>,
}

impl Abandoned {
    fn is_empty(&self) -> bool {
        *self == Abandoned::default()
    }
}

impl Stored {
    pub fn parse(bytes: &[u8]) -> Option<Stored> {
        serde_json::from_slice(bytes).ok()
    }

    /// Returns the last secrets from the servers. `None` until one has responded.
    pub fn fetched(&self) -> Option<&HostSecrets> {
        self.secrets.as_ref()
    }

    /// Returns whether `lictor rejoin` has moved this host away from the servers with this datacenter ID.
    pub(crate) fn has_abandoned(&self, id: Option<Uuid>) -> bool {
        id.is_some_and(|id| self.abandoned.ids.contains(&id))
    }

    /// Returns the keys with which a server needs no valid certificate.
    pub(super) fn server_keys(&self) -> &BTreeSet<Uuid> {
        self.secrets.as_ref().map_or(&self.former_server_keys, |secrets| &secrets.server_keys)
    }

    /// Returns the keys of the servers whose removal root has overruled, and which the secrets still list.
    pub(crate) fn reinstated(&self) -> BTreeSet<Uuid> {
        &self.reinstated_keys & self.server_keys()
    }

    /// Returns the certificates that have replaced those in `ca_file`, as PEM. `None` before the first rotation.
    pub fn rotated_authorities(&self) -> Option<String> {
        let secrets = self.secrets.as_ref().filter(|secrets| secrets.rotation.number > 0)?;
        Some(authorities(secrets).map(|pem| &**pem).collect())
    }

    /// Closes the connections of a client agent to the removed servers, and prevents new ones.
    pub(super) fn refuse_removed_servers(&self, tls: &Tls) {
        tls.change_automatic(|automatic| {
            automatic.hosts = InvitedHosts::new(None, self.removed_servers.clone())
        });
    }

    /// Makes TLS know the keys of the servers. Also replaces the authorities of `ca_file`, if there has been a rotation.
    pub fn apply_trust(&self, tls: &Tls) {
        let servers = self.secrets.as_ref().map(|secrets| secrets.server_keys.clone());
        tls.automatic().known_keys.servers.store(servers.unwrap_or_default().into());
        let Some(secrets) = self.secrets.as_ref().filter(|it| it.rotation.number > 0) else { return };
        let new_authority = match secrets.rotation.step {
            RotationStep::Pin => "",
            RotationStep::LockOut => &secrets.rotation.other_authority,
            RotationStep::Replace | RotationStep::Drop | RotationStep::Done => &secrets.authority,
        };
        let trust = Some(Arc::new(Trust {
            authorities: authorities(secrets).filter_map(|pem| first_certificate(pem).ok()).collect(),
            new_authority: first_certificate(new_authority).ok(),
            servers: secrets.server_keys.clone(),
            clients: secrets.client_keys.clone(),
        }));
        if tls.automatic().trust != trust {
            tls.change_automatic(|automatic| automatic.trust = trust);
        }
    }
}

/// Returns the certificates of the trusted authorities, as PEM.
pub(crate) fn authorities(secrets: &HostSecrets) -> impl Iterator<Item = &Text> {
    [&secrets.authority, &secrets.rotation.other_authority].into_iter().filter(|pem| !pem.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        authority::{create_agents_authority, issue},
        decide::sign::Permit,
        host::HostKey,
    };
    use lictor_catalog::{HostIdentity, Rotation};
    use lictor_io::net::tls::{Loaded, Settings};

    #[test]
    fn old_authority_counts_only_with_a_stored_key_and_its_role() {
        let [old, new] = [(); 2].map(|()| create_agents_authority().unwrap());
        let [server, client, thief] = [(); 3].map(|()| HostKey::create().unwrap());
        let tls = Tls::from(Loaded::load(&Settings::default()).unwrap());
        for (step, signing, other) in [
            (RotationStep::Pin, &old, None),
            (RotationStep::LockOut, &old, Some(&new)),
            (RotationStep::Replace, &new, Some(&old)),
        ] {
            let other_authority = other.map(|other| other.certificate.clone()).unwrap_or_default();
            let secrets = HostSecrets {
                authority: signing.certificate.clone(),
                rotation: Rotation { number: 1, step, other_authority, ..Rotation::default() },
                server_keys: [server.id()].into(),
                client_keys: [client.id()].into(),
                ..HostSecrets::default()
            };
            Stored { secrets: Some(secrets), ..Stored::default() }.apply_trust(&tls);
            let found = [
                (&old, &server, true),
                (&old, &client, false),
                (&old, &client, true),
                (&old, &thief, false),
                (&old, &thief, true),
                (&new, &thief, true),
            ]
            .map(|(authority, key, is_server)| {
                let host = &HostIdentity { datacenter: "dc1".into(), is_server, ..HostIdentity::default() };
                let permit = Permit { authority, accessor: key.id(), host };
                let signed = issue(permit, &key.request().unwrap().request, "consul", 1_800_000_000).unwrap();
                tls.automatic().trust.unwrap().accepts(&first_certificate(&signed).unwrap())
            });
            assert_eq!(found, [true, true, false, false, false, step > RotationStep::Pin], "{step:?}");
        }
    }
}
