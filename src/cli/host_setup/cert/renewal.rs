//! Keeps all certificates and the trust store of a host current.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{certificate::Certificate, directory::Directory, reload::Steps, servers, trust};
use crate::{
    client::Client,
    host_setup::init::layout::{Layout, stored_secrets},
    output::{print_error, report},
};
use lictor_admission::services::roots::Roots;
use lictor_catalog::RotationStep;
use lictor_io::{
    backoff::Backoff,
    host::{Signal, Signals},
};

pub struct Renewal<'a> {
    client: &'a Client,
    directory: &'a Directory,
    fetched: Option<Fetched>,
    delay: Delay,
}

/// The delay of restarts and commands in a rotation.
#[derive(Default)]
struct Delay {
    /// It is zero for a single round.
    longest: Duration,
    /// The rotation of the newest root, and the end of the delay for it.
    drawn: Option<(u64, Instant)>,
}

struct Fetched {
    roots: Roots,
    /// The rotation that the agent had stored before. `None` if this user cannot read that.
    rotation: Option<(u64, RotationStep)>,
    expiry: Instant,
}

/// Pause between two rounds. A round without work reads only files of this host.
const PAUSE: Duration = Duration::from_secs(5);
/// Longest random delay of restarts and commands in a rotation, so that the hosts of a service rarely run them together.
const ROTATION_DELAY: Duration = Duration::from_secs(45);
const RETRIES: Backoff =
    Backoff::doubling(Duration::from_secs(2), Duration::from_secs(60)).with_jitter(0.5, 1.0);
/// Time after which the roots are read again, even without a rotation.
const ROOTS_TIME: Duration = Duration::from_secs(60 * 60);
/// The same time for a user who cannot learn of a rotation from the files of the agent.
const BLIND_ROOTS_TIME: Duration = Duration::from_secs(10);

impl<'a> Renewal<'a> {
    pub fn new(client: &'a Client, directory: &'a Directory) -> Renewal<'a> {
        Renewal { client, directory, fetched: None, delay: Delay::default() }
    }

    /// Repeats the rounds until a signal arrives. It never interrupts one.
    pub async fn run(mut self) -> Result<(), String> {
        let mut signals = Signals::listen().map_err(|error| error.to_string())?;
        // The round after the delay can begin one pause later.
        self.delay.longest = ROTATION_DELAY - PAUSE;
        let mut failures = 0;
        let mut last_errors = Vec::new();
        loop {
            let errors = self.round().await;
            errors.iter().filter(|error| !last_errors.contains(*error)).for_each(print_error);
            let pause =
                if errors.is_empty() { PAUSE } else { RETRIES.random_pause(failures, fastrand::f64()) };
            failures = if errors.is_empty() { 0 } else { failures.saturating_add(1) };
            last_errors = errors;
            tokio::select! {
                biased;
                signal = signals.next() => if signal != Signal::Hangup { return Ok(()) },
                () = sleep(pause) => {}
            }
        }
    }

    /// Does all work that is due, and returns the errors.
    pub async fn round(&mut self) -> Vec<String> {
        if !self.directory.path().exists() {
            return Vec::new();
        }
        let directory = match self.directory.lock().await {
            Ok(locked) => locked,
            Err(error) => return vec![error],
        };

        // Outdated roots are not used, because another command may have stored newer ones.
        let mut errors = Vec::new();
        let is_fresh = self.fetch_roots().await.unwrap_or_else(|error| {
            errors.push(format!("Error reading the roots: {error}"));
            false
        });
        let roots = self.fetched.as_ref().map(|fetched| &fetched.roots).filter(|_| is_fresh);
        errors.extend(roots.and_then(|roots| directory.store_issuers(roots).err()));

        let rotation = roots.and_then(|roots| roots.roots.first()).map(|root| root.rotation);
        let in_rotation = self.delay.steps(rotation, Instant::now(), fastrand::f64());
        for certificate in Certificate::all(&directory) {
            match certificate.keep_current(self.client, roots, in_rotation).await {
                Ok(true) => report(format!("Renewed the certificate {}.", certificate.name)),
                Ok(false) => {}
                Err(error) => {
                    errors.push(format!("Error renewing the certificate {}: {error}", certificate.name))
                }
            }
        }
        if let Some(roots) = roots.filter(|_| trust::is_enabled(&directory)) {
            match trust::keep_current(&directory, roots).await {
                Ok(true) => report("Updated the trusted roots."),
                Ok(false) => {}
                Err(error) => errors.push(format!("Error updating the trusted roots: {error}")),
            }
        }
        if !errors.is_empty() {
            self.fetched = None;
        }
        errors
    }

    /// Reads the roots if they may have changed. Returns whether it has.
    async fn fetch_roots(&mut self) -> Result<bool, String> {
        let stored = Layout::find().map(|(layout, _)| stored_secrets(&layout.data)).unwrap_or_default();
        let rotation = stored.fetched().map(|secrets| (secrets.rotation.number, secrets.rotation.step));
        // This token is at least as new as that rotation.
        self.client.renew_host_token();
        if self.fetched.as_ref().is_some_and(|last| last.rotation == rotation && Instant::now() < last.expiry)
        {
            return Ok(false);
        }
        let roots = servers::read_roots(self.client).await?;
        let time = if rotation.is_some() { ROOTS_TIME } else { BLIND_ROOTS_TIME };
        let is_present = !roots.current().is_empty();
        self.fetched = Some(Fetched { roots, rotation, expiry: Instant::now() + time });
        Ok(is_present)
    }
}

impl Delay {
    /// Returns the steps that may run now. A new `rotation` starts a delay of the share `random` of the longest one.
    fn steps(&mut self, rotation: Option<u64>, now: Instant, random: f64) -> Steps {
        if let Some(rotation) = rotation
            && self.drawn.is_none_or(|(known, _)| known != rotation)
        {
            self.drawn = Some((rotation, now + self.longest.mul_f64(random)));
        }
        if self.drawn.is_some_and(|(_, end)| now < end) { Steps::OnlyReloads } else { Steps::All }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rotation_draws_one_delay() {
        let start = Instant::now();
        let mut delay = Delay { longest: Duration::from_secs(40), drawn: None };
        for (second, rotation, random, may_restart) in [
            (0, None, 1.0, true),
            (0, Some(1), 0.5, false),
            (19, None, 0.0, false),
            (20, Some(1), 1.0, true),
            (30, Some(2), 1.0, false),
            (69, Some(2), 0.0, false),
            (70, None, 1.0, true),
        ] {
            let steps = delay.steps(rotation, start + Duration::from_secs(second), random);
            assert_eq!(steps == Steps::All, may_restart, "at {second} s");
        }
        assert!(Delay::default().steps(Some(1), start, 1.0) == Steps::All, "a single round must not wait");
    }
}
