//! Keeps current which certificates of other agents a server accepts.

use std::{collections::BTreeSet, sync::Arc};

use rustls::pki_types::{CertificateDer, pem::PemObject};
use uuid::Uuid;

use crate::{context::Context, host::HostCredentials, host::certificate::agent_id};
use lictor_catalog::{Catalog, HostIdentity, Subscribe, Table, changes_of};
use lictor_io::{
    mutex::lock,
    net::tls::{InvitedHosts, MeshAgents},
    pace::MODERATE,
};
use lictor_raft::Raft;

/// Makes a server accept the certificates of invited hosts, except those of removed ones.
pub async fn follow_hosts(context: Arc<Context>, raft: Raft) {
    let changes = changes_of(&raft, vec![Table::AgentsAuthority.topic(), Table::AclTokens.topic()]);
    let mut driver = context.driver("refusing removed hosts").on(changes);
    if let Some(credentials) = &context.credentials {
        driver = driver.on_change(credentials.changes());
    }
    let mut published = Default::default();
    let publish = async move || {
        let catalog = raft.catalog();
        let authority = catalog.agents_authority().map(|authority| authority.certificate.clone());
        let stored = context.credentials.as_ref().map(|credentials| credentials.stored()).unwrap_or_default();
        let reinstated = stored.reinstated();
        let current = (authority, catalog.removed_hosts().clone(), reinstated);
        if current != published {
            let (authority, removed, reinstated) = &current;
            let is_refused = |accessor: &Uuid| {
                reinstated.is_empty()
                    || key_of(&catalog, *accessor).is_none_or(|key| !reinstated.contains(&key))
            };
            let hosts =
                InvitedHosts::new(authority.as_deref(), removed.iter().copied().filter(is_refused).collect());
            context.tls.change_automatic(|automatic| automatic.hosts = hosts);
            published = current;
        }
    };
    driver.run(publish).await
}

/// Returns the ID of the key of the host with this accessor ID, even if that host was removed.
pub fn key_of(catalog: &Catalog, accessor: Uuid) -> Option<Uuid> {
    Some(catalog.token(accessor)?.host.as_ref()?.agent.as_ref()?.key)
}

/// Passes the keys of the hosts in the catalog on to TLS and gossip.
pub async fn follow_keys(context: Arc<Context>, credentials: Arc<HostCredentials>, raft: Raft) {
    let changes = changes_of(&raft, vec![Table::AclTokens.topic()]);
    let driver = context.driver("reading the keys of the hosts").on(changes).resting(MODERATE);
    let publish = async move || {
        let catalog = raft.catalog();
        let key = |host: &HostIdentity| Some(host.agent.as_ref()?.key);
        let current: BTreeSet<_> = catalog.all_hosts().filter_map(|(_, host)| key(host)).collect();
        let displaced: BTreeSet<_> = catalog.displaced_hosts().filter_map(|(host, _)| key(host)).collect();
        *lock(&credentials.displaced) = &(&displaced - &current) - &credentials.stored().reinstated();
        context.tls.automatic().known_keys.hosts.store(current.into());
    };
    driver.run(publish).await
}

/// Makes a server accept the client agents of its datacenter that have a certificate from one of the current roots.
pub async fn follow_roots(context: Arc<Context>, raft: Raft) {
    let driver = context.driver("reading the roots").on(changes_of(&raft, vec![Table::CaRoots.topic()]));
    let publish = async move || {
        let agents = raft.catalog().ca_roots().and_then(|roots| {
            let prefix = agent_id(&roots.trust_domain, context.datacenter(), "").to_string();
            let pems = roots.roots.iter().map(|root| root.root_cert.as_bytes());
            MeshAgents::new(prefix, pems.filter_map(|pem| CertificateDer::from_pem_slice(pem).ok()))
        });
        context.tls.change_automatic(|automatic| automatic.agents = agents);
    };
    driver.run(publish).await
}
