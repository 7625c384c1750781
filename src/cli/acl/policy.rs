//! `lictor acl policy`: manages policies.

use clap::Args;
use serde_json::{Value, json};

use super::{
    flags::{Update, WithFormat, set_fields},
    format::Kind,
    lookup::{id_of, text_or_file},
    requests,
};
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
};
use lictor_client::Request;

#[derive(Args)]
pub struct Id {
    /// ID of the policy, or its beginning (default: the policy with this -name)
    #[arg(long)]
    id: Option<String>,
}

#[derive(Args)]
pub struct Fields {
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
        set_fields(policy, &[("Name", self.name), ("Description", self.description), ("Rules", rules)]);
        if !self.valid_datacenter.is_empty() {
            policy["Datacenters"] = self.valid_datacenter.into();
        }
        Ok(())
    }
}

pub async fn create(client: Client, WithFormat { flags: policy, format }: WithFormat<Fields>) -> Outcome {
    if !policy.name.as_ref().is_some_and(is_set) {
        return Err(Failure::usage("Missing require '-name' flag"));
    }
    let mut body = json!({});
    policy.apply(&mut body)?;
    requests::create(&client, Kind::Policy, &body, &format).await
}

pub async fn update(client: Client, arguments: Update<Id, Fields>) -> Outcome {
    let Update { selected: Id { id }, no_merge, fields: policy, format } = arguments;
    let id = id_of(&client, Kind::Policy, id.as_ref().filter(is_set), policy.name.as_ref()).await?;
    let mut body = json!({});
    if !no_merge {
        let request = Request::get(format!("/v1/acl/policy/{id}"));
        body = client.read(request).await.context(&format!("Error reading policy \"id:{id}\""))?;
    }
    policy.apply(&mut body)?;
    requests::update(&client, Kind::Policy, &id, &body, &format).await
}
