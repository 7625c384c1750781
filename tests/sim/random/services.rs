//! The instances of `web`: a listener for each host, which its agent checks over TCP.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    sync::Mutex,
    task::{Context, Waker},
};

use crate::{
    api::Api,
    simulator::{program::OPERATOR, tcp},
    world::Host,
};
use lictor_io::sim::Listener;

/// The listeners that run, by the address of their agent's API.
static RUNNING: Mutex<BTreeMap<Ipv4Addr, tcp::Listener>> = Mutex::new(BTreeMap::new());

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
    running.remove(&agent.0);
    running.extend(is_running.then(|| (agent.0, tcp::Listener::bind(address(agent)).unwrap())));
}

pub fn is_running(agent: Api) -> bool {
    RUNNING.lock().unwrap().contains_key(&agent.0)
}

/// Closes the connections of the checks.
pub fn accept() {
    for listener in RUNNING.lock().unwrap().values() {
        while listener.poll_accept(&mut Context::from_waker(Waker::noop())).is_ready() {}
    }
}

fn address(agent: Api) -> SocketAddr {
    (OPERATOR, 9000 + u16::from(agent.0.octets()[3])).into()
}
