//! Runs each scenario with each seed in a process of its own, so that no state passes from one run to the next.
//!
//! It takes the filters and the flags `--exact`, `--skip`, `--list` and `--nocapture` of the standard harness.
//! `LICTOR_SEEDS` is a seed or a range such as `100..140`, which replaces the seeds of all selected scenarios.

use std::{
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

use crate::simulator;

/// A function that a test runs in the simulator.
#[derive(Clone)]
pub struct Scenario {
    /// Its path, which begins with the name of the crate.
    pub path: &'static str,
    pub run: fn(),
    /// The seeds of `cargo second-tier`.
    pub seeds: Range<u64>,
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
    let has = |flag: &str| arguments.iter().any(|argument| argument == flag);
    let runs = select(scenarios, &arguments);
    if has("--list") {
        runs.iter().for_each(|(scenario, seed)| println!("{} (seed {seed}): test", scenario.name()));
        return ExitCode::SUCCESS;
    }
    println!("\nrunning {} tests", runs.len());
    let (count, runs, failures) = (runs.len(), Mutex::new(runs.into_iter()), Mutex::new(Vec::new()));
    let work = |job: usize| {
        while let Some((scenario, seed)) = { runs.lock().unwrap().next() } {
            let outcome = run_and_report(scenario, seed, job, has("--nocapture"));
            failures.lock().unwrap().extend(outcome.err());
        }
    };
    let jobs = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| (0..jobs).for_each(|job| drop(scope.spawn(move || work(job)))));
    let failures = failures.into_inner().unwrap();
    failures.iter().for_each(|failure| println!("failed: {failure}"));
    let result = if failures.is_empty() { "ok" } else { "FAILED" };
    println!("\ntest result: {result}. {} passed; {} failed\n", count - failures.len(), failures.len());
    if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns the scenarios and seeds that the arguments and the environment select.
fn select<'a>(scenarios: &'a [Scenario], arguments: &[String]) -> Vec<(&'a Scenario, u64)> {
    let (mut filters, mut skipped, mut is_exact, mut words) =
        (Vec::new(), Vec::new(), false, arguments.iter());
    while let Some(word) = words.next() {
        match word.as_str() {
            "--ignored" => return Vec::new(),
            "--exact" => is_exact = true,
            "--skip" => skipped.extend(words.next()),
            "--test-threads" | "--color" | "--format" | "-Z" => drop(words.next()),
            _ if word.starts_with('-') => {}
            _ => filters.push(word),
        }
    }
    let number = |text: &str| {
        text.parse::<u64>().unwrap_or_else(|_| panic!("LICTOR_SEEDS has {text:?}, expected 7 or 0..100"))
    };
    let seeds = env::var("LICTOR_SEEDS").ok().map(|text| match text.split_once("..") {
        Some((start, end)) => number(start)..number(end),
        None => number(&text)..number(&text) + 1,
    });
    let is_selected = |scenario: &&Scenario| {
        let matches = |filter: &&String| {
            if is_exact { scenario.name() == *filter } else { scenario.name().contains(*filter) }
        };
        (filters.is_empty() || filters.iter().any(matches)) && !skipped.iter().any(matches)
    };
    let with_seeds = |scenario: &'a Scenario| {
        seeds.clone().unwrap_or(scenario.seeds.clone()).map(move |seed| (scenario, seed))
    };
    scenarios.iter().filter(is_selected).flat_map(with_seeds).collect()
}

/// Runs a seed, and prints its result. For a failure, it also prints the end of its story.
///
/// # Errors
/// Returns the command that repeats it.
fn run_and_report(scenario: &Scenario, seed: u64, job: usize, shows_story: bool) -> Result<(), String> {
    let name = scenario.name();
    let folder = env::temp_dir().join(format!(
        "lictor-sim-{}-{}-{seed}",
        process::id(),
        name.rsplit(':').next().unwrap()
    ));
    let output = child(name, seed, job, &folder).output().unwrap();
    let story = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let lines: Vec<String> = story.lines().map(|line| line.chars().take(LINE_CHARS_MAX).collect()).collect();
    if output.status.success() {
        let story =
            if shows_story { format!("{story}The log is {}/log\n", folder.display()) } else { String::new() };
        println!("{story}test {name} (seed {seed}) ... ok {}", lines.last().unwrap());
        if !shows_story {
            fs::remove_dir_all(folder).unwrap();
        }
        return Ok(());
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
    Err(command)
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
