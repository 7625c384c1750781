//! Compares the versions of lictor that the agents run, for `lictor status`.
//!
//! Every agent has its version in the gossip tag `lictor`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{member::Member, problem::Problem};
use lictor_catalog::syntax::first_names;
use lictor_cluster::problems::Code;

/// Maximum number of versions that a note names. It counts the others.
const VERSIONS_MAX: usize = 5;
/// Maximum number of agents that a note names for each version. It counts the others.
const NAMES_MAX: usize = 5;
/// The oldest release beside which this program runs. Older agents are a problem.
const OLDEST_SUPPORTED: [u64; 3] = [0, 4, 0];
/// Text that is shown for an agent that reports no version.
const UNKNOWN: &str = "unknown";

/// The versions of the agents, as one agent sees them.
pub struct AgentVersions {
    /// Version of this agent.
    own: String,
    /// The agents of the datacenter.
    local: Vec<Group>,
    /// The servers of other datacenters whose version differs from `own`.
    remote: Vec<Group>,
    /// Whether the access token does not permit reading some agents of the datacenter.
    is_filtered: bool,
}

/// The members of the gossip pool of a datacenter that an access token may read.
#[derive(Default)]
pub struct Pool {
    pub members: Vec<Member>,
    /// Whether the agent has said that it leaves members out. It does not say so to a client without a token.
    pub is_filtered: bool,
}

/// The agents that run one version.
#[derive(Clone)]
struct Group {
    version: String,
    /// Servers come first. The name of a failed agent has a mark.
    names: Vec<String>,
}

/// The number of agents of a datacenter that run one version.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct VersionCount {
    pub version: String,
    pub agents: usize,
}

/// The agents that are known to run the version of this agent.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VersionScope {
    All,
    /// All agents that the token may read. It hides others.
    Visible,
    /// Only this agent, because no member is visible.
    #[default]
    Own,
    /// Some agents run another version.
    Mixed,
}

impl VersionScope {
    /// Returns the text of the line `Version`. The check of an upgrade in `docs/operate/upgrade.md` searches it.
    pub fn summary(self, agent_version: &str, command_version: &str) -> String {
        let agents = match self {
            VersionScope::All => "all agents",
            VersionScope::Visible => "the agents that this token may read",
            VersionScope::Own => "this agent",
            VersionScope::Mixed => "this agent, but versions are mixed",
        };
        let summary = format!("lictor {agent_version} on {agents}");
        if command_version == agent_version {
            summary
        } else {
            format!("{summary}; this command is {command_version}")
        }
    }
}

impl AgentVersions {
    /// Compares the members with `own`, the version of an agent in `datacenter`.
    pub fn new(own: Option<String>, datacenter: &str, pool: &Pool, wan_members: &[Member]) -> AgentVersions {
        let local = group_by_version(pool.members.iter().collect());
        // The agent is a member, so its version is also known if all members have the same.
        let own = match (own, &local[..]) {
            (Some(own), _) => own,
            (None, [only]) if !pool.is_filtered => only.version.clone(),
            (None, _) => UNKNOWN.into(),
        };
        let elsewhere = wan_members.iter().filter(|member| member.tag("dc") != datacenter);
        let mut remote = group_by_version(elsewhere.collect());
        remote.retain(|group| differs(&group.version, &own));
        AgentVersions { own, local, remote, is_filtered: pool.is_filtered }
    }

    /// Returns the version of this agent.
    pub fn own(&self) -> &str {
        &self.own
    }

    pub fn scope(&self) -> VersionScope {
        if self.is_mixed() {
            VersionScope::Mixed
        } else if self.local.is_empty() {
            VersionScope::Own
        } else if self.is_filtered {
            VersionScope::Visible
        } else {
            VersionScope::All
        }
    }

    /// Returns a problem if agents here or servers of other datacenters are too old.
    pub fn problem(&self) -> Option<Problem> {
        let is_too_old = |group: &&Group| numbers(&group.version)[..] < OLDEST_SUPPORTED[..];
        let too_old = Vec::from_iter(self.local.iter().chain(&self.remote).filter(is_too_old).cloned());
        let row = Code::AgentsTooOld.row();
        let text = format!("{}: {}; {}", row.summary, describe(&too_old), row.advice);
        (!too_old.is_empty()).then(|| Problem::new(Code::AgentsTooOld, &text))
    }

    /// Returns a note if the agents of the datacenter differ, and one if servers of other datacenters differ from this
    /// agent.
    pub fn notes(&self) -> Vec<Problem> {
        let mut notes = Vec::new();
        if self.is_mixed() {
            let text = format!("{}; agents run {}", Code::MixedVersions.row().advice, describe(&self.local));
            notes.push(Problem::new(Code::MixedVersions, &text));
        }
        if !self.remote.is_empty() {
            let text = format!("servers of other datacenters run {}", describe(&self.remote));
            notes.push(Problem::new(Code::DatacenterVersionsDiffer, &text));
        }
        notes
    }

    /// Returns the number of agents of the datacenter for each version, the oldest version first.
    pub fn counts(&self) -> Vec<VersionCount> {
        let count =
            |group: &Group| VersionCount { version: group.version.clone(), agents: group.names.len() };
        self.local.iter().map(count).collect()
    }

    /// Returns whether the datacenter has several versions. The token may hide this agent from the members.
    fn is_mixed(&self) -> bool {
        self.local.len() > 1 || self.local.iter().any(|group| differs(&group.version, &self.own))
    }
}

/// Returns whether a version is known to differ from that of this agent.
fn differs(version: &str, own: &str) -> bool {
    own != UNKNOWN && version != own
}

/// Groups members by their version, the oldest first. Members that leave or have left do not count. Failed ones do, because
/// they can return without a restart.
fn group_by_version(mut members: Vec<&Member>) -> Vec<Group> {
    members.sort_by_key(|&member| (!member.is_server(), &member.name));
    let mut names_by_version = BTreeMap::<&str, Vec<String>>::new();
    for member in members {
        let name = match member.status() {
            "alive" => member.name.clone(),
            "failed" => format!("{} (failed)", member.name),
            _ => continue,
        };
        let version = Some(member.tag("lictor")).filter(|tag| !tag.is_empty()).unwrap_or(UNKNOWN);
        names_by_version.entry(version).or_default().push(name);
    }
    let groups =
        names_by_version.into_iter().map(|(version, names)| Group { version: version.into(), names });
    let mut groups: Vec<Group> = groups.collect();
    groups.sort_by_key(|group| numbers(&group.version));
    groups
}

/// Returns the numbers at the start of a version, so that 0.10.0 sorts after 0.9.0.
fn numbers(version: &str) -> Vec<u64> {
    version.split(['.', '-']).map_while(|part| part.parse().ok()).collect()
}

/// Returns a text such as `0.1.0 on ash, elm; 0.2.0 on oak`.
fn describe(groups: &[Group]) -> String {
    let mut parts = Vec::new();
    for Group { version, names } in groups.iter().take(VERSIONS_MAX) {
        parts.push(format!("{version} on {}", first_names(names, NAMES_MAX)));
    }
    if groups.len() > VERSIONS_MAX {
        parts.push(format!("and {} more", groups.len() - VERSIONS_MAX));
    }
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use lictor_cluster::problems::Severity;

    /// Returns a member from the words `NAME ROLE VERSION STATUS`. The version `-` means a missing tag. A name such
    /// as `oak.dc2` has the datacenter.
    fn member(words: &str) -> Member {
        let [name, role, version, status] = words.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{words}")
        };
        let datacenter = name.split_once('.').map_or("dc1", |(_, datacenter)| datacenter);
        let mut tags = json!({"role": role, "dc": datacenter, "build": "1.16.4:"});
        if version != "-" {
            tags["lictor"] = version.into();
        }
        let status = ["none", "alive", "leaving", "left", "failed"].iter().position(|known| *known == status);
        let member = json!({"Name": name, "Addr": "10.0.0.1", "Port": 8301, "Tags": tags, "Status": status});
        serde_json::from_value(member).unwrap()
    }

    fn members(lines: &[impl AsRef<str>]) -> Vec<Member> {
        lines.iter().map(|words| member(words.as_ref())).collect()
    }

    /// Returns what an agent of 0.2.0 sees in a datacenter with these members.
    fn versions(lines: &[impl AsRef<str>]) -> AgentVersions {
        AgentVersions::new(
            Some("0.2.0".into()),
            "dc1",
            &Pool { members: members(lines), is_filtered: false },
            &[],
        )
    }

    fn summary(versions: &AgentVersions, command_version: &str) -> String {
        versions.scope().summary(versions.own(), command_version)
    }

    fn notes(versions: &AgentVersions) -> Vec<String> {
        versions.notes().into_iter().map(|note| note.text).collect()
    }

    #[test]
    fn equal_versions_cause_no_note() {
        let versions = versions(&["oak consul 0.2.0 alive", "fir node 0.2.0 failed"]);
        assert!(versions.notes().is_empty());
        assert_eq!(summary(&versions, "0.2.0"), "lictor 0.2.0 on all agents");
        assert_eq!(summary(&versions, "0.3.0"), "lictor 0.2.0 on all agents; this command is 0.3.0");
        assert_eq!(json!(versions.counts()), json!([{"Version": "0.2.0", "Agents": 2}]));
    }

    #[test]
    fn agents_before_the_previous_release_are_a_problem() {
        // The members of the datacenter, those of the WAN pool, and the agents that the problem names.
        let cases: [(&[&str], &[&str], Option<&str>); 7] = [
            (&["fir node 0.4.0 alive", "elm node 0.10.0 alive", "yew node 1.0.0-rc1 alive"], &[], None),
            (&["fir node 0.3.0 left"], &["ash.dc2 consul 0.4.1 alive"], None),
            (&["fir node 0.3.0 alive", "elm node 0.4.0 alive"], &[], Some("0.3.0 on fir")),
            (&["fir node 0.3.9 failed"], &[], Some("0.3.9 on fir (failed)")),
            (&["fir node - alive"], &[], Some("unknown on fir")),
            (&[], &["ash.dc2 consul 0.1.0 alive"], Some("0.1.0 on ash.dc2")),
            (
                &["fir node 0.2.0 alive"],
                &["ash.dc2 consul 0.3.0 alive"],
                Some("0.2.0 on fir; 0.3.0 on ash.dc2"),
            ),
        ];
        for (local, remote, named) in cases {
            let pool = Pool { members: members(local), is_filtered: false };
            let problem = AgentVersions::new(Some("0.5.0".into()), "dc1", &pool, &members(remote)).problem();
            assert_eq!(problem.is_some(), named.is_some(), "{local:?} {remote:?}");
            if let Some((problem, named)) = problem.zip(named) {
                assert!(problem.is_fault() && problem.text.contains(&format!(": {named}; ")), "{problem:?}");
            }
        }
    }

    #[test]
    fn note_names_the_oldest_version_and_the_servers_first() {
        let versions = versions(&[
            "yew node 0.10.0 alive",
            "oak consul 0.2.0 alive",
            "ash node 0.1.0 failed",
            "elm consul 0.1.0 alive",
            "fir node - alive",
        ]);
        let groups = "unknown on fir; 0.1.0 on elm, ash (failed); 0.2.0 on oak; 0.10.0 on yew";
        assert_eq!(notes(&versions), [format!("finish the upgrade, servers first; agents run {groups}")]);
        assert_eq!(summary(&versions, "0.2.0"), "lictor 0.2.0 on this agent, but versions are mixed");
    }

    #[test]
    fn note_does_not_change_the_exit_code() {
        let notes = versions(&["oak consul 0.2.0 alive", "fir node 0.1.0 alive"]).notes();
        assert!(matches!(&notes[..], [note] if note.severity == Severity::Note), "{notes:?}");
    }

    #[test]
    fn members_that_leave_do_not_count() {
        let versions =
            versions(&["oak consul 0.2.0 alive", "elm consul 0.1.0 left", "fir node 0.1.0 leaving"]);
        assert!(versions.notes().is_empty());
        assert_eq!(summary(&versions, "0.2.0"), "lictor 0.2.0 on all agents");
    }

    #[test]
    fn note_counts_the_agents_and_versions_beyond_its_limits() {
        let mut lines: Vec<String> =
            (0..1000).map(|number| format!("n{number:03} node 0.1.0 alive")).collect();
        lines.extend((2..8).map(|minor| format!("v{minor} node 0.{minor}.0 alive")));
        let notes = notes(&versions(&lines));
        let end = "run 0.1.0 on n000, n001, n002, n003, n004 and 995 more; \
            0.2.0 on v2; 0.3.0 on v3; 0.4.0 on v4; 0.5.0 on v5; and 2 more";
        assert!(notes[0].ends_with(end), "{notes:?}");
    }

    #[test]
    fn summary_claims_nothing_about_hidden_agents() {
        let filtered = |lines: &[&str]| {
            AgentVersions::new(
                Some("0.2.0".into()),
                "dc1",
                &Pool { members: members(lines), is_filtered: true },
                &[],
            )
        };
        for (lines, agents) in [
            (&[][..], "this agent"),
            (&["fir node 0.2.0 alive"][..], "the agents that this token may read"),
            (&["fir node 0.1.0 alive"][..], "this agent, but versions are mixed"),
        ] {
            assert_eq!(summary(&filtered(lines), "0.2.0"), format!("lictor 0.2.0 on {agents}"));
        }
    }

    #[test]
    fn members_tell_the_version_if_the_agent_does_not() {
        let pool = Pool { members: members(&["oak consul 0.2.0 alive"]), is_filtered: false };
        let wan_members = members(&["ash.dc2 consul 0.2.0 alive"]);
        let versions = AgentVersions::new(None, "dc1", &pool, &wan_members);
        assert!(versions.notes().is_empty());
        assert_eq!(summary(&versions, "0.2.0"), "lictor 0.2.0 on all agents");
    }

    #[test]
    fn servers_of_other_datacenters_have_their_own_note() {
        let pool = Pool { members: members(&["oak consul 0.2.0 alive"]), is_filtered: false };
        let wan_members = members(&[
            "elm.dc1 consul 0.1.0 failed",
            "ash.dc2 consul 0.1.0 alive",
            "fir.dc2 consul 0.2.0 alive",
            "yew.dc3 consul 0.1.0 left",
        ]);
        let versions = AgentVersions::new(Some("0.2.0".into()), "dc1", &pool, &wan_members);
        assert_eq!(notes(&versions), ["servers of other datacenters run 0.1.0 on ash.dc2"]);
        assert_eq!(summary(&versions, "0.2.0"), "lictor 0.2.0 on all agents");
    }
}
