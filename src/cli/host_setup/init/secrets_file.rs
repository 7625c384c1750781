//! Notices that an invited host has lost `secrets.hcl`, and writes it again from the host's other files.

use std::path::Path;

use super::{
    layout::{HOST_TOKEN, Layout, SECRETS, read_data, stored_secrets},
    render::{self, KeptTokens},
};
use crate::output::{print_error, report};
use lictor_catalog::Secret;
use lictor_cluster::{SAVED_TOKENS_FILE, TokenPurpose, parse_saved_tokens};
use lictor_config::Config;
use lictor_io::atomic_file;
use lictor_rpc::Joined;

#[derive(Debug, thiserror::Error)]
#[error(
    "{SECRETS}: found no token of this host there or elsewhere, so DNS would deny every service. `sudo lictor init` writes that file again if it is missing"
)]
pub struct NoToken;

/// Checks that an invited agent has a token for its own requests.
pub fn check_token(config: &Config) -> Result<(), NoToken> {
    let is_usable = !config.is_invited()
        || has_token(config, TokenPurpose::Agent)
        || has_token(config, TokenPurpose::Default);
    is_usable.then_some(()).ok_or(NoToken)
}

/// Writes the file if it is missing or empty, unless the token of the host has moved elsewhere. Returns whether it has
/// written it.
pub fn repair(layout: &Layout, config: &Config) -> Result<bool, String> {
    if !config.is_invited() || has_token(config, TokenPurpose::Agent) {
        return Ok(false);
    }
    let path = layout.file(SECRETS);
    if atomic_file::read(&path)?.is_some_and(|text| !text.trim_ascii().is_empty()) {
        if let Err(error) = check_token(config) {
            print_error(format_args!("Warning: {error}."));
        }
        return Ok(false);
    }

    let data = config.data_dir.clone().unwrap_or_else(|| layout.data.clone());
    let layout = Layout { data, ..layout.clone() };
    let lost = |what: &str| {
        format!(
            "cannot write {} again, because {what} is lost, too. Restore the file, or run `lictor reset` and join with a new invitation",
            path.display()
        )
    };
    let token = layout.token(HOST_TOKEN).ok_or_else(|| lost(HOST_TOKEN))?;
    let stored = stored_secrets(&layout.data);
    let fetched = stored.fetched().ok_or_else(|| lost("the agent's copy of its secrets"))?;
    let joined = Joined {
        gossip_key: saved_gossip_key(&layout.data).or(fetched.lan_keys.first().cloned()).unwrap_or_default(),
        replication_token: fetched.replication_token.clone(),
        ..Joined::default()
    };
    atomic_file::write(&path, render::secrets(&joined, &token, &KeptTokens::default()).as_bytes())?;
    report(format!("Wrote {} again. It lacks any token that you or -from-consul had added.", path.display()));
    Ok(true)
}

/// Returns whether the configuration has a token, or the agent has saved one that was set over HTTP.
fn has_token(config: &Config, purpose: TokenPurpose) -> bool {
    let saved = || {
        let data_dir = config.data_dir.as_ref().filter(|_| config.agent.saves_tokens)?;
        parse_saved_tokens(&read_data(data_dir, SAVED_TOKENS_FILE)?)?.remove(&purpose)
    };
    !config.agent.reloadable.tokens[purpose as usize].0.is_empty() || saved().is_some()
}

/// Returns the primary key of the agent's keyring. Servers that were secured by hand send no keys with the secrets.
fn saved_gossip_key(data_dir: &Path) -> Option<Secret> {
    let keys: Vec<Secret> = serde_json::from_slice(&read_data(data_dir, "serf/local.keyring")?).ok()?;
    keys.into_iter().next()
}
