//! The query whose response is explained.

use std::net::IpAddr;

use hickory_proto::rr::Name;

use crate::{
    protocol::{
        HEADER_BYTES, Opt, RD, Rcode,
        message::{class, kind},
        wire,
    },
    respond::{Client, Transport},
    zones::type_number,
};

/// A query over UDP with EDNS, as `dig` sends it.
pub struct ExplainedQuery {
    pub packet: Vec<u8>,
    pub client: Client,
    /// The response, if another agent has answered the query.
    pub response: Option<Vec<u8>>,
}

/// Maximum size of the response, as most clients accept it.
const UDP_BYTES: u16 = 1232;

impl ExplainedQuery {
    /// Returns the host in a URL or in `HOST:PORT`. Any other text is returned as it is.
    pub fn host_in(text: &str) -> &str {
        let of_url = text.split_once("://").and_then(|(_, rest)| rest.split(['/', '?', '#']).next());
        let authority = of_url.and_then(|authority| authority.rsplit('@').next()).unwrap_or(text);
        if let Some((address, _)) = authority.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            return address;
        }
        let has_port = |(_, port): &(&str, &str)| port.parse::<u16>().is_ok();
        authority.split_once(':').filter(has_port).map_or(authority, |(host, _)| host)
    }

    /// Returns the name with the PTR records of an address.
    pub fn reverse_name(address: IpAddr) -> String {
        Name::from(address.to_canonical()).to_ascii()
    }

    /// # Errors
    /// If the name or the type is invalid.
    pub fn new(name: &str, record_type: &str, client: IpAddr) -> Result<ExplainedQuery, String> {
        let labels = if name == "." { Some(vec![]) } else { wire::name_of(name) };
        let labels = labels.ok_or_else(|| format!("{name:?} is not a valid DNS name"))?;
        let is_any = record_type.eq_ignore_ascii_case("ANY");
        let qtype = if is_any { Some(kind::ANY) } else { type_number(record_type) };
        let qtype =
            qtype.ok_or_else(|| format!("unknown record type {record_type:?}; expected one such as A"))?;
        Ok(ExplainedQuery::for_labels(&labels, qtype, client))
    }

    /// Returns the query for a name in wire form, without the root.
    pub(crate) fn for_labels(labels: &[u8], qtype: u16, client: IpAddr) -> ExplainedQuery {
        let [[t0, t1], [c0, c1]] = [qtype, class::IN].map(u16::to_be_bytes);
        ExplainedQuery::with_question(&[labels, &[0, t0, t1, c0, c1]].concat(), client)
    }

    /// Returns the query to which a message responds. `None` if the message has no question.
    pub fn answered_by(response: Vec<u8>, client: IpAddr) -> Option<ExplainedQuery> {
        let question = response.get(HEADER_BYTES..)?;
        let question = question.get(..wire::labels_end(question)? + 4)?;
        let query = ExplainedQuery::with_question(question, client);
        Some(ExplainedQuery { response: Some(response), ..query })
    }

    fn with_question(question: &[u8], client: IpAddr) -> ExplainedQuery {
        let mut packet = Vec::new();
        wire::put_header(&mut packet, 0, [RD, 0]);
        packet.extend_from_slice(question);
        wire::put_opt(
            &mut packet,
            &Opt { size: UDP_BYTES, dnssec_ok: false, subnet: None },
            Rcode::NoError,
            None,
        );
        wire::put_count(&mut packet, 0, 1);
        wire::put_count(&mut packet, 3, 1);
        let client = Client { transport: Transport::Udp, ip: client.to_canonical() };
        ExplainedQuery { packet, client, response: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_is_found_in_urls_and_before_ports() {
        for (text, host) in [
            ("web.service.consul", "web.service.consul"),
            ("web:8080", "web"),
            ("https://web.service.consul/a:1?b=@c", "web.service.consul"),
            ("postgres://user:p%40ss@db.service.consul:5432/shop", "db.service.consul"),
            ("http://[fd00::1]:80/", "fd00::1"),
            ("fd00::1", "fd00::1"),
            ("::1", "::1"),
            ("10.0.0.1:80", "10.0.0.1"),
            ("0/25.2.0.192.in-addr.arpa", "0/25.2.0.192.in-addr.arpa"),
        ] {
            assert_eq!(ExplainedQuery::host_in(text), host, "{text}");
        }
    }
}
