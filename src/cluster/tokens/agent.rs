//! The tokens that an agent uses for its own requests, and for requests of clients without a token.

use std::{path::PathBuf, sync::Arc};

use tokio::sync::{Mutex, watch};

use super::{purpose::TokenPurpose, saved::SavedTokens};
use lictor_catalog::Secret;
use lictor_io::task::{spawn_blocking, wait};

/// A secret for each [`TokenPurpose`], in the order of [`TokenPurpose::ALL`]. An empty secret means that there is none.
pub type AgentSecrets = [Secret; TokenPurpose::ALL.len()];

/// The tokens of an agent. Clones share them.
#[derive(Clone)]
pub struct AgentTokens {
    secrets: watch::Sender<AgentSecrets>,
    saved: Arc<Mutex<SavedTokens>>,
    /// The token of the host and that for replication, if a rotation has replaced those in the configuration.
    rotated: watch::Sender<Option<[Secret; 2]>>,
    /// The token of the host before the last rotation.
    replaced: watch::Sender<Option<Secret>>,
    /// Whether a rotation has given this server a newer token, which its own catalog does not have yet.
    has_successor: watch::Sender<bool>,
}

impl AgentTokens {
    /// Starts to use the tokens in the configuration. `file` contains the tokens that were set over HTTP before, and
    /// will contain those that are set later. `None` if these are not saved.
    pub async fn open(&self, configured: AgentSecrets, file: Option<PathBuf>) {
        if let Some(path) = file {
            *self.saved.lock().await = SavedTokens::open(path);
        }
        self.configure(configured).await;
    }

    /// Uses the tokens in the configuration, except those for which there is a saved one.
    pub async fn configure(&self, mut configured: AgentSecrets) {
        let saved = self.saved.lock().await;
        for (purpose, secret) in TokenPurpose::ALL.into_iter().zip(&mut configured) {
            let Some(saved) = saved.get(purpose).filter(|saved| *saved != secret) else { continue };
            if !secret.0.is_empty() {
                tracing::warn!(
                    "{:?} token present in both the configuration and persisted token store, using the persisted token",
                    purpose.name()
                );
            }
            *secret = saved.clone();
        }
        self.publish(configured);
    }

    /// Replaces the token of this host wherever it is used, and the token for replication unless the new one is empty. This
    /// outlasts reloads.
    pub fn set_rotated(&self, own: Secret, replication: Secret) {
        let former = self.get(TokenPurpose::Agent);
        if former != own {
            self.replaced.send_replace(Some(former));
        }
        self.rotated.send_replace(Some([own, replication]));
        let current = self.secrets.borrow().clone();
        self.publish(current);
    }

    /// Returns whether this is the token of the host, or was until the last rotation.
    pub(crate) fn is_of_host(&self, secret: &Secret) -> bool {
        self.get(TokenPurpose::Agent) == *secret || self.replaced.borrow().as_ref() == Some(secret)
    }

    /// Returns whether a rotation has given the host this token.
    pub(crate) fn is_rotated(&self, secret: &Secret) -> bool {
        self.rotated.borrow().as_ref().is_some_and(|[own, _]| own == secret)
    }

    /// Notes whether this server still waits for its catalog before it uses its new token.
    pub fn set_successor(&self, is_waiting: bool) {
        self.has_successor.send_replace(is_waiting);
    }

    /// Returns whether this is the token of the host, and a newer one will replace it.
    pub(crate) fn is_outdated(&self, secret: &Secret) -> bool {
        *self.has_successor.borrow() && self.own() == *secret
    }

    fn publish(&self, mut configured: AgentSecrets) {
        self.secrets.send_if_modified(|secrets| {
            if let Some([own, replication]) = self.rotated.borrow().clone() {
                let former = configured[TokenPurpose::Agent as usize].clone();
                configured
                    .iter_mut()
                    .filter(|it| **it == former && !it.0.is_empty())
                    .for_each(|it| *it = own.clone());
                if !replication.0.is_empty() {
                    configured[TokenPurpose::Replication as usize] = replication;
                }
            }
            let is_changed = *secrets != configured;
            *secrets = configured;
            is_changed
        });
    }

    pub fn get(&self, purpose: TokenPurpose) -> Secret {
        self.secrets.borrow()[purpose as usize].clone()
    }

    /// Returns the token for the agent's own requests.
    pub fn own(&self) -> Secret {
        self.used_for(TokenPurpose::Agent).1
    }

    /// Returns the token for DNS queries.
    pub fn dns(&self) -> Secret {
        self.used_for(TokenPurpose::Dns).1
    }

    /// Returns the token for a purpose, or the default token if there is none. Also says which of the two it is.
    pub fn used_for(&self, purpose: TokenPurpose) -> (TokenPurpose, Secret) {
        let own = self.get(purpose);
        match own.0.is_empty() {
            true => (TokenPurpose::Default, self.get(TokenPurpose::Default)),
            false => (purpose, own),
        }
    }

    /// Returns a receiver that is notified after a change of any token.
    pub fn subscribe(&self) -> watch::Receiver<AgentSecrets> {
        self.secrets.subscribe()
    }

    /// Notifies the subscribers without a change, so that they retry the requests whose token was refused.
    pub fn notify(&self) {
        self.secrets.send_modify(|_| ());
    }

    /// Replaces a token until the next start or reload.
    pub fn set(&self, purpose: TokenPurpose, secret: Secret) {
        self.secrets.send_modify(|secrets| secrets[purpose as usize] = secret);
    }

    /// Replaces a token, and first saves it if there is a file for that. The change completes even if the caller stops
    /// waiting.
    ///
    /// # Errors
    /// If the file cannot be written. The token is then unchanged.
    pub async fn save(&self, purpose: TokenPurpose, secret: Secret) -> Result<(), String> {
        let tokens = self.clone();
        let saving = spawn_blocking(move || {
            let mut saved = wait(tokens.saved.lock());
            saved.set(purpose, &secret)?;
            tokens.set(purpose, secret);
            Ok(())
        });
        saving.await.unwrap_or_else(|_| Err("this agent stops".into()))
    }
}

impl Default for AgentTokens {
    fn default() -> AgentTokens {
        AgentTokens {
            secrets: watch::Sender::new(Default::default()),
            saved: Arc::default(),
            rotated: watch::Sender::new(None),
            replaced: watch::Sender::new(None),
            has_successor: watch::Sender::new(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt, path::Path};

    use super::*;

    /// Returns an agent's tokens after a start with this default token and this file.
    async fn start(default: &str, file: &Path) -> AgentTokens {
        let tokens = AgentTokens::default();
        tokens.open(configured(default), Some(file.into())).await;
        tokens
    }

    fn configured(default: &str) -> AgentSecrets {
        let mut secrets = AgentSecrets::default();
        secrets[TokenPurpose::Default as usize] = Secret(default.into());
        secrets
    }

    fn default_of(tokens: &AgentTokens) -> String {
        tokens.get(TokenPurpose::Default).0.to_string()
    }

    #[test]
    fn default_token_replaces_missing_ones() {
        let tokens = AgentTokens::default();
        let used = || [tokens.own(), tokens.dns()].map(|secret| secret.0.to_string());
        tokens.set(TokenPurpose::Default, Secret("default".into()));
        assert_eq!(used(), ["default", "default"]);
        tokens.set(TokenPurpose::Agent, Secret("agent".into()));
        tokens.set(TokenPurpose::Dns, Secret("dns".into()));
        assert_eq!(used(), ["agent", "dns"]);
    }

    #[test]
    fn secrets_are_in_the_order_of_their_purposes() {
        for (at, purpose) in TokenPurpose::ALL.into_iter().enumerate() {
            assert_eq!(purpose as usize, at);
            assert_eq!(TokenPurpose::from_name(purpose.name()), Some(purpose));
        }
    }

    #[tokio::test]
    async fn saved_tokens_replace_those_in_the_configuration() {
        let temporary = tempfile::tempdir().unwrap();
        let folder = temporary.path().join("tokens");
        let file = folder.join("acl-tokens.json");
        let tokens = start("a", &file).await;
        assert_eq!(default_of(&tokens), "a");
        tokens.save(TokenPurpose::Default, Secret("b".into())).await.unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), r#"{"default":"b"}"#);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        tokens.configure(configured("c")).await;
        assert_eq!(default_of(&tokens), "b", "after a reload");
        let tokens = start("c", &file).await;
        assert_eq!(default_of(&tokens), "b", "after a restart");
        tokens.save(TokenPurpose::Default, Secret::default()).await.unwrap();
        assert_eq!(default_of(&tokens), "");
        assert_eq!(default_of(&start("c", &file).await), "c", "the token was removed from the file");

        fs::write(&file, r#"{"agent_master":"r","default":"","later":"x"}"#).unwrap();
        let tokens = start("c", &file).await;
        assert_eq!((&*tokens.get(TokenPurpose::AgentRecovery).0, &*default_of(&tokens)), ("r", "c"));
        fs::write(&file, "{").unwrap();
        assert_eq!(default_of(&start("c", &file).await), "c");
        assert!(folder.join("acl-tokens.json.unreadable").exists(), "a damaged file is renamed");

        fs::create_dir(&file).unwrap();
        let error = tokens.save(TokenPurpose::Default, Secret("d".into())).await.unwrap_err();
        assert!(error.starts_with(&file.display().to_string()), "{error}");
        assert_eq!(default_of(&tokens), "c", "a token that cannot be saved is not used");
    }

    #[tokio::test]
    async fn reload_replaces_tokens_that_are_not_saved() {
        let tokens = AgentTokens::default();
        tokens.open(configured("a"), None).await;
        tokens.save(TokenPurpose::Default, Secret("b".into())).await.unwrap();
        assert_eq!(default_of(&tokens), "b");
        tokens.configure(configured("c")).await;
        assert_eq!(default_of(&tokens), "c");
    }
}
