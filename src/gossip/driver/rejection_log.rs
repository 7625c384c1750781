//! Logs rejected packets and streams, at most once a minute, so that a flood does not fill the log.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use crate::seal::OpenError;

/// Messages that were decrypted but rejected, counted since the start.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct RejectedContent {
    pub malformed: u64,
    pub unknown_version: u64,
    pub rejected_members: u64,
    pub over_limit: u64,
}

/// Rejections that were not logged yet.
#[derive(Default)]
pub struct RejectionLog {
    counts: [u64; OpenError::ALL.len()],
    not_allowed: u64,
    content: RejectedContent,
    logged_content: RejectedContent,
    /// Address of the last rejected message.
    last_sender: Option<SocketAddr>,
    /// Earliest time of the next log line.
    next_log: Option<Instant>,
}

const LOG_INTERVAL: Duration = Duration::from_secs(60);

impl RejectionLog {
    pub fn add(&mut self, refused: OpenError, from: SocketAddr, now: Instant) {
        self.counts[refused.index()] += 1;
        self.set_sender(from, now);
    }

    /// Records the current counts. If they have changed, `from` sent the last message.
    pub fn update_content(&mut self, content: RejectedContent, from: SocketAddr, now: Instant) {
        if content != self.content {
            self.content = content;
            self.set_sender(from, now);
        }
    }

    /// Records a message from an address outside the allowed networks.
    pub fn add_not_allowed(&mut self, from: SocketAddr, now: Instant) {
        self.not_allowed += 1;
        self.set_sender(from, now);
    }

    fn set_sender(&mut self, from: SocketAddr, now: Instant) {
        self.last_sender = Some(from);
        self.next_log.get_or_insert(now);
    }

    /// Returns when to write the next line, if there is something to log.
    pub fn due(&self) -> Option<Instant> {
        self.last_sender.and(self.next_log)
    }

    /// Writes a log line if one is due.
    pub fn write_log(&mut self, now: Instant) {
        if let Some((counts, from)) = self.take(now) {
            tracing::warn!(%from, counts, "rejected gossip messages");
        }
    }

    fn take(&mut self, now: Instant) -> Option<(String, SocketAddr)> {
        if self.next_log.is_none_or(|until| until > now) {
            return None;
        }
        let Some(from) = self.last_sender.take() else {
            // Nothing was rejected for a minute, so the next rejection is logged at once.
            self.next_log = None;
            return None;
        };
        let kinds =
            OpenError::ALL.into_iter().map(|refused| (self.counts[refused.index()], refused.to_string()));
        let (content, before) = (self.content, self.logged_content);
        let others = [
            (self.not_allowed, "from an address outside the allowed networks"),
            (content.malformed - before.malformed, "malformed"),
            (content.unknown_version - before.unknown_version, "of an unknown protocol version"),
            (
                content.rejected_members - before.rejected_members,
                "from members of another datacenter or with a duplicate node ID",
            ),
            (content.over_limit - before.over_limit, "over a limit"),
        ];
        let others = others.map(|(count, what)| (count, what.to_string()));
        let lines = kinds.chain(others).filter(|(count, _)| *count > 0);
        let lines: Vec<String> = lines.map(|(count, what)| format!("{count} {what}")).collect();
        let next_log = Some(now + LOG_INTERVAL);
        *self = RejectionLog { next_log, content, logged_content: content, ..RejectionLog::default() };
        Some((lines.join("; "), from))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::disallowed_methods, reason = "the test only needs some start time")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn flood_of_rejections_is_logged_once_a_minute() {
        let (mut rejections, start) = (RejectionLog::default(), start());
        let from = SocketAddr::from(([10, 0, 0, 1], 8301));
        assert_eq!((rejections.due(), rejections.take(start)), (None, None));
        let mut lines = Vec::new();
        for second in 0..100 {
            let now = start + Duration::from_secs(second);
            for _ in 0..1_000 {
                rejections.add(OpenError::Key, from, now);
            }
            rejections.add_not_allowed(from, now);
            assert!(rejections.due().is_some());
            lines.extend(rejections.take(now).map(|(counts, _)| (second, counts)));
        }
        let [first, second] = &lines[..] else { panic!("{lines:?}") };
        let counted = |count: u64, not_allowed: u64| {
            format!("{count} {}; {not_allowed} from an address outside the allowed networks", OpenError::Key)
        };
        assert_eq!(first, &(0, counted(1_000, 1)));
        assert_eq!(second, &(60, counted(60_000, 60)));
        let content = RejectedContent { malformed: 7, rejected_members: 2, ..RejectedContent::default() };
        for second in 100..119 {
            rejections.update_content(content, from, start + Duration::from_secs(second));
        }
        let (counts, _) = rejections.take(start + Duration::from_secs(120)).unwrap();
        assert!(
            counts.ends_with("7 malformed; 2 from members of another datacenter or with a duplicate node ID"),
            "{counts}"
        );
        rejections.update_content(content, from, start + Duration::from_secs(181));
        assert_eq!(
            rejections.take(start + Duration::from_secs(181)),
            None,
            "counts that were logged are not logged again"
        );
        rejections.add(OpenError::Key, from, start + Duration::from_secs(181));
        let later = start + Duration::from_secs(182);
        assert!(
            rejections.take(later).is_some(),
            "after a minute without rejections, the next one is logged at once"
        );
        assert_eq!(rejections.due(), None);
    }
}
