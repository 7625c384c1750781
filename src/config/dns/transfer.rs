//! Reads `lictor.dns.transfer`: which secondary DNS servers may transfer the zone, and with which keys.

use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::Arc,
};

use crate::{addresses, input::reader::Fields};
use lictor_dns::{Settings, TransferSettings, TsigKey};
use lictor_io::plain_text::{display_io_error, normalize, read_small};

/// Default of `records_max`. BIND rejects a zone with a larger set.
const RECORDS_MAX: u32 = 100;
/// Maximum number of addresses in `notify`. Further ones are an error.
const NOTIFY_MAX: usize = 256;
/// Defaults of the SOA's refresh and retry with transfers, so that a lost NOTIFY does not keep failed instances for long.
const REFRESH_SECS: u32 = 30;
const RETRY_SECS: u32 = 5;

/// Validates the keys of one source. Files can complete each other, so [`apply`] creates the settings.
pub fn check(dns: &mut Fields) {
    if let Some(mut block) = dns.block("transfer") {
        read(&mut block);
        block.finish();
    }
}

/// Reads the key file, and turns transfers on. `top` has the valid keys of all sources.
pub fn apply(top: &mut Fields, is_server: bool, settings: &mut Settings) {
    let Some(mut dns) = top.block("lictor").and_then(|mut block| block.block("dns")) else { return };
    let Some(mut block) = dns.block("transfer") else { return };
    let (key_file, transfer) = read(&mut block);
    let Some(path) = key_file else {
        if !transfer.from.is_empty() || !transfer.notify.is_empty() {
            let text = "lictor.dns.transfer needs key_file; create the file with `tsig-keygen NAME`";
            dns.error("transfer", text);
        }
        return;
    };
    if !is_server {
        dns.error(
            "transfer",
            "lictor.dns.transfer requires 'server = true', because only servers have versions of the zone",
        );
    }
    if transfer.from.is_empty() {
        let text = r#"lictor.dns.transfer needs from; expected the networks of the secondary DNS servers, such as ["10.0.0.0/24"]"#;
        dns.error("transfer", text);
    }
    if dns.block("dnssec").is_some_and(|mut dnssec| dnssec.non_empty_text("key_file").is_some()) {
        let text = "lictor.dns.transfer cannot be used with lictor.dns.dnssec, because transferred zones are not signed; sign on client agents, or let the secondary DNS server sign";
        dns.error("transfer", text);
    }
    match read_keys(Path::new(&path)) {
        Ok(keys) => settings.transfer = Some(Arc::new(TransferSettings { keys, ..transfer })),
        Err(error) => block.error("key_file", format!("{}: {path:?}: {error}", block.path("key_file"))),
    }
    let mut soa = top.block("dns_config").and_then(|mut block| block.block("soa"));
    let mut configured = |key| soa.as_mut().and_then(|soa| soa.count(key, u32::MAX));
    settings.soa.refresh_secs = configured("refresh").unwrap_or(REFRESH_SECS);
    settings.soa.retry_secs = configured("retry").unwrap_or(RETRY_SECS);
}

/// Returns the path of the key file, and the settings without keys.
fn read(block: &mut Fields) -> (Option<String>, TransferSettings) {
    let (mut notify, path) = (Vec::new(), block.path("notify"));
    for (text, location) in block.located_texts("notify").unwrap_or_default() {
        let with_port = || text.parse().ok().map(|ip: IpAddr| SocketAddr::new(ip, 53));
        match text.parse().ok().or_else(with_port).filter(|it| it.port() > 0 && !it.ip().is_unspecified()) {
            Some(address) => notify.push(SocketAddr::new(address.ip().to_canonical(), address.port())),
            None => {
                let expected =
                    "expected an IP address with an optional port, such as 10.0.0.53 or [fd00::53]:5353";
                block.diagnostics.error(location, format!("{path}: found {text:?}; {expected}"));
            }
        }
    }
    notify.sort();
    notify.dedup();
    if notify.len() > NOTIFY_MAX {
        block.error(
            "notify",
            format!("{path}: found {} addresses; expected at most {NOTIFY_MAX}", notify.len()),
        );
    }
    let from = addresses::read_networks(block, "from");
    let records_max = block.between("records_max", 1..=1000).unwrap_or(RECORDS_MAX);
    (block.non_empty_text("key_file"), TransferSettings { keys: Vec::new(), from, notify, records_max })
}

fn read_keys(path: &Path) -> Result<Vec<TsigKey>, String> {
    let bytes = read_small(path).map_err(|error| display_io_error(&error))?;
    // Outside of comments, the parser accepts only ASCII.
    TsigKey::parse_file(&String::from_utf8_lossy(&normalize(&bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_file_may_be_in_utf16_or_have_a_byte_order_mark() {
        let text = "key xfr {\r\n algorithm hmac-sha256;\r\n secret \"MDEyMzQ1Njc4OWFiY2RlZg==\";\r\n};\r\n";
        let (file, marked) = (tempfile::NamedTempFile::new().unwrap(), format!("\u{feff}{text}"));
        for bytes in [
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            marked.clone().into_bytes(),
            [&b"# M\xfcller\n"[..], text.as_bytes()].concat(),
        ] {
            std::fs::write(file.path(), bytes).unwrap();
            assert_eq!(read_keys(file.path()), Ok(TsigKey::parse_file(text).unwrap()));
        }
    }

    #[test]
    fn invalid_byte_in_a_key_is_an_error_with_its_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), b"# M\xfcller\nkey m\xfcller {\n").unwrap();
        let error = read_keys(file.path()).unwrap_err();
        assert!(error.starts_with("line 2: expected the name of the key"), "{error}");
    }
}
