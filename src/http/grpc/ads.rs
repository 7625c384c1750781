//! Envoy's aggregated discovery service, which sends a proxy its configuration.

use tonic::{Status, body::Body};

use super::call::Call;

pub async fn delta(call: Call, _requests: Body) -> Result<Body, Status> {
    call.require_mesh()?;
    Err(Status::unimplemented("this agent does not serve xDS"))
}
