//! Decides which members count for the leader of a datacenter whose servers were invited. Every host with the gossip key
//! can announce any name and any role, so the leader compares them with the tokens of the hosts.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use tokio::sync::watch;

use super::{Server, doubtful_members::DoubtfulMembers, reports::shorten};
use crate::{
    node::agent_node::{is_claimed_by, is_of_agent},
    now,
    problems::Code,
};
use lictor_catalog::{Catalog, Key, Subscribe, Table, Topic, changes_of};
use lictor_gossip::{Member, Members, Status};
use lictor_io::{
    driver::Driver,
    mutex::lock,
    pace::{QUICK, SLOW},
    supervisor::Cause,
};
use lictor_rpc::Problem;

impl Server {
    /// Follows the invited hosts that are absent. Never returns.
    pub(super) async fn follow_absences(self: Arc<Self>) {
        let driver = Driver::new(&self.supervisor, "looking for absent hosts").every(SLOW);
        let follow = async move || {
            let members = self.members.borrow().clone();
            let mut absences = lock(&self.absences);
            absences.follow(&self.raft.catalog(), &self.identity.datacenter, &members, now());
            // Without a leader, no host reaches one.
            if self.raft.leader().is_none() {
                absences.forget_cut_off();
            }
        };
        driver.run(follow).await
    }

    /// Returns a problem or a note for the first hosts that have been absent for too long.
    pub(crate) fn absent_hosts(&self) -> Vec<Problem> {
        let members = self.members.borrow().clone();
        shorten(&lock(&self.absences).problems(
            &self.raft.catalog(),
            &self.identity.datacenter,
            &members,
            now(),
        ))
    }

    /// Publishes the members that count. Never returns.
    pub(super) async fn follow_invited_members(self: Arc<Self>, counted: watch::Sender<Members>) {
        let driver = Driver::new(&self.supervisor, "counting the invited members")
            .on(changes_of(&self.raft, vec![Table::AclTokens.topic(), Topic::Nodes]))
            .on_change(self.members.clone())
            .on_change(self.raft.leadership());
        let job = self.supervisor.job(Code::MemberNotInvited);
        let mut before = Members::default();
        let mut doubtful = DoubtfulMembers::default();
        let count = async move || {
            let current = self.members.borrow().clone();
            self.note_contacts(&std::mem::replace(&mut before, current.clone()), &current);
            let (all, parts) = self.counted_members(current, &mut doubtful);
            job.set(parts);
            counted.send_if_modified(|counted| std::mem::replace(counted, all) != *counted);
        };
        driver.resting(QUICK).run(count).await
    }

    /// Returns the members that count. On the leader, it also returns the ignored living members, for `lictor status`.
    pub(super) fn counted_members(
        &self,
        mut all: Members,
        doubtful: &mut DoubtfulMembers,
    ) -> (Members, BTreeMap<String, Cause>) {
        let (is_fresh, mut parts) = (self.raft.fresh().load(Ordering::Acquire), BTreeMap::new());
        for (key, is_removed) in self.ignored_members(&all, &self.raft.catalog(), doubtful) {
            let Some(member) = all.remove(&key) else { continue };
            if member.status.is_present() && self.raft.is_leader() {
                let node = member.name.to_string();
                parts.insert(node.clone(), Cause { node, ..Cause::new(&member.name) });
            }
            // A member that has left loses its node and its vote at once. An outdated catalog must not cause that.
            if is_removed && is_fresh {
                all.insert(key, Member { status: Status::Left, ..Member::clone(&member) }.into());
            }
        }
        (all, parts)
    }

    /// Returns the members that the leader ignores, each with whether it is a removed host whose node must go.
    /// A client agent without an invitation counts once it has registered its node, for which it needs a token.
    fn ignored_members(
        &self,
        members: &Members,
        catalog: &Catalog,
        doubtful: &mut DoubtfulMembers,
    ) -> Vec<(Key, bool)> {
        let datacenter = &self.identity.datacenter;
        let doubtful =
            doubtful.follow(members, catalog, datacenter).iter().filter_map(|key| members.get_key_value(key));
        let others = doubtful.filter(|(_, member)| member.name != self.identity.node_name);
        let ignored = others.filter_map(|(key, member)| {
            let (node, id) = (catalog.node(key), member.tag("id").and_then(|id| id.parse().ok()));
            let is_registered = || node.is_some_and(|node| is_claimed_by(node, id, member.address.ip()));
            let (is_ignored, is_removed) =
                match catalog.host_tokens(datacenter, key).find_map(|it| it.host.as_ref()) {
                    Some(host) => (member.is_server() && !host.is_server, false),
                    None => (
                        member.is_server() || !is_registered(),
                        catalog.removed_host_tokens(datacenter, key).next().is_some()
                            && node.is_none_or(|node| is_of_agent(node)),
                    ),
                };
            (is_ignored || is_removed).then(|| (key.clone(), is_removed))
        });
        ignored.collect()
    }
}
