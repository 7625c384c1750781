//! `lictor acl role`: manages roles.

use clap::Args;
use serde_json::{Value, json};

use super::{
    flags::{Update, WithFormat, set_fields},
    format::Kind,
    links::{Identities, Links, PolicyLinks, RoleLinks, append},
    lookup::full_id,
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
    /// ID of the role, or its beginning
    #[arg(long)]
    id: Option<String>,
}

#[derive(Args)]
pub struct Fields {
    /// name of the role
    #[arg(long)]
    name: Option<String>,
    /// description of the role
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    #[command(flatten)]
    policies: PolicyLinks,
    #[command(flatten)]
    identities: Identities,
}

impl Fields {
    /// Changes the fields that flags name, and returns the flags for the lists.
    fn apply(self, role: &mut Value) -> Links {
        set_fields(role, &[("Name", self.name), ("Description", self.description)]);
        Links { policies: self.policies, roles: RoleLinks::default(), identities: self.identities }
    }
}

pub async fn create(client: Client, WithFormat { flags: role, format }: WithFormat<Fields>) -> Outcome {
    if !role.name.as_ref().is_some_and(is_set) {
        return Err(Failure::usage("Missing require '-name' flag"));
    }
    let mut body = json!({});
    let lists = role.apply(&mut body).lists(&client).await?;
    if lists.iter().all(|(_, items)| items.is_empty()) {
        return Err(Failure::new(
            "Cannot create a role without specifying -policy-name, -policy-id, -service-identity, -node-identity, or -templated-policy at least once",
        ));
    }
    append(&mut body, lists);
    requests::create(&client, Kind::Role, &body, &format).await
}

pub async fn update(
    client: Client,
    Update { selected, no_merge, fields, format }: Update<Id, Fields>,
) -> Outcome {
    let Some(id) = selected.id.filter(is_set) else {
        return Err(Failure::new("Cannot update a role without specifying the -id parameter"));
    };
    let id = full_id(&client, Kind::Role, &id).await?;
    let path = format!("/v1/acl/role/{id}");
    let mut body = match no_merge {
        true => json!({}),
        false => client.read(Request::get(path)).await.context(&format!("Error reading role {id:?}"))?,
    };
    let lists = fields.apply(&mut body).lists(&client).await?;
    append(&mut body, lists);
    requests::update(&client, Kind::Role, &id, &body, &format).await
}
