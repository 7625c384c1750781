//! The kinds of objects that `lictor import -with` copies: where they are read, what identifies them, and how they are
//! written. A further kind needs an entry in [`KINDS`] with two functions.

use base64::{Engine, prelude::BASE64_STANDARD};
use chrono::{DateTime, SecondsFormat};
use serde_json::{Value, json};

use crate::kv;
use lictor_catalog::config_entry::ConfigEntry;
use lictor_client::Request;
use lictor_consul::import::{plan::BYTES_MAX, rows::is_empty};

/// A kind of object. Consul and lictor return it in the same form.
pub struct Kind {
    /// Name in the plural, for `-with` and for messages.
    pub name: &'static str,
    /// A word in `-with` that selects this kind together with others.
    pub group: Option<&'static str>,
    /// Returns the request for the list of all objects.
    pub list: fn() -> Request,
    /// Returns the path of the whole object if an item of the list lacks something.
    pub details: fn(&Value) -> Option<String>,
    /// Returns `None` for an object that Consul and lictor create themselves.
    pub parse: fn(Value) -> Option<Object>,
    /// Returns how to write an object of Consul, or why that is not possible. The second argument is its version in
    /// lictor.
    pub write: fn(&Object, Option<&Object>) -> Result<Write, String>,
}

/// An object of Consul or lictor.
#[derive(Debug, Default)]
pub struct Object {
    /// Identifies the object in both Consul and lictor. It may be a secret.
    pub key: String,
    /// Name of the object in messages.
    pub label: String,
    /// ID of the object on its own side. For a key, the session that has locked it.
    pub id: String,
    /// The fields that are compared and written.
    pub body: Value,
    pub obstacle: Option<Obstacle>,
}

/// Reason why an object is not copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The object belongs to a session or a login in Consul. Its client creates it again.
    Temporary(&'static str),
    /// The operator has to do something.
    Error(&'static str),
}

pub enum Write {
    /// An operation of a transaction, in JSON.
    Operation(String),
    Request(Request),
    /// A config entry, in JSON.
    Entry(String),
}

/// All kinds. Each comes after those to which its objects refer.
pub const KINDS: &[Kind] = &[
    Kind {
        name: "keys",
        group: None,
        list: || Request::get(kv::path("")).with("recurse", ""),
        details: |_| None,
        parse: key,
        write: write_key,
    },
    Kind {
        name: "policies",
        group: ACLS,
        list: || Request::get("/v1/acl/policies"),
        details: |policy| Some(format!("/v1/acl/policy/{}", text(policy, "ID"))),
        parse: |policy| (!is_builtin(&policy)).then(|| named(policy)),
        write: |policy, own| Ok(put("/v1/acl/policy", policy, own)),
    },
    Kind {
        name: "roles",
        group: ACLS,
        list: || Request::get("/v1/acl/roles"),
        details: |_| None,
        parse: |role| Some(named(with_links_by_name(role))),
        write: |role, own| Ok(put("/v1/acl/role", role, own)),
    },
    Kind {
        name: "auth-methods",
        group: ACLS,
        list: || Request::get("/v1/acl/auth-methods"),
        details: |method| Some(format!("/v1/acl/auth-method/{}", text(method, "Name"))),
        parse: |method| Some(named(method)),
        write: |method, _| Ok(put("/v1/acl/auth-method", method, None)),
    },
    Kind {
        name: "binding-rules",
        group: ACLS,
        list: || Request::get("/v1/acl/binding-rules"),
        details: |_| None,
        parse: binding_rule,
        write: |rule, own| Ok(put("/v1/acl/binding-rule", rule, own)),
    },
    Kind {
        name: "tokens",
        group: ACLS,
        list: || Request::get("/v1/acl/tokens"),
        details: token_details,
        parse: token,
        write: write_token,
    },
    Kind {
        name: "queries",
        group: None,
        list: || Request::get("/v1/query"),
        details: |_| None,
        parse: query,
        write: |query, own| match own {
            None => Ok(Write::Request(Request::post("/v1/query").body(query.body.to_string()))),
            Some(_) => Ok(put("/v1/query", query, own)),
        },
    },
    Kind {
        name: "config-entries",
        group: MESH,
        list: || Request::get("/v1/config/"),
        details: |_| None,
        parse: entry,
        write: write_entry,
    },
    Kind {
        name: "intentions",
        group: MESH,
        list: || Request::get("/v1/connect/intentions"),
        details: |_| None,
        parse: intention,
        write: write_intention,
    },
];

/// The kinds of config entries, each after those on which its entries usually depend.
const ENTRY_ORDER: [&str; 5] =
    ["proxy-defaults", "service-defaults", "service-resolver", "service-splitter", "service-router"];
const MESH: Option<&str> = Some("mesh");
const ACLS: Option<&str> = Some("acls");
/// What Consul returns instead of a secret that the access token does not permit reading.
const HIDDEN: &str = "<hidden>";
const HIDDEN_SECRET: Obstacle =
    Obstacle::Error("its secret is hidden; the token in -from-token needs acl:write");

/// Returns the kinds that a list of words selects, such as `keys,acls`.
///
/// # Errors
/// Names an unknown word.
pub fn select(words: &str) -> Result<Vec<&'static Kind>, String> {
    let words: Vec<&str> = words.split(',').map(str::trim).filter(|word| !word.is_empty()).collect();
    let selects = |word: &str, kind: &Kind| word == "all" || word == kind.name || Some(word) == kind.group;
    if let Some(unknown) = words.iter().find(|word| !KINDS.iter().any(|kind| selects(word, kind))) {
        let mut known: Vec<&str> = KINDS.iter().filter_map(|kind| kind.group).collect();
        known.dedup();
        known.extend(KINDS.iter().map(|kind| kind.name));
        return Err(format!("-with has the word {unknown:?}; expected all, {}", known.join(", ")));
    }
    Ok(KINDS.iter().filter(|kind| words.iter().any(|word| selects(word, kind))).collect())
}

/// Returns a field that is a text. It is empty if the field is missing.
fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}

/// Returns an object without the fields that each side sets itself. Empty fields are left out, too, so that lictor
/// rejects only those unknown fields that have an effect.
fn new_object(key: String, label: String, id_field: &str, mut body: Value) -> Object {
    let id = text(&body, id_field).into();
    if let Some(fields) = body.as_object_mut() {
        let own = [id_field, "Hash", "CreateTime", "CreateIndex", "ModifyIndex", "Namespace", "Partition"];
        fields.retain(|name, value| !own.contains(&&**name) && !is_empty(value));
    }
    Object { key, label, id, body, obstacle: None }
}

/// Returns an object that is identified by its name, in any letter case.
fn named(object: Value) -> Object {
    let name = text(&object, "Name");
    new_object(name.to_lowercase(), format!("{name:?}"), "ID", object)
}

/// Returns the request that creates an object, or that replaces its version in lictor.
fn put(path: &str, object: &Object, own: Option<&Object>) -> Write {
    let path = own.map_or(path.into(), |own| format!("{path}/{}", own.id));
    Write::Request(Request::put(path).body(object.body.to_string()))
}

fn key(mut entry: Value) -> Option<Object> {
    let (key, id) = (text(&entry, "Key").to_string(), text(&entry, "Session").into());
    let value = entry.get_mut("Value").map(Value::take);
    let body = json!({"Key": key, "Flags": entry["Flags"], "Value": value});
    Some(Object { label: format!("{key:?}"), key, id, body, obstacle: None })
}

/// Uses a transaction if the value fits into one, because paths cannot name keys such as `a//b`.
fn write_key(entry: &Object, own: Option<&Object>) -> Result<Write, String> {
    if own.is_some_and(|own| !own.id.is_empty()) {
        return Err("a session in lictor has locked it".into());
    }
    if entry.key.contains(char::REPLACEMENT_CHARACTER) {
        return Err("its name is not UTF-8, so Consul does not list it as it is".into());
    }
    let value = text(&entry.body, "Value");
    if value.len() <= BYTES_MAX {
        let mut operation = entry.body.clone();
        operation["Verb"] = "set".into();
        return Ok(Write::Operation(json!({"KV": operation}).to_string()));
    }
    let value = BASE64_STANDARD.decode(value).map_err(|error| format!("its value is not base64: {error}"))?;
    let flags = entry.body["Flags"].as_u64().unwrap_or(0).to_string();
    Ok(Write::Request(Request::put(kv::path(&entry.key)).with("flags", flags).body(value)))
}

/// Returns whether a policy, or a link to one, has an ID that is the same everywhere.
fn is_builtin(policy: &Value) -> bool {
    text(policy, "ID").starts_with("00000000-0000-0000-0000-0000000000")
}

/// Makes a role or a token refer to policies and roles by their names, because the copies have other IDs. Its
/// templated policies get the form that lictor returns.
fn with_links_by_name(mut owner: Value) -> Value {
    for field in ["Policies", "Roles"] {
        let Some(links) = owner.get_mut(field).and_then(Value::as_array_mut) else { continue };
        for link in links.iter_mut() {
            // A built-in policy may have been renamed.
            *link = match is_builtin(link) {
                true => json!({"ID": link["ID"]}),
                false => json!({"Name": text(link, "Name").to_lowercase()}),
            };
        }
        links.sort_by_cached_key(Value::to_string);
    }
    for policy in owner.get_mut("TemplatedPolicies").and_then(Value::as_array_mut).into_iter().flatten() {
        normalize_variables(policy, "TemplateVariables");
        if let Some(fields) = policy.as_object_mut() {
            fields.retain(|name, value| name != "TemplateID" && !is_empty(value));
        }
    }
    owner
}

/// Spells the variable of a template as lictor does, so that the case of its key is no difference.
fn normalize_variables(object: &mut Value, field: &str) {
    if let Some(variables) = object.get_mut(field).and_then(Value::as_object_mut)
        && let Some(name) = variables.remove("name")
    {
        variables.insert("Name".into(), name);
    }
}

/// A binding rule has no name, so it is identified by its effect.
fn binding_rule(mut rule: Value) -> Option<Object> {
    normalize_variables(&mut rule, "BindVars");
    let fields = ["AuthMethod", "Selector", "BindType", "BindName"].map(|field| text(&rule, field));
    let key = format!("{fields:?} {:?}", text(&rule["BindVars"], "Name"));
    let label = format!("{:?} of {:?}", text(&rule, "BindName"), text(&rule, "AuthMethod"));
    Some(new_object(key, label, "ID", rule))
}

/// Older versions of Consul list tokens without their secrets.
fn token_details(token: &Value) -> Option<String> {
    let accessor = text(token, "AccessorID");
    (token["SecretID"].is_null() && !accessor.is_empty()).then(|| format!("/v1/acl/token/{accessor}"))
}

/// A token is identified by its secret, because `initial_management` has the same secret but another accessor ID on
/// each side.
fn token(token: Value) -> Option<Object> {
    let (secret, accessor) = (text(&token, "SecretID"), text(&token, "AccessorID"));
    let obstacle = if token["Legacy"] == true || !text(&token, "Rules").is_empty() {
        Some(Obstacle::Error("it is a legacy token; give it policies in Consul first"))
    } else if !text(&token, "AuthMethod").is_empty() {
        Some(Obstacle::Temporary("they were created by logins, so their clients must log in again"))
    } else {
        (secret == HIDDEN).then_some(HIDDEN_SECRET)
    };
    let label = format!("{} ({:?})", accessor.escape_debug(), text(&token, "Description"));
    let key = if secret.is_empty() || secret == HIDDEN { label.clone() } else { secret.into() };
    let mut token = with_links_by_name(token);
    // Consul writes the time in its local zone.
    if let Ok(time) = DateTime::parse_from_rfc3339(text(&token, "ExpirationTime")) {
        token["ExpirationTime"] = time.to_utc().to_rfc3339_opts(SecondsFormat::Nanos, true).into();
    }
    Some(Object { obstacle, ..new_object(key, label, "AccessorID", token) })
}

/// A new token gets the accessor ID that it has in Consul.
fn write_token(token: &Object, own: Option<&Object>) -> Result<Write, String> {
    if own.is_some() {
        return Ok(put("/v1/acl/token", token, own));
    }
    let mut body = token.body.as_object().cloned().unwrap_or_default();
    body.insert("AccessorID".into(), token.id.as_str().into());
    Ok(Write::Request(Request::put("/v1/acl/token").body(Value::from(body).to_string())))
}

fn query(query: Value) -> Option<Object> {
    let has_session = !text(&query, "Session").is_empty();
    let has_hidden_token = text(&query, "Token") == HIDDEN;
    let query = named(query);
    Some(match has_session {
        true => {
            let obstacle = Some(Obstacle::Temporary("they end with their sessions, which stay in Consul"));
            Object { key: format!("session {}", query.id), obstacle, ..query }
        }
        false => Object { obstacle: has_hidden_token.then_some(HIDDEN_SECRET), ..query },
    })
}

/// Returns an entry in lictor's form, so that defaults that only one side shows are no difference.
fn entry(entry: Value) -> Option<Object> {
    let (kind, name) = (text(&entry, "Kind"), text(&entry, "Name"));
    let rank = ENTRY_ORDER.iter().position(|known| *known == kind).unwrap_or(ENTRY_ORDER.len());
    let (key, label) = (format!("{rank} {kind} {name}"), format!("the {kind} {name:?}"));
    let body = normalized(&entry).ok().and_then(|content| serde_json::from_str(&content).ok());
    Some(Object { key, label, body: body.unwrap_or(entry), ..Object::default() })
}

fn write_entry(entry: &Object, _: Option<&Object>) -> Result<Write, String> {
    normalized(&entry.body).map(Write::Entry)
}

fn normalized(entry: &Value) -> Result<String, String> {
    let mut entries = ConfigEntry::parse_file("", &entry.to_string())?;
    let entry = entries.first_mut().ok_or("it is no entry")?;
    entry.normalize().map(|()| entry.content())
}

/// Returns an intention with the fields that decide about connections, and its description. Before version 1.9, Consul
/// has intentions only in this form, and not as config entries.
fn intention(intention: Value) -> Option<Object> {
    let [source, destination, peer] =
        ["SourceName", "DestinationName", "SourcePeer"].map(|it| text(&intention, it));
    let label = format!("the intention {source:?} => {destination:?}");
    let fields = ["SourceName", "DestinationName", "Action", "Permissions", "Description", "JWT"];
    let body: Value = fields.into_iter().map(|field| (field, intention[field].clone())).collect();
    let is_default = |field: &str| matches!(text(&intention, field), "" | "default" | "*");
    let places = ["SourceNS", "DestinationNS", "SourcePartition", "DestinationPartition"];
    let is_foreign = !peer.is_empty() || !places.into_iter().all(is_default);
    let key = match is_foreign {
        true => json!([source, destination, peer, places.map(|field| text(&intention, field))]),
        false => json!([source, destination]),
    };
    let obstacle = is_foreign.then_some(Obstacle::Error("it names a peer, a namespace or a partition"));
    Some(Object { obstacle, ..new_object(key.to_string(), label, "ID", body) })
}

fn write_intention(intention: &Object, _: Option<&Object>) -> Result<Write, String> {
    let [source, destination] = ["SourceName", "DestinationName"].map(|field| text(&intention.body, field));
    let request =
        Request::put("/v1/connect/intentions/exact").with("source", source).with("destination", destination);
    Ok(Write::Request(request.body(intention.body.to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lictor_consul::import::rows::is_equal;

    #[test]
    fn words_select_kinds_in_the_order_of_their_references() {
        let names = |words| select(words).map(|kinds| Vec::from_iter(kinds.iter().map(|kind| kind.name)));
        assert_eq!(names("queries, keys"), Ok(vec!["keys", "queries"]));
        assert_eq!(names("acls"), Ok(vec!["policies", "roles", "auth-methods", "binding-rules", "tokens"]));
        assert_eq!(names("all,keys").unwrap().len(), KINDS.len());
        assert!(names("key").unwrap_err().starts_with("-with has the word \"key\"; expected all, acls, "));
    }

    #[test]
    fn key_whose_name_is_not_utf8_is_reported() {
        let write = |name| write_key(&key(json!({"Key": name, "Value": ""})).unwrap(), None).map(drop);
        assert_eq!(write("müller"), Ok(()));
        assert!(write("m\u{FFFD}ller").unwrap_err().contains("not UTF-8"));
    }

    #[test]
    fn token_equals_its_copy_despite_other_ids_and_time_zones() {
        let parse = |policies: Value, time: &str, accessor: &str| {
            let fields = json!({"AccessorID": accessor, "SecretID": "s", "Policies": policies, "ExpirationTime": time});
            token(fields).unwrap()
        };
        let management = "00000000-0000-0000-0000-000000000001";
        let policies = json!([{"ID": "1", "Name": "Web"}, {"ID": management, "Name": "renamed"}]);
        let original = parse(policies, "2030-01-01T13:00:00.5+01:00", "a");
        let policies = json!([{"ID": management, "Name": "global-management"}, {"ID": "2", "Name": "web"}]);
        let copy = parse(policies, "2030-01-01T12:00:00.5Z", "b");
        assert!(original.key == copy.key && is_equal(&original.body, &copy.body), "{original:?} {copy:?}");
    }

    #[test]
    fn tokens_of_logins_and_tokens_without_their_rights_or_secret_are_not_copied() {
        let obstacle = |fields: Value| token(fields).unwrap().obstacle;
        assert_eq!(obstacle(json!({"SecretID": "s", "Legacy": false})), None);
        assert_eq!(obstacle(json!({"SecretID": HIDDEN})), Some(HIDDEN_SECRET));
        assert!(matches!(obstacle(json!({"SecretID": "s", "Rules": "x"})), Some(Obstacle::Error(_))));
        assert!(matches!(
            obstacle(json!({"SecretID": "s", "AuthMethod": "m"})),
            Some(Obstacle::Temporary(_))
        ));
    }

    #[test]
    fn templated_policies_and_their_binding_rules_are_compared_by_their_effect() {
        let role = |policy: Value| with_links_by_name(json!({"TemplatedPolicies": [policy]}));
        assert_eq!(
            role(
                json!({"TemplateID": "1", "TemplateName": "builtin/node", "TemplateVariables": {"name": "oak"}, "Datacenters": null})
            ),
            role(json!({"TemplateName": "builtin/node", "TemplateVariables": {"Name": "oak"}}))
        );
        let rule = |variables: Value| {
            let rule = binding_rule(json!({"BindName": "builtin/node", "BindVars": variables})).unwrap();
            (rule.key, rule.body)
        };
        assert_eq!(rule(json!({"name": "oak"})), rule(json!({"Name": "oak"})));
        assert_ne!(rule(json!({"Name": "oak"})).0, rule(json!({"Name": "elm"})).0);
    }
}
