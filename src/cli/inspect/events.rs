//! `lictor events`: prints what has happened recently, and continues with new events.

use std::{collections::VecDeque, time::Duration};

use clap::Args;

use super::{
    past_events::PastEvents,
    write_events::{self, print},
};
use crate::{
    child::Interrupt,
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    output::print_error,
};
use lictor_client::{ClientError, Request, routes::Event};

#[derive(Args)]
pub struct Events {
    /// continue with new events until the command is interrupted
    #[arg(long)]
    follow: bool,
    /// output format (default: pretty); json prints one object per line
    #[arg(long, value_parser = ["pretty", "json"])]
    format: Option<String>,
    #[command(flatten)]
    past: PastEvents,
}

/// Longest wait of a request for new events.
const WAIT: Duration = Duration::from_secs(300);
/// Pause before the next request if the agent does not respond. It may be restarting.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// Interval at which `-follow` reads the events of the servers.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum number of printed events of the servers that are remembered. Those that no server has listed for longest are forgotten.
const KNOWN_MAX: usize = 4096;

pub async fn events(mut client: Client, arguments: Events) -> Outcome {
    let mut interrupt = Interrupt::listen();
    tokio::select! {
        outcome = print_events(&mut client, &arguments) => outcome,
        () = interrupt.interrupted() => Ok(()),
    }
}

async fn print_events(client: &mut Client, arguments: &Events) -> Outcome {
    let is_json = arguments.format.as_deref() == Some("json");
    if arguments.past.is_requested() {
        if arguments.follow {
            return Err(Failure::usage(
                "-follow cannot be combined with -service, -node, -since, -until or -datacenter",
            ));
        }
        return arguments.past.print(client, is_json).await;
    }
    let (of_agent, index) = read_after(client, 0, "").await.context("Error reading events")?;
    let of_servers = write_events::read_or_warn(client).await;
    let mut waiting = of_servers.iter().peekable();
    for event in &of_agent {
        while let Some(earlier) = waiting.next_if(|other| other.time <= event.time) {
            print(earlier, is_json)?;
        }
        print(event, is_json)?;
    }
    waiting.try_for_each(|event| print(event, is_json))?;
    if !arguments.follow {
        return Ok(());
    }
    let printed = of_agent.last().map_or("", |event| &event.time);
    tokio::select! {
        outcome = follow_agent(client, index, printed.into(), is_json) => outcome,
        outcome = follow_servers(client, &of_servers, is_json) => outcome,
    }
}

/// Prints the new events of the agent. `printed` is the time of the last printed one.
async fn follow_agent(client: &Client, mut index: u64, mut printed: String, is_json: bool) -> Outcome {
    loop {
        match read_after(client, index, &printed).await {
            Ok((events, new_index)) => {
                events.iter().try_for_each(|event| print(event, is_json))?;
                index = new_index;
                printed = events.last().map_or(printed, |event| event.time.clone());
            }
            Err(error) => {
                let pause = RETRY_PAUSE.as_secs();
                print_error(format_args!("Error reading events: {error}; retry in {pause}s"));
                tokio::time::sleep(RETRY_PAUSE).await;
                // If the agent was restarted, it counts from 1 again.
                index = 0;
            }
        }
    }
}

/// Prints the new events of the servers. Errors are not printed, because the agent's own events report an outage.
async fn follow_servers(client: &Client, printed: &[Event], is_json: bool) -> Outcome {
    let mut known = VecDeque::from_iter(printed.iter().map(|event| event.id.clone()));
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        for event in write_events::read(client).await.unwrap_or_default() {
            match known.iter().position(|id| *id == event.id) {
                Some(position) => drop(known.remove(position)),
                None => print(&event, is_json)?,
            }
            known.push_front(event.id.clone());
        }
        known.truncate(KNOWN_MAX);
    }
}

/// Waits until there are events after `index`, and returns them with the index of the latest one. With index 0, returns
/// the events after the time `printed` at once.
async fn read_after(client: &Client, index: u64, printed: &str) -> Result<(Vec<Event>, u64), ClientError> {
    let response = client.ok(Request::get("/v1/agent/events").newer_than(index, WAIT)).await?;
    let mut events: Vec<Event> = response.read()?;
    // An agent counts from 1 again after a restart.
    let known = if response.index < index { 0 } else { index };
    let is_new = |event: &Event| match known {
        0 => *event.time > *printed,
        known => event.index > known,
    };
    events.retain(is_new);
    Ok((events, response.index))
}
