//! What `lictor remove` and `lictor rotate` learn from the leader of a datacenter.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    context::Context,
    decide::progress::{Goal, awaited_datacenters, awaited_hosts, old_hosts},
};
use lictor_catalog::{ANONYMOUS, Catalog, KeyChange, RotationStep, Text, fold_key};
use lictor_cluster::now;
use lictor_io::mutex::lock;

/// The body of `/v1/acl/secrets`. It has no secret.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Overview {
    /// Whether the servers are from `lictor init`. Otherwise, only the lists of tokens and auth methods are set.
    pub invited: bool,
    /// Whether the hosts get the gossip keys from the servers.
    pub managed: bool,
    /// Whether a removal has not changed the gossip key yet.
    pub key_change_due: bool,
    /// Whether only the removals of ephemeral hosts have not changed it yet.
    pub key_change_waits: bool,
    /// Number of the latest rotation.
    pub rotation: u64,
    pub step: RotationStep,
    /// Index of the catalog.
    pub index: u64,
    /// The certificate of the authority that signs, as PEM.
    pub authority: Text,
    /// Whether `lictor cert` has created its root.
    pub has_services_root: bool,
    /// The hosts of all datacenters that have not registered a key.
    pub old_hosts: Vec<String>,
    /// The living hosts of this datacenter that have not completed the last change.
    pub awaited_hosts: Vec<Text>,
    /// The other datacenters that have not completed it, and have a living server.
    pub awaited_datacenters: Vec<Text>,
    /// The other datacenters that have not completed it, and have no living server.
    pub silent_datacenters: Vec<Text>,
    pub tokens: Vec<ListedToken>,
    /// The auth methods that a rotation ends.
    pub auth_methods: Vec<Text>,
    /// The file of the leader's newest backup, if that is from after the rotation. It is empty if the leader makes no backups.
    pub backup: Option<String>,
}

/// A token that does not belong to a host.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedToken {
    #[serde(rename = "AccessorID")]
    pub accessor: Uuid,
    pub description: Text,
    /// Whether a rotation ends it.
    pub ends: bool,
}

/// Returns the hosts of this datacenter for which the leader waits.
pub(crate) fn awaited(context: &Context, catalog: &Catalog, goal: Goal) -> Vec<Text> {
    let members = context.cluster.members().borrow().clone();
    let candidates = if goal.concerns_clients() { &members } else { &context.cluster.server_view().get() };
    let mut hosts = awaited_hosts(catalog, context.datacenter(), candidates, goal);
    if let Some(credentials) = &context.credentials {
        hosts.retain(|name| lock(&credentials.completed).get(&fold_key(name)) != Some(&goal.number));
        lock(&credentials.patience).skip_late(&mut hosts, &members, goal, now());
    }
    hosts
}

impl Overview {
    pub fn new(context: &Context, catalog: &Catalog) -> Overview {
        let Some(credentials) = &context.credentials else { return Overview::default() };
        let stored = credentials.stored();
        let hosts = |goal| awaited(context, catalog, goal);
        let mut overview = Overview { invited: true, index: catalog.index(), ..Overview::default() };
        let Some(authority) = catalog.agents_authority().filter(|_| context.has_authority()) else {
            overview.awaited_hosts =
                stored.secrets.as_ref().map(|secrets| hosts(secrets.into())).unwrap_or_default();
            return overview;
        };
        let (shared, goal) = (&authority.shared, Goal::from(&authority.shared));
        let servers = context.wan_members();
        let others = context
            .is_in_primary()
            .then(|| awaited_datacenters(catalog, context.datacenter(), &servers, goal));
        for (name, is_alive) in others.unwrap_or_default() {
            if is_alive { &mut overview.awaited_datacenters } else { &mut overview.silent_datacenters }
                .push(name);
        }
        Overview {
            managed: shared.are_managed(),
            key_change_due: shared.key_change == KeyChange::Now,
            key_change_waits: shared.key_change == KeyChange::Daily,
            rotation: shared.rotation.number,
            step: shared.rotation.step,
            authority: authority.certificate.clone(),
            has_services_root: authority.services.is_some(),
            old_hosts: old_hosts(catalog),
            awaited_hosts: hosts(goal),
            ..overview
        }
    }

    /// Adds the tokens and auth methods. With `only_local`, it leaves out the copies from the primary datacenter.
    pub fn list_tokens(&mut self, catalog: &Catalog, only_local: bool) {
        let ending = BTreeSet::from_iter(catalog.privileged_tokens().iter().map(|token| token.accessor));
        let own = catalog
            .tokens()
            .filter(|it| it.host.is_none() && it.accessor != ANONYMOUS && (it.is_local || !only_local));
        self.tokens = Vec::from_iter(own.map(|token| ListedToken {
            accessor: token.accessor,
            description: token.description.clone(),
            ends: ending.contains(&token.accessor),
        }));
        self.auth_methods = catalog.privileged_auth_methods().into_iter().collect();
    }

    /// Returns the names of the hosts and datacenters for which the next step waits.
    pub fn obstacles(&self) -> Vec<String> {
        // Hosts without a key keep all others from completing anything.
        if !self.old_hosts.is_empty() {
            return self.old_hosts.clone();
        }
        let datacenters = self.awaited_datacenters.iter().chain(&self.silent_datacenters);
        let hosts = self.awaited_hosts.iter().map(ToString::to_string);
        hosts.chain(datacenters.map(|name| format!("the datacenter {name}"))).collect()
    }
}
