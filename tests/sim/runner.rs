//! Runs each scenario with each seed in a process of its own, so that no state passes from one run to the next.
//!
//! It takes the filters and the flags `--exact`, `--skip`, `--list` and `--nocapture` of the standard harness.
//! `LICTOR_SEEDS` is a seed or a range such as `100..140`, which replaces the seeds of all selected scenarios.
//! `LICTOR_SEEDS=gate` runs only every third seed of the random faults, and `LICTOR_SEEDS=rest` runs what that leaves out.
//! `--explore 10m` runs new seeds for that time.

use std::{
    collections::BTreeMap,
    env, fs,
    ops::Range,
    panic,
    path::{Path, PathBuf},
    process::{self, Command, ExitCode},
    sync::Mutex,
    thread,
    time::Duration,
};

use nix::{
    sched::{CpuSet, sched_getaffinity, sched_setaffinity},
    sys::{
        resource::{Resource, UsageWho, getrusage, setrlimit},
        time::TimeValLike,
    },
    unistd::Pid,
};

use crate::{exceptions::Counts, explore::Exploration, simulator};
use lictor_catalog::syntax::parse_duration;

/// A function that a test runs in the simulator.
#[derive(Clone)]
pub struct Scenario {
    /// Its path, which begins with the name of the crate.
    pub path: &'static str,
    pub run: fn(),
    /// The seeds of `cargo second-tier`.
    pub seeds: Range<u64>,
}

/// The runs of `.ci/run`, or those that only `.ci/full` has.
#[derive(Clone, Copy, PartialEq)]
enum Part {
    Gate,
    Rest,
}

/// Declares the scenarios of a file. Each runs with the seed 0, unless a range follows: `name: 0..10`.
macro_rules! scenarios {
    ($($name:ident $(: $seeds:expr)?),+ $(,)?) => {
        pub const SCENARIOS: &[$crate::runner::Scenario] = &[$($crate::runner::Scenario {
            path: concat!(module_path!(), "::", stringify!($name)),
            run: $name,
            seeds: scenarios!(@seeds $($seeds)?),
        }),+];
    };
    (@seeds) => { 0..1 };
    (@seeds $seeds:expr) => { $seeds };
}

/// The argument with which this program runs one seed itself.
const CHILD: &str = "--run-seed";
/// The seconds of CPU time after which a run is killed, because it hangs.
const CPU_SECS_MAX: u64 = 600;
/// The number of lines that are shown from the end of a story, and the length of each.
const STORY_LINES_MAX: usize = 40;
const LINE_CHARS_MAX: usize = 600;

impl Scenario {
    pub fn name(&self) -> &'static str {
        self.path.split_once("::").unwrap().1
    }

    /// Returns `false` for the tests of the judges, whose seeds are the numbers of their cases.
    fn takes_any_seed(&self) -> bool {
        !self.name().starts_with("random::rejections::")
    }

    fn part_of(&self, seed: u64) -> Part {
        let is_random = self.name().starts_with("random::") && self.takes_any_seed();
        if is_random && !seed.is_multiple_of(3) { Part::Rest } else { Part::Gate }
    }
}

pub fn main(scenarios: &[Scenario]) -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let [flag, name, seed, job] = &arguments[..]
        && flag == CHILD
    {
        let scenario = scenarios.iter().find(|scenario| scenario.name() == name).unwrap();
        run_here(scenario, seed.parse().unwrap(), job.parse().unwrap());
        return ExitCode::SUCCESS;
    }
    let options = Options::parse(&arguments);
    let selected = scenarios.iter().filter(|scenario| options.selects(scenario));
    if let Some(time) = options.exploration {
        let (random, others) = selected
            .filter(|scenario| scenario.takes_any_seed())
            .partition(|scenario| scenario.name().starts_with("random::"));
        let first_seed = options.seeds.as_ref().map(|seeds| seeds.start);
        return run_all(Exploration::start([random, others], time, first_seed), options.shows_story);
    }
    let mut runs = Vec::from_iter(
        selected.flat_map(|scenario| options.seeds_of(scenario).map(move |seed| (scenario, seed))),
    );
    runs.retain(|(scenario, seed)| options.part.is_none_or(|part| part == scenario.part_of(*seed)));
    if options.only_lists {
        runs.iter().for_each(|(scenario, seed)| println!("{} (seed {seed}): test", scenario.name()));
        return ExitCode::SUCCESS;
    }
    println!("\nrunning {} tests", runs.len());
    run_all(runs.into_iter(), options.shows_story)
}

/// What the arguments and the environment ask for.
#[derive(Default)]
struct Options {
    filters: Vec<String>,
    skipped: Vec<String>,
    is_exact: bool,
    only_ignored: bool,
    only_lists: bool,
    shows_story: bool,
    seeds: Option<Range<u64>>,
    part: Option<Part>,
    exploration: Option<Duration>,
}

impl Options {
    fn parse(arguments: &[String]) -> Options {
        let mut options = Options::default();
        let mut words = arguments.iter().cloned();
        while let Some(word) = words.next() {
            match word.as_str() {
                "--ignored" => options.only_ignored = true,
                "--exact" => options.is_exact = true,
                "--list" => options.only_lists = true,
                "--nocapture" => options.shows_story = true,
                "--skip" => options.skipped.extend(words.next()),
                "--explore" => options.exploration = Some(parse_time(&words.next().unwrap_or_default())),
                "--test-threads" | "--color" | "--format" | "-Z" => drop(words.next()),
                _ if word.starts_with('-') => {}
                _ => options.filters.push(word),
            }
        }
        let number = |text: &str| {
            text.parse::<u64>()
                .unwrap_or_else(|_| panic!("LICTOR_SEEDS has {text:?}, expected 7, 0..100, gate or rest"))
        };
        match env::var("LICTOR_SEEDS").as_deref() {
            Err(_) => {}
            Ok("gate") => options.part = Some(Part::Gate),
            Ok("rest") => options.part = Some(Part::Rest),
            Ok(text) => match text.split_once("..") {
                Some((start, end)) => options.seeds = Some(number(start)..number(end)),
                None => options.seeds = Some(number(text)..number(text) + 1),
            },
        }
        options
    }

    fn selects(&self, scenario: &Scenario) -> bool {
        let matches = |filter: &String| {
            if self.is_exact { scenario.name() == filter } else { scenario.name().contains(filter) }
        };
        let is_named = self.filters.is_empty() || self.filters.iter().any(matches);
        is_named && !self.only_ignored && !self.skipped.iter().any(matches)
    }

    fn seeds_of(&self, scenario: &Scenario) -> Range<u64> {
        let requested = self.seeds.clone().filter(|_| self.is_exact || scenario.takes_any_seed());
        requested.unwrap_or(scenario.seeds.clone())
    }
}

fn parse_time(text: &str) -> Duration {
    let nanos = parse_duration(text).ok().and_then(|time| u64::try_from(time.nanos).ok());
    Duration::from_nanos(
        nanos.unwrap_or_else(|| panic!("--explore has {text:?}, expected a time such as 10m")),
    )
}

/// The results of all runs.
#[derive(Default)]
struct Summary {
    passed: usize,
    /// The message and the command of each failed run, by its judge: the place in the source that has rejected it.
    failures: BTreeMap<String, Vec<String>>,
    excused: Counts,
}

/// Runs seeds on all cores, and prints their summary.
fn run_all<'a>(runs: impl Iterator<Item = (&'a Scenario, u64)> + Send, shows_story: bool) -> ExitCode {
    let runs = Mutex::new(runs);
    let summary = Mutex::new(Summary::default());
    let work = |job: usize| {
        while let Some((scenario, seed)) = { runs.lock().unwrap().next() } {
            run_and_report(scenario, seed, job, shows_story, &summary);
        }
    };
    let jobs = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| (0..jobs).for_each(|job| drop(scope.spawn(move || work(job)))));

    let Summary { passed, failures, excused } = summary.into_inner().unwrap();
    excused.print();
    for (judge, runs) in &failures {
        println!("\n{} rejected by {judge}\n{}", runs.len(), runs.join("\n"));
    }
    let failed: usize = failures.values().map(Vec::len).sum();
    let result = if failed == 0 { "ok" } else { "FAILED" };
    println!("\ntest result: {result}. {passed} passed; {failed} failed\n");
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs a seed, and prints its result. For a failure, it also prints the end of its story.
fn run_and_report(scenario: &Scenario, seed: u64, job: usize, shows_story: bool, summary: &Mutex<Summary>) {
    let name = scenario.name();
    let folder = env::temp_dir().join(format!(
        "lictor-sim-{}-{}-{seed}",
        process::id(),
        name.rsplit(':').next().unwrap()
    ));
    let output = child(name, seed, job, &folder).output().unwrap();
    let story = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let lines: Vec<String> = story.lines().map(|line| line.chars().take(LINE_CHARS_MAX).collect()).collect();
    let mut summary = summary.lock().unwrap();
    if output.status.success() {
        summary.passed += 1;
        summary.excused.add_saved(&folder);
        let story =
            if shows_story { format!("{story}The log is {}/log\n", folder.display()) } else { String::new() };
        println!("{story}test {name} (seed {seed}) ... ok {}", lines.last().unwrap());
        if !shows_story {
            fs::remove_dir_all(folder).unwrap();
        }
        return;
    }
    let panic_at = lines.iter().position(|line| line.contains(" panicked at ")).unwrap_or(lines.len());
    let end = &lines[panic_at.saturating_sub(STORY_LINES_MAX / 2)..];
    let command = format!("LICTOR_SEEDS={seed} cargo second-tier -- --exact {name}");
    println!(
        "test {name} (seed {seed}) ... FAILED with {}\n{}\nThe log of all agents is {}/log. Repeat it with:\n  {command}",
        output.status,
        end[..end.len().min(STORY_LINES_MAX)].join("\n"),
        folder.display(),
    );
    let place = lines.get(panic_at).and_then(|line| line.rsplit(' ').next());
    let judge = place.map_or(output.status.to_string(), String::from);
    let message = lines.get(panic_at + 1).map_or("", String::as_str);
    summary.failures.entry(judge).or_default().push(format!("  {command}\n    {message:.160}"));
}

/// Returns the command that runs a seed with its files in a new folder.
pub fn child(name: &str, seed: u64, job: usize, folder: &Path) -> Command {
    let _is_new = fs::remove_dir_all(folder);
    fs::create_dir_all(folder).unwrap();
    let mut command = Command::new(PathBuf::from("/proc/self/exe").canonicalize().unwrap());
    command.args([CHILD, name, &seed.to_string(), &job.to_string()]).env_clear().env("TMPDIR", folder);
    command.envs(env::vars().filter(|(name, _)| name.starts_with("LICTOR_")));
    command
}

fn run_here(scenario: &Scenario, seed: u64, job: usize) {
    setrlimit(Resource::RLIMIT_CPU, CPU_SECS_MAX, CPU_SECS_MAX).unwrap();
    stay_on_one_core(job);
    // A panic in a task of an agent also fails the run.
    panic::set_hook(Box::new(|panic| {
        println!("{:8.2} s  {panic}", simulator::now() as f64 / 1000.0);
        simulator::log::save();
        // The thread that exits drops its local values, and this one may be using them.
        drop(thread::spawn(|| process::exit(101)).join());
    }));
    simulator::run(seed, scenario.run);
    simulator::log::save();
    Counts::save(&env::temp_dir());
    println!("<{:.3}s> for {} simulated s", cpu_time().as_secs_f64(), simulator::now() / 1000);
}

/// Returns the CPU time of this process. It has no real clock.
pub fn cpu_time() -> Duration {
    let usage = getrusage(UsageWho::RUSAGE_SELF).unwrap();
    Duration::from_micros((usage.user_time() + usage.system_time()).num_microseconds() as u64)
}

/// Only one thread runs at a time, and waking one on another core takes much longer. Agents then also see the same
/// number of cores on all machines.
fn stay_on_one_core(job: usize) {
    let (own, mut one) = (Pid::from_raw(0), CpuSet::new());
    let allowed = sched_getaffinity(own).unwrap();
    let cores: Vec<usize> = (0..CpuSet::count()).filter(|core| allowed.is_set(*core) == Ok(true)).collect();
    one.set(cores[job % cores.len()]).and_then(|()| sched_setaffinity(own, &one)).unwrap();
}
