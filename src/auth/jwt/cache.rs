//! Keeps the public keys of identity providers, so that not every login needs a request to them.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tokio::{sync::Semaphore, time::Instant};

use super::{
    JwtConfig, KeySource, fetch,
    keys::{self, Key, UNKNOWN_KEY},
};
use crate::auth::claims::LoginClaims;

/// Time after which keys are fetched again.
const AGE_MAX: Duration = Duration::from_secs(300);
/// Minimum time between two requests to a provider if clients send JWTs with unknown keys, or if it does not respond.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of logins that wait for the keys of a provider. Others are rejected, so that they do not use up the
/// capacity for other requests.
const WAITING_MAX: usize = 64;

/// The public keys that were fetched last, by the settings with their URL.
pub struct LoginKeys {
    sources: Mutex<HashMap<KeySource, Arc<Source>>>,
    waiting: Semaphore,
}

/// The last result of fetching keys, and its time. The lock is held during the request, so that there is only one.
type Source = tokio::sync::Mutex<Option<(Instant, Result<Vec<Key>, String>)>>;

impl Default for LoginKeys {
    fn default() -> LoginKeys {
        LoginKeys { sources: Mutex::default(), waiting: Semaphore::new(WAITING_MAX) }
    }
}

impl LoginKeys {
    /// Verifies a JWT, and returns the claims that binding rules use. If its key is unknown, the provider may have a
    /// new one, so the keys are fetched again. `now` is in nanoseconds since 1970.
    ///
    /// # Errors
    /// Returns why the client may not log in.
    pub async fn verify(&self, config: &JwtConfig, token: &str, now: u64) -> Result<LoginClaims, String> {
        keys::check_header(token)?;
        match config.verify(token, &self.keys(config, AGE_MAX).await?, now) {
            Err(fault) if fault == UNKNOWN_KEY && !matches!(config.keys, KeySource::Static(_)) => {
                config.verify(token, &self.keys(config, REFRESH_INTERVAL).await?, now)
            }
            result => result,
        }
    }

    /// Returns keys that were fetched at most `age_max` ago.
    async fn keys(&self, config: &JwtConfig, age_max: Duration) -> Result<Vec<Key>, String> {
        if matches!(config.keys, KeySource::Static(_)) {
            return fetch::keys(config).await;
        }
        let _permit =
            self.waiting.try_acquire().map_err(|_| "too many logins wait for the identity provider")?;
        let source = {
            let mut sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
            // Settings that were replaced are not used any more.
            sources.retain(|source, state| {
                *source == config.keys || Arc::strong_count(state) > 1 || is_recent(state)
            });
            sources.entry(config.keys.clone()).or_default().clone()
        };
        let mut last = source.lock().await;
        if let Some((fetched, result)) = &*last {
            let age_max = if result.is_ok() { age_max } else { REFRESH_INTERVAL };
            if fetched.elapsed() < age_max {
                return result.clone();
            }
        }
        let result = fetch::keys(config).await.map_err(|error| {
            tracing::warn!(%error, "cannot fetch the keys of an identity provider, so clients cannot log in");
            "the keys of the identity provider cannot be fetched, see the log of this agent".to_string()
        });
        *last = Some((Instant::now(), result.clone()));
        result
    }
}

fn is_recent(source: &Source) -> bool {
    let last = source.try_lock();
    last.is_ok_and(|last| last.as_ref().is_some_and(|(fetched, _)| fetched.elapsed() < AGE_MAX))
}
