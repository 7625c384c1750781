//! Handles the requests of a [`Pool`](crate::Pool) handle.

use tokio::sync::oneshot;

use super::{
    Driver, TaskResult,
    keys::{self, Recipient, Step},
    now,
};
use crate::{Operation, Report, Status, driver::interface::Request};
use lictor_io::{atomic_file, mutex::lock};

impl Driver {
    pub(super) fn request(&mut self, request: Request) {
        let at = now();
        match request {
            Request::Join { addresses, reply } => {
                for (id, address) in self.joining.start(addresses, reply) {
                    self.machine.join(id, address, at);
                }
            }
            Request::Ping { name, reply } => {
                self.last_ping += 1;
                self.pings.insert(self.last_ping, reply);
                self.machine.ping(self.last_ping, &name, at);
            }
            Request::SetControl(control) => self.machine.set_control(control, at),
            Request::SetReturnedHosts(is_returned) => self.machine.set_returned_hosts(is_returned),
            Request::RequiresProofs(reply) => {
                let _caller_gone = reply.send(self.machine.requires_proofs());
            }
            Request::Leave => self.machine.leave(at),
            Request::ForceLeave { name, prune, reply } => {
                let _caller_gone = reply.send(self.machine.force_leave(&name, prune, at));
            }
            Request::Fire { name, payload, reply } => {
                let _caller_gone = reply.send(self.machine.fire(name, payload, at));
            }
            Request::SetTags { tags, reply } => {
                let _caller_gone = reply.send(self.machine.set_tags(tags, at));
            }
            Request::SetTag { name, value, reply } => {
                let _caller_gone = reply.send(self.machine.set_tag(name, value, at));
            }
            Request::SetDatacenterId { id, reply } => {
                let _caller_gone = reply.send(self.machine.set_datacenter_id(id, at));
            }
            Request::Coordinates { reply } => {
                let _caller_gone = reply.send(self.machine.all_coordinates());
            }
            Request::TestKey { to, key, reply } => drop(reply.send(self.key_test(to, key))),
            Request::Keyring { operation, local_only, reply } => {
                self.change_keyring(operation, local_only, reply);
            }
        }
    }

    /// Runs a keyring operation on this member or on all members.
    fn change_keyring(&mut self, operation: Operation, local_only: bool, reply: oneshot::Sender<Report>) {
        let keyring = self.keyring();
        if local_only {
            let steps = self.keys.enqueue(operation, Recipient::Caller(reply), &keyring, &self.name);
            self.run_steps(steps);
        } else {
            let with_status = |matches: fn(Status) -> bool| {
                let members = self.machine.members().values().filter(move |member| matches(member.status));
                members.map(|member| member.name.clone())
            };
            let failed = with_status(|status| status == Status::Failed).collect();
            let report = Report::new(with_status(Status::is_present).collect(), failed);
            if let Some((id, payload)) = self.keys.start_query(operation, report, reply, &self.name)
                && let Err(error) = self.machine.query(id, keys::QUERY.into(), payload, now())
            {
                tracing::error!(%error, "cannot send the keyring operation to the members");
                self.keys.finish_query(id);
            }
        }
    }

    pub(super) fn run_steps(&mut self, steps: Vec<Step>) {
        for step in steps {
            match step {
                Step::Write(path, json) => {
                    self.start_blocking(move || {
                        TaskResult::KeyringWritten(atomic_file::write(&path, json.as_bytes()))
                    });
                }
                Step::Use(keyring) => {
                    tracing::info!(keys = keyring.keys().len(), "changed the gossip keyring");
                    self.encrypted.send_replace(!keyring.is_empty());
                    lock(&self.seal).set_keyring(keyring);
                }
                Step::Respond(query, payload) => self.machine.respond(&query, payload, now()),
            }
        }
    }
}
