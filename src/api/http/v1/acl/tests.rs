//! Tests of the API for policies, roles and tokens. They apply the commands to a catalog without an agent.

use hyper::Method;
use serde_json::{Value, json};
use uuid::Uuid;

use super::*;
use crate::http::{request::Query, response::Body};
use lictor_catalog::{ANONYMOUS, AclWrite, Catalog, Command, acl::DefaultPolicy};
use lictor_cluster::DownPolicy;

/// 2027-01-15T08:00:00Z
const NOW: u64 = 1_800_000_000_000_000_000;
const NO_ID: &str = "99999999-0000-0000-0000-000000000000";

struct Api {
    catalog: Catalog,
    /// Number of requests so far. New IDs begin with it.
    requests: u32,
}

impl Api {
    fn new() -> Api {
        let mut catalog = Catalog::default();
        catalog.apply(Command::Acl(AclWrite::prepare(NOW))).0.unwrap();
        Api { catalog, requests: 0 }
    }

    fn respond(&mut self, method: &Method, uri: &str, body: &str) -> Result<Reply, HttpError> {
        let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
        let (name, rest) = path.split_once('/').unwrap_or((path, ""));
        let (target, rest) = match (name, rest.strip_prefix("name/")) {
            ("policies", _) => (Target::All(Kind::Policy), rest),
            ("roles", _) => (Target::All(Kind::Role), rest),
            ("tokens", _) => (Target::All(Kind::Token), rest),
            ("policy", Some(rest)) => (Target::Named(Kind::Policy), rest),
            ("role", Some(rest)) => (Target::Named(Kind::Role), rest),
            ("policy", None) => (Target::One(Kind::Policy), rest),
            ("role", None) => (Target::One(Kind::Role), rest),
            _ => (Target::One(Kind::Token), rest),
        };
        let query = Query::parse(query).unwrap();
        let (caller, secrets) = (ANONYMOUS, Secrets::Shown);
        let request = Request {
            target,
            method,
            rest,
            query: &query,
            body: body.as_bytes(),
            caller,
            secrets,
            agent: "oak",
            default_policy: DefaultPolicy::Deny,
            down_policy: DownPolicy::default(),
        };
        if *method == Method::GET {
            return request.read(&self.catalog);
        }
        self.requests += 1;
        let chosen = Chosen { id: id(self.requests), secret: id(1000 + self.requests), now: NOW };
        let change = request.change(&self.catalog, &chosen)?;
        let reply = self.catalog.apply(Command::Acl(change.write.clone())).0;
        change.reply(&self.catalog, reply.map_err(refused)?.answer)
    }

    /// Sends a request that succeeds, and returns the JSON of the response.
    fn ok(&mut self, method: &Method, uri: &str, body: &Value) -> Value {
        let reply = self.respond(method, uri, &body.to_string());
        let reply = reply.unwrap_or_else(|error| panic!("{method} {uri}: {error:?}"));
        let Body::Json(bytes) = reply.body else { panic!("{method} {uri}: the response is not JSON") };
        serde_json::from_slice(&bytes).unwrap()
    }

    fn get(&mut self, uri: &str) -> Value {
        self.ok(&Method::GET, uri, &Value::Null)
    }

    fn put(&mut self, uri: &str, body: &Value) -> Value {
        self.ok(&Method::PUT, uri, body)
    }

    /// Sends a request that fails, and returns status and text of the response.
    fn error(&mut self, method: &Method, uri: &str, body: &str) -> String {
        match self.respond(method, uri, body) {
            Ok(_) => panic!("{method} {uri} has succeeded"),
            Err(error) => format!("{} {}", error.status.as_u16(), error.text),
        }
    }
}

fn id(number: u32) -> Uuid {
    Uuid::from_u128(u128::from(number) << 96)
}

/// Returns an object without its hash and indexes.
fn content(mut object: Value) -> Value {
    for key in ["Hash", "CreateIndex", "ModifyIndex"] {
        assert!(object.as_object_mut().unwrap().remove(key).is_some(), "{key} is missing");
    }
    object
}

#[test]
fn policies_are_created_replaced_and_deleted() {
    let mut api = Api::new();
    let rules = "key \"a\" { policy = \"read\" }";
    let created = api.put("policy", &json!({ "Name": "team/a", "Rules": rules }));
    assert_eq!(
        content(created.clone()),
        json!({ "ID": id(1), "Name": "team/a", "Description": "", "Rules": rules })
    );
    assert_eq!(api.get(&format!("policy/{}", id(1))), created);
    assert_eq!(api.get("policy/name/Team/A"), created);
    let list = api.get("policies");
    let listed = content(list[2].clone());
    assert_eq!(listed, json!({ "ID": id(1), "Name": "team/a", "Description": "", "Datacenters": null }));
    let uri = format!("policy/{}", id(1));
    let replaced = api.put(&uri, &json!({ "Name": "b", "Datacenters": ["dc1"] }));
    assert_ne!(replaced["Hash"], created["Hash"]);
    let expected =
        json!({ "ID": id(1), "Name": "b", "Description": "", "Rules": "", "Datacenters": ["dc1"] });
    assert_eq!(content(replaced), expected);
    assert_eq!(api.ok(&Method::DELETE, &uri, &Value::Null), json!(true));
    assert_eq!(api.error(&Method::DELETE, &uri, ""), "404 Cannot find policy to delete");
}

#[test]
fn tokens_are_created_replaced_and_cloned() {
    let mut api = Api::new();
    assert_eq!(
        content(api.put("token", &json!({}))),
        json!({ "AccessorID": id(1), "SecretID": id(1001), "Description": "", "Local": false,
                "CreateTime": "2027-01-15T08:00:00Z" })
    );
    api.put("policy", &json!({ "Name": "p" }));
    api.put("role", &json!({ "Name": "r", "Policies": [{ "Name": "p" }] }));
    let body = json!({
        "AccessorID": id(50), "SecretID": id(51), "Policies": [{ "Name": "P" }, { "ID": id(2) }], "Roles": [{ "Name": "r" }],
        "ServiceIdentities": [{ "ServiceName": "web", "Datacenters": ["dc1"] }],
        "NodeIdentities": [{ "NodeName": "oak", "Datacenter": "dc1" }], "ExpirationTTL": "1h",
    });
    let created = api.put("token", &body);
    let mut expected = body;
    expected.as_object_mut().unwrap().remove("ExpirationTTL");
    expected["Policies"] = json!([{ "ID": id(2), "Name": "p" }]);
    expected["Roles"] = json!([{ "ID": id(3), "Name": "r" }]);
    expected["Description"] = json!("");
    expected["Local"] = json!(false);
    expected["CreateTime"] = json!("2027-01-15T08:00:00Z");
    expected["ExpirationTime"] = json!("2027-01-15T09:00:00Z");
    assert_eq!(content(created.clone()), expected);
    let uri = format!("token/{}", id(50));
    assert_eq!(api.put(&uri, &created), created, "a token may be written as it was read");
    let copy = api.put(&format!("{uri}/clone"), &json!({ "Description": "copy" }));
    assert_eq!((&copy["Policies"], &copy["Description"]), (&expected["Policies"], &json!("copy")));
    let updated = api.put(&uri, &json!({ "Description": "new" }));
    assert_eq!((&updated["Policies"], &updated["SecretID"]), (&Value::Null, &json!(id(51))));

    let count = |api: &mut Api, uri: &str| api.get(uri).as_array().unwrap().len();
    assert_eq!(count(&mut api, "tokens"), 4);
    assert_eq!(count(&mut api, &format!("tokens?policy={}", id(2))), 1);
    assert_eq!(count(&mut api, &format!("tokens?role={}", id(3))), 1);
    assert_eq!(count(&mut api, "tokens?servicename=WEB"), 1);
    assert_eq!(count(&mut api, &format!("roles?policy={}", id(2))), 1);
}

#[test]
fn invalid_requests_have_the_errors_of_consul() {
    let mut api = Api::new();
    let (token, other) = (api.put("token", &json!({})), id(77));
    let uri = format!("token/{}", token["AccessorID"].as_str().unwrap());
    let missing = |kind: &str| format!("{kind}/{NO_ID}");
    let (get, put, delete) = (Method::GET, Method::PUT, Method::DELETE);
    let table = [
        (&get, "policy/abc", "", "500 failed acl policy lookup: index error: UUID must be 36 characters"),
        (&get, "role/abc", "", "500 failed acl role lookup: index error: UUID must be 36 characters"),
        (&get, &missing("policy"), "", "404 Requested policy does not exist: ACL not found"),
        (&get, "policy/name/x", "", "404 Requested policy does not exist: ACL not found"),
        (&get, &missing("role"), "", "404 Requested role does not exist: ACL not found"),
        (&get, &missing("token"), "", "403 token does not exist: ACL not found"),
        (&get, "policy/", "", "400 Missing policy ID"),
        (&get, "policy/name/", "", "400 Missing policy Name"),
        (&get, "token/", "", "400 Missing token AccessorID"),
        (
            &get,
            &format!("tokens?policy={NO_ID}&role={NO_ID}"),
            "",
            "500 can only filter by one of policy, role, serviceName, or methodName at a time",
        ),
        (&put, "token", "", "400 Token decoding failed: EOF"),
        (&put, "token", r#"{"Foo":1}"#, "400 Token decoding failed: json: unknown field \"Foo\""),
        (
            &put,
            "token",
            r#"{"ExpirationTTL":"abc"}"#,
            "400 Token decoding failed: time: invalid duration \"abc\"",
        ),
        (
            &put,
            "token",
            r#"{"ExpirationTTL":"30s"}"#,
            "500 ExpirationTime cannot be less than 1m0s in the future (was 30s)",
        ),
        (&put, "token", r#"{"ExpirationTTL":"-5m"}"#, "500 Token Expiration TTL '-5m0s' should be > 0"),
        (
            &put,
            "token",
            r#"{"ExpirationTTL":"1h","ExpirationTime":"2027-01-15T09:00:00Z"}"#,
            "500 Token Expiration TTL and Expiration Time cannot both be set",
        ),
        (
            &put,
            "token",
            r#"{"ExpirationTime":"2020-01-15T09:00:00Z"}"#,
            "500 ExpirationTime cannot be before CreateTime",
        ),
        (&put, &uri, r#"{"ExpirationTTL":"1h"}"#, &format!("500 Cannot change expiration time of {}", id(1))),
        (
            &put,
            &uri,
            &json!({ "AccessorID": other }).to_string(),
            "400 Token Accessor ID in URL and payload do not match",
        ),
        (&put, &missing("token"), "{}", &format!("500 Cannot find token \"{NO_ID}\"")),
        (&put, &format!("{}/clone", missing("token")), "{}", "403 token does not exist: ACL not found"),
        (&put, &format!("{uri}/clone"), "", "400 Token decoding failed: EOF"),
        (&delete, &missing("token"), "", "404 Cannot find token to delete"),
        (&delete, &missing("role"), "", "404 Cannot find role to delete"),
        (&put, "policy", "{}", "500 Invalid Policy: no Name is set"),
        (
            &put,
            "policy",
            &json!({ "ID": other, "Name": "x" }).to_string(),
            "400 Cannot specify the ID when creating a new policy",
        ),
        (&put, "policy", r#"{"Name":"x","Rules":"acl = \"list\""}"#, "500 Invalid acl policy: \"list\""),
        (
            &put,
            "policy",
            r#"{"Name":"x","Rules":"service \"a\" { policy = \"read\""}"#,
            "500 Failed to parse ACL rules: At 1:31: object expected closing RBRACE got: EOF; expected '}'",
        ),
    ];
    for (method, uri, body, expected) in table {
        assert_eq!(api.error(method, uri, body), expected, "{method} {uri} {body}");
    }
}

#[test]
fn expanded_token_has_all_policies_and_roles() {
    let mut api = Api::new();
    api.put("policy", &json!({ "Name": "p", "Rules": "operator = \"read\"" }));
    api.put("role", &json!({ "Name": "r", "Policies": [{ "Name": "p" }], "NodeIdentities": [{ "NodeName": "oak", "Datacenter": "dc1" }] }));
    let body = json!({ "Policies": [{ "Name": "p" }], "Roles": [{ "Name": "r" }], "ServiceIdentities": [{ "ServiceName": "web" }] });
    let token = api.put("token", &body);
    let expanded = api.get(&format!("token/{}?expanded", token["AccessorID"].as_str().unwrap()));
    let policies = expanded["ExpandedPolicies"].as_array().unwrap();
    let descriptions: Vec<&str> =
        policies.iter().map(|policy| policy["Description"].as_str().unwrap()).collect();
    let identity = |name: &str| format!("synthetic policy for {name}");
    assert_eq!(descriptions, ["", &identity("service identity \"web\""), &identity("node identity \"oak\"")]);
    assert_eq!(policies[0]["Rules"], "operator = \"read\"");
    assert_eq!(expanded["ExpandedRoles"][0]["Name"], "r");
    assert_eq!((&expanded["ResolvedByAgent"], &expanded["SecretID"]), (&json!("oak"), &token["SecretID"]));
}
