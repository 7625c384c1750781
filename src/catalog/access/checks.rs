//! Checks of names and IDs that need nothing but the object itself.

use uuid::Uuid;

use super::{
    AuthMethod, BindingRule, Links, PolicyTemplate, Secret, TemplatedPolicy,
    refusal::{AclRefusal, IdField, LinkOwner, Named},
};
use crate::acl::is_identity_name;

/// Length of a UUID with hyphens. Other spellings are rejected.
const UUID_BYTES: usize = 36;
/// Maximum length of the name of a policy. Longer ones are rejected.
const POLICY_NAME_BYTES_MAX: usize = 128;
/// Maximum length of the name of a role. Longer ones are rejected.
const ROLE_NAME_BYTES_MAX: usize = 256;
/// Maximum length of the name of an auth method. Longer ones are rejected.
const AUTH_METHOD_NAME_BYTES_MAX: usize = 128;

/// Secrets that old versions of Consul used for built-in tokens.
pub fn is_root_word(secret: &str) -> bool {
    matches!(secret, "allow" | "deny" | "manage")
}

/// Returns whether Consul may use this ID for a built-in object.
pub fn is_reserved(id: Uuid) -> bool {
    id.as_u128() < 1 << 8
}

pub fn check_secret(secret: &Secret) -> Result<(), AclRefusal> {
    let id = (secret.0.len() == UUID_BYTES).then(|| secret.0.parse().ok()).flatten();
    let id: Uuid = id.ok_or(AclRefusal::NoUuid(IdField::Secret))?;
    if is_reserved(id) { Err(AclRefusal::ReservedId(IdField::Secret)) } else { Ok(()) }
}

/// Checks a policy name: up to 128 letters, digits, `-` and `_`, and one `/` inside.
pub fn check_policy_name(name: &str) -> Result<(), AclRefusal> {
    if name.is_empty() {
        return Err(AclRefusal::NoName(Named::Policy));
    }
    if name.len() > POLICY_NAME_BYTES_MAX {
        return Err(AclRefusal::PolicyNameLength);
    }
    if name.starts_with('/') || name.starts_with("builtin/") {
        return Err(AclRefusal::PolicyNamePrefix);
    }
    let (start, end) = name.split_once('/').unwrap_or((name, "x"));
    if is_plain(start) && is_plain(end) { Ok(()) } else { Err(AclRefusal::PolicyName) }
}

pub fn check_role_name(name: &str) -> Result<(), AclRefusal> {
    check_name(name, Named::Role, ROLE_NAME_BYTES_MAX)
}

fn check_name(name: &str, kind: Named, bytes_max: usize) -> Result<(), AclRefusal> {
    if name.is_empty() {
        return Err(AclRefusal::NoName(kind));
    }
    if is_plain(name) && name.len() <= bytes_max { Ok(()) } else { Err(AclRefusal::Name(kind)) }
}

fn is_plain(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    !name.is_empty() && name.bytes().all(is_allowed)
}

/// Checks the identities and templated policies of a token or role.
pub fn check_identities(links: &Links, owner: LinkOwner, is_local: bool) -> Result<(), AclRefusal> {
    for identity in &links.services {
        let service = &identity.service;
        if service.is_empty() {
            return Err(AclRefusal::NoServiceName(owner));
        }
        if !is_identity_name(service) {
            return Err(AclRefusal::ServiceName(service.clone()));
        }
        if is_local && !identity.datacenters.is_empty() {
            return Err(AclRefusal::ServiceDatacenters(service.clone()));
        }
    }
    for identity in &links.nodes {
        if identity.node.is_empty() {
            return Err(AclRefusal::NoNodeName(owner));
        }
        if identity.datacenter.is_empty() {
            return Err(AclRefusal::NoNodeDatacenter(owner));
        }
        if !is_identity_name(&identity.node) {
            return Err(AclRefusal::NodeName);
        }
    }
    links.templated.iter().try_for_each(TemplatedPolicy::check)
}

pub fn check_auth_method(method: &AuthMethod) -> Result<(), AclRefusal> {
    check_name(&method.name, Named::AuthMethod, AUTH_METHOD_NAME_BYTES_MAX)?;
    if !matches!(&*method.kind, "aws-iam" | "jwt" | "kubernetes") {
        return Err(AclRefusal::AuthMethodType);
    }
    match &*method.token_locality {
        "" | "local" | "global" => Ok(()),
        _ => Err(AclRefusal::TokenLocality),
    }
}

pub fn check_binding_rule(rule: &BindingRule) -> Result<(), AclRefusal> {
    let fields =
        [("AuthMethod", &rule.auth_method), ("BindType", &rule.bind_type), ("BindName", &rule.bind_name)];
    if let Some((field, _)) = fields.into_iter().find(|(_, value)| value.is_empty()) {
        return Err(AclRefusal::NoBindingField(field.into()));
    }
    match &*rule.bind_type {
        "templated-policy" => PolicyTemplate::parse(&rule.bind_name)?.check_presence(&rule.template_variable),
        _ if !rule.template_variable.is_empty() => Err(AclRefusal::UnusedBindVars),
        "service" | "node" | "role" | "policy" => Ok(()),
        _ => Err(AclRefusal::BindType(rule.bind_type.clone())),
    }
}
