//! The names of backups, and which of them are deleted. It does no I/O.

use chrono::{DateTime, NaiveDateTime, Utc};
use uuid::Uuid;

use lictor_io::net::percent::encode_segment;

/// The backups of one server in one datacenter. Servers that have lost all data get another datacenter ID, so their
/// backups never replace the earlier ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Series {
    /// Names of the datacenter and of the node.
    owner: String,
    /// Beginning of the datacenter ID.
    id: String,
}

/// A backup in its series. The number decides the order, because the clock may have been wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub number: u64,
    pub time: DateTime<Utc>,
}

/// Highest number that is taken over from a clock, another server or a foreign file. A higher one is ignored, so that numbers
/// can always grow.
pub const NUMBER_MAX: u64 = 1 << 52;
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

impl Series {
    pub fn new(datacenter: &str, node: &str, datacenter_id: Uuid) -> Series {
        let id = format!("{:08x}", datacenter_id.as_fields().0);
        Series { owner: format!("{datacenter}-{}", encode_segment(node)), id }
    }

    /// Returns a name such as `dc1-oak-20260301T021407Z-5f3a9c1e-1772331247512.snap`.
    pub fn name(&self, entry: Entry) -> String {
        format!("{}-{}-{}-{}.snap", self.owner, entry.time.format(TIME_FORMAT), self.id, entry.number)
    }

    /// Returns `None` unless [`Series::name`] gives exactly this name.
    pub fn parse(&self, name: &str) -> Option<Entry> {
        parse_any(name).filter(|entry| self.name(*entry) == name)
    }

    /// Returns the name of a further file of this server. It is hidden, so that `*` does not match it.
    pub fn hidden_name(&self, purpose: &str) -> String {
        format!(".{}.{purpose}", self.owner)
    }
}

/// Parses the name of a backup of any series.
pub fn parse_any(name: &str) -> Option<Entry> {
    let mut parts = name.strip_suffix(".snap")?.rsplit('-');
    let number = parts.next()?.parse().ok()?;
    let time = NaiveDateTime::parse_from_str(parts.nth(1)?, TIME_FORMAT).ok()?.and_utc();
    Some(Entry { number, time })
}

/// Returns all entries except the `keep` newest ones.
pub fn surplus(mut entries: Vec<Entry>, keep: usize) -> Vec<Entry> {
    entries.sort();
    entries.truncate(entries.len().saturating_sub(keep));
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: u64, time: &str) -> Entry {
        Entry { number, time: time.parse().unwrap() }
    }

    #[test]
    fn series_has_only_its_exact_names() {
        let id = Uuid::from_u128(0x5f3a_9c1e << 96);
        let (series, own) = (Series::new("dc1", "oak", id), entry(42, "2026-03-01T02:14:07Z"));
        assert_eq!(series.parse("dc1-oak-20260301T021407Z-5f3a9c1e-42.snap"), Some(own));
        for foreign in [
            "dc1-oak-2-20260301T021407Z-5f3a9c1e-42.snap",
            "dc2-oak-20260301T021407Z-5f3a9c1e-42.snap",
            "dc1-oak-20260301T021407Z-00000000-42.snap",
            "dc1-oak-20260301T021407Z-5f3a9c1e-042.snap",
            "dc1-oak-20260301T021407Z-5f3a9c1e-42.snap.gpg",
            "dc1-oak-20261301T021407Z-5f3a9c1e-42.snap",
            "42.snap",
        ] {
            assert_eq!(series.parse(foreign), None, "{foreign}");
        }
        let unusual = Series::new("dc1", "../a b", id);
        assert!(!unusual.name(own).contains('/'));
        assert_eq!(unusual.parse(&unusual.name(own)), Some(own));
    }

    #[test]
    fn lowest_numbers_are_deleted_whatever_their_times() {
        let all = [(10, "1970"), (8, "2099"), (9, "2026")];
        let all = all.map(|(number, year)| entry(number, &format!("{year}-01-01T00:00:00Z")));
        assert_eq!(surplus(all.into(), 2), [all[1]]);
        assert_eq!(surplus(all.into(), 4), []);
    }
}
