//! Tests with the name server of a company and a public one after it, in simulated time.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::*;
use crate::protocol::Rcode;
use crate::protocol::message::{class, kind};

/// A name server that marks its responses with its ID.
#[derive(Clone, Default)]
struct Fake {
    id: u16,
    behaviour: Arc<Mutex<&'static str>>,
    is_reported_dead: Arc<AtomicBool>,
}

const COMPANY: u16 = 0;
const PUBLIC: u16 = 1;

impl Link for Fake {
    fn send<'a>(&'a self, question: &'a Question, has_edns: bool) -> BoxFuture<'a, Outcome> {
        let name = String::from_utf8_lossy(&question.name);
        let behaviour = *lock(&self.behaviour);
        let millis = match behaviour {
            "off" => 60_000,
            "no-edns" if has_edns => 60_000,
            "slow" => 3000,
            "far" => 50,
            "offline" if name.contains("outer") => 60_000,
            "slow-edns" if has_edns => 300,
            _ if name.contains("lost") => 60_000,
            _ if name.contains("late") && self.id == COMPANY => 400,
            _ => 10,
        };
        let is_denied = name.contains("inner") && self.id == PUBLIC;
        let mut packet = question.packet(self.id, None);
        packet[3] = if is_denied { Rcode::NxDomain as u8 } else { 0 };
        Box::pin(async move {
            timeout(Duration::from_secs(4), sleep(Duration::from_millis(millis)))
                .await
                .or(Err(QueryError::NoResponse))?;
            match behaviour {
                "refuses" => Err(QueryError::Unusable(None)),
                _ => Ok(Response::new(packet[..].into(), packet.len(), 3600, is_denied, None)),
            }
        })
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        drop(lictor_io::task::spawn(task));
    }

    fn report(&self, is_alive: bool) {
        self.is_reported_dead.store(!is_alive, Relaxed);
    }
}

/// A step has the behaviour of the company's server, a name, who answers, and after how many milliseconds.
const CASES: &[(&str, &str)] = &[
    ("slow inner name", "well inner company 10; well late-inner company 400"),
    ("slow name that both know", "well late company 400; well late2 company 400; well inner company 10"),
    ("lost name", "well outer company 10; well lost nobody 8000; well late-inner company 400"),
    ("slow server", "slow outer public 260; slow inner company 3000"),
    ("no EDNS", "no-edns inner company 430; no-edns inner2 company 10"),
    ("slow response with EDNS", "slow-edns inner company 300; slow-edns inner2 company 300"),
    (
        "last answered name is lost",
        "well outer company 10; offline outer public 4010; offline late-inner company 400",
    ),
    (
        "return of a distant server",
        "far inner company 50; off outer public 260; off outer public 130; far outer company 50",
    ),
    ("refusal", "refuses outer public 20"),
    ("death and return", "off inner public 4000; off inner public 250; far inner company 50"),
    ("death among outer names", "off outer public 260; off outer public 30; well late-inner company 400"),
];

#[tokio::test(start_paused = true)]
async fn later_server_denies_no_name_while_an_earlier_one_lives() {
    for (title, steps) in CASES {
        let company = Fake::default();
        let servers = [company.clone(), Fake { id: PUBLIC, ..Fake::default() }].map(NameServer::new);
        for step in steps.split("; ") {
            let [behaviour, name, expected, millis] = Vec::from_iter(step.split(' '))[..] else {
                panic!("{step}")
            };
            *lock(&company.behaviour) = behaviour;
            let name = [&[name.len() as u8], name.as_bytes(), &[0]].concat().into();
            let question =
                Arc::new(Question { name, qtype: kind::A, qclass: class::IN, dnssec_ok: false, cd: false });

            let start = Instant::now();
            let response = ask(&servers, &question).await.ok();
            let source = response
                .as_ref()
                .map_or("nobody", |response| ["company", "public"][usize::from(response.message()[1])]);
            assert_eq!(
                (source, start.elapsed().as_millis().to_string()),
                (expected, millis.into()),
                "{title}: {step}"
            );
            assert!(
                response.is_none_or(|response| !response.is_negative() || response.ttl_secs == 5),
                "{title}: {step}"
            );

            sleep(Duration::from_secs(10)).await;
            assert_eq!(company.is_reported_dead.load(Relaxed), behaviour == "off", "{title}: {step}");
        }
    }
}
