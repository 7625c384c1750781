//! Encodes gRPC messages as MessagePack with field names.

use std::marker::PhantomData;

use bytes::{Buf, BufMut};
use serde::{Serialize, de::DeserializeOwned};
use tonic::{
    Status,
    codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

use crate::msgpack;

/// A codec that sends messages of type `E` and receives messages of type `D`.
pub struct MessagePack<E, D>(PhantomData<fn(E) -> D>);

/// Initial size of the write buffer.
const BUFFER_BYTES: usize = 1024;
/// The write buffer is sent when it has this size.
const BUFFERED_BYTES: usize = 64 << 10;

impl<E, D> Default for MessagePack<E, D> {
    fn default() -> Self {
        MessagePack(PhantomData)
    }
}

impl<E, D> Codec for MessagePack<E, D>
where
    E: Serialize + Send + 'static,
    D: DeserializeOwned + Send + 'static,
{
    type Encode = E;
    type Decode = D;
    type Encoder = MessagePack<E, D>;
    type Decoder = MessagePack<E, D>;

    fn encoder(&mut self) -> Self::Encoder {
        MessagePack::default()
    }

    fn decoder(&mut self) -> Self::Decoder {
        MessagePack::default()
    }
}

impl<E: Serialize, D> Encoder for MessagePack<E, D> {
    type Item = E;
    type Error = Status;

    fn encode(&mut self, item: E, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&msgpack::encode(&item).map_err(Status::data_loss)?);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, BUFFERED_BYTES)
    }
}

impl<E, D: DeserializeOwned> Decoder for MessagePack<E, D> {
    type Item = D;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<D>, Status> {
        let item = msgpack::decode(bytes.chunk());
        bytes.advance(bytes.remaining());
        item.map(Some).map_err(Status::data_loss)
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, BUFFERED_BYTES)
    }
}
