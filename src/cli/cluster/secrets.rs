//! Reads how far the hosts have followed a change of the secrets, for `lictor remove` and `lictor rotate`.

use std::time::Duration;

use crate::{
    client::Client,
    failure::{Failure, ResultExt},
};
use lictor_admission::server::Overview;
use lictor_catalog::syntax::first_names;
use lictor_client::{ClientError, Request};

/// The primary datacenter, which has the secrets.
pub struct Secrets {
    /// Empty if it is the datacenter of the agent.
    pub primary: String,
}

/// Time limit for the response of a datacenter.
const DATACENTER_WAIT: Duration = Duration::from_secs(10);

/// Maximum number of names in a line. Further ones are only counted.
const NAMES_MAX: usize = 20;

impl Secrets {
    pub async fn find(client: &Client) -> Result<Secrets, Failure> {
        let primary = client.primary_datacenter().await.context("Error finding the primary datacenter")?;
        Ok(Secrets { primary })
    }

    pub fn request(datacenter: &str) -> Request {
        Request::get("/v1/acl/secrets").with("dc", datacenter).deadline(DATACENTER_WAIT)
    }

    pub async fn read(&self, client: &Client) -> Result<Overview, ClientError> {
        client.read(Secrets::request(&self.primary)).await
    }
}

/// Returns the hosts and datacenters that have not completed the last change, as a text.
pub async fn awaited(client: &Client, secrets: &Secrets) -> String {
    let overview = match secrets.read(client).await {
        Ok(overview) => overview,
        Err(error) => return format!("the servers: {error}"),
    };
    let mut names = Vec::from_iter(overview.awaited_hosts.iter().map(ToString::to_string));
    for datacenter in &overview.awaited_datacenters {
        let hosts = client
            .read(Secrets::request(datacenter))
            .await
            .map(|it: Overview| it.awaited_hosts)
            .unwrap_or_default();
        names.extend(hosts.is_empty().then(|| format!("the datacenter {datacenter}")));
        names.extend(hosts.iter().map(|host| format!("{host} in {datacenter}")));
    }
    names.extend(
        overview
            .silent_datacenters
            .iter()
            .map(|name| format!("the datacenter {name}, which has no living server")),
    );
    list(&names)
}

/// Returns the first names as a text.
pub fn list(names: &[String]) -> String {
    if names.is_empty() { "the leader".into() } else { first_names(names, NAMES_MAX) }
}
