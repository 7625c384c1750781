//! `/v1/internal/export`: sends tables to the leader of another datacenter, which copies them. ACLs have a route of
//! their own.

use hyper::StatusCode;

use crate::http::{
    request::{Call, Scope},
    response::{Body, HttpError, Outcome, Reply},
    routing::{Requirement::Objects, Route},
};
use lictor_catalog::{ACLS, Export, View};
use lictor_raft::encoded::encode_export;

pub const ROUTES: &[Route] = &[Route::get("/v1/internal/export/", Objects, |call| Box::pin(export(call)))];

/// Returns the tables with the name in the path. The parameter `index` is the index up to which the caller has them.
async fn export(call: Call) -> Outcome {
    let since = call.index()?;
    let name = Export::names().into_iter().find(|known| *known == call.rest && *known != ACLS);
    let name = name.ok_or_else(|| HttpError::missing("this datacenter has no such table"))?;
    let respond = |view: &View| -> Outcome {
        if let Some(authorization) = view.authorization() {
            // The other datacenter would delete the records that are left out.
            Export::tables(name).try_for_each(|table| authorization.check_table(table))?;
        }
        let bytes =
            encode_export(view.unfiltered().export(name, since, None).as_ref()).map_err(HttpError::failed)?;
        Ok(Reply::new(StatusCode::OK, Body::Raw(bytes)))
    };
    call.read_plain(Scope::Copied(name), |view| respond(view).unwrap_or_else(Reply::from)).await
}
