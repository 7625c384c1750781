//! Encodes gRPC messages as MessagePack with field names. Tonic gets only bytes, so that its code is compiled once and
//! not for each type of message.

use bytes::{Buf, BufMut, Bytes};
use serde::{Serialize, de::DeserializeOwned};
use tonic::{
    Status,
    codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use lictor_catalog::msgpack;

/// A codec for messages that are encoded already.
pub struct Encoded;

/// Maximum size of a message. `Rows::parts` splits larger responses.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// Initial size of the write buffer.
const BUFFER_BYTES: usize = 1024;
/// The write buffer is sent when it has this size.
const BUFFERED_BYTES: usize = 64 << 10;

pub fn encode(message: &impl Serialize) -> Result<Bytes, Status> {
    msgpack::encode(message).map(Bytes::from).map_err(Status::data_loss)
}

pub fn decode<T: DeserializeOwned>(message: &[u8]) -> Result<T, Status> {
    msgpack::decode(message).map_err(Status::data_loss)
}

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Encoded;
    type Decoder = Encoded;

    fn encoder(&mut self) -> Encoded {
        Encoded
    }

    fn decoder(&mut self) -> Encoded {
        Encoded
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, BUFFERED_BYTES)
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, BUFFERED_BYTES)
    }
}
