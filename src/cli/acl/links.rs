//! The flags that link policies, roles and identities to a token or role.

use clap::Args;
use serde_json::{Value, json};

use super::{format::Kind, lookup::full_id};
use crate::{client::Client, failure::Failure};

#[derive(Args, Default)]
pub struct PolicyLinks {
    /// ID of a policy, or its beginning (repeatable)
    #[arg(long, value_name = "ID")]
    policy_id: Vec<String>,
    /// name of a policy (repeatable)
    #[arg(long, value_name = "NAME")]
    policy_name: Vec<String>,
}

#[derive(Args, Default)]
pub struct RoleLinks {
    /// ID of a role, or its beginning (repeatable)
    #[arg(long, value_name = "ID")]
    role_id: Vec<String>,
    /// name of a role (repeatable)
    #[arg(long, value_name = "NAME")]
    role_name: Vec<String>,
}

#[derive(Args, Default)]
pub struct Identities {
    /// service identity: the rights that this service needs, possibly only in some datacenters (repeatable)
    #[arg(long, value_name = "NAME[:DC,DC]")]
    service_identity: Vec<String>,
    /// node identity: the rights that the agent on this node needs (repeatable)
    #[arg(long, value_name = "NAME:DC")]
    node_identity: Vec<String>,
}

/// Items of the lists in a token or role. Each list has its key in the API.
pub type Lists = Vec<(&'static str, Vec<Value>)>;

impl PolicyLinks {
    pub async fn lists(&self, client: &Client) -> Result<Lists, Failure> {
        Ok(vec![("Policies", links(client, Kind::Policy, &self.policy_id, &self.policy_name).await?)])
    }
}

impl RoleLinks {
    pub async fn lists(&self, client: &Client) -> Result<Lists, Failure> {
        Ok(vec![("Roles", links(client, Kind::Role, &self.role_id, &self.role_name).await?)])
    }
}

impl Identities {
    pub fn lists(&self) -> Result<Lists, Failure> {
        let services = self.service_identity.iter().map(|text| service_identity(text));
        let nodes = self.node_identity.iter().map(|text| node_identity(text));
        Ok(vec![
            ("ServiceIdentities", services.collect::<Result<_, _>>()?),
            ("NodeIdentities", nodes.collect::<Result<_, _>>()?),
        ])
    }
}

pub async fn links(
    client: &Client,
    kind: Kind,
    ids: &[String],
    names: &[String],
) -> Result<Vec<Value>, Failure> {
    let mut links = Vec::new();
    for id in ids {
        links.push(json!({ "ID": full_id(client, kind, id).await? }));
    }
    links.extend(names.iter().map(|name| json!({ "Name": name })));
    Ok(links)
}

pub fn service_identity(text: &str) -> Result<Value, Failure> {
    match text.split(':').collect::<Vec<_>>()[..] {
        [name] => Ok(json!({ "ServiceName": name })),
        [name, datacenters] => {
            Ok(json!({ "ServiceName": name, "Datacenters": datacenters.split(',').collect::<Vec<_>>() }))
        }
        _ => Err(Failure::new(format!("Malformed -service-identity argument: {text:?}"))),
    }
}

pub fn node_identity(text: &str) -> Result<Value, Failure> {
    match text.split(':').collect::<Vec<_>>()[..] {
        [name, datacenter] => Ok(json!({ "NodeName": name, "Datacenter": datacenter })),
        _ => Err(Failure::new(format!("Malformed -node-identity argument: {text:?}"))),
    }
}

/// Adds items to the lists of an object. Items that it already has are left out.
pub fn append(object: &mut Value, lists: Lists) {
    for (key, items) in lists.into_iter().filter(|(_, items)| !items.is_empty()) {
        let mut all = object[key].as_array().cloned().unwrap_or_default();
        for item in items {
            let is_same = |known: &Value| {
                ["ID", "Name"].iter().any(|key| !item[*key].is_null() && known[*key] == item[*key])
                    || *known == item
            };
            if !all.iter().any(is_same) {
                all.push(item);
            }
        }
        object[key] = all.into();
    }
}
