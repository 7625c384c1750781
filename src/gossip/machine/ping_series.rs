//! Sends several pings to one member, to find out in less than a second whether its host is silent.
//!
//! A series ends with the first response. It finds silence only if a ping over TCP times out or finds no route. A refused connection and
//! blocked UDP are no silence, because the programs on that host still run. Another member must respond meanwhile, or the
//! fault may be on this host.

use std::time::{Duration, Instant};

use super::{Effect, Machine, RequestError, TimerEvent, stream_requests::Purpose};
use crate::{
    identity::Id,
    wire::stream::{self, Reply, Request},
};

pub(super) struct PingSeries {
    to: Id,
    role: Role,
    ping: Vec<u8>,
    packets_sent: u32,
    /// Whether another member has responded since the start.
    has_other_ack: bool,
}

/// Why a member is pinged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Neighbour,
    /// It is suspected in this incarnation.
    Suspect(u16),
}

/// Time between two packets of a series, unless `probe_timeout` is raised for a slow network.
const PAUSE_MIN: Duration = Duration::from_millis(160);
/// Time between two packets of a series, as a share of a raised `probe_timeout`.
const PAUSE_PER_PROBE_TIMEOUT: f64 = 0.32;

impl Role {
    /// Returns the number of packets in a series. The neighbour gets more, because a false vote is sent to all members.
    fn packets(self) -> u32 {
        match self {
            Role::Neighbour => 4,
            Role::Suspect(_) => 2,
        }
    }
}

impl Machine {
    /// Sends one ping, and returns it. A suspect that receives it refutes the suspicion.
    pub(super) fn send_ping(&mut self, to: Id, role: Role) -> Vec<u8> {
        let suspected = match role {
            Role::Neighbour => None,
            Role::Suspect(incarnation) => Some(incarnation),
        };
        let ping = self.build_ping(&to, suspected);
        self.effects.push_back(Effect::Send { to: to.address, bytes: ping.clone() });
        ping
    }

    pub(super) fn start_series(&mut self, to: Id, role: Role, now: Instant) {
        let ping = self.send_ping(to, role);
        self.last_request += 1;
        let series = PingSeries { to, role, ping, packets_sent: 1, has_other_ack: false };
        self.ping_series.insert(self.last_request, series);
        self.timers.schedule(now + self.series_pause(), TimerEvent::ContinueSeries(self.last_request));
    }

    /// Sends the next packet of a series. The ping over TCP has the second half of the series to succeed.
    pub(super) fn continue_series(&mut self, number: u64, now: Instant) {
        let pause = self.series_pause();
        let Some(series) = self.ping_series.get_mut(&number) else { return };
        let PingSeries { to, role, packets_sent: sent_before, has_other_ack, .. } = *series;
        let ping = series.ping.clone();
        series.packets_sent += 1;
        self.effects.push_back(Effect::Send { to: to.address, bytes: ping.clone() });
        if !has_other_ack && let Some(other) = self.last_sender {
            self.send_ping(other, Role::Neighbour);
        }
        if sent_before + 1 < role.packets() {
            self.timers.schedule(now + pause, TimerEvent::ContinueSeries(number));
        }
        if sent_before != role.packets() / 2 {
            return;
        }

        let request = stream::encode(&Request::Ping(ping));
        let timeout = pause * sent_before;
        if !self.send_request(to.address, Purpose::Series(number), request, timeout, now) {
            self.ping_series.remove(&number);
        }
    }

    /// Ends a series with the outcome of its ping over TCP.
    pub(super) fn on_series_reply(&mut self, number: u64, reply: Result<Reply, RequestError>, now: Instant) {
        if let (Err(RequestError::Unreachable(_)), Some(series)) = (&reply, self.ping_series.get(&number)) {
            // The pings over UDP keep their time, because a firewall may reject only TCP.
            let remaining = self.series_pause() * (series.role.packets() / 2);
            return self.timers.schedule(now + remaining, TimerEvent::EndSeries(number));
        }
        let Some(PingSeries { to, role, has_other_ack, .. }) = self.ping_series.remove(&number) else {
            return;
        };
        match (reply, role) {
            (Ok(Reply::Ack(bytes)), _) => _ = self.process_packet(&bytes, now),
            _ if !has_other_ack => {}
            (Err(RequestError::TimedOut), Role::Neighbour) => self.vote_without_suspicion(to, now),
            (Err(RequestError::TimedOut), Role::Suspect(_)) => self.on_silent_suspect(to, now),
            _ => {}
        }
    }

    /// Handles that a member has responded to any ping of this node, without the help of another member.
    pub(super) fn on_direct_ack(&mut self, from: Id) {
        self.ping_series.retain(|_, series| series.to != from);
        self.ping_series.values_mut().for_each(|series| series.has_other_ack = true);
        self.neighbour.on_ack(from);
        self.silent_hosts.on_ack(from);
    }

    fn series_pause(&self) -> Duration {
        self.settings.timing.probe_timeout.mul_f64(PAUSE_PER_PROBE_TIMEOUT).max(PAUSE_MIN)
    }
}
