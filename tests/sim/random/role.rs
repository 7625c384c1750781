//! An operator moves the primary role during faults, and confirms the older data of a primary datacenter that has gone back.

use fastrand::Rng;

use super::facts::Facts;
use crate::{
    api::Api,
    site::sleep,
    support::{lictor_path, piped, run, security::ROOT, system::say},
    world::{PRIMARY, World},
};

const SUCCESSOR: &str = "dc2";

/// What happens to the primary role while the faults last.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Course {
    #[default]
    Stays,
    /// Planned moves pass it back and forth.
    Alternates,
    /// The datacenters are cut off from each other, and a forced move makes both primary.
    Splits,
}

impl Course {
    /// Returns whether global writes must work through an agent.
    pub fn allows_global_writes(self, facts: &Facts, at: usize) -> bool {
        match self {
            Course::Stays => facts.can_write(at, PRIMARY),
            Course::Alternates => facts.can_write(at, PRIMARY) && facts.can_write(at, SUCCESSOR),
            Course::Splits => facts.can_write(at, &facts.hosts[at].datacenter),
        }
    }
}

/// Planned moves through random agents. A fault may interrupt any of them.
pub struct Moves {
    agents: Vec<Api>,
    /// The datacenters that still have to get the role, with the next one last.
    targets: Vec<&'static str>,
}

impl Moves {
    pub fn new(world: &World) -> Moves {
        Moves {
            agents: world.hosts.iter().map(|host| host.api).collect(),
            targets: vec![SUCCESSOR, PRIMARY, SUCCESSOR],
        }
    }

    pub fn step(&mut self, random: &mut Rng) {
        let agent = self.agents[random.usize(..self.agents.len())];
        self.targets.pop_if(|target| operate(agent, "move", &[target]).is_ok());
    }

    /// Leaves the role in the second datacenter, so that all later checks run with it there.
    pub fn finish(&self, world: &mut World) {
        world.wait("a planned move", |world| operate(world.api(0), "move", &[SUCCESSOR]));
        wait_for_successor(world);
    }
}

/// Cuts the datacenters off from each other, and makes the second one primary.
pub fn force_move(world: &mut World) {
    let agents = world.agents(SUCCESSOR);
    world.cut_off(&agents);
    let agent = world.api(agents[fastrand::usize(..agents.len())]);
    world.wait("a forced move", |_| operate(agent, "move", &["-force", SUCCESSOR]));
}

/// Waits until the first datacenter reports the writes that a forced move has cost it, and dismisses that report.
pub fn accept_lost_writes(world: &mut World) {
    wait_for_successor(world);
    // The report is complete once the datacenter has its first copy.
    sleep(5);
    world.wait("a confirmation", |world| operate(world.api(0), "confirm", &[]));
}

/// Confirms the older data of the primary datacenter if this agent of the secondary one asks for that.
pub fn confirm_if_asked(agent: Api) {
    let problems = agent.get("/v1/operator/problems").unwrap_or_default();
    if problems.to_string().contains("primary_has_older_data") {
        let _is_repeated = operate(agent, "confirm", &[]);
    }
}

fn wait_for_successor(world: &mut World) {
    world.wait("one primary datacenter", |world| {
        world.hosts.iter().try_for_each(|host| match host.api.get("/v1/operator/primary")? {
            role if role["Primary"] == SUCCESSOR => Ok(()),
            role => Err(format!("{} has {role}", host.name)),
        })
    });
}

/// Runs a subcommand of `lictor operator primary` against an agent.
fn operate(agent: Api, subcommand: &str, arguments: &[&str]) -> Result<(), String> {
    let mut command = piped(lictor_path());
    command.args(["operator", "primary", subcommand, "-yes", "-token", ROOT]);
    let finished = run(command.args(["-http-addr", &agent.http().to_string()]).args(arguments));
    say(&format!("{subcommand} {arguments:?} at {agent:?}: {}", finished.text()));
    if finished.is_success() { Ok(()) } else { Err(finished.text()) }
}
