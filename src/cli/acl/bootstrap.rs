//! `lictor acl bootstrap`: creates the first token, which has all rights.

use clap::Args;
use serde_json::json;

use super::{
    format::{Format, Kind},
    lookup::read_secret,
};
use crate::{
    client::Client,
    failure::{Outcome, ResultExt},
};
use lictor_client::Request;

#[derive(Args)]
pub struct Bootstrap {
    /// file with the secret of the new token, or - for standard input (default: a random secret)
    #[arg(value_name = "SECRET-FILE")]
    secret_file: Option<String>,
    #[command(flatten)]
    format: Format,
}

pub async fn bootstrap(client: Client, Bootstrap { secret_file, format }: Bootstrap) -> Outcome {
    let mut request = Request::put("/v1/acl/bootstrap").expect_refusal();
    if let Some(path) = secret_file {
        request = request.body(json!({ "BootstrapSecret": read_secret(&path)? }).to_string());
    }
    format.print(Kind::Token, &client.ok(request).await.context("Failed ACL bootstrapping")?)
}
