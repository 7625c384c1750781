//! The rules for `lictor status`: it is not green while something has been wrong for 30 s, it names dead servers, and it is
//! green again a minute after the faults have ended.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde_json::Value;

use super::facts::{Facts, Place, Reach};
use crate::{
    exceptions::Exception,
    support::{
        Finished, lictor_path, piped, run,
        security::ROOT,
        system::{Instant, thread},
    },
    world::World,
};

const WRONG_MAX: Duration = Duration::from_secs(30);
const HEALING_MAX: Duration = Duration::from_secs(60);
/// An agent reports a shortage for 45 s, and its former server keeps that report for 25 s. The other servers lag by some seconds.
const KEPT_REPORT_MAX: Duration = Duration::from_secs(76);
/// Shortest time between two runs of the command at one agent.
const STATUS_PAUSE: Duration = Duration::from_secs(2);

/// Follows a wrong result of one agent, apart from its answers for `web`.
#[derive(Default)]
pub struct Observer {
    wrong_since: Option<Instant>,
    /// When the status was last read, and whether it was green.
    status: Option<(Instant, bool)>,
}

impl Observer {
    /// Checks the status of an agent. `wrong_answer` asks the agent, and describes its answer if that is wrong.
    ///
    /// # Errors
    /// If the answer is wrong and the status is green, but the time for that is not over.
    pub fn check(
        &mut self,
        world: &World,
        at: usize,
        wrong_answer: impl Fn() -> Option<String>,
    ) -> Result<(), String> {
        let Some(wrong) = wrong_answer() else {
            *self = Observer::default();
            return Ok(());
        };
        let (since, now) = (*self.wrong_since.get_or_insert_with(Instant::now), Instant::now());
        let text = format!("the status of {} is green, but {wrong}", world.hosts[at].name);
        if self.status.is_none_or(|(read_at, _)| read_at + STATUS_PAUSE < now) {
            let is_green = current_complaints(world, at).is_empty();
            assert!(!is_green || now - since < WRONG_MAX || wrong_answer().is_none(), "for 30 s, {text}");
            self.status = Some((Instant::now(), is_green));
        }
        if self.status.is_some_and(|(_, is_green)| is_green) { Err(text) } else { Ok(()) }
    }
}

/// Waits until the status of each agent is green. The minute begins with this call.
pub fn check_green(world: &mut World) {
    let (healed_at, mut pending) = (Instant::now(), BTreeSet::from_iter(world.all()));
    world.wait("a green status", |world| {
        let is_late = healed_at.elapsed() > HEALING_MAX;
        let mut found: BTreeMap<usize, Vec<String>> = thread::scope(|scope| {
            let read = |at: usize| scope.spawn(move || (at, current_complaints(world, at)));
            let threads: Vec<_> = pending.iter().copied().map(read).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        found.retain(|_, complaints| !complaints.is_empty());
        pending.retain(|at| found.contains_key(at));
        if found.is_empty() {
            return Ok(());
        }
        let is_kept = healed_at.elapsed() <= KEPT_REPORT_MAX
            && found.values().flatten().all(|complaint| is_shortage_of_client(world, complaint));
        assert!(
            !is_late || Exception::ReportAtFormerServer.excuses(is_kept),
            "a minute after the faults, the status of these hosts is not green: {found:#?}"
        );
        thread::park_timeout(STATUS_PAUSE);
        Err(format!("{found:?}"))
    });
}

fn is_shortage_of_client(world: &World, complaint: &str) -> bool {
    let problem: Value = serde_json::from_str(complaint).unwrap_or_default();
    problem["Code"] == "out_of_resources"
        && world.hosts.iter().any(|host| !host.is_server && problem["Node"] == *host.name)
}

/// Checks that a server which has been dead for 30 s is named wherever the leader is reached, and that an agent which
/// refuses a registration is not green. If it cannot save the registration, its status must say that.
pub fn check_lasting_faults(world: &mut World, dead: &[usize]) {
    let (facts, places) = (Facts::of(world), Place::all(world));
    for server in dead.iter().map(|at| &world.hosts[*at]).filter(|host| host.is_server && !host.responds()) {
        let witnesses = facts.agents(&server.datacenter).filter(|at| facts.reach(*at) == Reach::Full);
        if let Some(at) = fastrand::choose_multiple(witnesses, 1).pop() {
            let complaints = current_complaints(world, at).concat();
            assert!(
                complaints.contains(&server.name),
                "the status of {} does not name {}: {complaints}",
                places[at].name,
                server.name
            );
        }
    }
    for at in world.all().into_iter().filter(|at| facts.hosts[*at].responds && facts.hosts[*at].is_disk_full)
    {
        let mut observer = Observer::default();
        world.wait("a registration or a problem", |world| observer.check(world, at, || refusal(world, at)));
        world.wait("a problem that names the refusal", |world| {
            let is_unsaved = refusal(world, at).is_some_and(|error| error.contains("failed to save"));
            let complaints = current_complaints(world, at).concat();
            if is_unsaved && !complaints.contains("refuses registrations") { Err(complaints) } else { Ok(()) }
        });
    }
}

/// Registers a service at an agent, and returns the error.
fn refusal(world: &World, at: usize) -> Option<String> {
    world.api(at).put("/v1/agent/service/register", r#"{"Name": "spare"}"#).err()
}

/// Returns the complaints without hosts that were lost or renamed, because only an operator can know that they will not
/// return.
fn current_complaints(world: &World, at: usize) -> Vec<String> {
    complaints(&Place::all(world)[at], |name| world.hosts.iter().any(|host| host.name == name))
}

fn status(place: &Place) -> Finished {
    let mut command = piped(lictor_path());
    command.args(["status", "-format=json", "-token", ROOT, "-http-addr", &place.api.http().to_string()]);
    run(&mut command)
}

/// Returns why the status of an agent is not green. It leaves out the checks that the clients of the test let fail.
pub fn complaints(place: &Place, is_host: impl Fn(&str) -> bool) -> Vec<String> {
    let output = status(place);
    let Ok(status) = serde_json::from_str::<Value>(&output.stdout) else {
        assert!(!output.is_success(), "{output:?}");
        return vec![output.stderr];
    };
    if output.is_success() {
        return Vec::new();
    }
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default().into_iter();
    let is_host = |it: &Value| it["Node"].as_str().is_some_and(&is_host);
    let is_real = |check: &Value| {
        check["CheckID"] == "serfHealth" || ["job", "solo", "web"].iter().any(|id| check["ServiceID"] == *id)
    };
    let checks = list(&status["Checks"]["Items"]).filter(|it| is_host(it) && is_real(it));
    let servers = list(&status["Servers"]).filter(|it| is_host(it) && it["Alive"] == false);
    let problems = list(&status["Problems"]).filter(|problem| problem["Severity"] != "note");
    let no_leader = (status["Leader"] == "").then(|| "no leader".into());
    problems.chain(servers).chain(checks).map(|it| it.to_string()).chain(no_leader).collect()
}
