//! Stores the replica of the catalog in a file, which has the format of `lictor snapshot save`.

use std::{path::Path, time::Duration};

use crate::tokens::dns::DnsToken;
use lictor_catalog::{Catalog, ReadScope, Secret};
use lictor_io::{atomic_file, clock, random};
use lictor_raft::{ArchiveHead, read_archive, write_archive};

/// A replica that was read from a file.
pub struct Stored {
    pub catalog: Catalog,
    pub age: Duration,
    pub label: Label,
}

/// Description of the token with which a stored replica was received. It is part of the ID of the archive.
pub struct Label {
    salt: String,
    /// See [`DnsToken::fingerprint`].
    fingerprint: Option<String>,
    /// See [`ReplicaEnd::scope`](lictor_rpc::ReplicaEnd::scope).
    pub scope: ReadScope,
    /// Whether it was the token of the host.
    is_of_host: bool,
}

/// The last word of a label for the token of the host.
const HOST: &str = "host";

impl Label {
    fn parse(id: &str) -> Label {
        let mut words = id.split(' ').map(String::from);
        let (salt, fingerprint) = (words.next().unwrap_or_default(), words.next());
        let mut digest = || words.next().and_then(|id| id.parse().ok()).unwrap_or_default();
        let scope = ReadScope { services: digest(), queries: digest() };
        Label { salt, fingerprint, scope, is_of_host: words.next().is_some_and(|word| word == HOST) }
    }

    /// Returns whether the replica was received with this token. A rotation changes only the secret of the host's token, and
    /// not its rights.
    pub fn is_of(&self, token: &DnsToken, secret: &Secret) -> bool {
        self.fingerprint == token.fingerprint(secret, &self.salt)
            || self.is_of_host && token.tokens.is_rotated(secret)
    }
}

/// Largest copy that is read, before compression.
const BYTES_MAX: u64 = 4 << 30;

/// Reads the replica. A damaged file is moved aside.
pub fn load(path: &Path) -> Option<Stored> {
    let written = std::fs::metadata(path).and_then(|file| file.modified());
    // The clock may have been set back since.
    let age =
        written.map_or(Duration::ZERO, |written| clock::wall().duration_since(written).unwrap_or_default());
    let loaded = atomic_file::read(path).and_then(|bytes| match bytes {
        None => Ok(None),
        Some(bytes) => {
            let read = read_archive(&*bytes, BYTES_MAX);
            read.map(Some).map_err(|error| format!("{}: {error}", path.display()))
        }
    });
    let (head, catalog) = loaded.unwrap_or_else(|error| {
        let aside = path.with_extension("damaged");
        let moved = std::fs::rename(path, &aside).is_ok();
        tracing::warn!(
            error,
            moved_to = moved.then(|| aside.display().to_string()),
            "cannot read the stored replica of the catalog: queries are forwarded until a server sends a new one"
        );
        None
    })?;
    Some(Stored { catalog, age, label: Label::parse(&head.id) })
}

/// Replaces the stored replica, and returns once it is durable. `secret` is the token with which it was received.
pub fn save(
    path: &Path,
    catalog: &Catalog,
    ReadScope { services, queries }: ReadScope,
    token: &DnsToken,
    secret: &Secret,
) -> Result<(), String> {
    let salt = random::id().to_string();
    let id = match token.fingerprint(secret, &salt) {
        Some(fingerprint) if token.tokens.is_of_host(secret) => {
            format!("{salt} {fingerprint} {services} {queries} {HOST}")
        }
        Some(fingerprint) => format!("{salt} {fingerprint} {services} {queries}"),
        None => salt,
    };
    let head = ArchiveHead { id, term: 0, index: catalog.index() };
    let mut bytes = Vec::new();
    write_archive(&mut bytes, &head, catalog).map_err(|error| error.to_string())?;
    atomic_file::write(path, &bytes)
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::tokens::{agent::AgentTokens, purpose::TokenPurpose};

    #[test]
    fn stored_replica_belongs_to_the_token_with_which_it_was_received() {
        let temporary = tempfile::tempdir().unwrap();
        let folder = temporary.path().join("replica");
        let path = folder.join("replica.snapshot");
        let scope = ReadScope { services: Uuid::from_u128(7), queries: Uuid::from_u128(8) };
        let [disabled, enabled] =
            [false, true].map(|has_acls| DnsToken::new(AgentTokens::default(), has_acls));
        let [none, secret, other] = ["", "secret", "other"].map(|secret| Secret(secret.into()));
        for (token, own, others) in [
            (&disabled, &none, [(&enabled, &none), (&disabled, &secret)]),
            (&enabled, &none, [(&disabled, &none), (&enabled, &secret)]),
            (&enabled, &secret, [(&enabled, &none), (&enabled, &other)]),
        ] {
            save(&path, &Catalog::default(), scope, token, own).unwrap();
            let label = load(&path).unwrap().label;
            assert!(label.is_of(token, own));
            assert!(others.iter().all(|(token, secret)| !label.is_of(token, secret)));
            let expected = if label.fingerprint.is_some() { scope } else { ReadScope::default() };
            assert_eq!(label.scope, expected);
        }
    }

    #[test]
    fn rotated_token_inherits_only_the_replica_of_the_hosts_token() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("replica.snapshot");
        let [former, rotated, other] = ["former", "rotated", "other"].map(|secret| Secret(secret.into()));
        let token = DnsToken::new(AgentTokens::default(), true);
        token.tokens.set(TokenPurpose::Agent, former.clone());
        token.tokens.set_rotated(rotated.clone(), Secret::default());
        for (saved_with, read_with, is_usable) in
            [(&former, &rotated, true), (&other, &rotated, false), (&former, &other, false)]
        {
            save(&path, &Catalog::default(), ReadScope::default(), &token, saved_with).unwrap();
            assert_eq!(load(&path).unwrap().label.is_of(&token, read_with), is_usable);
        }
    }
}
