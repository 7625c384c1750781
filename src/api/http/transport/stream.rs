//! TCP and Unix sockets of the HTTP API. A connection is closed if its client stops reading the response.

use std::{
    fs,
    io::{self, ErrorKind},
    net::IpAddr,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use socket2::{Domain, SockAddr, Socket, Type};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{UnixListener, UnixStream},
    time::{self, Instant, Sleep},
};

use crate::http::settings::UnixSocket;
use lictor_io::net::{self, Accept, ReadWrite};

const BACKLOG: i32 = 1024;
/// TCP keep-alive interval. It detects clients that lost their network, which would otherwise hold a connection
/// forever.
const KEEPALIVE: Duration = Duration::from_secs(30);
/// Maximum size of a response whose parts are copied into one buffer, because `send` costs less than `writev`. Larger
/// ones are written from their parts.
const JOINED_BYTES_MAX: usize = 4096;

/// A bound socket that does not accept connections yet.
pub enum Bound {
    Tcp(net::BoundListener),
    Unix(std::os::unix::net::UnixListener, SocketFile),
}

/// The path of a Unix socket. The file is removed when this value is dropped.
pub struct SocketFile(PathBuf);

impl Bound {
    /// Binds a Unix socket and replaces a stale one. Clients can connect only after owner and mode are set.
    #[expect(clippy::disallowed_methods, reason = "Unix sockets are not simulated")]
    pub fn unix(wanted: &UnixSocket) -> io::Result<Bound> {
        remove_stale_socket(&wanted.path)?;
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(&wanted.path)?)?;
        let file = SocketFile(wanted.path.clone());
        std::os::unix::fs::chown(&wanted.path, wanted.user, wanted.group)?;
        if let Some(mode) = wanted.mode {
            fs::set_permissions(&wanted.path, fs::Permissions::from_mode(mode))?;
        }
        socket.listen(BACKLOG)?;
        Ok(Bound::Unix(socket.into(), file))
    }
}

/// Removes the file of a Unix socket on which no process listens. Other files are not removed.
fn remove_stale_socket(path: &Path) -> io::Result<()> {
    let found = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    if !found.file_type().is_socket() {
        return Err(io::Error::new(ErrorKind::AlreadyExists, "a file that is not a socket exists there"));
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Ok(_) => Err(io::Error::new(ErrorKind::AddrInUse, "another process listens there")),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) => Err(error),
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _gone_already = fs::remove_file(&self.0);
    }
}

/// A socket that accepts connections.
pub enum Listener {
    Tcp(net::Listener),
    Unix(UnixListener, #[expect(dead_code, reason = "removes the file when dropped")] SocketFile),
}

impl Listener {
    pub fn new(bound: Bound) -> io::Result<Listener> {
        Ok(match bound {
            Bound::Tcp(listener) => {
                listener.set_keepalive(KEEPALIVE)?;
                Listener::Tcp(listener.start()?)
            }
            Bound::Unix(listener, file) => {
                listener.set_nonblocking(true)?;
                Listener::Unix(UnixListener::from_std(listener)?, file)
            }
        })
    }
}

impl Accept for Listener {
    /// A connection and the address of its client. The address is `None` for a Unix socket.
    type Connection = (Stream, Option<IpAddr>);

    async fn accept(&self) -> io::Result<Self::Connection> {
        match self {
            Listener::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                // Responses are written as a whole, so collecting small packets would only delay them.
                let _ = stream.set_nodelay();
                Ok((Stream::Tcp(stream), Some(from.ip().to_canonical())))
            }
            Listener::Unix(listener, _) => Ok((Stream::Unix(listener.accept().await?.0), None)),
        }
    }
}

pub enum Stream {
    Tcp(net::Stream),
    Unix(UnixStream),
}

impl Stream {
    fn io(&mut self) -> Pin<&mut dyn ReadWrite> {
        match self {
            Stream::Tcp(stream) => Pin::new(stream),
            Stream::Unix(stream) => Pin::new(stream),
        }
    }
}

/// A connection that fails if the client does not read for `send_wait`.
pub struct TimedStream {
    stream: Stream,
    send_wait: Duration,
    /// The deadline of the write that is currently blocked.
    blocked: Option<Pin<Box<Sleep>>>,
}

impl TimedStream {
    pub fn new(stream: Stream, send_wait: Duration) -> TimedStream {
        TimedStream { stream, send_wait, blocked: None }
    }

    fn check_timeout<T>(&mut self, cx: &mut Context<'_>, sent: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if sent.is_ready() {
            self.blocked = None;
            return sent;
        }
        let deadline = Instant::now() + self.send_wait;
        let blocked = self.blocked.get_or_insert_with(|| Box::pin(time::sleep_until(deadline)));
        ready!(blocked.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncRead for TimedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream.io().poll_read(cx, buffer)
    }
}

impl AsyncWrite for TimedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let sent = self.stream.io().poll_write(cx, bytes);
        self.check_timeout(cx, sent)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let sent = match join(slices, &mut [0; JOINED_BYTES_MAX]) {
            Some(joined) => self.stream.io().poll_write(cx, joined),
            None => self.stream.io().poll_write_vectored(cx, slices),
        };
        self.check_timeout(cx, sent)
    }

    fn is_write_vectored(&self) -> bool {
        true // both kinds are
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.io().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.io().poll_shutdown(cx)
    }
}

/// Copies slices into a buffer. Returns `None` if they do not fit.
fn join<'a>(slices: &[io::IoSlice<'_>], buffer: &'a mut [u8]) -> Option<&'a [u8]> {
    let mut length = 0;
    for slice in slices {
        buffer.get_mut(length..length + slice.len())?.copy_from_slice(slice);
        length += slice.len();
    }
    Some(&buffer[..length])
}

#[cfg(test)]
mod tests {
    use socket2::SockRef;

    use super::*;

    #[tokio::test]
    async fn accepted_connections_use_keepalive() {
        let bound = net::bind(([127, 0, 0, 1], 0).into(), false).unwrap();
        let same = tokio::net::TcpListener::from_std(bound.try_clone().unwrap()).unwrap();
        let _listener = Listener::new(Bound::Tcp(bound.into())).unwrap();
        let _client = net::Stream::connect(same.local_addr().unwrap()).await.unwrap();
        assert!(SockRef::from(&same.accept().await.unwrap().0).keepalive().unwrap());
    }
}
