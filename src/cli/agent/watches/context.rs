//! What all watches of an agent share, and the token with which each one reads.

use std::{path::PathBuf, sync::Arc};

use crate::client::{Client, Visibility};
use lictor_agent::Agent;
use lictor_catalog::Secret;
use lictor_check::Trust;
use lictor_cluster::{Cluster, TokenPurpose};
use lictor_config::{Config, Watch, WatchTarget};
use lictor_io::net::{reachable_address, tls::IdentityFiles};

#[derive(Clone)]
pub struct Context {
    pub cluster: Arc<Cluster>,
    pub data_dir: Option<PathBuf>,
    /// The receivers that handlers trust.
    pub trust: Arc<Trust>,
    /// Where the agent reaches its own HTTP API.
    url: String,
    identity: Option<IdentityFiles>,
    is_invited: bool,
}

impl Context {
    pub fn new(config: &Config, running: &Agent) -> Context {
        let agent = &config.agent;
        let url = match (agent.http_addrs.first(), agent.http_sockets.first(), agent.https_addrs.first()) {
            (Some(address), ..) => format!("http://{}", reachable_address(*address)),
            (None, Some(socket), _) => format!("unix://{}", socket.path.display()),
            (None, None, Some(address)) => format!("https://{}", reachable_address(*address)),
            // Without a listener, the configuration has no watches.
            (None, None, None) => String::new(),
        };
        Context {
            cluster: running.cluster().clone(),
            data_dir: config.data_dir.clone(),
            trust: Arc::new(Trust::of_host(&agent.reloadable.tls)),
            url,
            identity: agent.reloadable.tls.https.identity.clone(),
            is_invited: config.is_invited(),
        }
    }

    pub fn is_server(&self) -> bool {
        self.cluster.server().is_some()
    }

    pub fn client(&self, watch: &Watch) -> Result<Client, String> {
        let token = watch.token.as_ref().map(|Secret(token)| &**token);
        Client::of_own_agent(&self.url, self.identity.as_ref(), watch.datacenter.clone(), token)
    }

    /// Returns the token with which a watch reads now. An empty one is the anonymous token.
    pub fn token(&self, watch: &Watch) -> Secret {
        if let Some(token) = &watch.token {
            return token.clone();
        }
        let tokens = self.cluster.tokens();
        let default = tokens.get(TokenPurpose::Default);
        // The token of an agent that was set up by hand may read less than the anonymous token.
        let uses_host_token = if watch.target.is_status() {
            self.is_invited || default.0.is_empty()
        } else {
            self.is_invited && default.0.is_empty() && reads_catalog(&watch.target)
        };
        if uses_host_token { tokens.own() } else { default }
    }
}

/// Logs a warning when access control begins to hide results of a watch. `last` is the state of the previous result.
pub fn warn_if_hidden(target: &WatchTarget, visibility: Visibility, last: &mut Visibility) {
    if std::mem::replace(last, visibility) == visibility {
        return;
    }
    // A request for a single object is denied instead.
    let is_list = reads_catalog(target)
        || target.is_status()
        || matches!(target, WatchTarget::Prefix(_) | WatchTarget::Events(_));
    let finding = match visibility {
        Visibility::Filtered => "access control hides some results of a watch",
        Visibility::Anonymous if is_list => "a watch has no token, so access control may hide its results",
        Visibility::Anonymous | Visibility::Complete => return,
    };
    tracing::warn!(watch = %target, "{finding}; give the watch a token that may read them");
}

/// Returns whether a watch reads nodes, services or checks.
fn reads_catalog(target: &WatchTarget) -> bool {
    matches!(target, WatchTarget::Path(path, _) if path.starts_with("/v1/catalog/") || path.starts_with("/v1/health/"))
}
