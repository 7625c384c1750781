//! Envoy's aggregated discovery service, which sends a proxy its configuration.

use tonic::{Status, body::Body};

use super::call::Call;

pub async fn delta(call: Call, requests: Body) -> Result<Body, Status> {
    call.require_mesh()?;
    Ok(call.api.xds.stream(call.token, call.client, requests))
}
