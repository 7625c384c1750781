//! `/v1/operator/primary`, which Consul does not have: it shows and moves the role of the primary datacenter.

use chrono::{DateTime, SecondsFormat};
use hyper::StatusCode;

use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
    routing::{
        AnsweredBy, Enterprise,
        Requirement::{Read, Write},
        Route,
    },
};
use lictor_admission::decide::rights::check_management;
use lictor_catalog::acl::Resource;
use lictor_client::routes::primary::{CONFIRM_PATH, LossReport, MOVE_PATH, PATH, RoleState};
use lictor_cluster::{
    Repeat,
    federation::{MoveError, MoveOrder},
};

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::get(PATH, Read(Resource::Operator), |call| Box::pin(show(call)))
        .rejects(Enterprise::None).answered_by(AnsweredBy::Leader),
    Route::put(MOVE_PATH, Write(Resource::Acl), Repeat::IfNotExecuted, |call| Box::pin(take_role(call)))
        .rejects(Enterprise::None),
    Route::put(CONFIRM_PATH, Write(Resource::Acl), Repeat::IfNotExecuted, |call| Box::pin(confirm(call)))
        .rejects(Enterprise::None),
];

async fn show(call: Call) -> Outcome {
    let cluster = &call.api.cluster;
    let catalog = cluster.read_source().catalog();
    let mut state = RoleState {
        datacenter: call.api.datacenter().clone(),
        primary: cluster.token_resolver().primary_datacenter(),
        ..RoleState::default()
    };
    let Some(federation) = catalog.federation() else { return Reply::serialized(&state) };

    let role = &federation.role;
    state.epoch = role.epoch;
    state.moved_at = (role.epoch > 0).then(|| time(role.moved_at));
    state.forced = role.is_forced;
    let secondaries = federation.datacenters.keys().filter(|name| **name != state.primary);
    state.linked = secondaries.filter(|name| catalog.is_linked(name)).cloned().collect();
    state.lost_writes = federation.lost.as_ref().map(|lost| {
        let readable = lost.first.iter().filter(|_| call.may_list(Resource::Acl, ""));
        LossReport { count: lost.count, first: readable.cloned().collect(), backup: lost.backup.clone() }
    });
    if state.primary == state.datacenter {
        state.waiting = catalog.waiting_datacenters();
    } else {
        let link = cluster.require_server()?.link().state();
        state.last_contact = link.last_contact.map(time);
        state.error = link.error;
        state.waiting.extend(federation.is_waiting.then(|| state.datacenter.clone()));
    }
    Reply::serialized(&state)
}

async fn take_role(call: Call) -> Outcome {
    check_caller(&call)?;
    let order = MoveOrder { is_forced: call.flag("force")?, is_dry_run: call.flag("dry-run")? };
    Reply::serialized(&call.api.cluster.require_server()?.link().take_role(order).await?)
}

async fn confirm(call: Call) -> Outcome {
    check_caller(&call)?;
    Reply::serialized(&call.api.cluster.require_server()?.link().confirm().await?)
}

/// Checks that the caller has a management token that is valid in all datacenters.
fn check_caller(call: &Call) -> Result<(), HttpError> {
    let token = call.authorization.as_ref().ok_or(MoveError::ByHand)?.token();
    if token.is_local || check_management(call.catalog().unfiltered(), token).is_err() {
        let text =
            "Permission denied: the primary role needs a global token with the policy global-management";
        return Err(HttpError::new(StatusCode::FORBIDDEN, text));
    }
    Ok(())
}

/// Formats nanoseconds since 1970.
fn time(nanos: u64) -> String {
    DateTime::from_timestamp_nanos(nanos.cast_signed()).to_rfc3339_opts(SecondsFormat::Secs, true)
}

impl From<MoveError> for HttpError {
    fn from(error: MoveError) -> HttpError {
        let status = match error {
            MoveError::ByHand => StatusCode::BAD_REQUEST,
            MoveError::PrimarySilent(_) | MoveError::Unfinished(_) | MoveError::Link(_) => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
            _ => StatusCode::CONFLICT,
        };
        HttpError::new(status, error.to_string())
    }
}
