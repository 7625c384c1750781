//! Keeps the public keys of identity providers, so that not every login needs a request to them.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::{sync::Semaphore, time::Instant};

use super::{
    JwtConfig, KeySource, fetch,
    keys::{self, Key, VerifyError},
};
use crate::auth::claims::LoginClaims;
use lictor_io::mutex::lock;

/// Time after which keys are fetched again.
const AGE_MAX: Duration = Duration::from_secs(300);
/// Time for which keys stay in use if they cannot be fetched again. After it, logins fail.
const OUTAGE_AGE_MAX: Duration = Duration::from_secs(3600);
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

#[derive(Default)]
struct Source {
    results: Mutex<Results>,
    /// Held during a request to the provider, so that there is only one.
    request: tokio::sync::Mutex<()>,
}

/// What the requests to one provider have returned.
#[derive(Default)]
struct Results {
    /// The keys of the last successful request, and its time.
    keys: Option<(Instant, Vec<Key>)>,
    /// Time of the last request, if it has failed.
    failed: Option<Instant>,
}

const UNAVAILABLE: &str = "the keys of the identity provider cannot be fetched, see the log of this agent";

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
    pub async fn verify(
        &self,
        config: &JwtConfig,
        token: &str,
        now: u64,
    ) -> Result<LoginClaims, VerifyError> {
        keys::check_header(token).map_err(VerifyError::Token)?;
        if matches!(config.keys, KeySource::Static(_)) {
            return config.verify(token, &fetch::keys(config).await.map_err(VerifyError::Keys)?, now);
        }
        let source = self.source(config);
        let keys = match self.keys(&source, config, AGE_MAX).await {
            Ok(keys) => keys,
            Err(fault) => source.results().keys_within(OUTAGE_AGE_MAX).ok_or(VerifyError::Keys(fault))?,
        };
        match config.verify(token, &keys, now) {
            Err(VerifyError::UnknownKey) => config.verify(
                token,
                &self.keys(&source, config, REFRESH_INTERVAL).await.map_err(VerifyError::Keys)?,
                now,
            ),
            result => result,
        }
    }

    fn source(&self, config: &JwtConfig) -> Arc<Source> {
        let mut sources = lock(&self.sources);
        // Settings that were replaced are not used any more.
        sources.retain(|_, source| Arc::strong_count(source) > 1 || source.results().is_needed());
        sources.entry(config.keys.clone()).or_default().clone()
    }

    /// Returns keys that were fetched at most `age_max` ago. Only callers that need newer ones wait for the provider.
    async fn keys(&self, source: &Source, config: &JwtConfig, age_max: Duration) -> Result<Vec<Key>, String> {
        if let Some(result) = source.results().current(age_max) {
            return result;
        }
        let _permit =
            self.waiting.try_acquire().map_err(|_| "too many logins wait for the identity provider")?;
        let _request = source.request.lock().await;
        if let Some(result) = source.results().current(age_max) {
            return result;
        }
        match fetch::keys(config).await {
            Ok(keys) => {
                *source.results() = Results { keys: Some((Instant::now(), keys.clone())), failed: None };
                Ok(keys)
            }
            Err(error) => {
                tracing::warn!(%error, "cannot fetch the keys of an identity provider; logins work only with keys from the last hour");
                source.results().failed = Some(Instant::now());
                Err(UNAVAILABLE.into())
            }
        }
    }
}

impl Source {
    fn results(&self) -> MutexGuard<'_, Results> {
        lock(&self.results)
    }
}

impl Results {
    /// Returns recent keys, or the error of a recent request. Returns `None` if a new request is due.
    fn current(&self, age_max: Duration) -> Option<Result<Vec<Key>, String>> {
        self.keys_within(age_max).map(Ok).or_else(|| self.has_just_failed().then(|| Err(UNAVAILABLE.into())))
    }

    fn keys_within(&self, age_max: Duration) -> Option<Vec<Key>> {
        self.keys.as_ref().filter(|(fetched, _)| fetched.elapsed() < age_max).map(|(_, keys)| keys.clone())
    }

    fn has_just_failed(&self) -> bool {
        self.failed.is_some_and(|failed| failed.elapsed() < REFRESH_INTERVAL)
    }

    fn is_needed(&self) -> bool {
        self.has_just_failed()
            || self.keys.as_ref().is_some_and(|(fetched, _)| fetched.elapsed() < OUTAGE_AGE_MAX)
    }
}
