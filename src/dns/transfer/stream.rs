//! Writes the messages of one zone transfer.

use std::{iter::once, net::IpAddr, sync::Arc, time::Duration};

use hickory_proto::{ProtoError, serialize::binary::BinEncoder};
use tokio::{sync::mpsc, time::timeout};

use super::{
    layout::soa,
    primary::Primary,
    record::ZoneRecord,
    tsig::{Signer, unix_secs},
};
use crate::protocol::{Ede, Opt, Rcode, wire};
use lictor_catalog::{Text, ZoneVersion};
use lictor_io::task::{channel_from_blocking, spawn_blocking, wait};

/// A permitted transfer that has not begun.
pub struct Transfer {
    pub(super) messages: Messages,
    pub(super) client: IpAddr,
    pub(super) domain: Text,
    pub(super) version: Arc<ZoneVersion>,
    /// The version that the secondary DNS server has. `None` if it receives the whole zone.
    pub(super) old: Option<Arc<ZoneVersion>>,
}

/// Encodes and signs the messages of one response.
pub struct Messages {
    /// The header and the question, with which each message begins.
    pub head: Vec<u8>,
    pub opt: Option<Opt>,
    pub signer: Signer,
}

/// Maximum size of a message. Further records begin the next one.
const MESSAGE_BYTES_MAX: usize = 16_000;
/// Maximum number of messages that wait to be sent. The transfer then pauses.
const WAITING_MESSAGES_MAX: usize = 4;
/// Longest time that a transfer waits for the end of another one. It is refused then.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);
const BUSY: Ede = Ede { code: 0, text: "too many zone transfers are running" };

impl Transfer {
    /// Returns the header and the question of the response.
    pub fn head(&self) -> &[u8] {
        &self.messages.head
    }

    /// Waits until the transfer may run, and returns its messages. Dropping them ends it.
    pub async fn start(self, primary: Arc<Primary>) -> mpsc::Receiver<Vec<u8>> {
        let (sender, receiver) = channel_from_blocking(WAITING_MESSAGES_MAX);
        let Ok(Ok(permit)) = timeout(PERMIT_TIMEOUT, primary.permits.clone().acquire_owned()).await else {
            let (mut messages, now_secs) = (self.messages, unix_secs());
            primary.log_refusal(self.client, BUSY.text, now_secs);
            // The channel is empty and open.
            let _always_ok = sender.try_send(messages.error(Rcode::Refused, Some(BUSY), now_secs));
            return receiver;
        };
        drop(spawn_blocking(move || {
            let _permit = permit;
            let (secondary, serial, is_whole) = (self.client, self.version.serial, self.old.is_none());
            match self.write(&primary, &unix_secs, &mut |message| wait(sender.send(message)).is_ok()) {
                Ok(records) if is_whole => {
                    tracing::info!(%secondary, serial, records, "sent the whole DNS zone")
                }
                Ok(records) => tracing::debug!(%secondary, serial, records, "sent changes of the DNS zone"),
                Err(error) => tracing::warn!(%secondary, serial, %error, "a zone transfer failed"),
            }
        }));
        receiver
    }

    /// Passes each message to `send`, and returns the number of records. This may take long.
    pub(super) fn write(
        mut self,
        primary: &Primary,
        clock: &dyn Fn() -> u64,
        send: &mut dyn FnMut(Vec<u8>) -> bool,
    ) -> Result<usize, ProtoError> {
        let own_soa = || once(soa(&self.version, &self.domain));
        let Some(old) = &self.old else {
            let content = primary.content(&self.version, &self.domain);
            return self.messages.write(
                &mut own_soa().chain(content.records()).chain(own_soa()),
                clock,
                send,
            );
        };
        let before = primary.content(old, &self.domain);
        let difference = primary.content(&self.version, &self.domain).since(&before);
        let deleted = once(soa(old, &self.domain)).chain(difference.deleted);
        let added = own_soa().chain(difference.added);
        self.messages.write(&mut own_soa().chain(deleted).chain(added).chain(own_soa()), clock, send)
    }
}

impl Messages {
    /// Returns a response without records.
    pub fn error(&mut self, rcode: Rcode, ede: Option<Ede>, now_secs: u64) -> Vec<u8> {
        let mut message = self.head.clone();
        message[3] |= rcode as u8;
        self.finish(message, ede, now_secs)
    }

    /// Writes the records into as few messages as possible, and returns their number. It fails if `send` does.
    pub fn write(
        &mut self,
        records: &mut dyn Iterator<Item = ZoneRecord>,
        clock: &dyn Fn() -> u64,
        send: &mut dyn FnMut(Vec<u8>) -> bool,
    ) -> Result<usize, ProtoError> {
        let records_end = MESSAGE_BYTES_MAX - self.signer.bytes() - self.opt.map_or(0, |opt| opt.bytes());
        let mut records = records.map(|record| record.to_hickory());
        let (mut next, mut total) = (records.next().transpose()?, 0);
        while next.is_some() {
            let (mut message, mut count) = (self.head.clone(), 0);
            let mut encoder = BinEncoder::with_offset(&mut message, self.head.len() as u32);
            encoder.set_max_size(records_end as u16);
            while let Some(record) = &next {
                match encoder.emit_all(once(record)) {
                    Ok(_) => (next, count) = (records.next().transpose()?, count + 1),
                    Err(ProtoError::NotAllRecordsWritten { .. }) if count > 0 => break,
                    Err(error) => return Err(error),
                }
            }
            wire::put_count(&mut message, 1, count);
            total += usize::from(count);
            if !send(self.finish(message, None, clock())) {
                return Err("the secondary DNS server has stopped receiving".into());
            }
        }
        Ok(total)
    }

    /// Appends an OPT record if the query has one.
    pub fn add_opt(&self, message: &mut Vec<u8>, ede: Option<Ede>) {
        if let Some(opt) = &self.opt {
            wire::put_opt(message, opt, Rcode::NoError, ede);
            wire::put_count(message, 3, 1);
        }
    }

    fn finish(&mut self, mut message: Vec<u8>, ede: Option<Ede>, now_secs: u64) -> Vec<u8> {
        self.add_opt(&mut message, ede);
        self.signer.sign(&mut message, now_secs);
        message
    }
}
