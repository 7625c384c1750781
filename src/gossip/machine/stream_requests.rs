//! Requests over streams: those sent by this node, with their outcomes, and those received from other
//! members.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::{Effect, Machine, PingOutcome, PoolEvent, RequestError, RequestId, join_leave::Stage};
use crate::{
    identity::Id,
    settings::Kind,
    wire::{
        packet::Packet,
        stream::{self, Reply, Request},
    },
};

/// A request that was sent and waits for its reply.
pub(super) struct PendingRequest {
    pub purpose: Purpose,
    to: SocketAddr,
    since: Instant,
}

/// Why a request was sent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Purpose {
    /// Join the pool. `caller` is the ID under which the outcome is reported, if it is wanted.
    Join {
        caller: Option<u64>,
    },
    /// Send the servers of this datacenter after a refused join, and then repeat the join.
    Introduce {
        caller: Option<u64>,
    },
    RepeatedJoin {
        caller: Option<u64>,
    },
    Sync,
    Push,
    Ping {
        of: Id,
    },
    /// Find out whether a member is alive while many others are suspected.
    Sweep {
        of: Id,
    },
    /// Find out whether a suspected member is silent. `timeouts` consecutive pings have timed out before this one.
    Suspect {
        of: Id,
        timeouts: u8,
        /// Whether the suspicion has ended, so that no further ping follows.
        is_last: bool,
    },
    /// End the series of pings with this number.
    Series(u64),
    /// Find out whether a member is alive that is probably gone.
    Verify {
        of: Id,
    },
    /// Find out whether an older member with this node's ID is alive.
    IdConflict {
        of: Id,
    },
    /// Find out whether a member is alive, and report the outcome under the ID `caller`.
    Check {
        caller: u64,
    },
    QueryResponse,
}

/// Maximum number of pending requests; further ones are not sent.
const REQUESTS_MAX: usize = 1024;

/// Minimum interval between log messages about rejected members, because these retry.
const REFUSAL_LOG_INTERVAL_MILLIS: i64 = 60_000;

impl Machine {
    pub(super) fn send_request(
        &mut self,
        to: SocketAddr,
        purpose: Purpose,
        bytes: Vec<u8>,
        deadline: Duration,
        now: Instant,
    ) -> bool {
        if self.requests.len() >= REQUESTS_MAX {
            self.counters.over_limit.add(1);
            return false;
        }
        self.last_request += 1;
        let id = RequestId(self.last_request);
        self.requests.insert(id, PendingRequest { purpose, to, since: now });
        self.effects.push_back(Effect::Request { id, to, bytes, deadline });
        true
    }

    /// Pings a member over a stream. Returns whether the ping was sent.
    pub(super) fn ping_by_request(&mut self, to: Id, purpose: Purpose, now: Instant) -> bool {
        let bytes = stream::encode(&Request::Ping(self.build_ping(&to, self.suspected_incarnation(&to))));
        let deadline = match purpose {
            Purpose::Check { .. } => self.check_timeout(to),
            _ => self.settings.timing.probe_interval,
        };
        self.send_request(to.address, purpose, bytes, deadline, now)
    }

    /// Pings a member over a stream, also if it has failed. [`PoolEvent::PingFinished`] reports the outcome.
    pub fn ping(&mut self, id: u64, name: &str, now: Instant) {
        let member = self.table.find_by_name(name).map(|entry| {
            // The list of members keeps the former address until a new one is proved, and the caller asks about that one.
            let signer = entry.record.as_ref().and_then(|record| record.signer);
            let has_moved = |signer: &Id| self.table.requires_proof && signer.address != entry.id.address;
            signer.filter(has_moved).unwrap_or(entry.id)
        });
        if !member.is_some_and(|member| self.ping_by_request(member, Purpose::Check { caller: id }, now)) {
            self.emit(PoolEvent::PingFinished { id, outcome: PingOutcome::Silent });
        }
    }

    pub(super) fn request_sync(&mut self, to: SocketAddr, purpose: Purpose, now: Instant) -> bool {
        let join = matches!(purpose, Purpose::Join { .. } | Purpose::RepeatedJoin { .. });
        let at = self.age(now);
        let Some(mut me) = self.table.get(self.me().key).map(|entry| entry.row(at)) else {
            return false;
        };
        self.add_datacenter_id(&mut me);
        // A node that is alone has nothing to compare.
        let mut sums = if self.table.len() > 1 { self.table.bucket_digests() } else { Vec::new() };
        let is_short = self.awaits_rows(now);
        sums.extend(is_short.then_some(0));
        let request = Request::Sync { me, join, clock: self.recent_events.clock(), sums };
        let deadline = self.settings.timing.stream_timeout;
        let is_sent = self.send_request(to, purpose, stream::encode(&request), deadline, now);
        if is_sent && !is_short {
            self.catch_up.added = 0;
            self.catch_up.request = Some((RequestId(self.last_request), now));
        }
        is_sent
    }

    /// Processes the outcome of an [`Effect::Request`].
    pub fn on_reply(&mut self, id: RequestId, outcome: Result<Vec<u8>, RequestError>, now: Instant) {
        if let Some(request) = self.requests.remove(&id) {
            let reply = outcome.and_then(|bytes| {
                stream::decode::<Reply>(&bytes).map_err(|error| {
                    self.count_malformed(&error);
                    RequestError::Failed(format!("invalid reply: {error}"))
                })
            });
            if let Ok(Reply::Refused(_)) = reply {
                self.on_refused(request.to);
            }
            match request.purpose {
                Purpose::Join { caller } => self.on_join_reply(caller, true, request.to, reply, now),
                Purpose::Introduce { caller } => {
                    if reply.is_err() || !self.request_sync(request.to, Purpose::RepeatedJoin { caller }, now)
                    {
                        self.on_join_reply(caller, false, request.to, reply, now);
                    }
                }
                Purpose::RepeatedJoin { caller } => self.on_join_reply(caller, false, request.to, reply, now),
                Purpose::Sync => {
                    if let Ok(Reply::Rows { clock, whole, buckets, rows }) = reply {
                        self.on_sync_reply(request.to, clock, whole, &buckets, rows, now);
                    }
                }
                Purpose::Ping { of } => match reply {
                    Ok(Reply::Ack(bytes)) => {
                        let is_overdue = self.probe.as_ref().is_some_and(|probe| probe.is_overdue());
                        self.counters.probes_by_stream.add(is_overdue.into());
                        self.process_packet(&bytes, now);
                    }
                    Ok(Reply::Refused(datacenter_id)) => self.on_ping_refused(of, &datacenter_id, now),
                    Err(RequestError::Refused) => self.on_connection_refused(of, now),
                    _ => {}
                },
                purpose @ (Purpose::Verify { of } | Purpose::Sweep { of }) => match reply {
                    Ok(Reply::Ack(bytes)) => drop(self.process_packet(&bytes, now)),
                    outcome => {
                        let refused = outcome == Err(RequestError::Refused);
                        self.suspect(of, refused, purpose == Purpose::Verify { of }, now);
                    }
                },
                Purpose::Suspect { of, timeouts, is_last } => match reply {
                    Ok(Reply::Ack(bytes)) => drop(self.process_packet(&bytes, now)),
                    Err(RequestError::TimedOut) if !is_last => {
                        self.on_suspect_ping_timeout(of, timeouts, now)
                    }
                    _ => {}
                },
                Purpose::Series(number) => self.on_series_reply(number, reply, now),
                Purpose::IdConflict { of } => {
                    if let Ok(Reply::Ack(_)) = reply {
                        self.on_id_conflict(of);
                    }
                }
                Purpose::Check { caller } => {
                    // A failed member that responds is informed of its failure, and refutes it.
                    let outcome = match &reply {
                        Ok(Reply::Ack(bytes)) => {
                            self.process_packet(bytes, now);
                            PingOutcome::Responds
                        }
                        Err(RequestError::Refused) => PingOutcome::Refused,
                        _ => PingOutcome::Silent,
                    };
                    self.emit(PoolEvent::PingFinished { id: caller, outcome });
                }
                Purpose::Push | Purpose::QueryResponse => {}
            }
        }
        self.finish(now);
    }

    /// Processes a request that was received over a stream. Returns the reply, or `None` if the request is
    /// invalid.
    pub fn on_request(&mut self, from: SocketAddr, bytes: &[u8], now: Instant) -> Option<Vec<u8>> {
        let reply = match stream::decode::<Request>(bytes) {
            Ok(_) if self.local.stage == Stage::Stopped => None,
            Ok(request) => self.handle_request(from, request, now),
            Err(error) => {
                self.count_malformed(&error);
                None
            }
        };
        self.finish(now);
        reply.map(|reply| stream::encode(&reply))
    }

    fn handle_request(&mut self, from: SocketAddr, request: Request, now: Instant) -> Option<Reply> {
        match request {
            Request::Sync { me: mut row, join, clock, sums } => {
                // This is usual while servers start, so it is not logged.
                if let Err(text) = self.check_datacenter() {
                    return Some(Reply::Refused(text));
                }
                if let Some(text) =
                    self.datacenter_refusal(&mut row, now).or_else(|| self.join_refusal(&row, now))
                {
                    self.counters.rejected_members.add(1);
                    let at = self.age(now);
                    if at >= self.local.next_refusal_log {
                        self.local.next_refusal_log = at + REFUSAL_LOG_INTERVAL_MILLIS;
                        tracing::warn!(%from, "rejected an agent that tried to join: {text}");
                    }
                    return Some(Reply::Refused(text));
                }
                self.witness(clock);
                let reply = self.sync_reply(&row, join, &sums, now);
                // A server that joins the pool of all datacenters may still reject its members, and then this member
                // must not contact it. Otherwise, the server sends its row again.
                if !join || self.settings.kind == Kind::Lan {
                    self.apply_rows(vec![row], usize::MAX, now);
                    self.ask_for_admission(now);
                }
                Some(reply)
            }
            Request::Push { clock, rows } => {
                self.witness(clock);
                self.merge_rows(rows, true, now);
                Some(Reply::Done)
            }
            Request::Ping(bytes) => {
                let before = self.effects.len();
                if !self.process_packet(&bytes, now) {
                    return self.ping_refusal();
                }
                // foca's response is among the packets to send. It is returned over the stream instead.
                let src = Packet::decode(&bytes, &self.me()).ok()?.sender();
                let answers =
                    |effect: &Effect| matches!(effect, Effect::Send { to, .. } if *to == src.address);
                let at = before + self.effects.iter().skip(before).position(answers)?;
                match self.effects.remove(at) {
                    Some(Effect::Send { bytes, .. }) => Some(Reply::Ack(bytes)),
                    _ => None,
                }
            }
            Request::Answer { query, from, payload } => {
                self.on_query_response(query, from, payload);
                Some(Reply::Done)
            }
        }
    }

    /// Ends requests that got no reply, and removes old down notices.
    pub(super) fn expire_requests(&mut self, now: Instant) {
        let at = self.age(now);
        self.down_notices.retain(|_, last| at - *last < 1000);
        let longest = self.settings.timing.stream_timeout * 2 + Duration::from_secs(5);
        let is_lost = |request: &PendingRequest| now.saturating_duration_since(request.since) >= longest;
        let lost: Vec<RequestId> =
            self.requests.iter().filter(|(_, it)| is_lost(it)).map(|(id, _)| *id).collect();
        for id in lost {
            self.on_reply(id, Err(RequestError::Failed("timed out".into())), now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{SavedState, Settings, Timing, member_table::StoredRecord};

    fn machine(name: &str, host: u8, now: Instant) -> Machine {
        let settings = Settings {
            kind: Kind::Lan,
            name: name.into(),
            id: uuid::Uuid::from_u128(host.into()),
            datacenter: "dc1".into(),
            advertise: ([10, 0, 0, host], 8301).into(),
            tags: Default::default(),
            timing: Timing::lan(),
            generation: 1,
            saved_state: SavedState::default(),
            members_max: 10,
            coordinates: false,
            event_bytes_max: 512,
        };
        Machine::new(settings, 1, now).unwrap()
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test only needs a start time")]
    fn late_request_without_a_proof_does_not_lock_its_host_out() {
        let now = Instant::now();
        let mut oak = machine("oak", 1, now);
        oak.table.requires_proof = true;
        let mut entry = machine("elm", 2, now).table.find_by_name("elm").unwrap().clone();
        let mut row = entry.row(0);
        let mut proved = row.record.clone().unwrap();
        proved.version = 10;
        entry.record = Some(StoredRecord::signed(proved, Some(entry.id)));
        oak.table.insert(entry);
        for (version, is_locked_out) in [(9, false), (11, true)] {
            row.record.as_mut().unwrap().version = version;
            assert!(oak.detect_impostor(&row, now));
            assert_eq!(oak.proofs.is_impostor(&row.id), is_locked_out);
        }
    }

    /// Signs with this byte, and accepts only it.
    struct Secret(u8);

    impl crate::Prover for Secret {
        fn sign(&self, _: &[u8]) -> Option<Vec<u8>> {
            Some(vec![self.0])
        }

        fn verify(&self, _: &str, _: &crate::Tags, _: &[u8], proof: &[u8]) -> bool {
            proof == [self.0]
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test only needs a start time")]
    fn impostor_with_the_address_of_a_member_locks_it_out_only_if_its_proof_is_void() {
        let now = Instant::now();
        let control = |secret| {
            let prover = std::sync::Arc::new(Secret(secret));
            Some(crate::Control { prover, credential: Vec::new(), is_required: true })
        };
        for (secret_of_oak, is_locked_out) in [(1, false), (2, true)] {
            let mut oak = machine("oak", 1, now);
            let mut elm = machine("elm", 2, now);
            let mut double = elm.table.find_by_name("elm").unwrap().row(0);
            double.id = Id::new(double.id.key, double.id.address, 99);
            elm.set_control(control(1), now);
            oak.set_control(control(secret_of_oak), now);
            oak.table.insert(elm.table.find_by_name("elm").unwrap().clone());
            assert!(oak.detect_impostor(&double, now) && oak.proofs.is_impostor(&double.id));
            assert_eq!(oak.proofs.is_impostor(&elm.me()), is_locked_out);
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test only needs a start time")]
    fn ping_goes_to_the_listed_address_until_a_new_one_is_proved() {
        let now = Instant::now();
        let mut oak = machine("oak", 1, now);
        oak.table.requires_proof = true;
        let mut entry = machine("elm", 2, now).table.find_by_name("elm").unwrap().clone();
        let record = entry.record.as_ref().unwrap().record();
        let old = entry.id;
        let new = Id::new(old.key, ([10, 0, 0, 102], 8301).into(), 2);
        for (id, signer) in [(old, old), (new, old), (new, new)] {
            entry.id = id;
            entry.record = Some(StoredRecord::signed(record.clone(), Some(signer)));
            oak.table.insert(entry.clone());
            assert_eq!(oak.members()["elm"].address, signer.address);
            oak.ping(1, "elm", now);
            let Some(Effect::Request { to, .. }) = oak.effects().last() else { panic!("no ping") };
            assert_eq!(to, signer.address);
        }
    }
}
