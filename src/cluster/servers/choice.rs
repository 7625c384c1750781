//! Decides to which datacenter ID a client agent belongs, if its gossip pool has servers with several. It does no I/O.
//!
//! Servers that create a datacenter give it a random ID, and announce it in a tag. Another ID means another catalog:
//! either all servers were replaced, or two pools were connected by mistake.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use lictor_gossip::{DATACENTER_ID, Member, Members, Status};

/// What an agent stores about its datacenter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Affiliation {
    /// `None` until the agent has found a server with data.
    pub id: Option<Uuid>,
    /// The ID of servers that have run beside the own ones. So they are no replacement for them.
    pub foreign_id: Option<Uuid>,
}

/// The choice of one client agent.
pub struct ServerChoice {
    pub affiliation: Affiliation,
    started: Instant,
    /// Another ID, and the time since which its servers and the own ones have been alive together.
    together: Option<(Uuid, Instant)>,
}

/// Time after which servers with another ID count as foreign, if they and the own servers are alive. It is longer than
/// gossip needs to detect that replaced servers have failed.
const FOREIGN_AFTER: Duration = Duration::from_secs(30);
/// Time after the start in which an agent waits for its own servers, if it finds only others.
const START_WAIT: Duration = Duration::from_secs(3);

impl ServerChoice {
    pub fn new(affiliation: Affiliation, now: Instant) -> ServerChoice {
        ServerChoice { affiliation, started: now, together: None }
    }

    /// Processes the current members. Returns the time at which it must be called again if they do not change.
    pub fn update(&mut self, members: &Members, now: Instant) -> Option<Instant> {
        let Affiliation { id: own, foreign_id } = self.affiliation;
        let servers: Vec<&Member> = members.values().filter(|it| it.is_server()).map(|it| &**it).collect();
        let mut others = BTreeMap::<Uuid, usize>::new();
        for id in servers.iter().filter(|it| it.status == Status::Alive).filter_map(|it| announced_id(it)) {
            if Some(id) != own {
                *others.entry(id).or_default() += 1;
            }
        }
        let preference = |(id, count): &(Uuid, usize)| (Some(*id) != foreign_id, *count);
        let together = self.together.take();
        let (other, _) = others.into_iter().max_by_key(preference)?;
        // A server without data has no tag.
        let is_own =
            |it: &&&Member| own.is_some() && (announced_id(it) == own || it.tag(DATACENTER_ID).is_none());
        let has_own = |status| servers.iter().filter(is_own).any(|it| it.status == status);
        if has_own(Status::Alive) {
            let since = together.filter(|(id, _)| *id == other).map_or(now, |(_, since)| since);
            self.together = Some((other, since));
            if now < since + FOREIGN_AFTER {
                return Some(since + FOREIGN_AFTER);
            }
            self.affiliation.foreign_id = Some(other);
            return None;
        }
        let is_foreign = foreign_id == Some(other);
        if is_foreign && has_own(Status::Failed) {
            return None;
        }
        let waits_until = self.started + if is_foreign { FOREIGN_AFTER } else { START_WAIT };
        if own.is_some() && now < waits_until {
            return Some(waits_until);
        }
        self.affiliation = Affiliation { id: Some(other), foreign_id: foreign_id.filter(|_| !is_foreign) };
        self.update(members, now)
    }
}

/// Returns the ID of a server's datacenter. `None` if it has no data yet.
pub fn announced_id(member: &Member) -> Option<Uuid> {
    member.tag(DATACENTER_ID).filter(|_| member.is_server())?.parse().ok()
}

/// Returns whether a member is a server with another datacenter ID than `own`.
pub fn is_foreign(member: &Member, own: Option<Uuid>) -> bool {
    own.zip(announced_id(member)).is_some_and(|(own, other)| own != other)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// Parses servers such as `1 2:failed old`. A number is a datacenter ID, `new` has no data, and `old` has no tag.
    fn members(text: &str) -> Members {
        let member = |(at, word): (usize, &str)| {
            let (id, status) = match word.split_once(':') {
                Some((id, "failed")) => (id, Status::Failed),
                Some((id, _)) => (id, Status::Left),
                None => (word, Status::Alive),
            };
            let tag = id.parse().map(|id| Uuid::from_u128(id).to_string()).unwrap_or_default();
            let tags = [("role".into(), "consul".into())].into_iter();
            let tags = tags.chain((id != "old").then(|| (DATACENTER_ID.into(), tag.into())));
            let (name, address) = (format!("s{at}"), ([10, 0, 0, 1], 8301).into());
            let tags = Arc::new(tags.collect());
            let member = Member { name: name.as_str().into(), address, status, tags, generation: 1 };
            (lictor_catalog::Key::from(name.as_str()), Arc::new(member))
        };
        text.split_whitespace().enumerate().map(member).collect()
    }

    /// Each step has the seconds that pass, the servers or a restart, and the expected ID afterwards.
    fn check(title: &str, steps: &[(u64, &str, u128)]) {
        let mut now = crate::now();
        let mut choice = ServerChoice::new(Affiliation::default(), now);
        for (secs, servers, expected) in steps {
            if *servers == "restart" {
                choice = ServerChoice::new(choice.affiliation, now);
                continue;
            }
            let (members, end) = (members(servers), now + Duration::from_secs(*secs));
            while let Some(next) = choice.update(&members, now).filter(|next| *next <= end) {
                now = next;
            }
            now = end;
            assert_eq!(choice.affiliation.id.map_or(0, |id| id.as_u128()), *expected, "{title}: {servers}");
        }
    }

    #[test]
    fn client_agent_stays_with_its_servers_while_one_lives() {
        check("a new agent follows most servers", &[(9, "new old", 0), (0, "1 2 1", 1)]);
        check("a minority", &[(9, "1", 1), (999, "1 2 2 2", 1)]);
        check("a server without data", &[(9, "1", 1), (999, "old 2", 1)]);
        check("a restart", &[(9, "1 2 1", 1), (0, "restart", 1), (2, "2", 1), (999, "1 2", 1)]);
    }

    #[test]
    fn client_agent_changes_to_servers_that_replace_its_own() {
        check("the same names", &[(9, "1 1", 1), (1, "1 new", 1), (1, "1 2", 1), (0, "2 2", 2)]);
        check("other names", &[(9, "1", 1), (9, "1 2", 1), (0, "1:failed 2 new", 2), (99, "1 2", 2)]);
        check("a restart", &[(9, "1", 1), (0, "restart", 1), (3, "2", 2)]);
        check("beside foreign ones", &[(9, "1", 1), (30, "1 2 2", 1), (0, "1:failed 2 2 3", 3)]);
    }

    #[test]
    fn foreign_servers_replace_the_own_ones_only_after_these_have_left() {
        let outage = [(9, "1", 1), (30, "1 2", 1), (999, "1:failed 2", 1), (0, "restart", 1), (29, "2", 1)];
        check("an outage", &[&outage[..], &[(999, "1:failed 2", 1), (0, "1:left 2", 2)]].concat());
    }
}
