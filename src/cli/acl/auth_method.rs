//! `lictor acl auth-method`: manages the ways in which clients can log in.

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use super::{
    format::{Format, Kind},
    lookup::text_or_file,
    requests,
};
use crate::{
    client::{Client, ClientError, Request, Response},
    failure::{Failure, Outcome, ResultExt},
    flags::{is_set, parse_duration},
};
use lictor_catalog::syntax::format_duration;

#[derive(Args)]
pub struct Create {
    /// type of the credentials, such as jwt
    #[arg(long)]
    r#type: Option<String>,
    #[command(flatten)]
    method: Fields,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
pub struct Update {
    /// clear all fields for which no flag is given
    #[arg(long)]
    no_merge: bool,
    #[command(flatten)]
    method: Fields,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
struct Fields {
    /// name of the auth method
    #[arg(long)]
    name: Option<String>,
    /// human-readable name
    #[arg(long, value_name = "TEXT")]
    display_name: Option<String>,
    /// description of the auth method
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// lifetime of the tokens (default: unlimited)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    max_token_ttl: Option<Duration>,
    /// where the tokens are valid: local or global (default: local)
    #[arg(long, value_name = "WORD")]
    token_locality: Option<String>,
    /// settings in JSON: the text, @FILE, or - for standard input
    #[arg(long, value_name = "JSON")]
    config: Option<String>,
    /// address of the Kubernetes API, for the type kubernetes
    #[arg(long, value_name = "URL")]
    kubernetes_host: Option<String>,
    /// authority of the Kubernetes API in PEM: the text, @FILE, or - for standard input
    #[arg(long, value_name = "PEM")]
    kubernetes_ca_cert: Option<String>,
    /// service account that may review tokens: the JWT, @FILE, or - for standard input
    #[arg(long, value_name = "JWT")]
    kubernetes_service_account_jwt: Option<String>,
}

#[derive(Args)]
pub struct Read {
    /// name of the auth method
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
pub struct Delete {
    /// name of the auth method
    #[arg(long)]
    name: Option<String>,
}

fn required(value: &Option<String>, flag: &str) -> Result<String, Failure> {
    let value = value.clone().filter(is_set);
    value.ok_or_else(|| Failure::new(format!("Missing required '-{flag}' flag")))
}

impl Fields {
    /// Changes the fields that flags name.
    fn apply(self, method: &mut Value) -> Outcome {
        let ttl =
            self.max_token_ttl.map(|ttl| format_duration(i64::try_from(ttl.as_nanos()).unwrap_or(i64::MAX)));
        for (key, value) in [
            ("Name", self.name),
            ("DisplayName", self.display_name),
            ("Description", self.description),
            ("MaxTokenTTL", ttl),
            ("TokenLocality", self.token_locality),
        ] {
            value.into_iter().for_each(|value| method[key] = value.into());
        }
        if let Some(config) = self.config {
            let config = text_or_file("config", &config)?;
            method["Config"] =
                serde_json::from_str(&config).context("Error parsing JSON for auth method config")?;
        }
        for (key, value) in [
            ("Host", self.kubernetes_host),
            ("CACert", self.kubernetes_ca_cert),
            ("ServiceAccountJWT", self.kubernetes_service_account_jwt),
        ] {
            if let Some(value) = value {
                let value = text_or_file(key, &value)?;
                if !method["Config"].is_object() {
                    method["Config"] = json!({});
                }
                method["Config"][key] = value.into();
            }
        }
        Ok(())
    }
}

pub async fn create(client: Client, Create { r#type, method, format }: Create) -> Outcome {
    let with_help = |failure: Failure| Failure::usage(&failure.text);
    let kind = required(&r#type, "type").map_err(with_help)?;
    required(&method.name, "name").map_err(with_help)?;
    let mut body = json!({ "Type": kind });
    method.apply(&mut body)?;
    requests::create(&client, Kind::AuthMethod, &body, &format).await
}

pub async fn update(client: Client, Update { no_merge, method, format }: Update) -> Outcome {
    let name = required(&method.name, "name")?;
    let mut body: Value = find(&client, &name).await?.read().context("Error reading auth method")?;
    if no_merge {
        body = json!({ "Type": body["Type"] });
    }
    method.apply(&mut body)?;
    requests::update(&client, Kind::AuthMethod, &name, &body, &format).await
}

async fn find(client: &Client, name: &str) -> Result<Response, Failure> {
    match client.ok(Request::get(format!("/v1/acl/auth-method/{name}"))).await {
        Err(ClientError::Status(404, _)) => {
            Err(Failure::new(format!("Auth method not found with name {name:?}")))
        }
        response => response.context(&format!("Error reading auth method {name:?}")),
    }
}

pub async fn read(client: Client, Read { name, format }: Read) -> Outcome {
    let name = required(&name, "name")?;
    format.print(Kind::AuthMethod, &find(&client, &name).await?)
}

pub async fn delete(client: Client, Delete { name }: Delete) -> Outcome {
    requests::delete(&client, Kind::AuthMethod, &required(&name, "name")?).await
}
