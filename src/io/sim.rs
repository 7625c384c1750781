//! The interface of a simulated world. While a thread has one, its sockets, clocks, disks and blocking work are simulated.
//!
//! Only tests have this module. A thread without a world uses the system, so the feature changes nothing for real agents.

use std::{
    cell::Cell,
    fs::File,
    io,
    net::{IpAddr, SocketAddr},
    ops::Range,
    path::Path,
    task::{Context, Poll},
    time::{Duration, SystemTime},
};

use futures_util::future::{BoxFuture, LocalBoxFuture};
use tokio::sync::mpsc;

use crate::host::{Output, Signal};

/// The world around several simulated processes. Each call is for the process that is running at that moment.
pub trait World: Sync {
    fn wall_clock(&self) -> SystemTime;

    /// Returns the address of the host, unless it has none now.
    fn address(&self) -> Option<IpAddr>;
    fn connect(&self, from: IpAddr, to: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Stream>>>;
    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listener>>;
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn Datagram>>;
    /// Returns the addresses of the TCP listeners on the host.
    fn listeners(&self) -> Vec<SocketAddr>;

    /// Is pending while the process is frozen.
    fn poll_running(&self, cx: &mut Context) -> Poll<()>;
    /// Returns how long the next piece of blocking work takes.
    fn blocking_time(&self) -> Duration;
    /// Wraps work that may wait in [`sync`](Self::sync). The other tasks of its process continue meanwhile.
    fn allow_blocking(&self, work: BoxFuture<'static, ()>) -> BoxFuture<'static, ()>;
    /// Is called while work that waits in a sync holds a mutex which the caller needs.
    fn wait_for_lock(&self);
    /// Runs the main future of a command, and lets the other processes run meanwhile.
    fn block_on(&self, future: LocalBoxFuture<()>);

    /// Is called before these bytes of a file change. An error makes the write fail.
    fn before_write(&self, file: &File, bytes: Range<u64>) -> io::Result<()>;
    /// Makes a file durable.
    fn sync(&self, file: &File) -> io::Result<()>;
    fn free_bytes(&self, folder: &Path) -> Option<u64>;

    fn boot_id(&self) -> String;
    fn signals(&self) -> mpsc::Receiver<Signal>;
    fn variable(&self, name: &str) -> Option<String>;
    fn write(&self, to: Output, bytes: &[u8]);
    fn read_line(&self) -> String;
}

/// One end of a TCP connection.
pub trait Stream: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Sync + Unpin {
    fn peer_addr(&self) -> io::Result<SocketAddr>;
    fn poll_peek(&self, cx: &mut Context, buffer: &mut tokio::io::ReadBuf) -> Poll<io::Result<usize>>;
    /// Returns whether the end of the data has arrived, even if some of it is unread.
    fn has_peer_closed(&self) -> bool;
    /// Limits the size of the segments that both ends send.
    fn set_segment_limit(&self, bytes: u32);
    /// Makes the connection fail if sent data is not acknowledged for this time.
    fn set_stall_limit(&self, limit: Duration);
    /// Makes the connection check whether the other host is alive, after this time without data.
    fn set_probe_time(&self, idle: Duration);
}

/// A TCP listener.
pub trait Listener: Send + Sync {
    fn local_addr(&self) -> io::Result<SocketAddr>;
    fn poll_accept(&self, cx: &mut Context) -> Poll<io::Result<(Box<dyn Stream>, SocketAddr)>>;
}

/// A UDP socket. The methods work like those of tokio's socket.
pub trait Datagram: Send + Sync {
    fn connect(&self, to: SocketAddr);
    fn peer_addr(&self) -> io::Result<SocketAddr>;
    fn try_send_to(&self, packet: &[u8], to: SocketAddr) -> io::Result<usize>;
    fn try_recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)>;
    fn poll_recv_ready(&self, cx: &mut Context) -> Poll<io::Result<()>>;
}

thread_local! {
    static WORLD: Cell<Option<&'static dyn World>> = const { Cell::new(None) };
}

/// Puts the calling thread into a world for good.
pub fn enter(world: &'static dyn World) {
    WORLD.set(Some(world));
}

pub(crate) fn world() -> Option<&'static dyn World> {
    WORLD.get()
}
