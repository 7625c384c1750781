//! Removes the records that a recursor has for names which this agent resolves elsewhere, such as those of the catalog.
//!
//! Clients would use them instead of asking, for example the address of an SRV target in the additional section.

use hickory_proto::op::Message;

use super::{codec::Question, response::Response};
use crate::{
    protocol::{
        RawRecord,
        message::kind,
        raw_record::{name_at, records},
    },
    respond::Name,
};

/// Returns the response without the records for whose owner `is_elsewhere` is true. It gets a name in wire form. Returns
/// `None` if the other records cannot be encoded again.
pub fn remove(
    response: Response,
    question: &Question,
    is_elsewhere: &dyn Fn(&[u8]) -> bool,
) -> Option<Response> {
    let (bytes, queried) = (response.message(), Name::new(&question.name));
    let is_foreign = |(section, start, record): &(usize, usize, RawRecord)| {
        let Some(owner) = name_at(bytes, *start).map(|labels| [&labels[..], &[0]].concat()) else {
            return true;
        };
        let covered = match bytes[record.data.clone()] {
            [high, low, ..] if record.kind == kind::RRSIG => u16::from_be_bytes([high, low]),
            _ => record.kind,
        };
        // The parent zone has the DS record of this agent's zone, and the NSEC record that denies the names after it.
        let is_above = || (0..=queried.count()).any(|label| queried.from(label).eq_ignore_ascii_case(&owner));
        let is_needed = covered == kind::NSEC || *section < 2 && covered != kind::NS && is_above();
        !is_needed && is_elsewhere(&owner)
    };
    let verdicts: Vec<bool> = records(bytes).iter().map(is_foreign).collect();
    if !verdicts.contains(&true) {
        return Some(response);
    }
    let (mut message, mut verdicts) = (Message::from_vec(bytes).ok()?, verdicts.into_iter());
    for section in [&mut message.answers, &mut message.authorities, &mut message.additionals] {
        section.retain(|_| verdicts.next() == Some(false));
    }
    question.read_message(&message.to_vec().ok()?)
}
