//! Reads `lictor.dns.authority`: the zone that is delegated to this agent, and the names in its NS and SOA records.

use crate::input::reader::Fields;
use lictor_dns::{Authority, is_host_name};

/// Maximum number of name servers. Further ones are an error, because they would not fit into a referral.
const NAME_SERVERS_MAX: usize = 13;
/// Maximum length of a name as text, without the final dot (RFC 1035 §2.3.4).
const NAME_CHARS_MAX: usize = 253;

pub fn read(dns: &mut Fields, datacenter: &str) -> Authority {
    let mut authority = Authority::default();
    let Some(mut block) = dns.block("authority") else { return authority };
    match block.non_empty_text("zone").as_deref() {
        None | Some("domain") => {}
        Some("datacenter") => authority.datacenter = Some(datacenter.into()),
        Some(other) => {
            let expected = r#"expected "domain" or "datacenter""#;
            block.error("zone", format!("{}: found {other:?}; {expected}", block.path("zone")));
        }
    }
    let path = block.path("name_servers");
    for (text, location) in block.located_texts("name_servers").unwrap_or_default() {
        match host_name(&text) {
            Some(name) if authority.name_servers.contains(&name) => {}
            Some(_) if authority.name_servers.len() == NAME_SERVERS_MAX => {
                let text =
                    format!("{path}: found more than {NAME_SERVERS_MAX} names; expected at most that many");
                block.diagnostics.error(location, text);
                break;
            }
            Some(name) => authority.name_servers.push(name),
            None => {
                let expected = "expected a host name, such as ns1.corp.example";
                block.diagnostics.error(location, format!("{path}: found {text:?}; {expected}"));
            }
        }
    }
    authority.mailbox = block.non_empty_text("mailbox").and_then(|text| {
        let expected = "expected a mail address with a dot instead of the @, such as dns.corp.example";
        let error =
            || block.invalid("mailbox", format!("{}: found {text:?}; {expected}", block.path("mailbox")));
        host_name(&text).or_else(error)
    });
    block.finish();
    authority
}

/// Returns a host name in lower case and without a final dot. `None` for other texts, such as IP addresses.
fn host_name(text: &str) -> Option<String> {
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_valid =
        is_host_name(name) && name.len() <= NAME_CHARS_MAX && name.parse::<std::net::IpAddr>().is_err();
    is_valid.then(|| name.to_ascii_lowercase())
}
