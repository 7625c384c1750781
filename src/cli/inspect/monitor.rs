//! `lictor monitor`: prints the log of an agent until it is interrupted.

use clap::Args;

use crate::{
    child::Interrupt,
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    output::print_bytes,
};
use lictor_client::{Request, Stream};

#[derive(Args)]
pub struct Monitor {
    /// trace, debug, info (default), warn or error
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// print one JSON object per line
    #[arg(long)]
    log_json: bool,
}

pub async fn monitor(client: Client, arguments: Monitor) -> Outcome {
    let request = Request::get("/v1/agent/monitor")
        .with("loglevel", arguments.log_level.as_deref().unwrap_or("INFO"))
        .with_any("logjson", arguments.log_json.then_some("true"));
    let mut interrupt = Interrupt::listen();
    tokio::select! {
        outcome = follow(&client, request) => outcome,
        () = interrupt.interrupted() => Ok(()),
    }
}

async fn follow(client: &Client, request: Request) -> Outcome {
    let mut stream: Stream = client.stream(request).await.context("Error starting monitor")?;
    while let Some(piece) = stream.next().await.context("Error reading the log")? {
        print_bytes(&piece)?;
    }
    Err(Failure::new(
        "Remote side ended the monitor! This usually means that the\nremote side has exited or crashed.",
    ))
}
