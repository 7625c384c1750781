//! `lictor acl policy`: manages policies.

use clap::Args;
use serde_json::{Value, json};

use super::{
    format::{Format, Kind},
    lookup::{Read, Selected, id_of, text_or_file},
    requests,
};
use crate::{
    client::{Client, ClientError, Request},
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
};

#[derive(Args)]
pub struct Create {
    #[command(flatten)]
    policy: Fields,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
pub struct Update {
    /// ID of the policy, or its beginning (default: the policy with this -name)
    #[arg(long)]
    id: Option<String>,
    /// clear all fields for which no flag is given
    #[arg(long)]
    no_merge: bool,
    #[command(flatten)]
    policy: Fields,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
struct Fields {
    /// name of the policy
    #[arg(long)]
    name: Option<String>,
    /// description of the policy
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// datacenter in which the policy is valid (repeatable, default: all)
    #[arg(long, value_name = "NAME")]
    valid_datacenter: Vec<String>,
    /// rules in HCL or JSON: the text, @FILE, or - for standard input
    #[arg(long, value_name = "TEXT")]
    rules: Option<String>,
}

impl Fields {
    /// Changes the fields that flags name.
    fn apply(self, policy: &mut Value) -> Outcome {
        let rules = self.rules.map(|rules| text_or_file("rules", &rules)).transpose()?;
        for (key, value) in [("Name", self.name), ("Description", self.description), ("Rules", rules)] {
            value.into_iter().for_each(|value| policy[key] = value.into());
        }
        if !self.valid_datacenter.is_empty() {
            policy["Datacenters"] = self.valid_datacenter.into();
        }
        Ok(())
    }
}

pub async fn create(client: Client, Create { policy, format }: Create) -> Outcome {
    if !policy.name.as_ref().is_some_and(is_set) {
        return Err(Failure::usage("Missing require '-name' flag"));
    }
    let mut body = json!({});
    policy.apply(&mut body)?;
    requests::create(&client, Kind::Policy, &body, &format).await
}

pub async fn update(client: Client, Update { id, no_merge, policy, format }: Update) -> Outcome {
    let id = id_of(&client, Kind::Policy, id.as_ref().filter(is_set), policy.name.as_ref()).await?;
    let mut body = match no_merge {
        true => json!({}),
        false => client
            .read(Request::get(format!("/v1/acl/policy/{id}")))
            .await
            .context(&format!("Error reading policy \"id:{id}\""))?,
    };
    policy.apply(&mut body)?;
    requests::update(&client, Kind::Policy, &id, &body, &format).await
}

pub async fn read(client: Client, Read { selected: Selected { id, name }, format }: Read) -> Outcome {
    let (shown, path) = match (id.filter(is_set), name.filter(is_set)) {
        (None, Some(name)) => (format!("name:{name}"), format!("/v1/acl/policy/name/{name}")),
        (id, name) => {
            let id = id_of(&client, Kind::Policy, id.as_ref(), name.as_ref()).await?;
            (format!("id:{id}"), format!("/v1/acl/policy/{id}"))
        }
    };
    match client.ok(Request::get(path)).await {
        Err(ClientError::Status(404, _)) if shown.starts_with("name:") => {
            Err(Failure::new(format!("Error policy not found: {}", &shown[5..])))
        }
        response => {
            format.print(Kind::Policy, &response.context(&format!("Error reading policy {shown:?}"))?)
        }
    }
}
