//! The simulated network, and the processing of events and effects.

use std::time::{Duration, Instant};

use imbl::ordmap::DiffItem;
use rand::RngExt;

use super::{Event, PACKET_OVERHEAD, STREAM_OVERHEAD, Sim};
use crate::{Effect, JournalEntry, PoolEvent, RequestError, Status};

impl Sim {
    pub(super) fn push(&mut self, at: Instant, event: Event) {
        self.number += 1;
        self.events.insert((at, self.number), event);
    }

    fn is_blocked(&self, at: usize) -> bool {
        let active = |until: Option<Instant>| until.is_some_and(|until| until > self.now);
        active(self.nodes[at].paused_until) || active(self.nodes[at].delayed_until)
    }

    pub(super) fn handle_event(&mut self, event: Event) {
        let now = self.now;
        let to = match &event {
            Event::Packet { to, .. } | Event::Request { to, .. } | Event::Reply { to, .. } => *to,
            Event::Wake(to) | Event::Resume(to) => *to,
        };
        match event {
            Event::Wake(_) => {
                if self.nodes[to].wakes != Some(now) {
                    return;
                }
                self.nodes[to].wakes = None;
                if self.nodes[to].paused_until.is_some_and(|until| until > now) {
                    return;
                }
                // A real process would have moved its timer if nothing is due.
                let due = self.nodes[to].machine.as_ref().and_then(|machine| machine.next_timer());
                self.nodes[to].wakeups += u64::from(due.is_some_and(|due| due <= now));
                if let Some(machine) = &mut self.nodes[to].machine {
                    machine.tick(now);
                }
            }
            Event::Resume(_) => {
                if self.is_blocked(to) {
                    return;
                }
                // Like the driver, processes all waiting packets before timers run.
                let inbox = std::mem::take(&mut self.nodes[to].inbox);
                for event in inbox {
                    self.deliver(event);
                }
                if let Some(machine) = &mut self.nodes[to].machine {
                    machine.tick(now);
                }
                let outbox = std::mem::take(&mut self.nodes[to].outbox);
                outbox.into_iter().for_each(|effect| self.perform(to, effect));
            }
            event if self.is_blocked(to) => {
                // A real receive buffer is limited too.
                if self.nodes[to].inbox.len() < 10_000 {
                    self.nodes[to].inbox.push(event);
                }
                return;
            }
            event => self.deliver(event),
        }
        self.after(to);
    }

    fn deliver(&mut self, event: Event) {
        let now = self.now;
        match event {
            Event::Packet { to, from, bytes } => {
                if let Some(machine) = &mut self.nodes[to].machine {
                    machine.on_packet(from, &bytes, now);
                }
            }
            Event::Request { to, from, id, bytes } => {
                self.nodes[to].received_stream_bytes += bytes.len() as u64;
                let address = self.nodes[from].address;
                let outcome = match &mut self.nodes[to].machine {
                    Some(machine) => {
                        machine.on_request(address, &bytes, now).ok_or(RequestError::Failed("closed".into()))
                    }
                    None => Err(RequestError::Refused),
                };
                if let Ok(reply) = &outcome {
                    self.nodes[to].stream_bytes += reply.len() as u64;
                }
                let takes = self.stream_latency();
                self.push(now + takes, Event::Reply { to: from, id, outcome });
            }
            Event::Reply { to, id, outcome } => {
                self.nodes[to].received_stream_bytes += outcome.as_ref().map_or(0, Vec::len) as u64;
                if self.nodes[to].requests.remove(&id)
                    && let Some(machine) = &mut self.nodes[to].machine
                {
                    machine.on_reply(id, outcome, now);
                }
            }
            Event::Wake(_) | Event::Resume(_) => {}
        }
    }

    /// Processes the effects of a node's last input, and schedules its next timer.
    pub(super) fn after(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some(machine) = &mut node.machine else { return };
        let effects: Vec<Effect> = machine.effects().collect();
        if let Some(due) = machine.next_timer() {
            let due = due.max(self.now);
            if node.wakes.is_none_or(|wakes| wakes > due || wakes <= self.now) {
                node.wakes = Some(due);
                self.push(due, Event::Wake(at));
            }
        }
        for effect in effects {
            if !matches!(effect, Effect::Emit(_)) && self.is_blocked(at) {
                self.nodes[at].outbox.push(effect);
            } else {
                self.perform(at, effect);
            }
        }
    }

    fn perform(&mut self, from: usize, effect: Effect) {
        let now = self.now;
        match effect {
            Effect::Send { to, bytes } => {
                let node = &mut self.nodes[from];
                node.packets += 1;
                node.packet_bytes += bytes.len() as u64 + PACKET_OVERHEAD;
                node.packet_bytes_max = node.packet_bytes_max.max(bytes.len());
                assert!(bytes.len() <= 1352, "a packet of {} bytes", bytes.len());
                let Some(&at) = self.by_address.get(&to) else { return };
                self.nodes[at].messages_to += 1;
                let lost = self.net.loss > 0.0 && self.random.random_bool(self.net.loss);
                if lost
                    || !self.nodes[at].host_up
                    || (self.net.blocked)(from, at)
                    || (self.net.packets_blocked)(from, at)
                {
                    return;
                }
                let takes = self.latency();
                let from = self.nodes[from].address;
                self.push(now + takes, Event::Packet { to: at, from, bytes });
            }
            Effect::Request { id, to, bytes, deadline } => {
                self.nodes[from].requests.insert(id);
                self.nodes[from].stream_bytes += bytes.len() as u64 + STREAM_OVERHEAD;
                let outcome = Err(RequestError::TimedOut);
                self.push(now + deadline, Event::Reply { to: from, id, outcome });
                let Some(&at) = self.by_address.get(&to) else { return };
                self.nodes[at].messages_to += 1;
                if !self.nodes[at].host_up || (self.net.blocked)(from, at) || (self.net.blocked)(at, from) {
                    if self.net.reports_unreachable {
                        let outcome = Err(RequestError::Unreachable("no route to host".into()));
                        self.push(now + self.net.latency, Event::Reply { to: from, id, outcome });
                    }
                    return;
                }
                let takes = self.latency() * 2 + self.stream_latency();
                self.push(now + takes, Event::Request { to: at, from, id, bytes });
            }
            Effect::Emit(event) => self.record_event(from, event),
        }
    }

    fn latency(&mut self) -> Duration {
        let jitter = self.net.jitter;
        self.net.latency.mul_f64(1.0 + self.random.random_range(-jitter..=jitter))
    }

    /// Returns the latency of one direction of a stream, including retransmissions.
    fn stream_latency(&mut self) -> Duration {
        let mut takes = self.latency();
        let mut again = Duration::from_millis(200);
        while self.net.loss > 0.0 && self.random.random_bool(self.net.loss) && again < Duration::from_secs(10)
        {
            takes += again;
            again *= 2;
        }
        takes
    }

    fn record_event(&mut self, at: usize, event: PoolEvent) {
        match event {
            PoolEvent::MembersChanged => self.changed(at),
            PoolEvent::UserEvent(event) => self.nodes[at].events.push((self.now, event)),
            PoolEvent::Save(keep) => {
                let saved_state = &mut self.nodes[at].saved_state;
                match keep {
                    JournalEntry::Here { name, address } => drop(saved_state.peers.insert(name, address)),
                    JournalEntry::Gone { name } => drop(saved_state.peers.remove(&name)),
                    JournalEntry::Generation(generation) => saved_state.generation = generation,
                    JournalEntry::Clock(clock) => saved_state.clock = clock,
                    JournalEntry::Left => saved_state.peers.clear(),
                    JournalEntry::Datacenter { name, id } => {
                        drop(saved_state.datacenter_ids.insert(name, id))
                    }
                }
            }
            event => self.nodes[at].pool_events.push((self.now, event)),
        }
    }

    fn changed(&mut self, at: usize) {
        let Some(machine) = &self.nodes[at].machine else { return };
        let members = machine.members().clone();
        let mut false_failures = Vec::new();
        for difference in self.nodes[at].members.diff(&members) {
            if let DiffItem::Add(_, member) | DiffItem::Update { new: (_, member), .. } = difference
                && member.status == Status::Failed
                && self.by_address.get(&member.address).is_some_and(|of| self.is_healthy(*of))
            {
                false_failures.push((at, member.name.to_string()));
            }
        }
        self.false_failures.append(&mut false_failures);
        if self.met_at[at].is_none() && self.watched.as_ref().is_some_and(|watched| watched(&members)) {
            self.met_at[at] = Some(self.now);
        }
        self.nodes[at].members = members;
    }

    /// Returns whether a node was undisturbed for the last minute.
    fn is_healthy(&self, at: usize) -> bool {
        let node = &self.nodes[at];
        let over =
            |until: Option<Instant>| until.is_none_or(|until| until + Duration::from_secs(60) < self.now);
        node.machine.is_some() && node.host_up && over(node.paused_until) && over(node.delayed_until)
    }
}
