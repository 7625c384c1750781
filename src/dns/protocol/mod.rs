//! DNS messages and records: their data types, parser and encoders.

pub(crate) mod message;
pub(crate) mod padding;
pub(crate) mod raw_record;
pub(crate) mod record;
pub(crate) mod record_writer;
pub(crate) mod response_writer;
pub(crate) mod txt;
pub(crate) mod wire;
