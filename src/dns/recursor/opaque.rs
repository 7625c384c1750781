//! Hides the content of responses from hickory's multiplexer, which needs only their IDs.
//!
//! The multiplexer drops a response that hickory cannot decode, such as one with an empty record of an unknown type
//! (RFC 3597). The recursor would then seem to be down. So each response is wrapped as the data of one record.

use std::{
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::{Stream, StreamExt};
use hickory_net::{NetError, xfer::DnsClientStream};
use hickory_proto::op::{DnsResponse, SerialMessage};

/// A stream of wrapped responses.
pub struct OpaqueResponses<S>(pub S);

/// What a wrapper has between its ID and the length of the response: the rest of a header with one answer, and the
/// start of a record for the root, with a type for private use.
const WRAPPER: &[u8] = b"\x80\0\0\0\0\x01\0\0\0\0\0\xff\0\0\x01\0\0\0\0";

/// Returns the response in a wrapper.
pub fn unwrap_response(wrapper: DnsResponse) -> Vec<u8> {
    wrapper.as_buffer().get(2 + WRAPPER.len() + 2..).unwrap_or_default().into()
}

fn wrap_response(message: SerialMessage) -> SerialMessage {
    let (response, addr) = message.into_parts();
    // A message on a connection has at most 65,535 bytes.
    let (id, length) = (response.get(..2).unwrap_or_default(), (response.len() as u16).to_be_bytes());
    SerialMessage::new([id, WRAPPER, &length[..], &response[..]].concat(), addr)
}

impl<S: DnsClientStream> Stream for OpaqueResponses<S> {
    type Item = Result<SerialMessage, NetError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context).map_ok(wrap_response)
    }
}

impl<S: DnsClientStream> DnsClientStream for OpaqueResponses<S> {
    type Time = S::Time;

    fn name_server_addr(&self) -> SocketAddr {
        self.0.name_server_addr()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_response_reaches_the_query_with_its_id() {
        for length in [2, 12, 65_535] {
            let response = vec![7; length];
            let wrapped = wrap_response(SerialMessage::new(response.clone(), ([127, 0, 0, 1], 853).into()));
            let wrapper = DnsResponse::from_buffer(wrapped.into_parts().0).unwrap();
            assert_eq!(wrapper.metadata.id, 0x707);
            assert_eq!(unwrap_response(wrapper), response);
        }
    }
}
