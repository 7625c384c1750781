//! `lictor acl binding-rule`: manages the rules that give rights to clients that have logged in.

use clap::Args;
use serde_json::{Value, json};

use super::{
    format::{Format, Kind},
    lookup::full_id,
    requests,
};
use crate::{
    client::{Client, Request},
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
};

#[derive(Args)]
pub struct Create {
    /// name of the auth method
    #[arg(long, value_name = "NAME")]
    method: Option<String>,
    #[command(flatten)]
    rule: Fields,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
pub struct Update {
    #[command(flatten)]
    selected: Selected,
    /// clear all fields for which no flag is given
    #[arg(long)]
    no_merge: bool,
    #[command(flatten)]
    rule: Fields,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
struct Fields {
    /// whether -bind-name is the name of a service, node or role (default: service)
    #[arg(long, value_name = "WORD")]
    bind_type: Option<String>,
    /// name of the service, node or role; may contain variables such as ${value.user}
    #[arg(long, value_name = "NAME")]
    bind_name: Option<String>,
    /// condition for the claims of the client (default: none)
    #[arg(long, value_name = "EXPRESSION")]
    selector: Option<String>,
    /// description of the rule
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

#[derive(Args)]
pub struct Selected {
    /// ID of the rule, or its beginning
    #[arg(long)]
    id: Option<String>,
}

#[derive(Args)]
pub struct Read {
    #[command(flatten)]
    selected: Selected,
    #[command(flatten)]
    format: Format,
}

impl Fields {
    /// Changes the fields that flags name.
    fn apply(self, rule: &mut Value) {
        for (key, value) in [
            ("BindType", self.bind_type),
            ("BindName", self.bind_name),
            ("Selector", self.selector),
            ("Description", self.description),
        ] {
            value.into_iter().for_each(|value| rule[key] = value.into());
        }
    }
}

impl Selected {
    async fn id(self, client: &Client) -> Result<String, Failure> {
        let id = self.id.filter(is_set).ok_or_else(|| Failure::new("Must specify the -id parameter"))?;
        full_id(client, Kind::BindingRule, &id).await
    }
}

pub async fn create(client: Client, Create { method, rule, format }: Create) -> Outcome {
    let missing = |flag| Failure::usage(&format!("Missing required '-{flag}' flag"));
    let method = method.filter(is_set).ok_or_else(|| missing("method"))?;
    if !rule.bind_name.as_ref().is_some_and(is_set) {
        return Err(missing("bind-name"));
    }
    let mut body = json!({ "AuthMethod": method, "BindType": "service" });
    rule.apply(&mut body);
    requests::create(&client, Kind::BindingRule, &body, &format).await
}

pub async fn update(client: Client, Update { selected, no_merge, rule, format }: Update) -> Outcome {
    let id = selected.id(&client).await?;
    let path = format!("/v1/acl/binding-rule/{id}");
    let mut body: Value =
        client.read(Request::get(path)).await.context(&format!("Error reading binding rule {id:?}"))?;
    if no_merge {
        body = json!({ "AuthMethod": body["AuthMethod"], "BindType": "service" });
    }
    rule.apply(&mut body);
    requests::update(&client, Kind::BindingRule, &id, &body, &format).await
}

pub async fn read(client: Client, Read { selected, format }: Read) -> Outcome {
    let id = selected.id(&client).await?;
    let response = client.ok(Request::get(format!("/v1/acl/binding-rule/{id}"))).await;
    format.print(Kind::BindingRule, &response.context(&format!("Error reading binding rule {id:?}"))?)
}

pub async fn delete(client: Client, selected: Selected) -> Outcome {
    let id = selected.id(&client).await?;
    requests::delete(&client, Kind::BindingRule, &id).await
}
