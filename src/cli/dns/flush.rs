//! `lictor dns flush`: makes an agent forget the responses of its recursors.

use clap::Args;

use crate::{
    client::Client,
    failure::{Outcome, ResultExt},
    output::print,
};
use lictor_client::{Request, routes::Flushed};

#[derive(Args)]
pub struct Flush {
    /// remove only the responses for this name and the names below it
    #[arg(value_name = "NAME")]
    name: Option<String>,
}

pub async fn flush(client: Client, Flush { name }: Flush) -> Outcome {
    let request = Request::put("/v1/agent/dns/flush").with("name", name.unwrap_or_else(|| ".".into()));
    let Flushed { removed } = client.read(request).await.context("Error flushing the DNS cache")?;
    print(format_args!("Removed {removed} cached {}", if removed == 1 { "response" } else { "responses" }))
}
