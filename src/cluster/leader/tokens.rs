//! Creates the built-in policies and the first tokens, and deletes expired tokens.

use std::time::Duration;

use tokio::time::sleep;

use super::term::Term;
use crate::time::clock::unix_nanos;
use lictor_catalog::{
    AclRefusal, AclWrite, Bootstrap, Command, Refusal, Reply, Secret, Subscribe, Table, Topic, changes_of,
};
use lictor_io::{driver::Run, pace::STEADY, random};
use lictor_raft::ProposeError;

/// Maximum time until the clock is read again, because it can jump.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Creates the built-in policies and the anonymous token if they are missing. If there was no token with all rights
/// yet, creates one with the secret `initial_management`, unless that is empty.
pub async fn prepare_acls(term: Term, initial_management: Secret) {
    if let Err(refusal) = propose(&term, Command::Acl(AclWrite::prepare(now()))).await {
        tracing::error!(%refusal, "cannot create the built-in policies");
    }
    if !initial_management.0.is_empty() && term.catalog().acl_reset_index().is_none() {
        create_initial_token(&term, initial_management).await;
    }
}

async fn create_initial_token(term: &Term, secret: Secret) {
    let description = "Initial Management Token".into();
    let bootstrap = Bootstrap { accessor: random::id(), secret, description, now: now(), reset_index: None };
    match propose(term, Command::Acl(AclWrite::Bootstrap(Box::new(bootstrap)))).await {
        // The token may exist already, because the result of an earlier attempt is not known.
        Ok(_) | Err(Refusal::Acl(AclRefusal::AlreadyBootstrapped(_))) => {}
        Err(refusal) => {
            tracing::error!(%refusal, "cannot create the token with all permissions: correct acl.tokens.initial_management, or run `lictor acl bootstrap`");
        }
    }
}

/// Deletes tokens when they expire, if most voters agree on the date.
/// With `only_local`, the primary datacenter deletes the global ones.
pub async fn delete_expired_tokens(term: Term, only_local: bool) {
    let changes = changes_of(&term, vec![Topic::Acl(Table::AclTokens), Topic::Everything]);
    // Tokens that expire at about the same time are deleted together.
    let driver = term.driver("deleting expired tokens").on(changes).resting(STEADY);
    let delete = async move || {
        let now = now();
        let wait = time_until(term.catalog().next_token_expiry(only_local), now);
        if wait == Some(Duration::ZERO) && term.confirms((now / 1_000_000_000).cast_signed()) {
            let expire = AclWrite::ExpireTokens { now, only_local };
            // The term reports writes that keep failing.
            if let Ok(Err(refusal)) = term.propose(Command::Acl(expire)).await {
                tracing::error!(%refusal, "cannot delete the expired tokens");
            }
        }
        wait.map_or(Run::Done, Run::Again)
    };
    driver.run(delete).await
}

/// Writes a command, and repeats it until its result is known. Never returns if this server is no longer the leader,
/// because its callers are cancelled when the leadership ends.
pub async fn propose(term: &Term, command: Command) -> Reply {
    loop {
        match try_propose(term, &command).await {
            Ok(reply) => return reply,
            Err(error) => tracing::warn!(%error, "failed to maintain the ACL tokens, will retry"),
        }
        sleep(STEADY).await;
    }
}

/// Writes a command as soon as all servers understand it. Never returns if this server is no longer the leader.
pub async fn try_propose(term: &Term, command: &Command) -> Result<Reply, ProposeError> {
    term.wait_for_command_version(command.version()).await;
    match term.propose(command.clone()).await {
        Err(ProposeError::NoLeader) => std::future::pending().await,
        result => result,
    }
}

/// Returns how long to wait for the next expiry, or `None` if no token expires. Times are in nanoseconds since 1970.
fn time_until(expiry: Option<u64>, now: u64) -> Option<Duration> {
    expiry.map(|at| Duration::from_nanos(at.saturating_sub(now)).min(WAIT_MAX))
}

/// Returns the current time in nanoseconds since 1970. An unknown time must not delete tokens that are still valid.
pub fn now() -> u64 {
    unix_nanos().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_is_read_again_after_a_minute() {
        assert_eq!(time_until(None, 5), None);
        assert_eq!(time_until(Some(3), 5), Some(Duration::ZERO));
        assert_eq!(time_until(Some(5_000_000_005), 5), Some(Duration::from_secs(5)));
        assert_eq!(time_until(Some(u64::MAX), 5), Some(WAIT_MAX));
    }
}
