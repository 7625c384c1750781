//! `/v1/acl/replication`: how this datacenter copies its ACLs from the primary datacenter. The leader does this with
//! requests for `/v1/internal/acl/export`, which waits for a change.

use super::{
    encode,
    shared::{authorization, read},
};
use crate::http::{
    request::{Call, Scope},
    response::{Body, HttpError, Outcome, Reply},
};
use lictor_catalog::{
    ACLS, ANONYMOUS, AclRow,
    acl::{Operation, Resource, Right},
};
use lictor_raft::encoded::encode_acl_export;

/// Time that Consul uses for `never`.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// Returns the state of the replication. In the primary datacenter, it is disabled.
pub async fn status(call: Call) -> Outcome {
    authorization(&call)?;
    let status = call.api.cluster.server().and_then(|server| server.acl_replication());
    let is_enabled = status.is_some();
    let status = status.unwrap_or_default();
    let kind = match (is_enabled, status.with_tokens) {
        (false, _) => "",
        (true, false) => "policies",
        (true, true) => "tokens",
    };
    let time = |nanos: Option<u64>| nanos.map_or(NEVER.into(), encode::time);
    let (failed_at, error) = status.last_error.unzip();
    let [policies, roles, tokens] = status.indexes;
    Ok(Reply::json(|json| {
        json.object(|json| {
            json.key("Enabled").flag(is_enabled);
            json.key("Running").flag(status.is_running);
            json.key("SourceDatacenter").text(&status.source);
            json.key("ReplicationType").text(kind);
            json.key("ReplicatedIndex").number(policies);
            json.key("ReplicatedRoleIndex").number(roles);
            json.key("ReplicatedTokenIndex").number(tokens);
            json.key("LastSuccess").text(&time(status.last_success));
            json.key("LastError").text(&time(failed_at));
            json.key("LastErrorMessage").text(&error.unwrap_or_default());
        });
    }))
}

/// Sends policies, roles and, with the parameter `tokens`, global tokens to the leader of another datacenter. The
/// parameter `index` is the index up to which it has them, and `version` is the command version of its servers.
pub async fn export(call: Call) -> Outcome {
    let since = call.index()?;
    let wants_tokens = call.query.has("tokens");
    let version = call.query.get("version").and_then(|version| version.parse().ok()).unwrap_or(0);
    read(&call, Scope::Copied(ACLS), |catalog, authorization| {
        // The tokens contain their secrets.
        let checked = authorization.check(&Right::new(Resource::Acl, Operation::Write, ""));
        let mut export = catalog.export_acls(since, wants_tokens && checked.is_ok());
        if let (Some(export), true, Err(denied)) = (&mut export, wants_tokens, checked) {
            export.deny_tokens(denied.to_string().as_str().into(), catalog);
        }
        if export.as_ref().is_some_and(|export| !export.suits(version, wants_tokens, catalog)) {
            if call.is_remote {
                call.api.cluster.record_refused_export();
            }
            let text =
                "a server of the other datacenter is too old to store these ACLs; upgrade all its servers";
            return Err(HttpError::failed(text));
        }
        let is_secret = |row: &AclRow| matches!(row, AclRow::Token(token) if token.accessor != ANONYMOUS);
        let has_secrets = export.as_ref().is_some_and(|export| export.rows.iter().any(is_secret));
        Ok(Reply::new(
            hyper::StatusCode::OK,
            Body::Raw(encode_acl_export(export.as_ref()).map_err(HttpError::failed)?),
        )
        .with_secrets(has_secrets))
    })
    .await
}
