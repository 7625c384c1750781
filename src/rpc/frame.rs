//! Frames of connections that do not use HTTP/2, because it costs more CPU time. A frame has one byte for the kind,
//! four for the length, and the content.

use std::{io, time::Duration};

use bytes::{Buf, Bytes, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, sink},
    time::timeout,
};

pub struct Frame {
    pub kind: u8,
    pub content: Bytes,
}

/// The first bytes of a connection. They name the protocol, and the last one is its version. The first one differs from
/// that of HTTP/2 and TLS.
pub type Opening = [u8; 5];

/// Kinds of frames. A request is followed by one of the two kinds of responses.
pub const REQUEST: u8 = 0;
pub const RESPONSE: u8 = 1;
/// A response whose content is an error text.
pub const ERROR: u8 = 2;
/// The server accepts no request on this connection. The content says why.
pub const DENIED: u8 = 3;
/// The token of the request is unknown or lacks a right. The content is an error text.
pub const FORBIDDEN: u8 = 4;

/// Maximum length of the content. Larger frames are neither sent nor received.
pub const CONTENT_BYTES_MAX: usize = 64 << 20;
/// Length of the kind and of the content's length.
const HEADER_BYTES: usize = 5;
/// Initial size of the read buffer. Most frames fit, so that they need a single system call.
const BUFFER_BYTES: usize = 4 << 10;
/// Maximum length of a frame that [`peek_small`] reads completely.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// The smallest amount by which the read buffer grows.
const GROWTH_BYTES: usize = 64 << 10;
/// How long the sender of a frame may pause before it has sent all of it.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Reads the first bytes of a connection. If they are not the expected ones, the other agent receives an error.
pub async fn read_opening(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    expected: Opening,
) -> io::Result<()> {
    let mut opening = Opening::default();
    stream.read_exact(&mut opening).await?;
    if opening == expected {
        return Ok(());
    }
    let text = "this server does not support this kind of connection; use the same version of lictor";
    write(stream, ERROR, text.into()).await?;
    // The other agent might not receive the error if the connection were closed before its request is read.
    copy(stream, &mut sink()).await?;
    Err(invalid("unknown kind of connection".into()))
}

/// Sends a frame.
pub async fn write(stream: &mut (impl AsyncWrite + Unpin), kind: u8, content: Bytes) -> io::Result<()> {
    let length = u32::try_from(content.len()).map_err(io::Error::other)?.to_be_bytes();
    let header = [kind, length[0], length[1], length[2], length[3]];
    stream.write_all_buf(&mut Buf::chain(header.as_slice(), content)).await?;
    // TLS may have encrypted data that is not sent yet.
    stream.flush().await
}

/// Waits for a frame and leaves it in the buffer. Returns its content if it is small, and `None` if it is large or the
/// connection was closed instead. Of a large frame only the beginning is read.
pub async fn peek_small<'a>(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &'a mut BytesMut,
) -> io::Result<Option<&'a [u8]>> {
    if !read_header(stream, buffer).await? {
        return Ok(None);
    }
    let end = HEADER_BYTES.saturating_add((&buffer[1..]).get_u32() as usize);
    if end > SMALL_BYTES_MAX {
        return Ok(None);
    }
    buffer.reserve(end.saturating_sub(buffer.len()));
    while buffer.len() < end {
        read_more(stream, buffer).await?;
    }
    Ok(Some(&buffer[HEADER_BYTES..end]))
}

/// Waits for a frame and returns it, or `None` if the connection was closed instead. The peer must not send anything
/// after the frame until it has received a frame itself.
pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Frame>> {
    read_rest(stream, BytesMut::new()).await
}

/// Continues to [`read`] a frame whose beginning is in the buffer.
pub async fn read_rest(
    stream: &mut (impl AsyncRead + Unpin),
    mut buffer: BytesMut,
) -> io::Result<Option<Frame>> {
    let frame = read_next(stream, &mut buffer).await?;
    if !buffer.is_empty() {
        return Err(invalid("there is data after the end of a frame".into()));
    }
    Ok(frame)
}

/// Waits for the next of several frames and returns it, or `None` if the connection was closed instead. Bytes of later
/// frames stay in the buffer.
pub async fn read_next(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> io::Result<Option<Frame>> {
    if !read_header(stream, buffer).await? {
        return Ok(None);
    }
    let (kind, length) = (buffer.get_u8(), buffer.get_u32() as usize);
    if length > CONTENT_BYTES_MAX {
        return Err(invalid(format!("a frame has {length} bytes; at most {CONTENT_BYTES_MAX} are allowed")));
    }
    while buffer.len() < length {
        if buffer.len() == buffer.capacity() {
            // The buffer grows with the received data, because the length may be false.
            buffer.reserve((length - buffer.len()).min(buffer.len().max(GROWTH_BYTES)));
        }
        read_more(stream, buffer).await?;
    }
    Ok(Some(Frame { kind, content: buffer.split_to(length).freeze() }))
}

/// Waits until the buffer has the header of a frame. Returns `false` if the connection was closed instead.
pub async fn read_header(stream: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut) -> io::Result<bool> {
    if buffer.is_empty() {
        buffer.reserve(BUFFER_BYTES);
        if stream.read_buf(buffer).await? == 0 {
            return Ok(false);
        }
    }
    while buffer.len() < HEADER_BYTES {
        read_more(stream, buffer).await?;
    }
    Ok(true)
}

async fn read_more(stream: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut) -> io::Result<()> {
    match timeout(PAUSE_MAX, stream.read_buf(buffer)).await?? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
