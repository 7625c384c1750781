//! Compares explanations with the responses of all cases, and with the expected reasons.

use std::{net::IpAddr, sync::Arc};

use hickory_proto::{
    op::Message,
    rr::{RData, RecordType},
};
use lictor_catalog as catalog;
use lictor_dns::{
    CatalogState, ExplainedInstance, ExplainedQuery, Explanation, Forwarding, ResponseRecord, StaticZones,
    View, explain,
};

use super::{Case, Question, question, shown};

/// Number of checked instances. The test fails if it is 0.
#[derive(Default)]
pub struct Count {
    answered: usize,
    left_out: usize,
    reasons: usize,
}

fn explain_case(case: &Case, catalog: &catalog::Catalog, question: &Question, reply: &[u8]) -> Explanation {
    let datacenters = case.datacenters();
    let view = View::new(Some(catalog), &case.settings, &case.zones, CatalogState::Current);
    let view = View { datacenters: &datacenters, failed_hosts: Some(&case.hosts), ..view };
    let reader = catalog::View::new(Arc::new(case.catalog.clone()), None);
    let query = ExplainedQuery { packet: question.packet.clone(), client: question.client, response: None };
    explain(&view, (Forwarding::OtherDatacenters, Default::default()), &reader, &query, reply)
}

impl Count {
    /// Checks that the explanation of a response matches it: the instances that count as answered are those with
    /// records in the response.
    pub fn check(
        &mut self,
        case: &Case,
        question: &Question,
        reply: &[u8],
        reasons: &[String],
    ) -> Result<(), String> {
        let explanation = explain_case(case, &case.catalog, question, reply);
        let message = Message::from_vec(reply).unwrap();
        let fault = |text: &str| Err(format!("    {text}\n    {message}\n    {:#?}", explanation.instances));
        let of_message = [&message.answers, &message.authorities, &message.additionals].into_iter().flatten();
        // hickory writes these types in another form.
        let is_comparable = |line: &String| ![" DS ", " DNAME "].iter().any(|kind| line.contains(kind));
        let expected: Vec<String> = of_message.map(shown).filter(is_comparable).collect();
        let response = &explanation.response;
        let of_response =
            [&response.answers, &response.authority, &response.additional].into_iter().flatten();
        let decoded: Vec<String> = of_response.map(text).filter(is_comparable).collect();
        if decoded != expected {
            return fault(&format!("other records: {decoded:?}, not {expected:?}"));
        }
        let (answered, left_out): (Vec<_>, Vec<_>) =
            explanation.instances.iter().partition(|instance| instance.answered);
        if answered.iter().any(|instance| instance.reason != "answered")
            || left_out.iter().any(|instance| !instance.reason.starts_with("left out: "))
        {
            return fault("a reason does not match");
        }
        let kind = message.queries.first().map(|query| query.query_type());
        let is_host = |instance: &&ExplainedInstance| instance.address.parse::<IpAddr>().is_err();
        // The servers of the fallback have other instances.
        if !explanation.service.is_empty() && !explanation.source.contains("fallback") {
            self.answered += answered.len();
            self.left_out += left_out.len();
            if answered.is_empty() != message.answers.is_empty() {
                return fault("the response and the explanation disagree whether there is an instance");
            }
            let is_complete = explanation.instances.len() == explanation.instances_total;
            for record in &message.answers {
                let has_record = |instance: &&ExplainedInstance| match &record.data {
                    RData::SRV(srv) => srv.port == instance.port,
                    RData::A(ip) => instance.address == ip.to_string(),
                    RData::AAAA(ip) => instance.address == ip.to_string() || kind == Some(RecordType::ANY),
                    _ => false,
                };
                if is_complete && !answered.iter().copied().any(|it| has_record(&it) || is_host(&it)) {
                    return fault(&format!("no instance has the record {record}"));
                }
            }
            for instance in answered.iter().copied().filter(|instance| !is_host(instance)) {
                let has_instance = message.answers.iter().any(|record| match &record.data {
                    RData::SRV(srv) => srv.port == instance.port,
                    data => data.to_string() == instance.address,
                });
                if !has_instance {
                    return fault(&format!("{} is not in the response", instance.id));
                }
            }
        }
        for reason in reasons {
            self.reasons += 1;
            if let Some(note) = reason.strip_prefix("why note ") {
                if !explanation.notes.iter().any(|it| it == note) {
                    return fault(&format!("the notes are {:?}", explanation.notes));
                }
                continue;
            }
            let [_, node, id, reason] = reason.splitn(4, ' ').collect::<Vec<_>>()[..] else {
                panic!("expected `why NODE SERVICE REASON`: {reason}");
            };
            let found = explanation.instances.iter().find(|it| it.node == node && it.id == id);
            if found.is_none_or(|instance| instance.reason != reason) {
                return fault(&format!("{id} on {node} has another reason than {reason:?}"));
            }
        }
        Ok(())
    }

    pub fn assert_enough(&self) {
        let Count { answered, left_out, reasons } = *self;
        assert!(
            answered > 1000 && left_out > 1000 && reasons > 30,
            "only {answered} answered instances, {left_out} others and {reasons} reasons were checked"
        );
    }
}

fn text(record: &ResponseRecord) -> String {
    let ResponseRecord { name, ttl_secs, record_type, data } = record;
    // `shown` does not escape backslashes.
    format!("{name} {ttl_secs} {record_type} {data}").trim_end().replace(r"\\", r"\")
}

/// Returns the explanation of the response to a query for the catalog of `case`, which is answered from `catalog`.
fn explained(case: &Case, catalog: &catalog::Catalog, line: &str) -> Explanation {
    let (question, zones, mut reply) = (question(line), StaticZones::default(), Vec::new());
    let view = View::new(Some(catalog), &case.settings, &zones, CatalogState::Current);
    lictor_dns::Responder::new(1).respond(&view, &question.client, &question.packet, &mut reply);
    explain_case(case, catalog, &question, &reply)
}

#[test]
fn explanation_of_a_large_service_is_limited() {
    let case = Case::new(
        "here",
        "large",
        "fleet 900\nservice fleet on f0001 port=80 tags=x\ncheck c on f0007 critical",
    );
    let explanation = explained(&case, &case.catalog, "fleet.service.consul A edns 1232");
    let count =
        |reason: &str| explanation.instances.iter().filter(|it| it.reason.starts_with(reason)).count();
    let total = explanation.response.answers.len();
    assert_eq!((explanation.instances.len(), explanation.instances_total), (200, 900));
    assert_eq!(
        explanation.instances[0].reason, r#"left out: the check "c" is critical"#,
        "failing ones come first"
    );
    let reason = format!(
        "left out: the response has only {total} of 899 healthy instances, chosen at random, because it has at most 1232 bytes"
    );
    assert_eq!((count("answered"), count(&reason)), (10, 189), "{:?}", explanation.instances[1]);
}

/// With access control, the DNS server has only what its token may read.
#[test]
fn instances_that_the_dns_server_may_not_read_are_explained() {
    let with = |more: &str| {
        let more = format!("node ash 10.1.0.1\nservice web on ash port=80\n{more}");
        Case::new("here", "rights", &more)
    };
    let (all, readable) = (with("node elm 10.1.0.2\nservice web on elm port=80"), with(""));
    let explanation = explained(&all, &readable.catalog, "web.service.consul A");
    let reasons: Vec<&str> = explanation.instances.iter().map(|instance| &*instance.reason).collect();
    let hidden = "left out: the token for DNS of this agent (acl.tokens.dns or acl.tokens.default) may not read the service web on the node elm";
    assert_eq!(reasons, [hidden, "answered"]);
}

#[test]
fn missing_names_suggest_similar_ones() {
    let fixture = std::fs::read_to_string("tests/dns/fixture.txt").unwrap();
    let case = Case::new(
        "here",
        "suggestions",
        &format!("{fixture}\nquery 1 geo-pay pay\nservice api on ash ports=grpc:90"),
    );
    for (name, expected) in [
        ("pya.service.consul", "pay.service.consul"),
        ("pay-side.service.consul", "pay-sidecar-proxy.service.consul, pay.service.consul"),
        ("geen.pay.service.consul", "green.pay.service.consul, pay.service.consul"),
        ("api.service.grcp.port.consul", "api.service.consul, api.service.grpc.port.consul"),
        ("ash.service.consul", "ash.node.consul"),
        ("birhc.node.consul", "birch.node.consul"),
        ("pay.node.consul", "pay.service.consul"),
        ("geo-pya.query.consul", "geo-pay.query.consul"),
        ("pay.consul", "pay.service.consul"),
        ("pay.servcie.consul", "pay.service.consul"),
        ("pay.service", "pay.service.consul"),
        ("pay.service.consull", "pay.service.consul"),
        ("wan1.node.consul", ""),
        ("db.service.consul", "db.service.dc2.consul, db.service.dc3.consul"),
        ("db.service.dc4.consul", "db.service.dc1.consul, db.service.dc2.consul, db.service.dc3.consul"),
        ("pay.service.consul", ""),
        ("ash.node.consul", ""),
    ] {
        let explanation = explained(&case, &case.catalog, &format!("{name} A"));
        let mut suggestions = explanation.suggestions;
        suggestions.sort();
        assert_eq!(suggestions.join(", "), expected, "{name}");
    }
}

/// Replicas have no output of checks, and may lack instances.
#[test]
fn explanation_of_a_server_completes_that_of_a_client_agent() {
    let with = |more: &str| {
        let more =
            format!("node ash 10.1.0.1\nservice web on ash port=80\ncheck c on ash of web critical\n{more}");
        Case::new("here", "merge", &more)
    };
    let (server, client) = (with("node elm 10.1.0.2\nservice web on elm port=80"), with(""));
    let explain = |case: &Case| explained(case, &case.catalog, "web.service.consul A");
    let (mut explanation, mut of_server) = (explain(&client), explain(&server));
    of_server.instances[0].checks[0].output = "queue\nis full".into();
    explanation.add_from_server(of_server.clone(), "left out: it is new");
    let reasons: Vec<&str> = explanation.instances.iter().map(|instance| &*instance.reason).collect();
    let expected = ["left out: it is new", r#"left out: the check "c" is critical: queue is full"#];
    assert_eq!((&reasons[..], explanation.instances_total), (&expected[..], 2));

    // Only the server knows the datacenter.
    let mut unknown = Explanation { source: "a server".into(), ..Explanation::default() };
    unknown.add_from_server(of_server.clone(), "");
    assert_eq!((unknown.instances, &*unknown.source), (of_server.instances, "a server"));
}
