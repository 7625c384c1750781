//! Tests of how an agent writes its registrations to the catalog while access control is enabled.

use lictor_catalog::{AclWrite, Command, Node, Policy, Register, Secret};
use lictor_check::{ServiceDefinition, ServiceSpec};
use lictor_cluster::{Cluster, TokenPurpose};
use lictor_io::telemetry::Value;
use lictor_local::Registrations;

use super::{access_control::Secured, backend::strict_acls, servers::RpcServer, *};

/// An agent that writes its registrations to a server with access control. Both have the node name `oak`.
struct Registrar {
    secured: Secured,
    registrations: Arc<Registrations>,
    cluster: Arc<Cluster>,
    stop: CancellationToken,
}

impl Registrar {
    /// Starts a server that registers its own services.
    async fn server() -> Registrar {
        let secured =
            Secured::of(Running::with_backend(Settings::default(), Backend::with_acls().await)).await;
        let (registrations, cluster) =
            (secured.api.backend.registrations.clone(), secured.api.backend.cluster.clone());
        Registrar { secured, registrations, cluster, stop: CancellationToken::new() }
    }

    fn start(&self) {
        tokio::spawn(lictor_local::run(self.registrations.clone(), self.stop.clone(), self.stop.clone()));
    }

    fn set_token(&self, purpose: TokenPurpose, name: &str) {
        self.cluster.tokens().set(purpose, Secret(self.secured.secret(name).as_str().into()));
    }

    /// Waits until the catalog has exactly these services on `oak`.
    async fn has_services(&self, expected: &str) {
        let cluster = &self.secured.api.backend.cluster;
        let services = || {
            let catalog = cluster.read_source().catalog();
            let instances = catalog.node("oak").into_iter().flat_map(|entry| entry.instances());
            let names: Vec<String> = instances.map(|instance| instance.service.id.to_string()).collect();
            names.into_iter().filter(|name| name != "consul").collect::<Vec<_>>().join(" ")
        };
        let becomes = async {
            while services() != expected {
                tokio::task::yield_now().await;
            }
        };
        let outcome = timeout(DEADLINE, becomes).await;
        assert!(outcome.is_ok(), "found the services {:?}; expected {expected:?}", services());
    }

    /// Waits until these registrations are refused, and returns the reasons.
    async fn are_refused(&self, expected: &[&str]) -> Vec<String> {
        let names =
            || self.registrations.refusals().iter().map(|(name, _)| name.to_string()).collect::<Vec<_>>();
        let becomes = async {
            while names() != expected {
                tokio::task::yield_now().await;
            }
        };
        let outcome = timeout(DEADLINE, becomes).await;
        assert!(outcome.is_ok(), "refused: {:?}; expected {expected:?}", names());
        self.registrations.refusals().iter().map(|(_, reason)| reason.to_string()).collect()
    }

    async fn ask(&self, token: &str, method: &str, path: &str, body: &str) -> Answer {
        let header = match token {
            "" => String::new(),
            name => format!("X-Consul-Token: {}\r\n", self.secured.secret(name)),
        };
        ask(self.secured.api.addr, method, path, &header, body).await
    }

    async fn register(&self, token: &str, body: &str) {
        let answer = self.ask(token, "PUT", "/v1/agent/service/register", body).await;
        assert_eq!(answer.status, 200, "{body}: {}", answer.text());
    }

    async fn delete_token(&self, name: &str) {
        let accessor = self.secured.accessor(name);
        self.secured.write(AclWrite::DeleteToken { accessor, caller: None }).await;
    }

    async fn set_rules(&self, name: &str, rules: &str) {
        let id = self.secured.accessor(name);
        let policy = Policy { id, name: name.into(), rules: rules.into(), ..Policy::default() };
        self.secured.write(AclWrite::UpdatePolicy(Box::new(policy))).await;
    }

    /// Replaces the services from configuration files.
    async fn reload(&self, services: Vec<ServiceDefinition>) {
        let settings =
            lictor_local::Settings { check_update_interval: Duration::from_secs(60), remote_scripts: true };
        let meta = [("a".to_string(), "b".to_string())];
        self.registrations.reload(services, vec![], settings, &meta, Default::default()).await.unwrap();
    }

    async fn stop(self) {
        self.stop.cancel();
        self.secured.api.stop().await;
    }
}

#[tokio::test]
async fn service_is_written_with_the_token_of_its_registration() {
    let mut agent = Registrar::server().await;
    agent.secured.create_token("api", r#"service_prefix "api" { policy = "write" }"#).await;
    agent.secured.create_token("agent", r#"node "oak" { policy = "write" }"#).await;
    agent.start();
    agent.has_services("").await;
    agent.set_token(TokenPurpose::Agent, "agent");
    agent.register("api", r#"{"Name":"api"}"#).await;
    agent.register("api", r#"{"Name":"api2","Token":"99999999-0000-4000-8000-000000000000"}"#).await;
    agent.has_services("api api2").await;
    agent.delete_token("api").await;
    let removed = agent.ask("root", "PUT", "/v1/agent/service/deregister/api", "").await;
    assert_eq!(removed.status, 200);
    agent.has_services("api2").await;
    agent.stop().await;
}

/// Registrations without a token use the default token that the agent has now, not the one at the time of their
/// registration.
#[tokio::test]
async fn default_token_can_be_replaced() {
    let mut agent = Registrar::server().await;
    let rules = r#"service "web" { policy = "write" } node "oak" { policy = "write" }"#;
    agent.secured.create_token("first", rules).await;
    agent.secured.create_token("second", rules).await;
    agent.set_token(TokenPurpose::Default, "first");
    agent.start();
    agent.register("", r#"{"Name":"web","Check":{"CheckID":"up","TTL":"1h"}}"#).await;
    agent.has_services("web").await;
    agent.delete_token("first").await;
    agent.set_token(TokenPurpose::Default, "second");
    assert_eq!(agent.ask("", "PUT", "/v1/agent/check/pass/up", "").await.status, 200);
    let is_passing = async || {
        let answer = agent.ask("root", "GET", "/v1/health/checks/web", "").await;
        answer.text().contains(r#""Status":"passing""#)
    };
    timeout(DEADLINE, async { while !is_passing().await {} }).await.expect("the new status is written");
    agent.stop().await;
}

/// The agent shows which token lacks which right. The other registrations are written.
#[tokio::test]
async fn refused_registration_is_shown_until_it_succeeds() {
    let mut agent = Registrar::server().await;
    let rules = r#"service "web" { policy = "write" } service "db" { policy = "write" }"#;
    agent.secured.create_token("default", rules).await;
    agent.secured.create_token("agent", r#"node "oak" { policy = "write" }"#).await;
    agent.set_token(TokenPurpose::Agent, "agent");
    agent.set_token(TokenPurpose::Default, "default");
    for name in ["db", "web"] {
        agent.register("", &format!(r#"{{"Name":"{name}"}}"#)).await;
    }
    agent.set_rules("default", r#"service "web" { policy = "write" }"#).await;
    agent.start();
    agent.has_services("web").await;
    let accessor = agent.secured.accessor("default");
    let reason = format!(
        "acl.tokens.default: Permission denied: token with AccessorID '{accessor}' lacks permission 'service:write' on \"db\""
    );
    assert_eq!(agent.are_refused(&["service db"]).await, [reason.as_str()]);
    let own = agent.ask("root", "GET", "/v1/agent/self", "").await;
    let own: serde_json::Value = serde_json::from_slice(&own.body).unwrap();
    assert_eq!(own["Stats"]["blocked_registrations"], json!({ "service db": reason }));
    let metric = agent
        .registrations
        .metrics()
        .into_iter()
        .find(|metric| metric.name.ends_with("blocked_registrations"));
    assert_eq!(metric.unwrap().value, Value::Gauge(1.0));

    // A reload tries it again.
    agent.set_rules("default", rules).await;
    agent.reload(vec![]).await;
    agent.has_services("db web").await;
    agent.are_refused(&[]).await;
    let own = agent.ask("root", "GET", "/v1/agent/self", "").await;
    assert!(!own.text().contains("blocked_registrations"), "{}", own.text());
    agent.stop().await;
}

fn from_file(name: &str, token: &str) -> ServiceDefinition {
    let token = Some(Secret(token.into()));
    ServiceSpec { name: Some(name.into()), token, ..ServiceSpec::default() }.build().unwrap()
}

/// A client agent registers services from files. Its copy of its node is corrected after a refused write.
#[tokio::test]
async fn client_agent_writes_services_from_files() {
    let backend = Backend::start_in("north", Some(strict_acls("north"))).await;
    let rpc = RpcServer::start(RpcServer::bind(), &backend, Settings::default());
    let mut secured = Secured::of(Running::with_backend(Settings::default(), backend)).await;
    secured
        .create_token("agent", r#"node "oak" { policy = "write" } service_prefix "" { policy = "read" }"#)
        .await;
    secured.create_token("files", r#"service "fromfile" { policy = "write" }"#).await;
    secured.create_token("own", r#"service "withtoken" { policy = "write" }"#).await;
    // The leader adds each member of the gossip pool.
    let node = Node { name: "oak".into(), address: "10.0.0.1".into(), ..Node::default() };
    let register = Register { node, skip_node_update: false, service: None, checks: vec![] };
    let register = Command::Register(Box::new(register));
    secured.api.backend.cluster.server().unwrap().propose_unchecked(register, None).await.unwrap().unwrap();

    let client = Backend::client(rpc.address, None).await;
    let (registrations, cluster) = (client.registrations.clone(), client.cluster.clone());
    let agent = Registrar { secured, registrations, cluster, stop: CancellationToken::new() };
    let services = || {
        let own = agent.secured.secret("own");
        vec![from_file("forbidden", ""), from_file("fromfile", ""), from_file("withtoken", &own)]
    };
    agent.reload(services()).await;
    agent.start();
    // Without tokens of the agent, only the service with its own token is written.
    agent.has_services("withtoken").await;
    let reasons = agent.are_refused(&["node", "service forbidden", "service fromfile"]).await;
    assert!(
        reasons[0].starts_with("no token, because acl.tokens.agent is not set: Permission denied: "),
        "{reasons:?}"
    );
    let has_meta = || {
        let catalog = agent.secured.api.backend.cluster.read_source().catalog();
        catalog.node("oak").unwrap().node().meta.as_ref().is_some_and(|meta| meta.get("a").is_some())
    };
    assert!(!has_meta());

    agent.set_token(TokenPurpose::Agent, "agent");
    agent.set_token(TokenPurpose::ConfigFileRegistration, "files");
    agent.has_services("fromfile withtoken").await;
    let reasons = agent.are_refused(&["service forbidden"]).await;
    assert!(reasons[0].starts_with("acl.tokens.config_file_service_registration: "), "{reasons:?}");
    assert!(has_meta());

    agent.set_rules("files", r#"service_prefix "f" { policy = "write" }"#).await;
    agent.reload(services()).await;
    agent.has_services("forbidden fromfile withtoken").await;
    agent.are_refused(&[]).await;
    agent.stop().await;
}
