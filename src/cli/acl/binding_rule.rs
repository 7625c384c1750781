//! `lictor acl binding-rule`: manages the rules that give rights to clients that have logged in.

use clap::Args;
use serde_json::{Value, json};

use super::{
    flags::{Update, WithFormat, set_fields},
    format::{Format, Kind},
    lookup::full_id,
    requests,
};
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::{Pair, is_set, parse_pair, required},
};
use lictor_client::Request;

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
pub struct Fields {
    /// what -bind-name names: service, node, role, policy or templated-policy (default: service)
    #[arg(long, value_name = "WORD")]
    bind_type: Option<String>,
    /// name of the service, node, role or policy, which may contain variables such as ${value.user}; or a template
    #[arg(long, value_name = "NAME")]
    bind_name: Option<String>,
    /// name of the service or node for the template, which may contain variables
    #[arg(long, value_name = "name=NAME", value_parser = parse_pair)]
    bind_vars: Option<Pair>,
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

impl Fields {
    /// Changes the fields that flags name.
    fn apply(self, rule: &mut Value) {
        set_fields(rule, &[("BindType", self.bind_type), ("BindName", self.bind_name)]);
        set_fields(rule, &[("Selector", self.selector), ("Description", self.description)]);
        if let Some((key, value)) = self.bind_vars {
            rule["BindVars"] = json!({ key: value });
        } else if let Some(fields) =
            rule.as_object_mut().filter(|it| it.get("BindType") != Some(&json!("templated-policy")))
        {
            fields.remove("BindVars");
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
    let method = required(method, "method").map_err(Failure::with_help)?;
    required(rule.bind_name.clone(), "bind-name").map_err(Failure::with_help)?;
    let mut body = json!({ "AuthMethod": method, "BindType": "service" });
    rule.apply(&mut body);
    requests::create(&client, Kind::BindingRule, &body, &format).await
}

pub async fn update(client: Client, arguments: Update<Selected, Fields>) -> Outcome {
    let Update { selected, no_merge, fields: rule, format } = arguments;
    let id = selected.id(&client).await?;
    let request = Request::get(format!("/v1/acl/binding-rule/{id}"));
    let mut body: Value =
        client.read(request).await.context(&format!("Error reading binding rule {id:?}"))?;
    if no_merge {
        body = json!({ "AuthMethod": body["AuthMethod"], "BindType": "service" });
    }
    rule.apply(&mut body);
    requests::update(&client, Kind::BindingRule, &id, &body, &format).await
}

pub async fn read(client: Client, WithFormat { flags, format }: WithFormat<Selected>) -> Outcome {
    let id = flags.id(&client).await?;
    let response = client.ok(Request::get(format!("/v1/acl/binding-rule/{id}"))).await;
    format.print(Kind::BindingRule, &response.context(&format!("Error reading binding rule {id:?}"))?)
}

pub async fn delete(client: Client, selected: Selected) -> Outcome {
    let id = selected.id(&client).await?;
    requests::delete(&client, Kind::BindingRule, &id).await
}
