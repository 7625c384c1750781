//! Reads a time as people type it, as journalctl takes it, or as logs print it.

use std::sync::LazyLock;

use jiff::{
    Span, Timestamp, ZonedDateTime,
    civil::{self, Date},
    fmt::{strtime, temporal::DateTimeParser},
    tz::TimeZone,
};
use regex::Regex;

/// Milliseconds since 1970. `03:12` means a whole minute, so there are two.
#[derive(Clone, Copy, Debug, Default)]
pub struct TypedTime {
    pub first: i64,
    pub last: i64,
    pub lacks_date: bool,
    /// It was then read as UTC.
    pub lacks_zone: bool,
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum ParseTimeError {
    #[error(
        "expected a time in UTC such as 03:12 or \"2026-03-01 03:12:07\", one with a zone such as +01:00 or Europe/Paris, or an age such as 12h or 7d"
    )]
    Unknown,
    #[error("the date is ambiguous; expected the year first and with four digits, such as 2026-12-31")]
    Ambiguous,
}

/// Maximum length of a time. A longer one is an error.
const BYTES_MAX: usize = 100;
const DATE_FORMATS: [&str; 9] = [
    "%Y-%m-%d", "%Y/%m/%d", "%d.%m.%Y", "%d/%b/%Y", "%d-%b-%Y", "%d %b %Y", "%b %d %Y", "%d %B %Y",
    "%B %d %Y",
];
const CLOCK_FORMATS: [&str; 4] = ["%R", "%T%.f", "%I:%M %p", "%I:%M:%S%.f %p"];
const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// Finds the time of day, which logs put before or after the year and the zone.
static CLOCK: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = "(?:^|[ Tt:_])([0-9]{1,2}:[0-9]{2}(?::[0-9]{2}(?:[.,][0-9]+)?)?(?: ?[AaPp][Mm](?: |$))?)";
    Regex::new(pattern).expect("the pattern is valid")
});

impl TypedTime {
    /// A time without a date is the last one before `now_millis`.
    pub fn parse(text: &str, now_millis: i64) -> Result<TypedTime, ParseTimeError> {
        let text = text.trim().trim_matches(['[', ']', '"']);
        let now = Timestamp::from_millisecond(now_millis).ok().filter(|_| text.len() <= BYTES_MAX);
        let now = now.ok_or(ParseTimeError::Unknown)?.to_zoned_datetime(TimeZone::UTC);
        let found =
            unix_time(text).or_else(|| relative_time(text, &now)).or_else(|| calendar_time(text, &now));
        found.ok_or(if has_short_date(text) { ParseTimeError::Ambiguous } else { ParseTimeError::Unknown })
    }

    /// Returns this as the end of a period. A time of day before its start means the next day, which may be in the future.
    pub fn after(self, start_millis: i64) -> TypedTime {
        const DAY_MILLIS: i64 = 24 * 60 * 60 * 1000;
        let shift = if self.lacks_date && self.last < start_millis { DAY_MILLIS } else { 0 };
        TypedTime { first: self.first + shift, last: self.last + shift, ..self }
    }

    /// Says how a time without a zone was read, and what that is on the clock of this host.
    pub fn reading(self) -> Option<String> {
        let time = Timestamp::from_millisecond(self.first).ok().filter(|_| self.lacks_zone)?;
        let [utc, local] = [TimeZone::UTC, TimeZone::system()]
            .map(|zone| time.to_zoned_datetime(zone).strftime("%F %T %Z").to_string());
        Some(if utc == local { utc } else { format!("{utc}, which is {local}") })
    }

    fn lasting(first: i64, millis: i64) -> TypedTime {
        TypedTime { first, last: first + millis - 1, ..TypedTime::default() }
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn has_short_date(text: &str) -> bool {
    text.split([' ', 'T']).any(|word| {
        let parts = Vec::from_iter(word.split(['-', '/', '.']));
        parts.len() == 3 && parts[0].len() <= 2 && parts.into_iter().all(is_number)
    })
}

fn millis_of(fraction: &str) -> Option<i64> {
    format!("{fraction:0<3.3}").parse().ok().filter(|_| is_number(fraction))
}

/// Reads seconds since 1970, or thousandths, millionths or billionths of them.
fn unix_time(text: &str) -> Option<TypedTime> {
    let number = text.strip_prefix('@').unwrap_or(text);
    let (secs, fraction) = match number.split_once('.') {
        Some(parts) => parts,
        None if matches!(number.len(), 13 | 16 | 19) => number.split_at_checked(10)?,
        None => (number, ""),
    };
    let secs: u32 = secs.parse().ok().filter(|_| text.starts_with('@') || secs.len() == 10)?;
    let first = i64::from(secs) * 1000;
    Some(match fraction {
        "" => TypedTime::lasting(first, 1000),
        _ => TypedTime::lasting(first + millis_of(fraction)?, 1),
    })
}

/// Reads an age. With `+` or `left`, it is a time in the future.
fn relative_time(text: &str, now: &ZonedDateTime) -> Option<TypedTime> {
    let future = text.strip_prefix('+').or(text.strip_suffix(" left"));
    let span: Span = match lictor_catalog::syntax::parse_duration(text) {
        Ok(duration) => Span::new().try_nanoseconds(duration.nanos).ok()?,
        Err(_) if text == "now" => Span::new(),
        Err(_) if text.contains(':') => return None,
        // systemd writes months with a capital.
        Err(_) => future.unwrap_or(text).replace('M', "mo").parse().ok()?,
    };
    let time = now.checked_add(if future.is_some() { span.abs() } else { -span.abs() }).ok()?;
    Some(TypedTime::lasting(time.timestamp().as_millisecond(), 1))
}

fn calendar_time(text: &str, now: &ZonedDateTime) -> Option<TypedTime> {
    let (clock, millis) = time_of_day(text)?;
    let rest = CLOCK.replace(text, " ");
    let mut words =
        Vec::from_iter(rest.split([' ', ',']).filter(|word| !word.is_empty() && !is_weekday(word)));
    let zone = words.iter().enumerate().find_map(|(at, word)| Some((at, zone_named(word, now)?)));
    if let Some((at, _)) = zone {
        // Go prints the name of the zone after its offset.
        let has_name =
            words.get(at + 1).is_some_and(|word| word.bytes().all(|byte| byte.is_ascii_uppercase()));
        words.drain(at..=at + usize::from(has_name));
    }
    let lacks_zone = zone.is_none();
    let zone = zone.map_or(TimeZone::UTC, |(_, zone)| zone);

    let local = now.with_time_zone(zone.clone());
    let date = match &*words.join(" ").to_lowercase() {
        "" if !CLOCK.is_match(text) || rest.split([' ', ',']).any(is_weekday) => return None,
        "" if clock > local.time() => local.date().yesterday().ok()?,
        "" | "today" => local.date(),
        "yesterday" => local.date().yesterday().ok()?,
        "tomorrow" => local.date().tomorrow().ok()?,
        date => parse_date(date, local.date())?,
    };
    let first = date.to_datetime(clock).to_zoned_datetime(zone).ok()?.timestamp().as_millisecond();
    Some(TypedTime { lacks_date: words.is_empty(), lacks_zone, ..TypedTime::lasting(first, millis) })
}

/// Returns the time of day in a text, or else midnight, and the length of its last unit.
fn time_of_day(text: &str) -> Option<(civil::Time, i64)> {
    let Some(parts) = CLOCK.captures(text) else { return Some((civil::Time::midnight(), 1000)) };
    let clock = parts[1].trim_end().replace(',', ".");
    let fields = CLOCK_FORMATS.iter().find_map(|format| strtime::parse(format, &clock).ok())?;
    let unit_millis = match (fields.second(), fields.subsec_nanosecond()) {
        (None, _) => 60_000,
        (_, None) => 1000,
        _ => 1,
    };
    Some((fields.to_time().ok()?, unit_millis))
}

/// A date without a year, as syslog prints it, is the last such one.
fn parse_date(text: &str, today: Date) -> Option<Date> {
    let parse = |text: &str| {
        let mut dates =
            DATE_FORMATS.iter().filter_map(|format| strtime::parse(format, text).ok()?.to_date().ok());
        dates.find(|date| date.year() >= 1000)
    };
    let tomorrow = today.tomorrow().ok()?;
    let in_year = |year| parse(&format!("{text} {year}")).filter(|date| *date <= tomorrow);
    parse(text).or_else(|| in_year(today.year())).or_else(|| in_year(today.year() - 1))
}

fn is_weekday(word: &str) -> bool {
    WEEKDAYS.iter().any(|day| word.eq_ignore_ascii_case(day) || word.eq_ignore_ascii_case(&day[..3]))
}

/// Reads an offset or the name of a zone. Abbreviations are ambiguous, so only those of this host's zone count.
fn zone_named(word: &str, now: &ZonedDateTime) -> Option<TimeZone> {
    if ["z", "utc", "gmt"].contains(&&*word.to_lowercase()) {
        return Some(TimeZone::UTC);
    }
    if word.starts_with(['+', '-']) || word.starts_with(char::is_alphabetic) && word.contains('/') {
        return DateTimeParser::new().parse_time_zone(word).ok();
    }
    let local =
        word.bytes().all(|byte| byte.is_ascii_uppercase()).then(|| now.with_time_zone(TimeZone::system()))?;
    let mut seasons =
        [0, 3, 6, 9].into_iter().filter_map(|months| local.checked_sub(Span::new().months(months)).ok());
    seasons.find(|time| time.strftime("%Z").to_string() == word).map(|time| TimeZone::fixed(time.offset()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first millisecond and the length, and then the ways to type that on 2026-03-02 at 10:00 UTC.
    const CASES: &str = "
        2026-03-02T03:12:00Z 60000 | 03:12 | 3:12 | 03:12 UTC | today 03:12 | 3:12am | 04:12 +01:00 | 2026-03-02T03:12Z
        2026-03-01T23:12:07Z 1000 | 23:12:07 | 11:12:07 PM | yesterday 23:12:07 | 2026-03-01 23:12:07 UTC | @1772406727
        2026-03-01T23:12:07Z 1000 | 1772406727 | Sun 2026-03-01 23:12:07 UTC | 2026-03-02T00:12:07+0100 | Mar  1 23:12:07
        2026-03-01T23:12:07Z 1000 | [01/Mar/2026:18:12:07 -0500] | 2026/03/01 23:12:07 | Sun, 01 Mar 2026 23:12:07 GMT
        2026-03-01T23:12:07Z 1000 | Sun Mar  1 23:12:07 UTC 2026 | 2026-03-02 00:12:07 +0100 CET | 2026-03-02 00:12:07+01
        2026-03-01T23:12:07.25Z 1 | 2026-03-01T23:12:07.250Z | 2026-03-01 23:12:07,250 | 01 Mar 2026 23:12:07.250123
        2026-03-01T23:12:07.25Z 1 | 1772406727250 | 1772406727.25 | 01-Mar-2026 23:12:07.250
        2025-12-31T07:05:30Z 1000 | Dec 31 07:05:30 | 31.12.2025 07:05:30 | December 31, 2025 07:05:30
        2026-03-01T00:00:00Z 1000 | yesterday | 2026-03-01
        2026-03-02T02:12:00Z 60000 | 03:12 +01:00 | 03:12 Europe/Paris | 21:12 America/New_York | 2026-03-02 02:12
        2026-03-01T23:00:00Z 60000 | yesterday 23:00 | 11:00 pm UTC | 2026-03-01 23:00
        2026-03-02T00:30:00Z 60000 | 00:30 | 12:30 AM
        2026-12-31T00:00:00Z 1000 | 2026-12-31
        2026-03-01T22:00:00Z 1 | 12h | 12 hours ago
        2026-03-02T08:30:00Z 1 | 1.5h | -1h30m | 90min | 1 hour 30 minutes ago
        2026-02-23T10:00:00Z 1 | 7d | 1w | 1 week ago | -7days
        2026-02-02T10:00:00Z 1 | 1M | 1 month ago
        2026-03-02T10:00:00Z 1 | now | 0
        2026-03-02T11:00:00Z 1 | +1h | 60min left";

    fn parse(text: &str) -> Result<TypedTime, ParseTimeError> {
        TypedTime::parse(text, "2026-03-02T10:00:00Z".parse::<Timestamp>().unwrap().as_millisecond())
    }

    #[test]
    fn time_has_the_length_of_its_last_unit() {
        for (expected, texts) in CASES.lines().filter_map(|line| line.trim().split_once(" | ")) {
            for text in texts.split(" | ") {
                let TypedTime { first, last, .. } = parse(text).expect(text);
                let found = format!("{} {}", Timestamp::from_millisecond(first).unwrap(), last - first + 1);
                assert_eq!(found, expected, "{text}");
            }
        }
    }

    #[test]
    fn doubtful_time_is_refused() {
        for text in [
            "",
            "12",
            "25:00",
            "13:00 AM",
            "UTC",
            "99999999d",
            "2026-02-30 03:12",
            "03:12 XYZ",
            "03:12 a/../b",
            "Mon 03:12",
            "@é",
        ] {
            assert_eq!(parse(text).err(), Some(ParseTimeError::Unknown), "{text}");
        }
        for text in ["26-12-31", "26-12-31 07:05", "03/04/2026", "26-12-31T07:05:30Z"] {
            assert_eq!(parse(text).err(), Some(ParseTimeError::Ambiguous), "{text}");
        }
    }

    #[test]
    fn end_may_be_in_the_future() {
        let start = parse("09:00").unwrap().first;
        assert_eq!(parse("11:00").unwrap().after(start).last, parse("today 11:00").unwrap().last);
    }
}
