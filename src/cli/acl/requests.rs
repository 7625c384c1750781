//! Requests that are the same for all kinds of objects: creates, reads, updates, deletes and lists them.

use serde_json::Value;

use super::{
    format::{Format, Kind},
    lookup::{Selected, id_of},
};
use crate::{
    client::Client,
    failure::{Failure, Outcome, ResultExt},
    flags::is_set,
    output::print,
};
use lictor_client::{ClientError, Request};

impl Kind {
    /// Returns the name in texts.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Policy => "policy",
            Kind::Role => "role",
            Kind::Token => "token",
            Kind::AuthMethod => "auth method",
            Kind::BindingRule => "binding rule",
        }
    }

    /// Returns the path in the API to which new objects are sent.
    pub fn path(self) -> String {
        format!("/v1/acl/{}", self.name().replace(' ', "-"))
    }

    /// Returns the path of the list of all objects.
    pub fn list_path(self) -> String {
        match self {
            Kind::Policy => "/v1/acl/policies".into(),
            _ => self.path() + "s",
        }
    }
}

/// Creates an object and prints it.
pub async fn create(client: &Client, kind: Kind, object: &Value, format: &Format) -> Outcome {
    let response = client.ok(Request::put(kind.path()).body(object.to_string())).await;
    format.print(kind, &response.context(&format!("Failed to create new {}", kind.name()))?)
}

/// Prints a policy or a role. Consul's errors differ between the two.
pub async fn read(client: &Client, kind: Kind, Selected { id, name }: Selected, format: &Format) -> Outcome {
    let (field, folder, value) = match (id.filter(is_set), name.filter(is_set)) {
        (None, Some(name)) => ("name", "name/", name),
        (id, name) => ("ID", "", id_of(client, kind, id.as_ref(), name.as_ref()).await?),
    };
    let text = match (client.ok(Request::get(format!("{}/{folder}{value}", kind.path()))).await, kind) {
        (Ok(response), _) => return format.print(kind, &response),
        (Err(ClientError::Status(404, _)), Kind::Role) => format!("Role not found with {field} {value:?}"),
        (Err(error), Kind::Role) => format!("Error reading role: {error}"),
        (Err(ClientError::Status(404, _)), _) if field == "name" => {
            format!("Error policy not found: {value}")
        }
        (Err(error), _) => format!("Error reading policy {:?}: {error}", field.to_lowercase() + ":" + &value),
    };
    Err(Failure::new(text))
}

/// Replaces an object and prints it.
pub async fn update(client: &Client, kind: Kind, id: &str, object: &Value, format: &Format) -> Outcome {
    let request = Request::put(format!("{}/{id}", kind.path())).body(object.to_string());
    let response = client.ok(request).await;
    format.print(kind, &response.context(&format!("Error updating {} {id:?}", kind.name()))?)
}

pub async fn delete(client: &Client, kind: Kind, id: &str) -> Outcome {
    delete_forced(client, kind, id, false).await
}

pub async fn delete_forced(client: &Client, kind: Kind, id: &str, is_forced: bool) -> Outcome {
    let request = Request::delete(format!("{}/{id}", kind.path())).forced(is_forced);
    client.ok(request).await.context(&format!("Error deleting {} {id:?}", kind.name()))?;
    let (first, rest) = kind.name().split_at(1);
    print(format_args!("{}{rest} {id:?} deleted successfully", first.to_uppercase()))
}

pub async fn list(client: &Client, kind: Kind, format: &Format) -> Outcome {
    let response = client.ok(Request::get(kind.list_path())).await;
    format.print_list(kind, &response.context(&format!("Failed to retrieve the {} list", kind.name()))?)
}
