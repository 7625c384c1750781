//! Tests of traffic rules that the text cases cannot express: shares, changes, rights and unreachable datacenters.

use std::{collections::BTreeMap, fs, sync::Arc};

use hickory_proto::{op::Message, rr::RData};
use lictor_catalog::Catalog;
use lictor_dns::{
    CatalogState, Datacenter, Datacenters, ForwardError, ForwardHandler, ForwardedQuery, Forwarder,
    Published, Responder, Settings, UnknownDatacenters, View,
};

use super::{Case, ForwardResult, given, question};

const CANARY: &str = r#"entry {"Kind":"service-resolver","Name":"pay","Subsets":{"v1":{"Filter":"Blue in Service.Tags"},"v2":{"Filter":"green in Service.Tags"}}}
entry {"Kind":"service-splitter","Name":"pay",DNS,"Splits":[{"Weight":90,"ServiceSubset":"v1"},{"Weight":10,"ServiceSubset":"v2"}]}"#;

fn case(more: &str) -> Case {
    Case::new("here", "rules", &format!("{}\n{more}", fs::read_to_string("tests/dns/fixture.txt").unwrap()))
}

/// Returns how many of 2,000 responses have each list of addresses.
fn shares(case: &Case, catalog: &Catalog, responder: &mut Responder) -> Vec<(String, u32)> {
    let view = View::new(Some(catalog), &case.settings, &case.zones, CatalogState::Current);
    let (question, mut counts, mut out) = (question("pay.service.consul A"), BTreeMap::new(), Vec::new());
    for _ in 0..2000 {
        responder.respond(&view, &question.client, &question.packet, &mut out);
        let answers = Message::from_vec(&out).unwrap().answers;
        let mut addresses: Vec<String> = answers.iter().map(|record| record.data.to_string()).collect();
        addresses.sort();
        *counts.entry(addresses.join(" ")).or_default() += 1;
    }
    counts.into_iter().collect()
}

#[test]
fn responses_follow_the_weights_and_each_change() {
    let mut case = case(CANARY);
    for responder in [&mut Responder::new(1), &mut Responder::without_tables(2)] {
        let found = shares(&case, &case.catalog, responder);
        assert!(matches!(&found[..], [_, (canary, 150..250)] if canary == "10.1.0.12"), "{found:?}");
    }
    let (responder, before) = (&mut Responder::new(3), case.catalog.clone());
    case.state("service pay on Elm port=1 tags=green");
    case.state("check c on ash of pay critical");
    assert_eq!(shares(&case, &case.catalog, responder), [("10.1.0.12 10.1.0.15".into(), 2000)]);
    case.state(r#"entry {"Kind":"service-resolver","Name":"pay","Subsets":{"v1":{"Filter":"Service.Port == 1"},"v2":{"Filter":"Service.Port == 2"}}}"#);
    assert_eq!(shares(&case, &case.catalog, responder), [("10.1.0.15".into(), 2000)]);
    case.state(r#"entry {"Kind":"proxy-defaults","Config":{"protocol":"http"}}"#);
    case.state(
        r#"entry {"Kind":"service-splitter","Name":"pay","Splits":[{"Weight":100,"ServiceSubset":"v1"}]}"#,
    );
    assert_eq!(shares(&case, &case.catalog, responder), [("10.1.0.12 10.1.0.15".into(), 2000)]);
    assert_eq!(shares(&case, &before, responder).len(), 2, "an older catalog keeps its rules");
}

#[test]
fn srv_weights_give_a_canary_its_share_even_if_not_all_instances_fit() {
    let case = case(
        r#"fleet 300
service new on ash port=2
entry {"Kind":"service-defaults","Name":"pay","Meta":{"lictor-dns-weights":"true"}}
entry {"Kind":"service-splitter","Name":"pay",DNS,"Splits":[{"Weight":90,"Service":"fleet"},{"Weight":10,"Service":"new"}]}"#,
    );
    let view = View::new(Some(&case.catalog), &case.settings, &case.zones, CatalogState::Current);
    let mut responder = Responder::new(1);
    for options in ["", " edns 1232", " edns 4096", " tcp"] {
        let question = question(&format!("pay.service.consul SRV{options}"));
        let mut out = Vec::new();
        responder.respond(&view, &question.client, &question.packet, &mut out);
        let mut weights = BTreeMap::<u16, u32>::new();
        for record in Message::from_vec(&out).unwrap().answers {
            let RData::SRV(srv) = record.data else { panic!("{record}") };
            *weights.entry(srv.port).or_default() += u32::from(srv.weight).div_ceil(256);
        }
        let per_mille = 1000 * weights[&2] / (weights[&2] + weights[&80]);
        assert!((95..=105).contains(&per_mille), "{per_mille} with{options}");
    }
    let addresses = shares(&case, &case.catalog, &mut responder);
    assert!(matches!(&addresses[0], (canary, 150..250) if canary == "10.1.0.11"), "{:?}", addresses[0]);
}

/// A datacenter that gives this result for each query.
struct Unreachable;

impl Forwarder for Unreachable {
    fn ask(&self, _: ForwardedQuery) -> ForwardResult {
        Box::pin(std::future::ready(Err(ForwardError::Unreachable)))
    }
}

#[tokio::test]
async fn target_in_an_unreachable_datacenter_is_skipped() {
    let case = case(
        r#"entry {"Kind":"service-resolver","Name":"far",DNS,"Redirect":{"Service":"db","Datacenter":"dc2"}}
entry {"Kind":"service-resolver","Name":"down",DNS,"Failover":{"*":{"Targets":[{"Service":"db","Datacenter":"dc2"},{"Service":"cache"}]}}}"#,
    );
    let replica = case.datacenters().get("dc2").unwrap().clone();
    replica.freshness.set(CatalogState::Stale);
    for (other, of_far) in [(Arc::new(Datacenter::new("dc2")), "SERVFAIL"), (replica, "10.2.0.21")] {
        let published = Published::default();
        published.catalog.store(Some(Arc::new(case.catalog.clone())));
        published.datacenters.store(Arc::new(Datacenters::new([other], UnknownDatacenters::Missing)));
        let handler = ForwardHandler::new(published, Arc::new(Unreachable));
        for (name, expected) in [("far", of_far), ("down", "10.9.0.5")] {
            let query = ForwardedQuery {
                packet: question(&format!("{name}.service.consul A")).packet.into(),
                from: Some([127, 0, 0, 1].into()),
                settings: rmp_serde::to_vec_named(&Settings::default()).unwrap().into(),
                ..ForwardedQuery::default()
            };
            let reply = handler.answer(query).await.unwrap().unwrap().reply;
            let given = given(&Message::from_vec(&reply).unwrap());
            assert!(given.iter().any(|line| line.contains(expected)), "{name}: {given:?}");
        }
    }
}
