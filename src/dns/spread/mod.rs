//! Makes the first address of a response the one that a program of this host uses.
//!
//! That address was drawn by weight or by distance, but glibc sorts the addresses of its own subnet. So those that it would
//! move to the front are left out. This works on the finished message, wherever its records have come from.

mod order;
mod wish;

use std::{net::IpAddr, ops::Range};

use crate::{
    protocol::{
        QUESTION_AT,
        message::kind,
        raw_record::{RawRecord, name_at, records},
        wire,
    },
    respond::{CatalogZones, Name, View},
};

pub use wish::has_preferences;

/// The address records at the end of an answer section. Only aliases precede them.
#[derive(Default)]
struct Addresses {
    /// Their name in wire form, including the root.
    owner: Vec<u8>,
    aliases: usize,
    records: Vec<RawRecord>,
    ips: Vec<IpAddr>,
    opt: Option<Range<usize>>,
}

const DNAME: u16 = 39;
const IS_SPREAD: &str = "the resolver of this host gets the first of these addresses, and only those others that glibc would not sort before it";
const HAS_FAVORITE: &str = "glibc sorts these addresses, so all programs of this host would use the same instance; to spread them, set lictor { dns { spread = true } }, or lictor-spread for this service";
const NEEDS_PORT: &str = "glibc sorts these addresses, so all programs of this host would use the same instance; lictor.dns.spread changes that only if the resolver of this host asks lictor.dns.host_port";

/// Leaves out the addresses that would overtake the first one, if the settings or the catalog ask for that.
pub fn apply(view: &View, zones: &CatalogZones, response: &mut Vec<u8>) {
    // Without a choice, there is nothing to do.
    if response.get(6..8) < Some(&[0, 2]) {
        return;
    }
    let Some(found) = Addresses::read(response) else { return };
    if !wish::applies(view, zones, &Name::new(&found.owner)) {
        return;
    }
    // Only the data move, so the pointers in compressed names stay valid.
    let mut kept = 0;
    for (record, ip) in found.records.iter().zip(&found.ips) {
        if kept == 0 || !order::may_overtake(*ip, found.ips[0], &view.settings.host.addresses) {
            let target = &found.records[kept];
            response.copy_within(record.data.clone(), target.data.start);
            response[target.ttl_at..][..4].fill(0);
            kept += 1;
        }
    }
    let opt = found.opt.map(|range| response[range].to_vec());
    response.truncate(found.records[kept - 1].end);
    wire::put_count(response, 1, (found.aliases + kept) as u16);
    wire::put_count(response, 2, 0);
    wire::put_count(response, 3, opt.is_some().into());
    response.extend(opt.unwrap_or_default());
}

/// Returns what `explain` says about the use of a whole response by the programs of this host.
pub fn note(view: &View, response: &[u8]) -> Option<&'static str> {
    let host = &view.settings.host;
    let is_reserved = host.is_reserved(host.asked_port?);
    let found = Addresses::read(response).filter(|found| found.ips.len() > 1)?;
    let applies = wish::applies(view, &CatalogZones::new(view.settings), &Name::new(&found.owner));
    match (applies, order::has_favorite(&found.ips, &host.addresses)) {
        (true, _) if is_reserved => Some(IS_SPREAD),
        (_, true) if is_reserved => Some(HAS_FAVORITE),
        (_, true) => Some(NEEDS_PORT),
        (_, false) => None,
    }
}

impl Addresses {
    /// Returns `None` for other responses, and for signed ones.
    fn read(response: &[u8]) -> Option<Addresses> {
        let qtype = *response.get(wire::skip_name(response, QUESTION_AT)?..)?.first_chunk()?;
        let qtype = Some(u16::from_be_bytes(qtype)).filter(|qtype| matches!(*qtype, kind::A | kind::AAAA))?;
        let mut found = Addresses::default();
        for (section, at, record) in records(response) {
            match (section, record.kind) {
                (0, kind::CNAME | DNAME) if found.records.is_empty() => found.aliases += 1,
                (0, kind) if kind == qtype => {
                    if found.records.is_empty() {
                        found.owner = name_at(response, at)?;
                        found.owner.push(0);
                    }
                    let data = &response[record.data.clone()];
                    found.ips.push(match kind {
                        kind::A => <[u8; 4]>::try_from(data).ok()?.into(),
                        _ => <[u8; 16]>::try_from(data).ok()?.into(),
                    });
                    found.records.push(record);
                }
                (_, kind::OPT) => found.opt = Some(at..record.end),
                (0, _) | (_, kind::RRSIG) => return None,
                _ => {}
            }
        }
        (!found.records.is_empty()).then_some(found)
    }
}
