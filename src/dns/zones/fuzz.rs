//! Fuzz target for zone files. `tests/fuzz/shared/dns.rs` checks the responses with hickory.

use std::sync::Arc;

use fastrand::Rng;

use super::{
    Served, StaticZones,
    master::{self, SourceFile},
    rdata,
    zone::{Zone, labels},
};
use crate::{CatalogState, Client, Responder, Settings, Transport, View, protocol::message::kind};

/// Parses a text that may include another one. The result must be a zone, or errors with valid positions.
pub fn read(text: &[u8], included: &[u8], rng: &mut Rng, check_response: fn(&[u8])) -> bool {
    let mut open = |_: &str, _: &str| Ok(SourceFile { file: "included".into(), text: included.to_vec() });
    let read = master::read("fuzz".into(), text, Some(b"\x04fuzz\0".to_vec()), &mut open);
    match read.zone {
        Ok(zone) => {
            query_all_names(Arc::new(zone), rng, check_response);
            true
        }
        Err(errors) => {
            assert!(!errors.is_empty(), "neither a zone nor an error");
            for error in errors {
                let lines = if &*error.file == "fuzz" { text } else { included };
                let lines = lines.iter().filter(|byte| **byte == b'\n').count() + 1;
                assert!((1..=lines).contains(&(error.at.line as usize)) && error.at.column > 0, "{error}");
            }
            false
        }
    }
}

/// Queries each name of a zone, and a name below it.
fn query_all_names(zone: Arc<Zone>, rng: &mut Rng, check_response: fn(&[u8])) {
    let served: Served = Some(zone.clone());
    let zones = StaticZones::new([(zone.name.clone(), served)], false);
    let (mut responder, mut reply) = (Responder::new(rng.u64(..)), Vec::new());
    let settings = Settings { disable_compression: rng.bool(), ..Settings::default() };
    let view = View::new(None, &settings, &zones, CatalogState::Current);
    for (key, node) in zone.nodes() {
        for set in &node.sets {
            assert!(set.data.iter().all(|data| rdata::names_in(set.kind, &data.wire).is_some()));
        }
        let mut kinds: Vec<u16> = node.sets.iter().map(|set| set.kind).collect();
        kinds.extend([kind::A, kind::ANY, kind::CNAME, 43]);
        for kind in kinds {
            for prefix in [&b""[..], b"\x01x"] {
                let name = [prefix, key, &zone.name].concat();
                if name.len() > 255 {
                    continue;
                }
                let header = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
                let packet = [&header, &name[..], &kind.to_be_bytes(), &[0, 1]].concat();
                let transport = if rng.bool() { Transport::Udp } else { Transport::Tcp };
                let client = Client { transport, ip: [127, 0, 0, 1].into() };
                responder.respond(&view, &client, &packet, &mut reply);
                let most = if transport == Transport::Udp { 512 } else { 65535 };
                assert!(
                    reply.len() <= most && reply[12..].starts_with(&name),
                    "{name:?} {kind}: {reply:02x?}"
                );
                check_response(&reply);
            }
        }
        assert!(labels(key).count() < 128);
    }
}
