//! `/v1/operator/external-checks`, which Consul does not have: the networks in which the servers check hosts without an agent.

use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
};
use lictor_catalog::{AnyRecord, Command, ExternalPolicy, Network, Text, syntax::decode::keys};
use lictor_check::is_sensitive;
use lictor_client::routes::ExternalNetworks;

keys! {
    struct Policy { networks: Vec<Text>, deregister_critical: bool }
}

/// Maximum number of stored networks for the checks of hosts without an agent. More are an error.
const NETWORKS_MAX: usize = 1000;

pub(super) async fn handle(call: Call) -> Outcome {
    if !call.is_get() {
        return write(&call).await;
    }
    let reply = read(&call)?;
    Ok(match call.api.cluster.require_server()?.external_checks().has_own_networks() {
        true => reply.with_warning(
            "the file of the responding server has lictor.external_checks.networks, which wins there",
        ),
        false => reply,
    })
}

fn read(call: &Call) -> Outcome {
    let policy = call.current_catalog()?.unfiltered().external_policy();
    Reply::serialized(&ExternalNetworks {
        networks: policy.networks.iter().map(Network::to_string).collect(),
        deregister_critical: policy.removes_critical,
    })
}

async fn write(call: &Call) -> Outcome {
    let body: Policy = call.body()?.decode()?;
    if body.networks.len() > NETWORKS_MAX {
        return Err(HttpError::bad(format!(
            "Networks: found {}; expected at most {NETWORKS_MAX}",
            body.networks.len()
        )));
    }
    let policy = ExternalPolicy {
        networks: body.networks.iter().map(parse_network).collect::<Result<_, _>>()?,
        removes_critical: body.deregister_critical,
        ..ExternalPolicy::default()
    };
    let records = vec![AnyRecord::ExternalPolicy(policy.into())];
    call.propose(Command::Records { deleted: Vec::new(), records }).await??;
    Ok(Reply::flag(true))
}

fn parse_network(text: &Text) -> Result<Network, HttpError> {
    let network =
        text.parse().map_err(|error| HttpError::bad(format!("Networks: found {text:?}; {error}")))?;
    if is_sensitive(network) {
        return Err(HttpError::bad(format!(
            "Networks: found {text:?}; only the file of a server can allow loopback, link-local and metadata addresses"
        )));
    }
    Ok(network)
}
