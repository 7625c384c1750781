//! Copies data in both directions between a plain connection and one with TLS.
//!
//! rustls would read a socket in pieces of 4 KiB. Here, each system call moves much more, through buffers that belong to
//! the thread. So an idle connection has no buffer. A direction reads only when it has written everything.

use std::{
    cell::RefCell,
    future::poll_fn,
    io::{self, BufRead, IoSlice, Write},
    os::fd::AsFd,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::future::BoxFuture;
use rustls::Connection;
use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::timeout,
};

/// A connection over TCP or a Unix socket.
pub type Stream = Box<dyn Connected>;

pub trait Connected: AsyncRead + AsyncWrite + AsFd + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + AsFd + Send + Unpin> Connected for T {}

/// A connection whose handshake has ended.
pub struct Secured {
    pub stream: Stream,
    pub tls: Connection,
}

/// Maximum size of one read.
const READ_BYTES: usize = 128 << 10;
/// Time without data after which a connection is reset, once one of its directions has ended.
const HALF_CLOSED_LIMIT: Duration = Duration::from_secs(3600);
/// Time without data after which a connection is reset, once one of its sides no longer accepts data.
const BROKEN_LIMIT: Duration = Duration::from_secs(30);

thread_local! {
    /// Buffers for what was read, and for what was decrypted.
    static BUFFERS: RefCell<(Vec<u8>, Vec<u8>)> = RefCell::new((vec![0; READ_BYTES], Vec::new()));
}

struct Relay {
    plain: Stream,
    secure: Stream,
    tls: Connection,
    /// The direction from the plain connection to the one with TLS.
    sending: Direction,
    receiving: Direction,
    /// Decrypted data that the plain connection has not accepted yet, and how much of it is written.
    unwritten: (Vec<u8>, usize),
    /// Whether data was moved since this was last reset.
    is_active: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    Open,
    /// The source has ended, and the rest of its data is being written.
    Ending,
    Ended,
    /// The destination accepts no more data. What it has sent before is still delivered.
    Broken,
}

/// Copies data until both directions have ended. The end of one direction is passed on, and the other one continues. If
/// this fails or is cancelled, both connections are reset.
///
/// # Errors
/// If the peer violates TLS, or sends an alert. Connections are often reset, so that is no error.
pub fn relay(plain: Stream, secured: Secured) -> BoxFuture<'static, io::Result<()>> {
    // The box keeps this code in this crate, which is optimized.
    Box::pin(copy(plain, secured))
}

/// Sets whether closing a TCP connection resets it, so that the other side does not take a failure for the end of the data.
pub fn reset_on_close(stream: &Stream, resets: bool) {
    // This fails only if the connection has already ended.
    let _ignored = SockRef::from(stream).set_linger(resets.then_some(Duration::ZERO));
}

async fn copy(plain: Stream, Secured { stream, mut tls }: Secured) -> io::Result<()> {
    tls.set_buffer_limit(None);
    let (sending, receiving, unwritten) = (Direction::Open, Direction::Open, Default::default());
    let mut relay = Relay { plain, secure: stream, tls, sending, receiving, unwritten, is_active: false };
    match relay.run().await {
        Ok(()) => [&relay.plain, &relay.secure].into_iter().for_each(|stream| reset_on_close(stream, false)),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(error),
        Err(error) => tracing::debug!(%error, "A connection was reset"),
    }
    Ok(())
}

impl Relay {
    async fn run(&mut self) -> io::Result<()> {
        // The handshake may have read data.
        if take_plaintext(&mut self.tls, &mut self.unwritten.0)? {
            self.receiving = Direction::Ending;
        }
        loop {
            let directions = [self.sending, self.receiving];
            if directions.iter().all(|direction| direction.is_over()) {
                return Ok(());
            }
            self.is_active = false;
            let limit =
                if directions.contains(&Direction::Broken) { BROKEN_LIMIT } else { HALF_CLOSED_LIMIT };
            match timeout(limit, poll_fn(|context| self.poll_until_an_end(context))).await {
                Ok(result) => result?,
                Err(_) if self.is_active || !directions.iter().any(|direction| direction.is_over()) => {}
                Err(elapsed) => return Err(elapsed.into()),
            }
        }
    }

    /// Copies data until a direction ends. The directions take turns, so that a busy one does not delay the other.
    fn poll_until_an_end(&mut self, context: &mut Context) -> Poll<io::Result<()>> {
        let over = |relay: &Relay| (relay.sending.is_over(), relay.receiving.is_over());
        let before = over(self);
        while over(self) == before {
            if self.poll_receive(context)?.is_pending() & self.poll_send(context)?.is_pending() {
                return Poll::Pending;
            }
            self.is_active = true;
        }
        Poll::Ready(Ok(()))
    }

    /// Takes one step from the plain connection to the one with TLS.
    fn poll_send(&mut self, context: &mut Context) -> Poll<io::Result<()>> {
        match self.sending {
            Direction::Ended | Direction::Broken => return Poll::Pending,
            _ if self.tls.wants_write() => match self.tls.write_tls(&mut Writer(&mut self.secure, context)) {
                Ok(1..) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
                Ok(0) | Err(_) => self.sending = Direction::Broken,
            },
            Direction::Ending => self.sending = ready!(poll_shutdown(&mut self.secure, context)),
            Direction::Open => ready!(BUFFERS.with_borrow_mut(|(buffer, _)| {
                let data = ready!(poll_read(&mut self.plain, context, buffer))?;
                if data.is_empty() {
                    self.tls.send_close_notify();
                    self.sending = Direction::Ending;
                    return Poll::Ready(Ok(()));
                }
                Poll::Ready(self.tls.writer().write_all(data))
            }))?,
        }
        Poll::Ready(Ok(()))
    }

    /// Takes one step from the connection with TLS to the plain one.
    fn poll_receive(&mut self, context: &mut Context) -> Poll<io::Result<()>> {
        let (unwritten, written) = &mut self.unwritten;
        match self.receiving {
            Direction::Ended | Direction::Broken => return Poll::Pending,
            _ if !unwritten.is_empty() => {
                match ready!(Pin::new(&mut self.plain).poll_write(context, &unwritten[*written..])) {
                    Ok(bytes @ 1..) => *written += bytes,
                    Ok(0) | Err(_) => self.receiving = Direction::Broken,
                }
                if *written == unwritten.len() {
                    self.unwritten = Default::default();
                }
            }
            Direction::Ending => self.receiving = ready!(poll_shutdown(&mut self.plain, context)),
            Direction::Open => {
                return BUFFERS
                    .with_borrow_mut(|(buffer, plaintext)| self.poll_decrypt(context, buffer, plaintext));
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Reads and decrypts data, and writes as much of it as the plain connection accepts now.
    fn poll_decrypt(
        &mut self,
        context: &mut Context,
        buffer: &mut [u8],
        plaintext: &mut Vec<u8>,
    ) -> Poll<io::Result<()>> {
        let mut data = ready!(poll_read(&mut self.secure, context, buffer))?;
        // Many programs close a connection without telling TLS. A reset looks the same if a write has reported it.
        let mut has_ended = data.is_empty();
        if has_ended && self.sending == Direction::Broken {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        plaintext.clear();
        while !data.is_empty() && !has_ended {
            self.tls.read_tls(&mut data)?;
            has_ended = take_plaintext(&mut self.tls, plaintext)?;
        }
        if has_ended {
            self.receiving = Direction::Ending;
        }
        if !plaintext.is_empty() {
            // The next step gets an error again.
            let written = match Pin::new(&mut self.plain).poll_write(context, plaintext) {
                Poll::Ready(Ok(bytes)) => bytes,
                Poll::Ready(Err(_)) | Poll::Pending => 0,
            };
            self.unwritten = (plaintext[written..].to_vec(), 0);
        }
        Poll::Ready(Ok(()))
    }
}

impl Direction {
    fn is_over(self) -> bool {
        matches!(self, Direction::Ended | Direction::Broken)
    }
}

/// Lets rustls write to a connection without waiting.
struct Writer<'a, 'b>(&'a mut Stream, &'a mut Context<'b>);

impl Write for Writer<'_, '_> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(data)])
    }

    fn write_vectored(&mut self, records: &[IoSlice]) -> io::Result<usize> {
        match Pin::new(&mut *self.0).poll_write_vectored(self.1, records) {
            Poll::Ready(result) => result,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Decrypts the complete records, and appends their data. Returns whether the peer has announced the end of its data.
fn take_plaintext(tls: &mut Connection, plaintext: &mut Vec<u8>) -> io::Result<bool> {
    let state =
        tls.process_new_packets().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    let (end, mut reader) = (plaintext.len() + state.plaintext_bytes_to_read(), tls.reader());
    while plaintext.len() < end {
        let record = reader.fill_buf()?;
        plaintext.extend_from_slice(record);
        let bytes = record.len();
        reader.consume(bytes);
    }
    Ok(state.peer_has_closed())
}

/// Returns the data that was read. It is empty at the end of the stream.
fn poll_read<'a>(
    stream: &mut Stream,
    context: &mut Context,
    buffer: &'a mut [u8],
) -> Poll<io::Result<&'a [u8]>> {
    let mut read = ReadBuf::new(&mut *buffer);
    ready!(Pin::new(stream).poll_read(context, &mut read))?;
    let bytes = read.filled().len();
    Poll::Ready(Ok(&buffer[..bytes]))
}

fn poll_shutdown(stream: &mut Stream, context: &mut Context) -> Poll<Direction> {
    Pin::new(stream)
        .poll_shutdown(context)
        .map(|result| result.map_or(Direction::Broken, |()| Direction::Ended))
}
