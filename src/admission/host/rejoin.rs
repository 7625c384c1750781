//! Moves this host to the servers that root has named.
//!
//! `lictor rejoin` fetches the secrets from one of them, and leaves an [`Order`] in the data directory. The agent follows it at
//! its next start. Nothing else makes a host forget that a server was removed.
//!
//! A server of a secondary datacenter follows two sets: its own, and the primary one. Root may name a server of either.

use std::{
    collections::BTreeSet,
    fs, io,
    net::{IpAddr, SocketAddr},
    path::Path,
};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    files::{REMOVED_FILE, SECRETS_FILE, SERVERS_FILE, stored_servers},
    key::HostKey,
    stored::Stored,
};
use lictor_catalog::Text;
use lictor_cluster::{
    followed_datacenter_id,
    node::data_dir::{HTTPS_CERTIFICATE_FILE, INVITED_CERTIFICATE_FILE, REJOIN_FILE},
    set_followed_datacenter_id,
};
use lictor_io::{
    atomic_file::{self, read_json, with_path, write_json},
    clock,
    net::Stream,
};
use lictor_rpc::{ConnectError, Connector, HostStatus, NoSecrets, SecretsConnection, SecretsRequest};

/// The host that is to move.
pub struct Mover<'a> {
    pub datacenter: Text,
    pub node: Text,
    pub key: HostKey,
    pub stored: Stored,
    pub data_dir: &'a Path,
    /// The IP addresses in `retry_join`.
    pub joins: Vec<IpAddr>,
    /// `None` unless the host is a server of a secondary datacenter.
    pub primary: Option<Primary>,
}

/// What a server of a secondary datacenter has configured about the primary one.
pub struct Primary {
    pub name: Text,
    /// The IP addresses in `retry_join_wan`.
    pub joins: Vec<IpAddr>,
}

/// The state with which the agent starts next.
#[derive(Serialize, Deserialize)]
pub struct Order {
    pub server: SocketAddr,
    /// Whether that server belongs to another set of this datacenter than the one that the host follows.
    pub changes_set: bool,
    /// Whether the host is a server of a secondary datacenter, and root has named a server of the primary one.
    names_primary: bool,
    /// Whether a server of a secondary datacenter moves to another set of primary servers.
    changes_primary: bool,
    datacenter_id: Option<Uuid>,
    removed_servers: BTreeSet<Uuid>,
    stored: Stored,
}

/// Why a host cannot move to a server.
#[derive(Debug, thiserror::Error)]
pub enum RejoinError {
    #[error(transparent)]
    Connection(#[from] ConnectError),
    #[error(transparent)]
    NoSecrets(#[from] NoSecrets),
    #[error("it is in another datacenter than this host")]
    OtherDatacenter,
}

impl Mover<'_> {
    /// Fetches the secrets from a server that `connector` trusts, or whose key the host knows. The caller sets the time limit.
    pub async fn ask(&self, connector: &Connector, server: SocketAddr) -> Result<Order, RejoinError> {
        let mut connector = connector.clone();
        let mut connection = self.connect(&connector, server).await;
        // The certificate of a server has the name of its datacenter.
        if let (Err(ConnectError::Tls(_)), Some(primary)) = (&connection, &self.primary) {
            connector.tls = connector.tls.map(|tls| tls.of_datacenter(&primary.name));
            connection = self.connect(&connector, server).await;
        }
        let connection = connection?;
        let request = SecretsRequest {
            datacenter: self.datacenter.clone(),
            node: self.node.clone(),
            key: self.key.public().to_vec(),
            signature: self.key.sign(&connection.challenge()).map_err(NoSecrets::Unavailable)?,
            needs_credential: true,
            needs_removed_servers: true,
            ..SecretsRequest::default()
        };
        let status = HostStatus::from(connection.send(request).await);
        self.order(server, status)
    }

    async fn connect(
        &self,
        connector: &Connector,
        server: SocketAddr,
    ) -> Result<SecretsConnection, ConnectError> {
        let stream = Stream::connect(server).await?;
        SecretsConnection::over(stream, connector, server, self.stored.server_keys().clone()).await
    }

    fn order(&self, server: SocketAddr, status: HostStatus) -> Result<Order, RejoinError> {
        let offer = status.secrets?;
        let names_primary =
            self.primary.as_ref().is_some_and(|primary| offer.datacenter.as_ref() == Some(&primary.name));
        if !names_primary && offer.datacenter.as_ref().is_some_and(|name| *name != self.datacenter) {
            return Err(RejoinError::OtherDatacenter);
        }

        // Find the sets that the host leaves.
        let former_id = followed_datacenter_id(self.data_dir);
        let changes_set = match offer.datacenter_id {
            Some(id) => former_id != Some(id),
            None => !names_primary && !stored_servers(self.data_dir).contains(&server),
        };
        let changes_primary = match offer.secrets.primary_id.zip(self.stored.primary_id) {
            // A former primary datacenter is no second set, and may get the role back.
            _ if self.stored.fetched().is_some_and(|own| own.role != offer.secrets.role) => false,
            Some((chosen, former)) => chosen != former,
            None => names_primary && !self.stored.primary_servers.contains(&server),
        };
        let mut stored = Stored {
            requires_proofs: offer.secrets.are_managed,
            abandoned: self.stored.abandoned.clone(),
            ..Stored::default()
        };
        if changes_set {
            stored.abandoned.ids.extend(former_id);
            stored.abandoned.addresses.extend(&self.joins);
        }
        if let Some(primary) = &self.primary {
            if changes_primary {
                stored.abandoned.ids.extend(self.stored.primary_id);
                stored.abandoned.addresses.extend(&primary.joins);
            } else {
                stored.primary_id = self.stored.primary_id;
                stored.primary_servers.clone_from(&self.stored.primary_servers);
            }
            stored.primary_servers.extend(names_primary.then_some(server));
            stored.reinstated_keys.clone_from(&offer.secrets.server_keys);
        }

        // Accept the chosen sets.
        let chosen = [offer.datacenter_id, offer.secrets.primary_id];
        stored.abandoned.ids.retain(|id| !chosen.contains(&Some(*id)));
        stored.abandoned.addresses.remove(&server.ip());
        if offer.secrets.rotation.number > 0 {
            stored.token = offer.secrets.token.clone();
        }
        stored.secrets = Some(offer.secrets);
        Ok(Order {
            server,
            changes_set,
            names_primary,
            changes_primary,
            datacenter_id: offer.datacenter_id,
            removed_servers: status.removed_servers.unwrap_or_default(),
            stored,
        })
    }
}

/// Follows the order in a data directory, if it has one. After a failure, the next start tries again.
pub(super) fn follow_order(data_dir: &Path) {
    let order = read_json::<Order>(&data_dir.join(REJOIN_FILE));
    if let Err(error) = order.and_then(|order| order.map_or(Ok(()), |order| order.follow(data_dir))) {
        tracing::error!(error, "cannot move this host to the servers from `lictor rejoin`");
    }
}

impl Order {
    /// Replaces all that the agent has stored about its servers. The replica stays, so that DNS keeps working.
    fn follow(&self, data_dir: &Path) -> Result<(), String> {
        let unless_missing = |result: io::Result<()>| match result {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result.map_err(with_path(data_dir)),
        };
        if self.changes_set {
            // Keep the Raft log if the named server has sent no ID, because it may be in the same set.
            if self.datacenter_id.is_some() {
                let aside = format!("raft.abandoned-{}", clock::utc().format("%Y%m%d-%H%M%S"));
                unless_missing(fs::rename(data_dir.join("raft"), data_dir.join(aside)))?;
            }
            unless_missing(fs::remove_dir_all(data_dir.join("serf")))?;
            set_followed_datacenter_id(data_dir, self.datacenter_id)?;
        }
        if self.changes_set || self.changes_primary {
            for name in [INVITED_CERTIFICATE_FILE, HTTPS_CERTIFICATE_FILE, "serf/remote.snapshot"] {
                unless_missing(fs::remove_file(data_dir.join(name)))?;
            }
        }
        write_json(&data_dir.join(SECRETS_FILE), &self.stored)?;
        if !self.names_primary {
            write_json(&data_dir.join(REMOVED_FILE), &self.removed_servers)?;
            write_json(&data_dir.join(SERVERS_FILE), &[self.server])?;
        }
        tracing::info!(server = %self.server, "following the servers from `lictor rejoin`");
        atomic_file::remove(&data_dir.join(REJOIN_FILE))?;
        atomic_file::sync_directory(data_dir)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_of_the_format_is_read_whole() {
        let sample = fs::read_to_string("../../tests/formats/v10/rejoin.json").unwrap();
        let order: Order = serde_json::from_str(&sample).unwrap();
        let expected: serde_json::Value = serde_json::from_str(&sample).unwrap();
        assert_eq!(serde_json::to_value(&order).unwrap(), expected);
    }
}
