//! The query whose response is explained.

use std::net::IpAddr;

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
    pub(super) fn for_labels(labels: &[u8], qtype: u16, client: IpAddr) -> ExplainedQuery {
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
