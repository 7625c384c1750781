//! Sends log lines to the syslog service of this host, in the format of RFC 3164.

use std::{
    io,
    os::unix::net::UnixDatagram,
    path::{Path, PathBuf},
    time::Duration,
};

use tracing::Level;

use super::line::Line;

/// Category of the log lines, from 0 (`KERN`) to 23 (`LOCAL7`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facility(u8);

/// A connection to the syslog service.
pub struct Syslog {
    /// This socket has no fixed receiver, so that it continues to work after a restart of the service.
    socket: UnixDatagram,
    service: PathBuf,
    facility: Facility,
    json: bool,
    /// Whether the service did not read the last line in time.
    is_stalled: bool,
}

/// Socket of the syslog service.
pub const SYSLOG_SOCKET: &str = "/dev/log";
/// Timeout for one line. Later lines do not wait until the service works again.
const SEND_WAIT: Duration = Duration::from_millis(100);
/// Maximum length of a message; the rest is cut off. Syslog services use the same limit by default.
const MESSAGE_BYTES_MAX: usize = 8192;

/// Names of the facilities with their numbers.
#[rustfmt::skip]
const FACILITIES: [(&str, u8); 20] = [
    ("KERN", 0), ("USER", 1), ("MAIL", 2), ("DAEMON", 3), ("AUTH", 4), ("SYSLOG", 5), ("LPR", 6), ("NEWS", 7),
    ("UUCP", 8), ("CRON", 9), ("AUTHPRIV", 10), ("FTP", 11), ("LOCAL0", 16), ("LOCAL1", 17), ("LOCAL2", 18),
    ("LOCAL3", 19), ("LOCAL4", 20), ("LOCAL5", 21), ("LOCAL6", 22), ("LOCAL7", 23),
];

impl Facility {
    /// Parses the name of a facility, such as `LOCAL0`.
    pub fn parse(name: &str) -> Option<Facility> {
        let found = FACILITIES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        found.map(|(_, number)| Facility(*number))
    }
}

impl Default for Facility {
    fn default() -> Self {
        Facility(16)
    }
}

impl Syslog {
    /// Creates a socket. The service need not run yet. `json` selects the format of the lines.
    ///
    /// # Errors
    /// The system does not permit another socket.
    pub fn new(service: &Path, facility: Facility, json: bool) -> io::Result<Syslog> {
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_WAIT))?;
        Ok(Syslog { socket, service: service.into(), facility, json, is_stalled: false })
    }

    /// Sends a line. Plain text has no time, because the service adds it.
    ///
    /// # Errors
    /// The service does not run, or is too slow.
    pub fn write(&mut self, line: &Line) -> io::Result<()> {
        let priority = self.facility.0 * 8 + severity(line.level());
        let text = if self.json { line.json() } else { line.message() };
        let mut message = format!("<{priority}>lictor[{}]: {text}", std::process::id());
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        self.socket.set_nonblocking(self.is_stalled)?;
        let sent = self.socket.send_to(message.as_bytes(), &self.service);
        self.is_stalled = sent.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        sent.map(drop)
    }
}

/// Returns the severity of RFC 3164, section 4.1.1.
pub(crate) fn severity(level: Level) -> u8 {
    match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        Level::DEBUG | Level::TRACE => 7,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_have_a_priority_and_survive_a_restart_of_the_service() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("syslog");
        let mut syslog = Syslog::new(&path, Facility::parse("local3").unwrap(), false).unwrap();
        let error = syslog.write(&Line::warning("lost".into())).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        for text in ["a", "b"] {
            let service = UnixDatagram::bind(&path).unwrap();
            syslog.write(&Line::warning(text.into())).unwrap();
            let mut message = [0; 100];
            let length = service.recv(&mut message).unwrap();
            // 19 is LOCAL3, and 4 is a warning.
            let expected = format!("<{}>lictor[{}]: agent: {text}", 19 * 8 + 4, std::process::id());
            assert_eq!(String::from_utf8_lossy(&message[..length]), expected);
            std::fs::remove_file(&path).unwrap();
        }
        assert_eq!(Facility::parse("LOCAL8"), None);
    }

    #[test]
    fn stalled_service_does_not_stop_the_agent() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("stalled");
        let service = UnixDatagram::bind(&path).unwrap();
        let mut syslog = Syslog::new(&path, Facility::default(), false).unwrap();
        let line = Line::warning(String::new());
        let error = (0..100_000).find_map(|_| syslog.write(&line).err()).expect("the queue is limited");
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        service.recv(&mut [0; 100]).unwrap();
        syslog.write(&line).unwrap();
    }
}
