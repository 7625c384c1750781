//! Reads the extended error of a recursor, and passes it on to clients (RFC 8914 §3).

use std::sync::Arc;

use crate::{
    protocol::{
        Ede, Query, Rcode,
        message::{kind, option},
        raw_record::{extended_errors, records},
        response_writer::put_refusal,
        wire,
    },
    respond::ResponseLimits,
};

/// Extended error whose text is not known before the agent runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportedError {
    pub code: u16,
    pub text: Arc<str>,
}

/// Maximum size of the text. The rest is cut off, so that a response without records always fits into 512 bytes.
const TEXT_BYTES_MAX: usize = 180;
/// Start of the text. Without it, the error would seem to be about this agent.
const SOURCE: &str = "reported by a recursor";
/// Position of the data length in an OPT record, whose name is the root.
const LENGTH_AT: usize = 9;

impl ReportedError {
    /// Returns the first extended error of a response.
    pub fn read(response: &[u8]) -> Option<ReportedError> {
        let (.., opt) = records(response).into_iter().find(|(.., record)| record.kind == kind::OPT)?;
        ReportedError::in_options(&response[opt.data])
    }

    /// Returns the first extended error among the options of an OPT record.
    pub fn in_options(options: &[u8]) -> Option<ReportedError> {
        extended_errors(options)
            .next()
            .map(|(code, text)| ReportedError { code, text: attributed(text).into() })
    }

    /// Returns the size of the error in an OPT record.
    pub fn bytes(&self) -> usize {
        6 + self.text.len()
    }

    /// Replaces `out` by a SERVFAIL response with this error.
    pub fn put_servfail(&self, out: &mut Vec<u8>, query: &Query, limits: &ResponseLimits) {
        out.clear();
        put_refusal(out, query, limits, Rcode::ServFail, 0, None);
        if let Some(opt) = &limits.opt {
            let opt_at = out.len() - opt.bytes();
            self.append(out, opt_at);
        }
    }

    /// Adds the error to the OPT record at `opt_at`, which is the last record of the message.
    pub fn append(&self, out: &mut Vec<u8>, opt_at: usize) {
        wire::put_u16(out, option::EDE);
        wire::put_u16(out, 2 + self.text.len() as u16);
        wire::put_u16(out, self.code);
        out.extend_from_slice(self.text.as_bytes());
        let data_at = opt_at + LENGTH_AT + 2;
        let length = (out.len() - data_at) as u16;
        out[opt_at + LENGTH_AT..data_at].copy_from_slice(&length.to_be_bytes());
    }
}

impl From<Ede> for ReportedError {
    fn from(ede: Ede) -> Self {
        ReportedError { code: ede.code, text: ede.text.into() }
    }
}

/// Returns the text of a recursor with its source, and without control characters.
fn attributed(text: &[u8]) -> String {
    let text =
        String::from_utf8_lossy(&text[..text.len().min(TEXT_BYTES_MAX)]).replace(char::is_control, " ");
    let mut text = match text.trim() {
        "" => SOURCE.into(),
        text => format!("{SOURCE}: {text}"),
    };
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_names_its_source_and_is_limited() {
        let read = |text: &[u8]| {
            let options =
                [&[0, 12, 0, 1, 0, 0, 15], &(2 + text.len() as u16).to_be_bytes()[..], &[0, 6], text];
            ReportedError::in_options(&options.concat()).unwrap()
        };
        assert_eq!(read(b""), ReportedError { code: 6, text: SOURCE.into() });
        assert_eq!(&*read(b"bad\nkey\0").text, "reported by a recursor: bad key");
        assert_eq!(read("ä".repeat(500).as_bytes()).text.len(), TEXT_BYTES_MAX);
        assert!(read(&[0xff; 500]).text.len() <= TEXT_BYTES_MAX);
        assert_eq!(ReportedError::in_options(&[0, 15, 0, 1, 6]), None, "the code is incomplete");
    }
}
