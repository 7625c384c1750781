//! `/v1/agent/connect`: what proxies and native services need from their agent, and the route at which agents get it
//! from servers.
//!
//! The agent does not look up the tokens of these requests. A server checks the right while the agent follows the data
//! with this token; see [`lictor_mesh`].

use chrono::{DateTime, SecondsFormat};
use hyper::StatusCode;
use tokio::time::Instant;

use crate::http::{
    request::{Call, blocking_query::jitter},
    response::{Body, HttpError, Outcome, Reply, encode},
    routing::{Requirement::Nothing, Route},
};
use lictor_catalog::{
    Authorization, Service,
    acl::{Operation, Resource, Right},
    syntax::decode::{Ignored, keys},
};
use lictor_cluster::{Contact, Repeat, pki::SpiffeId};
use lictor_mesh::{self as mesh, Kind, MeshError, Snapshot, Subject, Wait};
use lictor_rpc::ErrorKind;

#[rustfmt::skip]
pub const AGENT_ROUTES: &[Route] = &[
    Route::write("/v1/agent/connect/authorize", &["POST"], Nothing, Repeat::Never, |call| Box::pin(authorize(call))),
    Route::get("/v1/agent/connect/ca/leaf/", Nothing, |call| Box::pin(leaf(call))),
    Route::get("/v1/agent/connect/ca/roots", Nothing, |call| Box::pin(roots(call))),
    Route::get("/v1/agent/connect/intentions/", Nothing, |call| Box::pin(intentions(call))),
    Route::get("/v1/agent/connect/upstream/", Nothing, |call| Box::pin(upstream(call))),
];

pub const ROUTES: &[Route] = &[Route::get(mesh::UPDATE_PATH, Nothing, |call| Box::pin(update(call)))];

keys! {
    struct AuthorizeBody {
        target: String,
        client_cert_uri: String = "ClientCertURI",
        _serial: Ignored = "ClientCertSerial",
        _enterprise: Ignored = "$enterprise",
    }
}

impl Call {
    /// Returns whether no server can check the caller's token, and the caller has acted as the service of this proxy
    /// before. It may then read the registration of the proxy, which it needs to start.
    pub async fn is_proxy_without_servers(&self, proxy: &Service) -> bool {
        let is_unchecked = self.authorization.as_ref().is_some_and(Authorization::is_unchecked);
        let Some(service) = proxy.mesh_name().filter(|_| is_unchecked) else { return false };
        self.api.mesh.remembers(service, &self.caller.token).await
    }

    /// Fails if the mesh is disabled. Errors of the token come first, as on other routes. The token needs the operation
    /// on the service in the path, if there is one.
    async fn require_mesh_for(&self, operation: Option<Operation>) -> Result<(), HttpError> {
        if !self.api.cluster.is_mesh_enabled()
            && let Some((authorization, operation)) = self.api.authorize(&self.caller).await?.zip(operation)
        {
            authorization.check(&Right::new(Resource::Service, operation, &self.rest))?;
        }
        self.require_mesh()
    }

    fn mesh_wait(&self) -> Result<Wait, HttpError> {
        let options = self.options()?;
        Ok(match options.index {
            0 => Wait::Current,
            index => Wait::Change { index, deadline: Instant::now() + options.wait + jitter(options.wait) },
        })
    }

    /// Returns the subject with the name in the path, in the datacenter of the parameters.
    fn subject(&self, kind: Kind) -> Subject {
        let datacenter = self.query.get("datacenter").or_else(|| self.query.get("dc")).unwrap_or_default();
        Subject { datacenter: datacenter.into(), ..Subject::new(kind, &self.rest) }
    }
}

impl From<MeshError> for HttpError {
    fn from(error: MeshError) -> HttpError {
        match error {
            MeshError::Forbidden(kind, text) => HttpError::new(StatusCode::FORBIDDEN, text).with_kind(kind),
            MeshError::Missing(text) => HttpError::missing(text),
            MeshError::Unavailable(text) => HttpError::failed(text).with_kind(ErrorKind::NotReady),
            MeshError::RateLimited => HttpError::new(StatusCode::TOO_MANY_REQUESTS, error.to_string()),
        }
    }
}

async fn roots(call: Call) -> Outcome {
    call.require_mesh()?;
    // Roots are public, so no server has to check the token.
    let wait = match call.mesh_wait()? {
        Wait::Current => Wait::Cached,
        wait => wait,
    };
    let snapshot = call.api.mesh.read(call.subject(Kind::Roots), &call.caller.token, wait).await?;
    Ok(with_headers(Reply::serialized(snapshot.value.roots().ok_or_else(MeshError::unexpected)?)?, &snapshot))
}

async fn leaf(call: Call) -> Outcome {
    call.require_mesh_for(Some(Operation::Write)).await?;
    let wait = call.mesh_wait()?;
    if call.rest.is_empty() {
        return Err(HttpError::failed("URI must be either service, agent, server, or kind"));
    }
    let snapshot = call.api.mesh.read(call.subject(Kind::Leaf), &call.caller.token, wait).await?;
    let leaf = snapshot.leaf.as_ref().ok_or_else(MeshError::unexpected)?;
    let time = |secs| {
        DateTime::from_timestamp(secs, 0).unwrap_or_default().to_rfc3339_opts(SecondsFormat::Secs, true)
    };
    let reply = Reply::json(|json| {
        json.object(|json| {
            json.key("SerialNumber").text(&leaf.serial);
            json.key("CertPEM").text(&leaf.chain);
            json.key("PrivateKeyPEM").text(&leaf.key);
            json.key("Service").text(&call.rest);
            json.key("ServiceURI").text(&leaf.uri);
            json.key("ValidAfter").text(&time(leaf.not_before_secs));
            json.key("ValidBefore").text(&time(leaf.not_after_secs));
            encode::indexes(json, snapshot.index, snapshot.index);
        });
    });
    Ok(with_headers(reply, &snapshot).with_static("cache-control", "no-store"))
}

async fn intentions(call: Call) -> Outcome {
    call.require_mesh_for(Some(Operation::Write)).await?;
    let (wait, subject) =
        (call.mesh_wait()?, Subject::new(Kind::Intentions, call.name("Missing service name")?));
    let snapshot = call.api.mesh.read(subject, &call.caller.token, wait).await?;
    let intentions = snapshot.value.intentions().ok_or_else(MeshError::unexpected)?;
    Ok(with_headers(Reply::serialized(intentions)?, &snapshot))
}

async fn upstream(call: Call) -> Outcome {
    call.require_mesh_for(Some(Operation::Read)).await?;
    let wait = call.mesh_wait()?;
    call.name("Missing upstream name")?;
    let kind = match call.query.get("type") {
        None | Some("service") => Kind::Chain,
        Some("prepared_query") => Kind::Query,
        Some(other) => {
            return Err(HttpError::bad(format!(
                "Invalid type {other:?}; expected service or prepared_query"
            )));
        }
    };
    let (upstream, index) = call.api.mesh.upstream(call.subject(kind), &call.caller.token, wait).await?;
    let reply = Reply::serialized(&upstream)?;
    Ok(reply.with_number("x-consul-index", index).with_contact(call.api.cluster.contact()))
}

/// Decides whether the owner of a certificate may connect to a service. Only the first request with a token for this
/// service waits for a server.
async fn authorize(call: Call) -> Outcome {
    call.require_mesh_for(None).await?;
    let body: AuthorizeBody = call.body()?.decode()?;
    if body.target.is_empty() {
        return Err(HttpError::bad("Target service must be specified"));
    }
    let (trust_domain, source) = match body.client_cert_uri.parse() {
        Ok(SpiffeId::Service { trust_domain, name, .. }) => (trust_domain, name),
        Ok(_) => return Err(HttpError::bad("ClientCertURI not a valid Service identifier")),
        Err(_) => return Err(HttpError::bad("ClientCertURI not a valid Connect identifier")),
    };
    let (mesh, token) = (&call.api.mesh, &call.caller.token);
    let known = async {
        let intentions = mesh.read(Subject::new(Kind::Intentions, &body.target), token, Wait::Cached).await?;
        Ok((intentions, mesh.read(Subject::default(), token, Wait::Cached).await?))
    };
    let (intentions, roots) = match known.await {
        Ok(known) => known,
        Err(MeshError::Unavailable(reason)) => {
            let reason = format!("This agent does not know the intentions of the target yet: {reason}");
            return Ok(verdict(false, &reason).with_static("x-cache", "MISS"));
        }
        Err(error) => return Err(error.into()),
    };
    let (list, roots) =
        intentions.value.intentions().zip(roots.value.roots()).ok_or_else(MeshError::unexpected)?;
    let reply = match roots.trust_domain.eq_ignore_ascii_case(&trust_domain) {
        true => {
            let decided = list.decide(&source);
            verdict(decided.is_allowed, &decided.reason())
        }
        false => verdict(false, &format!("Identity from another trust domain: {trust_domain}")),
    };
    Ok(reply.mark_as_cached(intentions.age.unwrap_or_default()))
}

fn verdict(is_authorized: bool, reason: &str) -> Reply {
    Reply::json(|json| {
        json.object(|json| {
            json.key("Authorized").flag(is_authorized);
            json.key("Reason").text(reason);
        });
    })
}

/// Responds to an agent that follows a subject. The body is an [`Update`](mesh::Update) in MessagePack.
/// [`mesh::serve`] checks the token.
async fn update(call: Call) -> Outcome {
    call.require_mesh()?;
    let kind = Kind::ALL.into_iter().find(|kind| kind.as_str() == call.rest);
    let kind = kind.ok_or_else(|| HttpError::bad(format!("Unknown kind {:?}", call.rest)))?;
    let (subject, known) = mesh::requested(kind, call.flag("passing")?, &|name| call.query.get(name));
    let options = call.options()?;
    let deadline = Instant::now()
        + if options.index > 0 { options.wait + jitter(options.wait) } else { Default::default() };
    let (api, rights) = (call.api.clone(), call.rights());
    drop(call);
    let update = mesh::serve(&api.cluster, rights, &subject, (known, deadline), &api.stop).await?;
    let body = update.encode().map_err(HttpError::failed)?;
    Ok(Reply::new(StatusCode::OK, Body::File(body, "application/msgpack")))
}

/// Adds the index, and says how long no server has sent changes.
fn with_headers(reply: Reply, snapshot: &Snapshot) -> Reply {
    let age = snapshot.age.unwrap_or_default();
    let contact = Contact { has_leader: snapshot.age.is_none(), age };
    reply.with_number("x-consul-index", snapshot.index).with_contact(contact).mark_as_cached(age)
}
