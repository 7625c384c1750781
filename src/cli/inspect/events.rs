//! `lictor events`: prints what has happened recently, and continues with new events.

use std::time::Duration;

use clap::Args;
use serde_json::Value;

use super::past_events::PastEvents;
use crate::{
    child::Interrupt,
    client::{Client, ClientError, Request},
    failure::{Failure, Outcome, ResultExt},
    output::{print_error, print_exact, print_line},
};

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
    // Time of the last printed event.
    let (mut index, mut printed) = (0, String::new());
    loop {
        match read_after(client, index, &printed).await {
            Ok((events, new_index)) => {
                events.iter().try_for_each(|event| {
                    if is_json { print_exact(event) } else { print_line(line(event)) }
                })?;
                index = new_index;
                let last = events.last().and_then(|event| event["Time"].as_str());
                printed = last.map_or(printed, String::from);
            }
            Err(error) if printed.is_empty() => return Err(error).context("Error reading events"),
            Err(error) => {
                let pause = RETRY_PAUSE.as_secs();
                print_error(format_args!("Error reading events: {error}; retry in {pause}s"));
                tokio::time::sleep(RETRY_PAUSE).await;
                // If the agent was restarted, it counts from 1 again.
                index = 0;
            }
        }
        if !arguments.follow {
            return Ok(());
        }
    }
}

/// Waits until there are events after `index`, and returns them with the index of the latest one. With index 0, returns
/// the events after the time `printed` at once.
async fn read_after(client: &Client, index: u64, printed: &str) -> Result<(Vec<Value>, u64), ClientError> {
    let response = client.ok(Request::get("/v1/agent/events").newer_than(index, WAIT)).await?;
    let mut events: Vec<Value> = response.read()?;
    // An agent counts from 1 again after a restart.
    let known = if response.index < index { 0 } else { index };
    // All times have the same format, so their order is that of the texts.
    let is_new = |event: &Value| match known {
        0 => event["Time"].as_str().is_some_and(|time| time > printed),
        known => event["Index"].as_u64().is_some_and(|index| index > known),
    };
    events.retain(is_new);
    Ok((events, response.index))
}

fn line(event: &Value) -> String {
    let text = |key: &str| event[key].as_str().unwrap_or_default();
    format!("{}  {:<8}  {}", text("Time"), text("Status"), text("Text"))
}
