//! Keeps current which certificates of other agents a server accepts.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, pem::PemObject};

use crate::host::certificate::agent_id;
use lictor_catalog::{Subscribe, Table, Text, Watcher};
use lictor_io::net::tls::{InvitedHosts, MeshAgents, Tls};
use lictor_raft::Raft;

/// Makes a server accept the certificates of invited hosts, except those of removed ones.
pub async fn follow_hosts(raft: Raft, tls: Arc<Tls>) {
    let mut watcher = Watcher::new(&raft, vec![Table::AgentsAuthority.topic(), Table::AclTokens.topic()]);
    let mut published = Default::default();
    loop {
        let catalog = raft.catalog();
        let current =
            (catalog.agents_authority().map(|it| it.certificate.clone()), catalog.removed_hosts().clone());
        drop(catalog);
        if current != published {
            let hosts = InvitedHosts::new(current.0.as_deref(), current.1.iter().copied().collect());
            tls.change_automatic(|automatic| automatic.hosts = hosts);
            published = current;
        }
        watcher.changed().await;
    }
}

/// Makes a server accept the client agents of its datacenter that have a certificate from one of the current roots.
pub async fn follow_roots(raft: Raft, datacenter: Text, tls: Arc<Tls>) {
    let mut watcher = Watcher::new(&raft, vec![Table::CaRoots.topic()]);
    loop {
        let agents = raft.catalog().ca_roots().and_then(|roots| {
            let prefix = agent_id(&roots.trust_domain, &datacenter, "").to_string();
            let pems = roots.roots.iter().map(|root| root.root_cert.as_bytes());
            MeshAgents::new(prefix, pems.filter_map(|pem| CertificateDer::from_pem_slice(pem).ok()))
        });
        tls.change_automatic(|automatic| automatic.agents = agents);
        watcher.changed().await;
    }
}
