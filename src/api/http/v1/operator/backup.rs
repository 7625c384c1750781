//! `/v1/agent/backup`, which Consul does not have: the state of the scheduled backups of this agent.

use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
    routing::{Enterprise, Requirement::ReadOwn, Route},
    v1::undo,
};
use lictor_catalog::{acl::Resource, config_entry::to_json};

pub const ROUTES: &[Route] =
    &[Route::get("/v1/agent/backup", ReadOwn(Resource::Agent), |call| Box::pin(backup(call)))
        .rejects(Enterprise::None)];

async fn backup(call: Call) -> Outcome {
    if let Some(index) = call.query.get("undo") {
        let invalid = |_| HttpError::bad(format!("Invalid undo {index:?}; expected an index"));
        let file = undo::find(&call, index.parse().map_err(invalid)?);
        return Ok(Reply::json(|json| json.raw(&to_json(&file))));
    }
    let Some(status) = call.api.agent.backup() else { return Ok(Reply::json(|json| json.null())) };
    Ok(Reply::json(|json| {
        json.object(|json| {
            json.key("Directory").text(&status.directory.to_string_lossy());
            json.key("IntervalSeconds").number(status.interval.as_secs());
            json.key("Keep").number(status.keep as u64);
            match &status.last {
                None => json.key("Last").null(),
                Some(last) => json.key("Last").object(|json| {
                    json.key("File").text(&last.file);
                    json.key("Time").text(&last.time);
                    json.key("AgeSeconds").number(last.age.as_secs());
                    json.key("Bytes").number(last.bytes);
                }),
            }
            json.key("Error").text(status.error.as_deref().unwrap_or_default());
            match &status.upload {
                None => json.key("Upload").null(),
                Some(upload) => json.key("Upload").object(|json| {
                    json.key("Done").flag(upload.is_done);
                    json.key("Error").text(upload.error.as_deref().unwrap_or_default());
                }),
            }
        });
    }))
}
