//! `lictor login` and `lictor logout`: exchange the credentials of an identity provider for a token, and delete it.

use std::{io::Write, path::Path};

use clap::Args;
use serde_json::{Map, Value, json};

use super::lookup::read_secret;
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::{Pair, parse_pair, required},
};
use lictor_client::Request;
use lictor_io::{atomic_file::create_private, net::reason};

#[derive(Args)]
pub struct Login {
    /// name of the auth method
    #[arg(long, value_name = "NAME")]
    method: Option<String>,
    /// file with the JWT
    #[arg(long, value_name = "FILE")]
    bearer_token_file: Option<String>,
    /// file to which the secret of the new token is written
    #[arg(long, value_name = "FILE")]
    token_sink_file: Option<String>,
    /// text for the description of the token (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    meta: Vec<Pair>,
    /// type of the auth method
    #[arg(long, value_parser = ["jwt", "kubernetes"])]
    r#type: Option<String>,
}

pub async fn login(client: Client, arguments: Login) -> Outcome {
    let method = required(arguments.method, "method")?;
    let sink = required(arguments.token_sink_file, "token-sink-file")?;
    let credentials = read_secret(&required(arguments.bearer_token_file, "bearer-token-file")?)?;
    if credentials.is_empty() {
        return Err(Failure::new("No bearer token found in the file of -bearer-token-file"));
    }
    let meta: Map<String, Value> =
        arguments.meta.into_iter().map(|(key, value)| (key, value.into())).collect();
    let body = json!({ "AuthMethod": method, "BearerToken": credentials, "Meta": meta });
    let request = Request::post("/v1/acl/login").body(body.to_string());
    let token: Value = client.read(request).await.context("Error logging in")?;
    let secret = token["SecretID"].as_str().unwrap_or_default();
    create_private(Path::new(&sink))
        .and_then(|mut file| file.write_all(secret.as_bytes()))
        .map_err(|error| Failure::new(format!("Error writing token to file sink {sink}: {}", reason(&error))))
}

pub async fn logout(client: Client, (): ()) -> Outcome {
    client.ok(Request::post("/v1/acl/logout")).await.context("Error destroying token")?;
    Ok(())
}
