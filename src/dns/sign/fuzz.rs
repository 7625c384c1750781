//! Fuzz targets for key files, and for the responses that other programs give to the signer.

use std::sync::{Arc, LazyLock};

use super::{
    Request,
    keys::{PrivateKey, PublicKey, ZoneKeys},
    now, with_signer,
};
use crate::{
    protocol::{HEADER_BYTES, Opt, Parsed, Rcode, wire},
    respond::{Client, Name, ResponseLimits, Transport},
    settings::Settings,
};

/// A key that is used only in tests.
const KEY: &str = include_str!("../../../tests/corpus/keys/a.pem");

pub fn keys() -> Arc<ZoneKeys> {
    static KEYS: LazyLock<Arc<ZoneKeys>> = LazyLock::new(|| {
        Arc::new(ZoneKeys::new(PrivateKey::parse(KEY.as_bytes()).expect("a valid key"), &[]))
    });
    KEYS.clone()
}

pub fn key_files() -> Vec<Vec<u8>> {
    vec![KEY.into(), keys().signing_key().pem().into()]
}

/// A key that is accepted must be written and read again without a change.
pub fn key_file(text: &[u8]) -> bool {
    let Ok(key) = PublicKey::parse(text) else { return false };
    assert_eq!(PublicKey::parse(key.pem().as_bytes()), Ok(key));
    key.ds_record("consul").is_some()
}

/// Signs a message as the response to its own question. The result must fit, and have the same question.
pub fn response(message: &[u8]) {
    let Some(name_bytes) = message.get(HEADER_BYTES..).and_then(wire::labels_end) else { return };
    let Some(question) = message.get(HEADER_BYTES..HEADER_BYTES + name_bytes + 4) else { return };
    let mut packet = [&[0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 1], question].concat();
    wire::put_opt(&mut packet, &Opt { size: 600, dnssec_ok: true, subnet: None }, Rcode::NoError, None);
    let Parsed::Query(query) = wire::parse(&packet) else { panic!("not a query: {packet:02x?}") };
    let (settings, name) = (&Settings::default(), &Name::new(query.name));
    let client = Client { transport: Transport::Udp, ip: [127, 0, 0, 1].into() };
    let (keys, limits) = (&keys(), &ResponseLimits::new(settings, &client, &query));
    let (query, apex, now) = (&query, name.from(name.count().saturating_sub(2)), now());
    let request = Request {
        keys,
        settings,
        query,
        name,
        apex,
        limits,
        now,
        rotation: 0,
        is_parent: false,
        has_waited: true,
    };
    let mut signed = message.to_vec();
    with_signer(|signer| signer.sign(&request, &mut signed));
    assert!(signed == message || signed.len() <= limits.bytes_max, "{} bytes", signed.len());
    assert!(signed[HEADER_BYTES..].starts_with(question));
}
