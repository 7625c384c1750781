//! `lictor operator confirm-failed`: confirms that members have failed. If too many fail at once, the servers
//! do not remove them without this confirmation.

use clap::Args;

use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    output::print,
};
use lictor_client::{Request, routes::Confirmed};

#[derive(Args)]
pub struct ConfirmFailed {
    /// only list the members whose failure is not confirmed
    #[arg(long)]
    list: bool,
    /// names of the members (default: all)
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
}

const PATH: &str = "/v1/operator/confirm-failed";

pub async fn confirm_failed(client: Client, ConfirmFailed { list, nodes }: ConfirmFailed) -> Outcome {
    if list {
        if !nodes.is_empty() {
            return Err(Failure::new("Nodes may not be named with -list"));
        }
        let nodes: Vec<String> =
            client.read(Request::get(PATH)).await.context("Error listing unconfirmed members")?;
        return nodes.into_iter().try_for_each(print);
    }
    let named = nodes.iter().map(|node| format!("{PATH}/{node}"));
    let paths = if nodes.is_empty() { vec![PATH.to_string()] } else { named.collect() };
    let mut confirmed = 0;
    for path in paths {
        let response: Confirmed =
            client.read(Request::put(path)).await.context("Error confirming failed members")?;
        confirmed += response.confirmed;
    }
    print(format_args!("Confirmed failed members: {confirmed}"))
}
