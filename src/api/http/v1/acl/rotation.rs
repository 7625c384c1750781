//! `/v1/acl/secrets` and `/v1/acl/rotation`, which Consul does not have: they show and replace the secrets of invited hosts.

use std::time::Duration;

use super::{
    invitation::{primary_catalog, write},
    shared::{authorization, now, other_primary},
};
use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
};
use lictor_admission::{authority::create_lock_out, decide::rights::check_management, server::Overview};
use lictor_catalog::{Catalog, HostWrite, RotationStep, Secret, SecretsWrite, syntax::decode::keys};

keys! {
    struct RotationBody {
        rotation: u64,
        index: u64,
        admin_token: String,
        keep: Vec<String>,
    }
}

/// Maximum number of kept tokens and auth methods. More are rejected.
const KEPT_MAX: usize = 1024;

pub async fn show(call: Call) -> Outcome {
    authorization(&call)?;
    let catalog = call.api.cluster.read_source().catalog();
    let mut overview = overview(&call, &catalog);
    if call.query.has("tokens") {
        overview.list_tokens(&catalog, other_primary(&call).is_some());
    }
    let since_end = Duration::from_nanos(now().saturating_sub(catalog.rotation().ended_at));
    overview.backup = match call.api.agent.backup() {
        Some(status) => status
            .last
            .filter(|last| last.age < since_end && overview.step == RotationStep::Done)
            .map(|last| last.file),
        None => Some(String::new()),
    };
    let text = serde_json::to_string(&overview).map_err(|error| HttpError::failed(error.to_string()))?;
    Ok(Reply::json(|json| json.raw(&text)))
}

/// Takes the first two steps of a rotation. The response says whether `AdminToken` has replaced the privileged tokens.
pub async fn start(call: Call) -> Outcome {
    let catalog = primary_catalog(&call)?;
    check_management(&catalog, authorization(&call)?.token())?;
    let body: RotationBody = call
        .optional_body()
        .and_then(|body| body.decode())
        .map_err(|error| HttpError::bad(error.to_string()))?;
    if body.admin_token.parse::<uuid::Uuid>().is_err() {
        return Err(HttpError::bad("AdminToken: expected a UUID"));
    }
    if body.keep.len() > KEPT_MAX {
        return Err(HttpError::bad(format!(
            "Keep: found {} entries; expected at most {KEPT_MAX}",
            body.keep.len()
        )));
    }
    let overview = overview(&call, &catalog);
    match (overview.rotation == body.rotation, overview.step) {
        (false, _) => write(&call, HostWrite::Secrets(SecretsWrite::Pin { rotation: body.rotation })).await?,
        (true, RotationStep::Pin) if !overview.obstacles().is_empty() => {}
        (true, RotationStep::Pin) => {
            let kept = body.keep.into_iter().map(Into::into).collect();
            let lock_out = create_lock_out(Secret(body.admin_token.into()), kept, body.index, now());
            write(&call, HostWrite::Secrets(SecretsWrite::LockOut(lock_out.map_err(HttpError::failed)?)))
                .await?;
            return Ok(Reply::flag(true));
        }
        (true, _) if catalog.token_by_secret(&body.admin_token).is_some() => return Ok(Reply::flag(true)),
        (true, _) => {
            return Err(HttpError::bad(format!("rotation {} has another management token", body.rotation)));
        }
    }
    Ok(Reply::flag(false))
}

fn overview(call: &Call, catalog: &Catalog) -> Overview {
    call.api.agent.admission().map(|context| Overview::new(&context, catalog)).unwrap_or_default()
}
