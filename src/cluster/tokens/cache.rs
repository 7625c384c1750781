//! Cache for the rights of tokens that only other agents have. It does no I/O, but decides when the rights must be
//! requested again.
//!
//! ```text
//!            start ──> asked ──> valid until its TTL ends ──┐
//!              ^                 rejected for REJECTED_TTL  │
//!              └───────────────────────────────────────────┘
//! ```
//!
//! If no agent responds, a valid token can keep its cached rights. A token is never considered unknown because of a
//! failed request.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use lictor_catalog::{Secret, TokenError};

/// The tokens that were used last. `T` describes a valid one, and `L` is a handle of a running lookup.
pub struct TokenCache<T, L> {
    /// Tokens whose last answer was valid.
    valid: Entries<T, L>,
    /// Tokens that were rejected or have no answer yet.
    others: Entries<T, L>,
    /// Time after which the rights of a valid token are requested again. After a failed lookup, the former answer is
    /// used for the same time.
    ttl: Duration,
    reuse: Reuse,
    /// Number of uses so far.
    uses: u64,
}

/// When the former answer for a valid token is used although its TTL has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reuse {
    Never,
    /// If no agent answers.
    IfNoAnswer,
    /// Always, because requests do not wait for a new answer.
    WhileAsking,
}

type Entries<T, L> = HashMap<Secret, Entry<T, L>, ahash::RandomState>;

struct Entry<T, L> {
    /// The last answer, and the time until which it is used without a new lookup. `None` before the first answer.
    answer: Option<(Result<T, TokenError>, Instant)>,
    lookup: Option<L>,
    /// Value of `TokenCache::uses` when the token was last used.
    last_use: u64,
}

/// Reason why a lookup has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupError {
    /// The token is unknown or cannot be used.
    Rejected(TokenError),
    /// An agent has rejected the request for this reason, or too many lookups are running. The former answer must not
    /// be used, because clients could cause this error to keep the rights of a deleted token.
    Failed(String),
    /// No agent has answered, so nothing is known about the token.
    NoAnswer,
}

/// What a request for a token does next.
#[derive(Debug, PartialEq, Eq)]
pub enum Step<T, L> {
    /// Use this answer.
    Use(Result<T, TokenError>),
    /// Wait for this lookup. If no agent answers, use the former answer.
    Wait { lookup: L, former: Option<T> },
}

/// Maximum number of valid tokens. Beyond it, the least recently used one is removed.
const VALID_MAX: usize = 16_384;
/// Maximum number of other tokens, which therefore never displace valid ones. If lookups for all of them are running,
/// further ones fail.
const OTHERS_MAX: usize = 1024;
/// How long an unknown token is rejected without asking again.
const REJECTED_TTL: Duration = Duration::from_secs(2);

impl<T: Clone, L: Clone> TokenCache<T, L> {
    pub fn new(ttl: Duration, reuse: Reuse) -> TokenCache<T, L> {
        TokenCache { valid: HashMap::default(), others: HashMap::default(), ttl, reuse, uses: 0 }
    }

    /// Returns what is known about a token, unless an agent must be asked again.
    pub fn current(&mut self, secret: &Secret, now: Instant) -> Option<Result<T, TokenError>> {
        self.uses += 1;
        let entry = self.valid.get_mut(secret).or_else(|| self.others.get_mut(secret))?;
        entry.last_use = self.uses;
        let (answer, until) = entry.answer.as_ref()?;
        (now < *until).then(|| answer.clone())
    }

    /// Returns the cached answer, or the lookup for which the request must wait. `start` starts a lookup if none is
    /// running. Its argument says whether there is a former answer. Returns `None` if too many other lookups are
    /// running.
    pub fn ask(
        &mut self,
        secret: &Secret,
        now: Instant,
        start: impl FnOnce(bool) -> L,
    ) -> Option<Step<T, L>> {
        if let Some(current) = self.current(secret, now) {
            return Some(Step::Use(current));
        }
        let entries = if self.valid.contains_key(secret) { &mut self.valid } else { &mut self.others };
        if !entries.contains_key(secret) && !evict_unused(entries, OTHERS_MAX) {
            return None;
        }
        let new = || Entry { answer: None, lookup: None, last_use: self.uses };
        let entry = entries.entry(secret.clone()).or_insert_with(new);
        let former = entry.valid().filter(|_| self.reuse != Reuse::Never).cloned();
        let lookup = entry.lookup.get_or_insert_with(|| start(former.is_some())).clone();
        Some(match former {
            Some(former) if self.reuse == Reuse::WhileAsking => Step::Use(Ok(former)),
            former => Step::Wait { lookup, former },
        })
    }

    /// Stores the result of a lookup.
    pub fn finish(&mut self, secret: &Secret, result: Result<T, LookupError>, now: Instant) {
        let entry = self.valid.remove(secret).or_else(|| self.others.remove(secret));
        let Some(Entry { answer, last_use, .. }) = entry else { return };
        let former = answer.filter(|(answer, _)| answer.is_ok());
        let answer = match result {
            Ok(token) => Some((Ok(token), now + self.ttl)),
            Err(LookupError::Rejected(error)) => Some((Err(error), now + REJECTED_TTL)),
            // The former answer remains outdated. It is used only if no agent answers the next lookup.
            Err(LookupError::Failed(_)) => former.filter(|_| self.reuse == Reuse::IfNoAnswer),
            Err(LookupError::NoAnswer) => {
                let former = former.filter(|_| self.reuse != Reuse::Never);
                former.map(|(token, _)| (token, now + self.ttl))
            }
        };
        let Some(answer) = answer else { return };
        let (entries, max) =
            if answer.0.is_ok() { (&mut self.valid, VALID_MAX) } else { (&mut self.others, OTHERS_MAX) };
        evict_unused(entries, max);
        entries.insert(secret.clone(), Entry { answer: Some(answer), lookup: None, last_use });
    }
}

/// Removes the least recently used tokens until there are fewer than `max`. Returns `false` if no token can be removed,
/// because lookups are running for all of them.
fn evict_unused<T, L>(entries: &mut Entries<T, L>, max: usize) -> bool {
    while entries.len() >= max {
        let unused = entries.iter().filter(|(_, entry)| entry.lookup.is_none());
        let oldest = unused.min_by_key(|(_, entry)| entry.last_use).map(|(secret, _)| secret.clone());
        let Some(oldest) = oldest else { return false };
        entries.remove(&oldest);
    }
    true
}

impl<T, L> Entry<T, L> {
    /// Returns the answer if the token was valid.
    fn valid(&self) -> Option<&T> {
        self.answer.as_ref()?.0.as_ref().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::clock::now;
    use lictor_catalog::AclRefusal;

    const TTL: Duration = Duration::from_secs(30);
    const UNKNOWN: TokenError = TokenError::Refused(AclRefusal::NotFound);

    /// A cache of numbers, and the current time.
    struct Cache {
        tokens: TokenCache<u32, u32>,
        now: Instant,
        /// Number of lookups so far.
        lookups: u32,
    }

    impl Cache {
        fn new(reuse: Reuse) -> Cache {
            Cache { tokens: TokenCache::new(TTL, reuse), now: now(), lookups: 0 }
        }

        fn ask(&mut self, token: usize) -> Option<Step<u32, u32>> {
            let start = |_| {
                self.lookups += 1;
                self.lookups
            };
            self.tokens.ask(&secret(token), self.now, start)
        }

        fn finish(&mut self, token: usize, result: Result<u32, LookupError>) {
            self.tokens.finish(&secret(token), result, self.now);
        }

        fn current(&mut self, token: usize) -> Option<Result<u32, TokenError>> {
            self.tokens.current(&secret(token), self.now)
        }
    }

    fn secret(token: usize) -> Secret {
        Secret(token.to_string().into())
    }

    fn wait(lookup: u32, former: Option<u32>) -> Option<Step<u32, u32>> {
        Some(Step::Wait { lookup, former })
    }

    fn rejected() -> Result<u32, LookupError> {
        Err(LookupError::Rejected(UNKNOWN))
    }

    #[test]
    fn requests_share_a_lookup() {
        let mut cache = Cache::new(Reuse::IfNoAnswer);
        assert_eq!([cache.ask(1), cache.ask(1), cache.ask(2)], [wait(1, None), wait(1, None), wait(2, None)]);
        cache.finish(1, Ok(7));
        assert_eq!([cache.ask(1), cache.ask(2)], [Some(Step::Use(Ok(7))), wait(2, None)]);
    }

    #[test]
    fn agents_are_asked_again_after_a_while() {
        let mut cache = Cache::new(Reuse::IfNoAnswer);
        assert_eq!(cache.current(1), None);
        for (result, answer, ttl, former) in
            [(Ok(7), Ok(7), TTL, Some(7)), (rejected(), Err(UNKNOWN), REJECTED_TTL, None)]
        {
            cache.ask(1);
            cache.finish(1, result);
            cache.now += ttl - Duration::from_nanos(1);
            assert_eq!(cache.current(1), Some(answer));
            cache.now += Duration::from_nanos(1);
            assert_eq!(cache.current(1), None);
            assert_eq!(cache.ask(1), wait(cache.lookups, former));
        }
    }

    #[test]
    fn former_answers_are_used_as_configured() {
        for (reuse, at_once, after_failure) in [
            (Reuse::Never, wait(2, None), None),
            (Reuse::IfNoAnswer, wait(2, Some(7)), Some(Ok(7))),
            (Reuse::WhileAsking, Some(Step::Use(Ok(7))), Some(Ok(7))),
        ] {
            let mut cache = Cache::new(reuse);
            cache.ask(1);
            cache.finish(1, Ok(7));
            cache.now += TTL * 100;
            assert_eq!(cache.ask(1), at_once, "{reuse:?}");
            cache.finish(1, Err(LookupError::NoAnswer));
            assert_eq!(cache.current(1), after_failure, "{reuse:?}");
            cache.now += TTL;
            assert_eq!(cache.current(1), None, "{reuse:?}");
            cache.ask(1);
            assert_eq!(cache.lookups, 3, "an agent is asked again");
        }
    }

    #[test]
    fn failure_says_nothing_about_a_token() {
        let mut cache = Cache::new(Reuse::IfNoAnswer);
        for result in [Err(LookupError::NoAnswer), rejected()] {
            cache.ask(1);
            cache.finish(1, result);
            cache.now += REJECTED_TTL;
            assert_eq!(cache.ask(1), wait(cache.lookups, None));
            cache.finish(1, Err(LookupError::NoAnswer));
            assert!(cache.tokens.valid.is_empty() && cache.tokens.others.is_empty());
        }
    }

    /// Otherwise, a client could keep the rights of a deleted token by overloading the servers.
    #[test]
    fn former_answer_is_not_used_after_a_rejected_request() {
        for (reuse, former) in
            [(Reuse::Never, None), (Reuse::IfNoAnswer, Some(7)), (Reuse::WhileAsking, None)]
        {
            let mut cache = Cache::new(reuse);
            cache.ask(1);
            cache.finish(1, Ok(7));
            cache.now += TTL;
            cache.ask(1);
            cache.finish(1, Err(LookupError::Failed("overloaded".into())));
            assert_eq!(cache.current(1), None, "{reuse:?}");
            assert_eq!(cache.ask(1), wait(3, former), "{reuse:?}");
        }
    }

    #[test]
    fn least_recently_used_tokens_are_removed() {
        let mut cache = Cache::new(Reuse::IfNoAnswer);
        for token in 1..=VALID_MAX {
            cache.ask(token);
            cache.finish(token, Ok(7));
        }
        cache.current(1);
        for token in VALID_MAX + 1..VALID_MAX + OTHERS_MAX * 2 {
            assert!(cache.ask(token).is_some());
            cache.finish(token, rejected());
            assert!(cache.tokens.others.len() <= OTHERS_MAX);
        }
        assert!(
            (2..=VALID_MAX).all(|token| cache.current(token) == Some(Ok(7))),
            "unknown tokens replace each other"
        );
        cache.current(1);
        cache.ask(0);
        cache.finish(0, Ok(7));
        assert_eq!([0, 1, 2, 3].map(|token| cache.current(token).is_some()), [true, true, false, true]);
    }

    #[test]
    fn running_lookups_are_limited() {
        let mut cache = Cache::new(Reuse::IfNoAnswer);
        cache.ask(0);
        cache.finish(0, Ok(7));
        assert!((1..=OTHERS_MAX).all(|token| cache.ask(token).is_some()));
        assert_eq!(cache.ask(OTHERS_MAX + 1), None);
        assert_eq!(cache.current(0), Some(Ok(7)), "the valid token is still known");
        cache.now += TTL;
        assert_eq!(cache.ask(0), wait(cache.lookups, Some(7)), "its rights can be requested again");
    }
}
