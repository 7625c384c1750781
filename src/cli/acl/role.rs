//! `lictor acl role`: manages roles.

use clap::Args;
use serde_json::{Value, json};

use super::{
    format::{Format, Kind},
    links::{Identities, Lists, PolicyLinks, append},
    lookup::{Read, Selected, full_id, id_of},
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
    role: Fields,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
pub struct Update {
    /// ID of the role, or its beginning
    #[arg(long)]
    id: Option<String>,
    /// clear all fields for which no flag is given
    #[arg(long)]
    no_merge: bool,
    #[command(flatten)]
    role: Fields,
    #[command(flatten)]
    format: Format,
}

#[derive(Args)]
struct Fields {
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
    async fn lists(&self, client: &Client) -> Result<Lists, Failure> {
        let mut lists = self.policies.lists(client).await?;
        lists.extend(self.identities.lists()?);
        Ok(lists)
    }

    /// Changes the fields that flags name, and adds new items to the lists.
    fn apply(self, role: &mut Value, lists: Lists) {
        for (key, value) in [("Name", self.name), ("Description", self.description)] {
            value.into_iter().for_each(|value| role[key] = value.into());
        }
        append(role, lists);
    }
}

pub async fn create(client: Client, Create { role, format }: Create) -> Outcome {
    if !role.name.as_ref().is_some_and(is_set) {
        return Err(Failure::usage("Missing require '-name' flag"));
    }
    let lists = role.lists(&client).await?;
    if lists.iter().all(|(_, items)| items.is_empty()) {
        return Err(Failure::new(
            "Cannot create a role without specifying -policy-name, -policy-id, -service-identity, or -node-identity at least once",
        ));
    }
    let mut body = json!({});
    role.apply(&mut body, lists);
    requests::create(&client, Kind::Role, &body, &format).await
}

pub async fn update(client: Client, Update { id, no_merge, role, format }: Update) -> Outcome {
    let Some(id) = id.filter(is_set) else {
        return Err(Failure::new("Cannot update a role without specifying the -id parameter"));
    };
    let id = full_id(&client, Kind::Role, &id).await?;
    let path = format!("/v1/acl/role/{id}");
    let mut body = match no_merge {
        true => json!({}),
        false => client.read(Request::get(path)).await.context(&format!("Error reading role {id:?}"))?,
    };
    let lists = role.lists(&client).await?;
    role.apply(&mut body, lists);
    requests::update(&client, Kind::Role, &id, &body, &format).await
}

pub async fn read(client: Client, Read { selected: Selected { id, name }, format }: Read) -> Outcome {
    let (shown, path) = match (id.filter(is_set), name.filter(is_set)) {
        (None, Some(name)) => (format!("name {name:?}"), format!("/v1/acl/role/name/{name}")),
        (id, name) => {
            let id = id_of(&client, Kind::Role, id.as_ref(), name.as_ref()).await?;
            (format!("ID {id:?}"), format!("/v1/acl/role/{id}"))
        }
    };
    match client.ok(Request::get(path)).await {
        Err(ClientError::Status(404, _)) => Err(Failure::new(format!("Role not found with {shown}"))),
        response => format.print(Kind::Role, &response.context("Error reading role")?),
    }
}
