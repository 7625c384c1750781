//! `/v1/acl/auth-method`: the ways in which clients can log in.

use hyper::Method;

use super::{
    request::{deleted, refused},
    shared::{check_logins, other_primary, read, write},
};
use crate::http::{
    request::{Call, Scope},
    response::{HttpError, Json, Outcome, Reply, encode::indexes, proxy::settings_text},
};
use lictor_catalog::{
    AclWrite, AuthMethod, Refusal, Table, Text,
    acl::{Operation, Resource, Right},
    syntax::{
        DurationText,
        decode::{Ignored, Malformed, Settings, from_body, keys},
        format_duration,
    },
};
use lictor_cluster::auth::MethodConfig;

/// The shortest lifetime of a token in nanoseconds.
const TTL_MIN: i64 = 60_000_000_000;

pub async fn list(call: Call) -> Outcome {
    check_logins(&call)?;
    read(&call, Scope::Acl(Table::AclAuthMethods), |catalog, _| {
        Ok(Reply::json(|json| {
            json.list(|json| {
                catalog.auth_methods().for_each(|method| json.object(|json| fields(json, method, None)));
            });
        }))
    })
    .await
}

/// Handles requests for one auth method. Its name is in the path or in the body.
pub async fn handle(mut call: Call) -> Outcome {
    check_logins(&call)?;
    if call.method != Method::PUT {
        call.name("Missing auth method name")?;
    }
    if call.is_get() {
        return read(&call, Scope::Acl(Table::AclAuthMethods), |catalog, authorization| {
            let method = catalog.auth_method(&call.rest).ok_or_else(missing)?;
            let config = match authorization.may(&Right::new(Resource::Acl, Operation::Write, "")) {
                true => method.config.to_string(),
                false => MethodConfig::without_secrets(method),
            };
            Ok(Reply::json(|json| json.object(|json| fields(json, method, Some(&config)))))
        })
        .await;
    }
    if call.method == Method::DELETE {
        let (name, only_local) = (call.rest.as_str().into(), other_primary(&call).is_some());
        let delete = AclWrite::DeleteAuthMethod { name, only_local };
        let answer = write(&call, delete).await?;
        return deleted(answer, "auth method");
    }
    let (mut method, catalog) = (decode(&call)?, call.catalog());
    if let Some(primary) = other_primary(&call).filter(|_| *method.token_locality == *"global") {
        let text = format!(
            "Invalid Auth Method: TokenLocality 'global' is only possible in the primary datacenter {primary}"
        );
        return Err(HttpError::failed(text));
    }
    if let Some(stored) = catalog.unfiltered().auth_method(&method.name).filter(|_| method.kind.is_empty()) {
        method.kind = stored.kind.clone();
    }
    catalog.unfiltered().check_new_auth_method(&method).map_err(|refusal| refused(Refusal::Acl(refusal)))?;
    drop(catalog);
    let invalid = |fault| HttpError::failed(format!("Invalid Auth Method: {fault}"));
    MethodConfig::parse(&method).map_err(invalid)?.check_provider().await.map_err(invalid)?;
    // The identity provider may have taken long to respond.
    call.renew_authorization().await?;
    let name = method.name.clone();
    write(&call, AclWrite::SetAuthMethod(method.into())).await?;
    let catalog = call.catalog();
    let method = catalog.unfiltered().auth_method(&name).ok_or_else(missing)?;
    Ok(Reply::json(|json| json.object(|json| fields(json, method, Some(&method.config)))))
}

fn missing() -> HttpError {
    HttpError::missing("Requested auth method does not exist: ACL not found")
}

keys! {
    struct MethodBody {
        name: Text,
        kind: Text = "Type",
        display_name: Text,
        description: Text,
        token_locality: Text,
        config: Settings,
        ttl: DurationText = "MaxTokenTTL",
        _ignored: Ignored = "CreateIndex|ModifyIndex",
        _enterprise: Ignored = "$enterprise",
    }
}

/// Reads the auth method in the body of a request.
fn decode(call: &Call) -> Result<AuthMethod, HttpError> {
    let malformed = |error: Malformed| HttpError::bad(format!("AuthMethod decoding failed: {error}"));
    let body: MethodBody = from_body(&call.body).map_err(malformed)?;
    let MethodBody { name, kind, display_name, description, token_locality, .. } = body;
    let (config, ttl) = (settings_text(&body.config), body.ttl.nanos);
    let mut method =
        AuthMethod { name, kind, display_name, description, token_locality, config, ..Default::default() };
    if !call.rest.is_empty() {
        if method.name.is_empty() {
            method.name = call.rest.as_str().into();
        } else if *method.name != *call.rest {
            return Err(HttpError::bad("AuthMethod Name in URL and payload do not match"));
        }
    }
    if ttl != 0 && ttl < TTL_MIN {
        let (ttl, min) = (format_duration(ttl), format_duration(TTL_MIN));
        return Err(HttpError::failed(format!("MaxTokenTTL {ttl} cannot be less than {min}")));
    }
    Ok(AuthMethod { token_ttl_nanos: ttl.unsigned_abs(), ..method })
}

/// Writes the fields of an auth method. Lists contain no settings.
fn fields(json: &mut Json, method: &AuthMethod, config: Option<&str>) {
    if method.token_ttl_nanos > 0 {
        let ttl = i64::try_from(method.token_ttl_nanos).unwrap_or(i64::MAX);
        json.key("MaxTokenTTL").text(&format_duration(ttl));
    }
    json.key("Name").text(&method.name);
    json.key("Type").text(&method.kind);
    for (key, text) in [
        ("DisplayName", &method.display_name),
        ("Description", &method.description),
        ("TokenLocality", &method.token_locality),
    ] {
        if !text.is_empty() {
            json.key(key).text(text);
        }
    }
    if let Some(config) = config {
        json.key("Config").raw(config);
    }
    indexes(json, method.created, method.modified);
}
