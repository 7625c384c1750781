//! Reads the configuration keys for access control: the block `acl`, and the older keys at the top level.

use std::time::Duration;

use crate::{
    input::reader::Fields,
    unsupported_keys::{ACL, ACL_TOKENS, take_unsupported, warn_of_old_key},
};
use lictor_catalog::{Secret, Text, acl::DefaultPolicy};
use lictor_cluster::{AclSettings, AgentSecrets, DownPolicy, TokenPurpose};

/// What the configuration says about access control.
pub struct AccessControl {
    /// `None` if access control is disabled.
    pub settings: Option<AclSettings>,
    pub tokens: AgentSecrets,
    /// The service mesh needs it also without access control. Empty if it is not configured.
    pub primary_datacenter: Text,
    /// Whether tokens that clients set over HTTP are saved.
    pub saves_tokens: bool,
}

/// Older keys at the top level, and the keys that replace them.
const OLD_KEYS: [(&str, &str); 11] = [
    ("acl_agent_master_token", "acl.tokens.agent_recovery"),
    ("acl_agent_token", "acl.tokens.agent"),
    ("acl_datacenter", "primary_datacenter"),
    ("acl_default_policy", "acl.default_policy"),
    ("acl_down_policy", "acl.down_policy"),
    ("acl_enable_key_list_policy", "acl.enable_key_list_policy"),
    ("acl_master_token", "acl.tokens.initial_management"),
    ("acl_replication_token", "acl.tokens.replication"),
    ("acl_token", "acl.tokens.default"),
    ("acl_ttl", "acl.token_ttl"),
    ("enable_acl_replication", "acl.enable_token_replication"),
];

/// The values of either the new or the older keys. `None` if a key is not set.
#[derive(Default)]
struct Keys {
    enabled: Option<bool>,
    primary_datacenter: Option<String>,
    default_policy: Option<DefaultPolicy>,
    down_policy: Option<DownPolicy>,
    token_ttl: Option<Duration>,
    policy_ttl: Option<Duration>,
    key_list_policy: Option<bool>,
    replicates_tokens: Option<bool>,
    saves_tokens: Option<bool>,
    initial_management: Option<String>,
    /// In the order of [`TokenPurpose::ALL`].
    tokens: [Option<String>; TokenPurpose::ALL.len()],
}

/// Reads all keys for access control. `datacenter` is that of this agent.
pub fn read(top: &mut Fields, datacenter: &str) -> AccessControl {
    let (mut old, new) = (read_old_keys(top), read_new_keys(top));
    let default = AclSettings::new(datacenter.into());
    let primary_datacenter = new.primary_datacenter.or(old.primary_datacenter);
    let settings = AclSettings {
        default_policy: new.default_policy.or(old.default_policy).unwrap_or(default.default_policy),
        down_policy: new.down_policy.or(old.down_policy).unwrap_or(default.down_policy),
        token_ttl: effective_ttl(new.token_ttl.or(old.token_ttl), new.policy_ttl, default.token_ttl),
        key_list_policy: new.key_list_policy.or(old.key_list_policy).unwrap_or(default.key_list_policy),
        initial_management: secret(new.initial_management.or(old.initial_management)),
        primary_datacenter: primary_datacenter.as_deref().map_or(default.primary_datacenter, Into::into),
        replicates_tokens: new
            .replicates_tokens
            .or(old.replicates_tokens)
            .unwrap_or(default.replicates_tokens),
    };
    let is_enabled = new.enabled.or(old.enabled).unwrap_or(false);
    if !is_enabled {
        warn_of_disabled(top, &settings);
    }
    let mut tokens = new.tokens;
    tokens.iter_mut().zip(&mut old.tokens).for_each(|(new, old)| *new = new.take().or(old.take()));
    AccessControl {
        primary_datacenter: primary_datacenter.unwrap_or_default().into(),
        settings: is_enabled.then_some(settings),
        tokens: tokens.map(secret),
        saves_tokens: new.saves_tokens.unwrap_or(false),
    }
}

fn read_old_keys(top: &mut Fields) -> Keys {
    for (old, new) in OLD_KEYS {
        warn_of_old_key(top, old, new);
    }
    let primary_datacenter = read_datacenter(top, "acl_datacenter");
    let tokens = TokenPurpose::ALL.map(|purpose| top.text(purpose.old_name()?));
    let has_replication_token = tokens[TokenPurpose::Replication as usize].is_some();
    Keys {
        // In old versions of Consul, there was no other key for this.
        enabled: primary_datacenter.is_some().then_some(true),
        primary_datacenter,
        default_policy: read_default_policy(top, "acl_default_policy"),
        down_policy: read_down_policy(top, "acl_down_policy"),
        token_ttl: top.duration("acl_ttl"),
        key_list_policy: top.bool("acl_enable_key_list_policy"),
        replicates_tokens: top.bool("enable_acl_replication").or(has_replication_token.then_some(true)),
        initial_management: top.text("acl_master_token"),
        tokens,
        ..Keys::default()
    }
}

fn read_new_keys(top: &mut Fields) -> Keys {
    let mut keys = Keys { primary_datacenter: read_datacenter(top, "primary_datacenter"), ..Keys::default() };
    let Some(mut block) = top.block("acl") else { return keys };
    keys.enabled = block.bool("enabled");
    keys.default_policy = read_default_policy(&mut block, "default_policy");
    keys.down_policy = read_down_policy(&mut block, "down_policy");
    keys.token_ttl = block.duration("token_ttl");
    keys.policy_ttl = block.duration("policy_ttl");
    if block.duration("role_ttl").is_some_and(|ttl| !ttl.is_zero()) {
        let reason = "because agents ask for a token together with its roles";
        block.warn("role_ttl", format!("acl.role_ttl has no effect, {reason}; use acl.token_ttl"));
    }
    keys.key_list_policy = block.bool("enable_key_list_policy");
    keys.replicates_tokens = block.bool("enable_token_replication");
    keys.saves_tokens = block.bool("enable_token_persistence");
    if let Some(mut tokens) = block.block("tokens") {
        for (old, new) in [("master", "initial_management"), ("agent_master", "agent_recovery")] {
            let path = tokens.path(new);
            warn_of_old_key(&mut tokens, old, &path);
            tokens.alias(old, new);
        }
        keys.initial_management = tokens.text("initial_management");
        if keys.initial_management.as_ref().is_some_and(|text| !text.is_empty() && !is_uuid(text)) {
            let text = "acl.tokens.initial_management is not a UUID: other texts may be easy to guess";
            tokens.warn("initial_management", text);
        }
        keys.tokens = TokenPurpose::ALL.map(|purpose| tokens.text(purpose.name()));
        take_unsupported(&mut tokens, ACL_TOKENS);
        tokens.finish();
    }
    take_unsupported(&mut block, ACL);
    block.finish();
    keys
}

/// Reads the name of a datacenter. An empty one counts as unset.
fn read_datacenter(top: &mut Fields, key: &str) -> Option<String> {
    top.non_empty_text(key).and_then(|_| top.datacenter(key))
}

/// Reads a policy by its name. `kind` is its kind in errors, and `all` are the possible values.
fn read_policy<T: Copy>(
    fields: &mut Fields,
    key: &str,
    kind: &str,
    all: &[T],
    name: fn(T) -> &'static str,
) -> Option<T> {
    let text = fields.non_empty_text(key)?;
    all.iter().copied().find(|policy| name(*policy) == text).or_else(|| {
        let (path, names) = (fields.path(key), all.iter().copied().map(name).collect::<Vec<_>>().join(", "));
        let text = format!("{path}: Unsupported {kind} ACL policy: {text}; expected one of {names}");
        fields.invalid(key, text)
    })
}

fn read_default_policy(fields: &mut Fields, key: &str) -> Option<DefaultPolicy> {
    read_policy(fields, key, "default", &DefaultPolicy::ALL, DefaultPolicy::as_str)
}

fn read_down_policy(fields: &mut Fields, key: &str) -> Option<DownPolicy> {
    read_policy(fields, key, "down", &DownPolicy::ALL, DownPolicy::as_str)
}

/// Returns how long the rights of a token are used before a server is asked for them again. Consul asks for a token and
/// for its policies separately, and has a time for each. lictor asks for them together, so the shorter time applies to
/// both. A time of 0 is ignored.
fn effective_ttl(token_ttl: Option<Duration>, policy_ttl: Option<Duration>, default: Duration) -> Duration {
    let ttls = [token_ttl, policy_ttl].map(|ttl| ttl.unwrap_or(default));
    ttls.into_iter().filter(|ttl| !ttl.is_zero()).min().unwrap_or_default()
}

fn secret(text: Option<String>) -> Secret {
    Secret(text.unwrap_or_default().into())
}

fn is_uuid(text: &str) -> bool {
    uuid::Uuid::try_parse(text).is_ok()
}

/// Warns about settings that have no effect while access control is disabled.
fn warn_of_disabled(top: &Fields, settings: &AclSettings) {
    if settings.default_policy == DefaultPolicy::Deny {
        let text = "access control is disabled, so its default policy deny has no effect; set acl { enabled = true }";
        top.warn("acl", text);
    }
}
