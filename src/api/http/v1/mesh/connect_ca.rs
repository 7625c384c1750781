//! `/v1/connect/ca`: the roots and the settings of the certificate authority of the service mesh.

use hyper::StatusCode;

use crate::http::{
    request::{Call, Scope},
    response::{Body, HttpError, Json, Outcome, Reply, encode},
    routing::{
        AnsweredBy,
        Requirement::{Nothing, Write},
        Route,
    },
};
use lictor_catalog::{
    CaRoots, CaSettings, CaState, Table, Text,
    acl::{Operation, Resource, Right},
    syntax::{
        Kind,
        decode::{Ignored, Malformed, Object, keys},
        parse_flag,
    },
};
use lictor_client::routes::ExportedRoot;
use lictor_cluster::Repeat;
use lictor_rpc::Failure;

#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    Route::get("/v1/connect/ca/roots", Nothing, |call| Box::pin(roots(call))),
    Route::new("/v1/connect/ca/configuration", &["GET", "PUT"], Write(Resource::Operator), Write(Resource::Operator),
        Repeat::IfNotExecuted, |call| Box::pin(configuration(call))),
    Route::write("/v1/connect/ca/export", &["POST"], Write(Resource::Operator), Repeat::Always,
        |call| Box::pin(export(call))).answered_by(AnsweredBy::Leader),
    Route::write("/v1/internal/connect/ca/intermediate", &["POST"], Write(Resource::Operator), Repeat::Always,
        |call| Box::pin(intermediate(call))),
];

keys! {
    struct ConfigurationBody {
        provider: Text,
        config: Option<Object>,
        state: Option<Object>,
        force_without_cross_signing: bool = "ForceWithoutCrossSigning|force_without_cross_signing",
        _ignored: Ignored = "CreateIndex|ModifyIndex",
    }
}

impl Call {
    /// Fails with Consul's error if the service mesh is disabled on this agent.
    pub(crate) fn require_mesh(&self) -> Result<(), HttpError> {
        match self.api.cluster.is_mesh_enabled() {
            true => Ok(()),
            false => Err(lictor_rpc::Failure::mesh_disabled().into()),
        }
    }
}

async fn roots(call: Call) -> Outcome {
    call.require_mesh()?;
    let server = call.api.cluster.require_server()?;
    let invalid = || HttpError::bad("The 'pem' query parameter must be a boolean value");
    if call.query.get("pem").map_or(Ok(false), |text| parse_flag(text).ok_or_else(invalid))? {
        let view = call.current_catalog()?;
        let roots = view.unfiltered().ca_roots().ok_or_else(|| server.missing_authority())?;
        let body = Body::File(all_certificates(roots).into_bytes(), "application/pem-certificate-chain");
        return Ok(Reply::new(StatusCode::OK, body));
    }
    call.read_plain(Scope::Table(Table::CaRoots), |view| {
        let roots = view.unfiltered().ca_roots().ok_or_else(|| HttpError::from(server.missing_authority()));
        roots.and_then(Reply::serialized).unwrap_or_else(Reply::from)
    })
    .await
}

fn all_certificates(roots: &CaRoots) -> String {
    let all = roots
        .roots
        .iter()
        .flat_map(|root| [&root.root_cert].into_iter().chain(root.intermediate_certs.iter().flatten()));
    all.map(|certificate| &**certificate).collect()
}

async fn configuration(call: Call) -> Outcome {
    call.require_mesh()?;
    let server = call.api.cluster.require_server()?;
    if call.is_get() {
        let view = call.current_catalog()?;
        let state = view.unfiltered().ca_state().ok_or_else(|| server.missing_authority())?;
        return Ok(Reply::json(|json| write_configuration(json, state)));
    }
    server.set_ca_settings(decode_ca_settings(call.body()?)?).await?;
    Ok(Reply::empty())
}

pub fn decode_ca_settings(body: Object) -> Result<CaSettings, HttpError> {
    let body: ConfigurationBody = body.decode()?;
    if body.state.is_some_and(|state| !state.is_empty()) {
        return Err(HttpError::bad(
            "Provider State is read-only. It must be omitted or identical to the current value",
        ));
    }
    if &*body.provider != "consul" {
        return Err(HttpError::failed(format!(
            "could not initialize provider: unknown CA provider {:?}",
            body.provider
        )));
    }
    let members = match body.config.map(|config| config.0.kind) {
        Some(Kind::Object(members)) => members,
        None | Some(Kind::Null) => Vec::new(),
        Some(_) => return Err(Malformed::Other("Config must be an object".into()).into()),
    };
    let settings = CaSettings::read_as_written(&members)
        .map_err(|text| HttpError::failed(format!("error configuring provider: {text}")))?;
    // A client that sends back the first settings then changes nothing.
    let written = settings.written.clone().filter(|_| !is_written_in_full(&settings));
    Ok(CaSettings { skips_bridge: body.force_without_cross_signing, written, ..settings })
}

/// Returns whether a client has written the settings exactly as [`write_all_settings`] does.
fn is_written_in_full(settings: &CaSettings) -> bool {
    let mut all = Json::default();
    write_all_settings(&mut all, settings);
    let parse = |json: &[u8]| serde_json::from_slice::<serde_json::Value>(json).ok();
    settings.written_json().is_some_and(|written| parse(written.as_bytes()) == parse(&all.into_bytes()))
}

/// Writes the settings without the private key. Sending them back changes nothing.
fn write_configuration(json: &mut Json, state: &CaState) {
    json.object(|json| {
        json.key("Provider").text("consul");
        match state.settings.written_json() {
            Some(written) => json.key("Config").raw(&written),
            None => write_all_settings(json.key("Config"), &state.settings),
        }
        json.key("State").null();
        json.key("ForceWithoutCrossSigning").flag(false);
        encode::indexes(json, state.created, state.modified);
    });
}

fn write_all_settings(json: &mut Json, settings: &CaSettings) {
    let (key_type, key_bits) = settings.key_kind.type_and_bits();
    json.object(|json| {
        json.key("CSRMaxConcurrent").number(settings.concurrent_requests_max);
        json.key("CSRMaxPerSecond").float(settings.requests_per_second_max);
        json.key("IntermediateCertTTL").text(&settings.intermediate_ttl.text);
        json.key("LeafCertTTL").text(&settings.leaf_ttl.text);
        json.key("PrivateKeyBits").number(key_bits);
        json.key("PrivateKeyType").text(key_type);
        json.text_unless_empty("RootCert", &settings.root_cert);
        json.key("RootCertTTL").text(&settings.root_ttl.text);
    });
}

/// Returns the active root with its private key. It needs the right for snapshots, too, which contain the same key.
async fn export(call: Call) -> Outcome {
    if let Some(authorization) = &call.authorization {
        let right = Right::new(Resource::Acl, Operation::Write, "");
        authorization.check(&right).map_err(Failure::from)?;
    }
    call.require_mesh()?;
    let (server, view) = (call.api.cluster.require_server()?, call.catalog());
    let (state, root) =
        (view.unfiltered().ca_state(), view.unfiltered().ca_roots().and_then(|roots| roots.active()));
    let (state, root) = state.zip(root).ok_or_else(|| server.missing_authority())?;
    if state.intermediate.is_some() {
        return Err(HttpError::bad("only the primary datacenter has the key of the root"));
    }
    let accessor = call.authorization.as_ref().map(|it| it.token().accessor.to_string()).unwrap_or_default();
    let client = call.caller.address.map(|address| address.to_string()).unwrap_or_default();
    tracing::warn!(accessor, client, root = %root.id, "exported the private key of the root of the service mesh");
    let exported =
        ExportedRoot { root_cert: root.root_cert.to_string(), private_key: state.key.0.to_string() };
    let reply = Reply::serialized(&exported)?;
    Ok(reply.with_static("cache-control", "no-store"))
}

/// Signs the intermediate of a secondary datacenter, whose leader sends this request.
async fn intermediate(call: Call) -> Outcome {
    call.require_mesh()?;
    let body = serde_json::from_slice(&call.body).map_err(|error| Malformed::Other(error.to_string()))?;
    Reply::serialized(&call.api.cluster.require_server()?.sign_intermediate(body).await?)
}
