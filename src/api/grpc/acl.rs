//! `ACLService`: logins and logouts. The routes of the HTTP API execute them.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use tonic::{Code, Status};

use super::{
    call::{Call, check_default_scope, decode, encode, query_string, status},
    messages::{LoginRequest, LoginResponse, LoginToken, LogoutRequest},
};
use crate::http::response::HttpError;
use lictor_catalog::Secret;
use lictor_rpc::ErrorKind;

pub const LOGIN: &str = "/v1/acl/login";
pub const LOGOUT: &str = "/v1/acl/logout";

#[derive(Deserialize)]
struct CreatedToken {
    #[serde(rename = "AccessorID")]
    accessor_id: String,
    #[serde(rename = "SecretID")]
    secret_id: String,
}

pub async fn login(call: Call, request: Bytes) -> Result<Bytes, Status> {
    let request: LoginRequest = decode(request)?;
    check_default_scope(&request.namespace, &request.partition)?;
    let body =
        json!({"AuthMethod": request.auth_method, "BearerToken": request.bearer_token, "Meta": request.meta});
    let call = Call { token: Secret::default(), ..call };
    let response = call.request(LOGIN, &query(&request.datacenter)?, Some(body.to_string().into())).await;
    let token = serde_json::from_slice(&response.map_err(login_status)?);
    let CreatedToken { accessor_id, secret_id } =
        token.map_err(|error| Status::internal(error.to_string()))?;
    Ok(encode(&LoginResponse { token: Some(LoginToken { accessor_id, secret_id }) }))
}

/// Deletes the token in the message. It succeeds if the token does not exist anymore.
pub async fn logout(call: Call, request: Bytes) -> Result<Bytes, Status> {
    let request: LogoutRequest = decode(request)?;
    if call.api.cluster.acls().is_none() {
        return Err(Status::failed_precondition("ACL support disabled"));
    }
    if request.token.is_empty() {
        return Err(Status::invalid_argument("token is required"));
    }
    if !request.token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Status::invalid_argument(
            "token: found spaces or special characters; expected a secret ID",
        ));
    }
    let call = Call { token: Secret(request.token.into()), ..call };
    match call.request(LOGOUT, &query(&request.datacenter)?, Some(Bytes::new())).await.map_err(status) {
        Err(status) if status.code() != Code::Unauthenticated => Err(status),
        _ => Ok(Bytes::new()),
    }
}

fn query(datacenter: &str) -> Result<String, Status> {
    query_string(&[("datacenter", "dc", datacenter)])
}

/// Returns the status for a failed login.
fn login_status(error: HttpError) -> Status {
    match error.kind {
        // Consul's text for gRPC lacks this prefix.
        ErrorKind::UnknownAuthMethod => {
            Status::invalid_argument(error.text.trim_start_matches("ACL not found: "))
        }
        ErrorKind::InvalidCredentials => Status::unauthenticated(error.text),
        _ => status(error),
    }
}
