//! The file with the tokens that clients of the API have set on this agent. They replace those in the configuration.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use super::purpose::TokenPurpose;
use lictor_catalog::Secret;
use lictor_io::atomic_file;

/// Name of the file in the data directory.
pub const SAVED_TOKENS_FILE: &str = "acl-tokens.json";

/// The saved tokens, by purpose.
#[derive(Default)]
pub struct SavedTokens {
    /// `None` if tokens are not saved.
    path: Option<PathBuf>,
    secrets: BTreeMap<TokenPurpose, Secret>,
}

impl SavedTokens {
    /// Reads the file, or starts without tokens if there is none. A damaged file is renamed, so that the agent always
    /// starts.
    pub fn open(path: PathBuf) -> SavedTokens {
        let secrets = atomic_file::read(&path).and_then(|bytes| match bytes {
            None => Ok(BTreeMap::new()),
            Some(bytes) => parse(&bytes).ok_or_else(|| set_aside(&path)),
        });
        let secrets = secrets.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the saved tokens of this agent: it uses those in the configuration");
            BTreeMap::new()
        });
        SavedTokens { path: Some(path), secrets }
    }

    pub fn get(&self, purpose: TokenPurpose) -> Option<&Secret> {
        self.secrets.get(&purpose)
    }

    /// Saves a token, and returns once it is durable. An empty secret removes it. Does nothing if tokens are not saved.
    ///
    /// # Errors
    /// If the file cannot be written. The saved tokens are then unchanged.
    pub fn set(&mut self, purpose: TokenPurpose, secret: &Secret) -> Result<(), String> {
        let Some(path) = &self.path else { return Ok(()) };
        let mut secrets = self.secrets.clone();
        match secret.0.is_empty() {
            true => secrets.remove(&purpose),
            false => secrets.insert(purpose, secret.clone()),
        };
        let by_name: BTreeMap<&str, &str> =
            secrets.iter().map(|(purpose, secret)| (purpose.name(), &*secret.0)).collect();
        atomic_file::write_json(path, &by_name)?;
        self.secrets = secrets;
        Ok(())
    }
}

/// Returns the tokens in a file. Unknown names are ignored.
pub fn parse(bytes: &[u8]) -> Option<BTreeMap<TokenPurpose, Secret>> {
    let by_name: BTreeMap<String, String> = serde_json::from_slice(bytes).ok()?;
    let secrets = by_name.into_iter().filter(|(_, secret)| !secret.is_empty());
    let secrets =
        secrets.filter_map(|(name, secret)| Some((TokenPurpose::from_name(&name)?, Secret(secret.into()))));
    Some(secrets.collect())
}

/// Renames a damaged file, and returns an error message.
fn set_aside(path: &Path) -> String {
    let renamed_to =
        atomic_file::set_aside(path).map_or_else(|error| error, |path| path.display().to_string());
    format!("{} is not a JSON object of strings; renamed to {renamed_to}", path.display())
}
