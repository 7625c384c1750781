//! DNS messages and records: their data types, parser and encoders.

pub(crate) mod message;
pub(crate) mod padding;
pub(crate) mod raw_record;
pub(crate) mod record;
pub(crate) mod record_writer;
pub(crate) mod response_writer;
pub(crate) mod txt;
pub(crate) mod wire;

pub use message::{
    AA, AD, CD, Ede, HEAD_BYTES, HEADER_BYTES, NAME_BYTES_MAX, Opt, PLAIN_UDP_BYTES, POINTER_END, Parsed, QR,
    QUESTION_AT, Query, RA, RD, Rcode, TC,
};
pub use padding::RESPONSE_BLOCK_BYTES;
pub use raw_record::RawRecord;
pub use record::{Answer, Data, HOSTS_MAX, HostRecords, Item, Owner, Record, UnresolvedHost};
pub use record_writer::PRIORITY;
pub use response_writer::ResponseWriter;
