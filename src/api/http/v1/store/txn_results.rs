//! Encodes the results of a transaction, and limits their size. A small request can read the same data many times.

use hyper::StatusCode;

use crate::http::{
    response::{HttpError, Json, encode},
    settings::Limits,
};
use lictor_catalog::{Entry, OpResult};

/// Maximum size of the results as JSON, unless a single value may be larger. Larger transactions are rejected.
const BYTES_MAX: usize = 64 << 20;
/// Upper limit for the JSON of an entry, without its key and its value.
const ENTRY_BYTES: usize = 240;

/// Returns the maximum size of the results.
pub fn bytes_max(limits: &Limits) -> usize {
    BYTES_MAX.max(limits.kv_value_bytes_max.saturating_mul(2))
}

/// Checks the size of results before they are encoded.
///
/// # Errors
/// If they are larger than `bytes_max`.
pub fn check_size(found: &[OpResult], bytes_max: usize) -> Result<(), HttpError> {
    if found.iter().try_fold(bytes_max, |left, result| left.checked_sub(bytes_of(result))).is_some() {
        return Ok(());
    }
    let text = format!(
        "Transaction results are too large (more than {bytes_max} bytes): read less data in each transaction"
    );
    Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, text))
}

pub fn write(json: &mut Json, found: &[OpResult]) {
    json.key("Results").list(|json| found.iter().for_each(|result| write_one(json, result)));
    json.key("Errors").null();
}

fn write_one(json: &mut Json, result: &OpResult) {
    json.object(|json| match result {
        OpResult::Entry(entry) => encode::entry(json.key("KV"), entry),
        OpResult::Node(node) => encode::node(json.key("Node"), node),
        OpResult::Service(service) => encode::node_service_of_txn(json.key("Service"), service),
        OpResult::Check(check) => encode::check_of_txn(json.key("Check"), check),
    });
}

/// Returns an upper limit for the size of a result as JSON.
fn bytes_of(result: &OpResult) -> usize {
    if let OpResult::Entry(entry) = result {
        let Entry { key, value, .. } = &**entry;
        // An escaped byte has the form `\u0000`.
        let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"\\<>&".contains(byte);
        let key_bytes: usize = key.iter().map(|byte| if is_plain(byte) { 1 } else { 6 }).sum();
        return ENTRY_BYTES + key_bytes + value.len().div_ceil(3) * 4;
    }
    let mut json = Json::default();
    write_one(&mut json, result);
    json.into_bytes().len() + 1
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use lictor_catalog::Check;

    #[test]
    fn size_is_never_underestimated() {
        let entry = Entry {
            key: (0..=255).collect::<Vec<u8>>().into(),
            value: vec![7; 1000].into(),
            flags: u64::MAX,
            session: Some(uuid::Uuid::nil()),
            lock_index: u64::MAX,
            created: u64::MAX,
            modified: u64::MAX,
        };
        let short = Entry { key: "k".into(), ..entry.clone() };
        let check = OpResult::Check(Arc::new(Check { output: "\n".repeat(1000).into(), ..Check::default() }));
        for result in [OpResult::Entry(entry.into()), OpResult::Entry(short.into()), check] {
            let mut json = Json::default();
            write_one(&mut json, &result);
            let (bytes, found) = (json.into_bytes().len(), [result.clone(), result]);
            assert!(check_size(&found, 2 * bytes).is_err() && check_size(&found, 4 * bytes).is_ok());
        }
    }
}
