//! `lictor info`: prints the statistics of an agent.

use crate::{
    client::Client,
    failure::{Outcome, ResultExt},
    output::{OutputFormat, print, print_json, value_text},
};

pub async fn info(client: Client, output: OutputFormat) -> Outcome {
    let stats = client.agent_info().await.context("Error querying agent")?["Stats"].take();
    if output.is_json() {
        return print_json(stats.to_string().as_bytes());
    }
    for (section, pairs) in stats.as_object().into_iter().flatten() {
        print(format_args!("{section}:"))?;
        for (key, value) in pairs.as_object().into_iter().flatten() {
            print(format_args!("\t{key} = {}", value_text(value)))?;
        }
    }
    Ok(())
}
