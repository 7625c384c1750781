//! Decides whether this host believes a server. It does no I/O. `src/admission/README.md` explains the rules.
//!
//! TLS has checked before, with the same [`Stored`] state, that the server has a valid certificate or a known key.

use std::{collections::BTreeMap, net::SocketAddr};

use uuid::Uuid;

use super::stored::{Stored, authorities};
use lictor_gossip::Kind;
use lictor_rpc::{HostSecrets, HostStatus, NoSecrets, SecretsResponse};

/// What this host knows about a server, apart from its response.
#[derive(Default)]
pub struct Evidence {
    /// Its address, and the pool that this agent shares with it. `None` for the catalog of this agent.
    pub from: Option<(SocketAddr, Kind)>,
    /// The ID of its key, and the accessor ID in its certificate.
    pub key: Option<Uuid>,
    pub accessor: Option<Uuid>,
    /// Whether it is a living server in the gossip pool of this datacenter.
    pub is_member: bool,
    /// Whether it has another datacenter ID than this agent.
    pub is_foreign: bool,
    /// Whether an operator has recently directed this agent to the primary datacenter instead.
    pub is_overruled: bool,
    /// Whether this agent has its address only from a call or from a neighbour, which prove nothing.
    pub has_unverified_address: bool,
}

pub struct Answer {
    pub server: Evidence,
    pub status: HostStatus,
}

/// The part of an answer that is to be believed.
#[derive(Clone, Copy)]
pub enum Claim<'a> {
    Validity,
    RemovedServers,
    /// The secrets, which compete with those in all answers to the same request.
    Secrets(&'a [Answer]),
}

/// Why a server is not believed.
#[derive(Clone, Debug, PartialEq)]
pub enum Doubt {
    Removed,
    OtherDatacenter,
    NotMember,
    Overruled,
    /// The address came from a call or a neighbour, and no TLS handshake with it has succeeded.
    Stranger,
    /// Root has moved this host away from that set of servers.
    Abandoned,
    /// Restored servers have seen the original ones, and this host does not follow them yet.
    OnHold,
    NoSecrets(NoSecrets),
    /// A leader has the secrets from before a rotation that this host has seen.
    BeforeRotation,
    /// A follower has older secrets than this host.
    Lags,
    /// A server with an unknown key offers an unknown authority.
    OtherAuthority,
    /// The primary datacenter has answered, and this server has only what the host has.
    NoNews,
    // Another server is better in one of the comparisons of `RANKING`.
    UnknownKey,
    Foreign,
    Outvoted,
    Older,
}

/// The comparisons between servers. The first one in which they differ decides.
const RANKING: [Doubt; 4] = [Doubt::UnknownKey, Doubt::Foreign, Doubt::Outvoted, Doubt::Older];

/// Decides whether this host believes a part of an answer.
pub fn believe(stored: &Stored, answer: &Answer, claim: Claim) -> Result<(), Doubt> {
    let all = match claim {
        _ if answer.is_removed(stored) => return Err(Doubt::Removed),
        _ if answer.server.has_unverified_address && answer.server.key.is_none() => {
            return Err(Doubt::Stranger);
        }
        Claim::Validity if answer.is_from(Kind::Wan) => return Err(Doubt::OtherDatacenter),
        // A stolen server could list all others as removed, for good. After its own removal, it is no longer a member.
        Claim::RemovedServers if !answer.server.is_member => return Err(Doubt::NotMember),
        Claim::RemovedServers if answer.server.is_foreign => return Err(Doubt::Foreign),
        Claim::Validity | Claim::RemovedServers => return Ok(()),
        Claim::Secrets(all) => all,
    };
    let secrets = answer.acceptable_secrets(stored)?;
    let others = all.iter().filter(|other| !other.is_removed(stored));
    let others =
        Vec::from_iter(others.filter_map(|other| Some((other, other.acceptable_secrets(stored).ok()?))));

    // All servers of the primary datacenter may be new, and the neighbours of this one know nothing about that.
    let has_primary = others.iter().any(|(other, _)| other.is_from(Kind::Wan));
    let competes = |other: &Answer| !(has_primary && other.is_no_news(stored));
    if !competes(answer) {
        return Err(Doubt::NoNews);
    }

    // A removed server may still run, and neither it nor this host may know of its removal. So each known key votes for the
    // servers that it lists, once, however many addresses it has.
    let voters = others.iter().filter(|(other, _)| stored.secrets.is_none() || other.is_known(stored));
    let lists = BTreeMap::from_iter(voters.map(|(other, secrets)| (other.server.key, &secrets.server_keys)));
    let rank = |&(other, secrets): &(&Answer, &HostSecrets)| {
        let votes = lists.values().filter(|list| other.server.key.is_none_or(|key| list.contains(&key)));
        [
            other.is_known(stored).into(),
            (!other.server.is_foreign).into(),
            votes.count() as u64,
            secrets.number,
        ]
    };
    let own = rank(&(answer, secrets));
    let best = others.iter().filter(|(other, _)| competes(other)).map(rank).fold(own, Ord::max);
    (0..RANKING.len()).find(|&part| own[part] != best[part]).map_or(Ok(()), |part| Err(RANKING[part].clone()))
}

impl Answer {
    pub fn is_from(&self, pool: Kind) -> bool {
        self.server.from.is_some_and(|(_, kind)| kind == pool)
    }

    /// Returns whether the secrets of this host list the key of the server.
    pub fn is_known(&self, stored: &Stored) -> bool {
        self.server.key.is_none_or(|key| stored.fetched().is_some_and(|own| own.server_keys.contains(&key)))
    }

    /// Returns whether a server of this datacenter has only what this host has.
    pub fn is_no_news(&self, stored: &Stored) -> bool {
        let both = stored.fetched().zip(self.status.secrets.as_ref().ok());
        self.is_from(Kind::Lan) && both.is_some_and(|(own, offer)| own.number == offer.secrets.number)
    }

    fn is_removed(&self, stored: &Stored) -> bool {
        self.server.accessor.is_some_and(|accessor| stored.removed_servers.contains(&accessor))
    }

    /// Returns the secrets if they could replace those of this host, whatever other servers say.
    fn acceptable_secrets(&self, stored: &Stored) -> Result<&HostSecrets, Doubt> {
        let offer = self.status.secrets.as_ref().map_err(|reason| Doubt::NoSecrets(reason.clone()))?;
        let SecretsResponse { secrets, is_from_leader, .. } = offer;
        let has_new_authority =
            |own| authorities(secrets).any(|new| authorities(own).all(|known| known != new));
        match stored.fetched() {
            _ if self.server.is_overruled => Err(Doubt::Overruled),
            _ if stored.has_abandoned(offer.datacenter_id) || stored.has_abandoned(secrets.primary_id) => {
                Err(Doubt::Abandoned)
            }
            _ if offer.is_on_hold && self.server.is_foreign => Err(Doubt::OnHold),
            Some(own) if secrets.rotation.number < own.rotation.number => {
                Err(if *is_from_leader { Doubt::BeforeRotation } else { Doubt::Lags })
            }
            // A deposed primary datacenter may not know of the move yet.
            Some(own) if self.is_from(Kind::Wan) && secrets.role < own.role => Err(Doubt::Lags),
            // Only a restore into new servers lowers the number.
            Some(own) if secrets.number < own.number && !is_from_leader => Err(Doubt::Lags),
            Some(own) if !self.is_known(stored) && has_new_authority(own) => Err(Doubt::OtherAuthority),
            _ => Ok(secrets),
        }
    }
}

#[cfg(test)]
mod tests;
