//! The instances of `web`: a listener for each host, which its agent checks over TCP.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    sync::Mutex,
    task::{Context, Waker},
};

use crate::{
    api::Api,
    simulator::{links::LOOPBACK, now, tcp},
    world::Host,
};
use lictor_io::sim::Listener;

/// The milliseconds after which a started instance counts as running, so that the judges notice even the shortest stop.
const START_TIME: u64 = 250;

/// The listeners that run and the times of their starts, by the address of their agent's API.
static RUNNING: Mutex<BTreeMap<Ipv4Addr, (tcp::Listener, u64)>> = Mutex::new(BTreeMap::new());

/// Starts the instance of a host, and returns the configuration of its check.
pub fn configure(host: &Host) -> String {
    set_running(host.api, true);
    let token = if host.is_invited { "" } else { &host.token };
    let target = address(host.api);
    format!(
        r#"check {{ name = "up", service_id = "web", tcp = "{target}", interval = "3s", token = "{token}" }}"#
    )
}

pub fn set_running(agent: Api, is_running: bool) {
    let mut running = RUNNING.lock().unwrap();
    if is_running {
        running.entry(agent.0).or_insert_with(|| (tcp::Listener::bind(address(agent)).unwrap(), now()));
    } else {
        running.remove(&agent.0);
    }
}

/// Lets an instance count as stopped although it still listens, because its host shuts down.
pub fn expect_withdrawal(agent: Api) {
    if let Some((_, start)) = RUNNING.lock().unwrap().get_mut(&agent.0) {
        *start = u64::MAX - START_TIME;
    }
}

pub fn is_running(agent: Api) -> bool {
    RUNNING.lock().unwrap().contains_key(&agent.0)
}

/// Returns whether an instance has run for a moment.
pub fn has_started(agent: Api) -> bool {
    RUNNING.lock().unwrap().get(&agent.0).is_some_and(|(_, start)| start + START_TIME <= now())
}

/// Returns whether an instance listens again, but does not count as running yet.
pub fn is_starting(agent: Api) -> bool {
    RUNNING
        .lock()
        .unwrap()
        .get(&agent.0)
        .is_some_and(|(_, start)| (*start..start + START_TIME).contains(&now()))
}

/// Closes the connections of the checks.
pub fn accept() {
    for (listener, _) in RUNNING.lock().unwrap().values() {
        while listener.poll_accept(&mut Context::from_waker(Waker::noop())).is_ready() {}
    }
}

/// Returns the address of the listener on the host of an agent.
pub fn address(agent: Api) -> SocketAddr {
    (LOOPBACK, 9000 + u16::from(agent.0.octets()[3])).into()
}
