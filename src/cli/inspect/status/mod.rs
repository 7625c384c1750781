//! `lictor status`: shows what fails in the datacenter. The exit code says whether anything does.

mod layout;
mod read;
mod service;
mod text;

use std::time::Duration;

use clap::Args;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use self::{
    layout::Layout,
    read::{ReadError, read},
};
use crate::{
    client::Client,
    failure::{Failure, Outcome},
    flags::{duration_text, parse_duration},
    host_setup::init::{self, journal, layout::SYSTEM_DATA, unit},
    output::{OutputFormat, print, print_error, print_json},
};
use lictor_client::{
    ClientError,
    routes::Time,
    status::{OverallStatus, Problem, Status},
};
use lictor_cluster::problems::Code;
use lictor_io::pace::STEADY;

#[derive(Args)]
pub struct Arguments {
    /// ignore failing health checks in the exit code; failed agents still count
    #[arg(long)]
    lictor_only: bool,
    /// judge only the service with this name: all its instances must pass
    #[arg(long, value_name = "NAME", conflicts_with = "lictor_only")]
    service: Option<String>,
    /// wait up to this long until nothing fails and all new servers vote, such as 2m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    output: OutputFormat,
}

/// Exit code if something fails.
const FAILING: u8 = 1;
/// Exit code if nothing is known to fail, but a part of the state could not be read.
const UNKNOWN: u8 = 2;

pub async fn status(client: Client, arguments: Arguments) -> Outcome {
    if let Some(name) = &arguments.service {
        let report = service::wait(&client, name, arguments.wait.unwrap_or_default()).await?;
        if arguments.output.is_json() {
            print_json(json!(report).to_string().as_bytes())?;
        } else {
            print(&report)?;
        }
        return exit(report.verdict);
    }
    let result = match arguments.wait.filter(|time| !time.is_zero()) {
        Some(time) => wait(&client, &arguments, time).await,
        None => read(&client).await,
    };
    let mut status = match result {
        Ok(status) => status,
        Err(error) => return diagnose(&client, error, &arguments.output).await,
    };
    status.problems.extend(note_on_unit(&client).await);
    if status.nodes.total == 0 {
        client.show_token_hint();
    }
    if arguments.output.is_json() {
        print_json(json!(status).to_string().as_bytes())?;
    } else {
        print(text::describe(&status, Layout::of_output(), Time::now()))?;
    }
    exit(arguments.verdict(&status))
}

fn exit(verdict: OverallStatus) -> Outcome {
    match verdict {
        OverallStatus::Healthy => Ok(()),
        OverallStatus::Failing => Err(Failure::silent(FAILING)),
        OverallStatus::Unknown => Err(Failure::silent(UNKNOWN)),
    }
}

impl Arguments {
    /// Returns the verdict that the flags select.
    fn verdict(&self, status: &Status) -> OverallStatus {
        let ignores_names = self.wait.is_some() && status.fails_only_by_names;
        match if self.lictor_only || ignores_names { status.lictor_verdict } else { status.verdict } {
            OverallStatus::Healthy if self.wait.is_some() && !status.lists_leader() => OverallStatus::Unknown,
            OverallStatus::Healthy if self.wait.is_some() && !status.has_all_votes() => {
                OverallStatus::Failing
            }
            verdict => verdict,
        }
    }
}

/// Reads the status until all is well or the time is over. Returns the result of the last complete attempt.
async fn wait(client: &Client, arguments: &Arguments, time: Duration) -> Result<Status, ReadError> {
    let start = Instant::now();
    // The first attempt always completes, so that there is a status to show.
    let mut last = read(client).await;
    let poll = async {
        while !last.as_ref().is_ok_and(|status| arguments.verdict(status) == OverallStatus::Healthy) {
            sleep(STEADY).await;
            last = read(client).await;
        }
    };
    if timeout(time.saturating_sub(start.elapsed()), poll).await.is_err() {
        print_error(format_args!("The datacenter has not become healthy within {}.", duration_text(time)));
    }
    last
}

/// Returns whether the command asks the agent that systemd runs on this host.
fn asks_unit(client: &Client) -> bool {
    let address_of_unit = match init::layout::Layout::find() {
        Some((layout, host)) => (layout.data.as_os_str() == SYSTEM_DATA).then_some(host.http_addr),
        None => Some("127.0.0.1:8500".into()),
    };
    address_of_unit.is_some_and(|address| client.address() == format!("http://{address}"))
        && unit::has_systemd()
}

/// Returns a note if the unit of the asked agent starts after a VPN or a similar unit.
async fn note_on_unit(client: &Client) -> Option<Problem> {
    let names = if asks_unit(client) { unit::late_predecessors().await } else { Vec::new() };
    let row = Code::UnitStartsLate.row();
    let text = format!("{} (After={}); {}", row.summary, names.join(" "), row.advice);
    (!names.is_empty()).then(|| Problem::new(Code::UnitStartsLate, &text))
}

/// Returns what keeps the agent of this host from starting, if the command has asked that agent.
async fn problem_of_own_agent(client: &Client) -> Option<Problem> {
    if asks_unit(client)
        && let Some(failure) = journal::start_failure().await
    {
        return Some(Problem::new(Code::UnitFails, &failure));
    }
    client.standby().map(|reason| Problem::new(Code::AgentWaits, reason))
}

/// Says why there is no status. The result is always a failure.
async fn diagnose(client: &Client, error: ReadError, output: &OutputFormat) -> Outcome {
    match (error, problem_of_own_agent(client).await) {
        (ReadError::NoDatacenter { expected, found }, _) => {
            let text = format!(
                "{found} of {expected} alive, NO LEADER: bootstrap_expect = {expected} waits for {} more; start them, and connect them with retry_join or `lictor join`",
                expected.saturating_sub(found)
            );
            if output.is_json() {
                return Err(Failure::new(format!("Servers  {text}")));
            }
            print(Layout::of_output().summary(&[("Servers", text)]))?;
        }
        (ReadError::Unreadable { cause: ClientError::Failed(_), .. }, Some(problem)) => {
            print_problems(&[problem], output)?;
        }
        (ReadError::Unreadable { cause, problems }, _) => {
            if problems.iter().any(Problem::is_fault) {
                print_problems(&problems, output)?;
            }
            return Err(Failure::new(format!("Error reading the status: {cause}")).unknown());
        }
    }
    Err(Failure::silent(FAILING))
}

fn print_problems(problems: &[Problem], output: &OutputFormat) -> Outcome {
    if output.is_json() {
        print_json(json!({"Problems": problems}).to_string().as_bytes())
    } else {
        print(text::problems(problems, Layout::of_output()))
    }
}
