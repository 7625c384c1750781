//! Tests of logins with a mock API server of Kubernetes, which also responds wrongly or not at all.

use std::{convert::Infallible, sync::Mutex};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::support::authority::Authority;

const REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";
const ROOT: &str = "00000001-0000-0000-0000-000000000001";

/// Starts an API server. Returns its address, and the paths of all requests to it.
async fn start_api_server(authority: &Authority) -> (SocketAddr, Arc<Mutex<Vec<String>>>) {
    let tls = TlsAcceptor::from(Arc::new(authority.issue(&["127.0.0.1"]).server_config("http/1.1")));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let paths = Arc::new(Mutex::new(Vec::new()));
    let result = (listener.local_addr().unwrap(), paths.clone());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (tls, paths) = (tls.clone(), paths.clone());
            tokio::spawn(async move {
                let Ok(stream) = tls.accept(stream).await else { return };
                let service = service_fn(|request: Request<Incoming>| {
                    paths.lock().unwrap().push(request.uri().to_string());
                    review(request)
                });
                let _closed = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
            });
        }
    });
    result
}

/// Reviews the token `KIND.NAMESPACE.NAME`. Each wrong response differs from a valid one in only one way.
async fn review(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let is_reviewer = request.headers()["authorization"] == "Bearer reviewer";
    let body: Value = serde_json::from_slice(&request.collect().await.unwrap().to_bytes()).unwrap();
    let token: Vec<&str> = body["spec"]["token"].as_str().unwrap().split('.').collect();
    let [kind, namespace, name] = token[..] else { panic!("{token:?} is not a JWT") };
    let prefix = if kind == "user" { "oidc:user" } else { "system:serviceaccount" };
    let user = json!({"username": format!("{prefix}:{namespace}:{name}"), "uid": format!("uid-of-{name}")});
    let valid = json!({"status": {"authenticated": true, "user": user}}).to_string();
    let (status, body) = match kind {
        _ if !is_reviewer => (401, valid),
        "unconfirmed" => (201, json!({"status": {"user": user}}).to_string()),
        "redirect" => (307, valid),
        "huge" => (201, valid + &" ".repeat(1 << 20)),
        "text" => (201, "text".into()),
        "silent" => std::future::pending().await,
        _ => (201, valid),
    };
    Ok(Response::builder().status(status).header("location", "/elsewhere").body(body.into()).unwrap())
}

#[tokio::test]
async fn only_confirmed_service_accounts_log_in() {
    let api = Running::with_backend(Settings::default(), Backend::with_acls().await);
    let authority = Authority::new();
    let (host, paths) = start_api_server(&authority).await;
    let script = include_str!("../../http/kubernetes_login.txt")
        .replace("$HOST", &host.to_string())
        .replace("$CA", &authority.pem.replace('\n', "\\n"))
        .replace("$OTHER_CA", &Authority::new().pem.replace('\n', "\\n"))
        .replace("$LONG", &"a".repeat(16 << 10));
    script::run(api.addr, &script).await;
    let paths = paths.lock().unwrap().clone();
    assert_eq!(paths, [REVIEWS; 15], "no malformed token is sent, and no redirect is followed");
    api.stop().await;
}

#[tokio::test]
async fn silent_api_server_gets_a_limited_number_of_requests_and_blocks_no_other_auth_method() {
    let api = Running::with_backend(Settings::default(), Backend::with_acls().await);
    let authority = Authority::new();
    let (addr, (host, _)) = (api.addr, start_api_server(&authority).await);
    assert_eq!(
        put(addr, "/v1/acl/bootstrap", &json!({"BootstrapSecret": ROOT}).to_string()).await.status,
        200
    );
    for name in ["flooded", "other"] {
        let config = json!({"Host": host, "CACert": authority.pem, "ServiceAccountJWT": "reviewer"});
        let method = json!({"Name": name, "Type": "kubernetes", "Config": config});
        let rule = json!({"AuthMethod": name, "BindType": "service", "BindName": "web"});
        for (path, body) in [("auth-method", method), ("binding-rule", rule)] {
            assert_eq!(
                put(addr, &format!("/v1/acl/{path}?token={ROOT}"), &body.to_string()).await.status,
                200
            );
        }
    }
    let login = move |method: &'static str, token: &'static str| async move {
        let body = json!({"AuthMethod": method, "BearerToken": token}).to_string();
        ask(addr, "POST", "/v1/acl/login", "", &body).await.status
    };
    let mut flood: JoinSet<u16> = (0..70).map(|_| login("flooded", "silent.a.b")).collect();
    assert_eq!(flood.join_next().await.unwrap().unwrap(), 429);
    assert_eq!(login("other", "account.a.b").await, 200);
    let timed_out = flood.join_all().await.into_iter().filter(|status| *status == 500).count();
    assert_eq!(timed_out, 64);
    assert_eq!(login("flooded", "account.a.b").await, 200);
    api.stop().await;
}
