//! `lictor acl auth-method`: manages the ways in which clients can log in.

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use super::{
    flags::{Update, WithFormat, set_fields},
    format::{Format, Kind},
    lookup::text_or_file,
    requests,
};
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::{duration_text, parse_duration, required},
};
use lictor_client::{Request, Response, if_found};

#[derive(Args)]
pub struct Create {
    /// type of the credentials: jwt or kubernetes
    #[arg(long)]
    r#type: Option<String>,
    #[command(flatten)]
    method: Fields,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
pub struct Fields {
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
pub struct Selected {
    /// name of the auth method
    #[arg(long)]
    name: Option<String>,
}

impl Fields {
    /// Changes the fields that flags name.
    fn apply(self, method: &mut Value) -> Outcome {
        let fields = [
            ("Name", self.name),
            ("DisplayName", self.display_name),
            ("Description", self.description),
            ("MaxTokenTTL", self.max_token_ttl.map(duration_text)),
            ("TokenLocality", self.token_locality),
        ];
        set_fields(method, &fields);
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
    let kind = required(r#type, "type").map_err(Failure::with_help)?;
    required(method.name.clone(), "name").map_err(Failure::with_help)?;
    let mut body = json!({ "Type": kind });
    method.apply(&mut body)?;
    requests::create(&client, Kind::AuthMethod, &body, &format).await
}

pub async fn update(client: Client, Update { no_merge, fields, format, .. }: Update<(), Fields>) -> Outcome {
    let name = required(fields.name.clone(), "name")?;
    let mut body: Value = find(&client, &name).await?.read().context("Error reading auth method")?;
    if no_merge {
        body = json!({ "Type": body["Type"] });
    }
    fields.apply(&mut body)?;
    requests::update(&client, Kind::AuthMethod, &name, &body, &format).await
}

async fn find(client: &Client, name: &str) -> Result<Response, Failure> {
    let found = if_found(client.ok(Request::get(format!("/v1/acl/auth-method/{name}"))).await);
    let found = found.context(&format!("Error reading auth method {name:?}"))?;
    found.ok_or_else(|| Failure::new(format!("Auth method not found with name {name:?}")))
}

pub async fn read(client: Client, WithFormat { flags, format }: WithFormat<Selected>) -> Outcome {
    let name = required(flags.name, "name")?;
    format.print(Kind::AuthMethod, &find(&client, &name).await?)
}

pub async fn delete(client: Client, Selected { name }: Selected) -> Outcome {
    requests::delete(&client, Kind::AuthMethod, &required(name, "name")?).await
}
