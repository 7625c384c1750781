//! Warns if Consul has a mesh whose certificates lictor does not trust.

use serde::Deserialize;

use super::progress::warn;
use crate::client::Client;
use lictor_client::{ClientError, Request};
use lictor_consul::import::plan::Catalog;

/// Compares the certificate authorities once, as soon as Consul has an instance in its mesh.
#[derive(Default)]
pub struct MeshWarning {
    is_checked: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Roots {
    roots: Option<Vec<Root>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Root {
    root_cert: String,
    active: bool,
}

const OTHER_AUTHORITY: &str = "Consul has a service mesh, and lictor does not have its certificate authority. The copied sidecars will look healthy, but every call between moved and unmoved hosts will fail. To keep the mesh working, run `consul snapshot save consul.snap` and `lictor snapshot restore consul.snap`, and then this command again";

impl MeshWarning {
    /// Call it before each write. `consul` is the catalog of `source`.
    pub async fn check(&mut self, consul: &Catalog<'_>, source: &Client, target: &Client) {
        if self.is_checked || !consul.has_mesh() {
            return;
        }
        // If an agent does not respond, the next call asks again.
        let (Some(of_consul), Some(own)) = (roots(source).await, roots(target).await) else { return };
        self.is_checked = true;
        let is_trusted = |root: &Root| own.iter().any(|own| own.root_cert.trim() == root.root_cert.trim());
        if of_consul.iter().any(|root| root.active && !is_trusted(root)) {
            warn(OTHER_AUTHORITY);
        }
    }
}

/// Returns the roots of a datacenter, which are none if its mesh is turned off. `None` if the agent does not respond.
async fn roots(client: &Client) -> Option<Vec<Root>> {
    match client.read::<Roots>(Request::get("/v1/connect/ca/roots")).await {
        Ok(Roots { roots }) => Some(roots.unwrap_or_default()),
        Err(ClientError::Status(..)) => Some(Vec::new()),
        Err(_) => None,
    }
}
