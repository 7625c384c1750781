//! Lets HTTP/2 send small messages together, and with the frames that end them, in one system call.
//!
//! h2 asks once whether a stream has vectored writes. If it has, each message from 256 bytes on is written alone. If not,
//! h2 copies messages of up to 1 KiB into its buffer. It asks again for each write, so large messages are still not copied.

use std::{
    io::{IoSlice, Result},
    pin::Pin,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream that reports its vectored writes only after its first flush.
pub struct JoinedFrames<S> {
    stream: S,
    has_started: bool,
}

impl<S> JoinedFrames<S> {
    pub fn new(stream: S) -> Self {
        JoinedFrames { stream, has_started: false }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for JoinedFrames<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, out)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for JoinedFrames<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.has_started && self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.has_started = true;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use bytes::Bytes;

    use super::*;

    /// Reports the size of each write, and never has anything to read.
    struct Writes(mpsc::Sender<usize>);

    impl AsyncRead for Writes {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<Result<()>> {
            Poll::Pending
        }
    }

    impl AsyncWrite for Writes {
        fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
            self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
        }

        fn poll_write_vectored(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            all: &[IoSlice<'_>],
        ) -> Poll<Result<usize>> {
            let size = all.iter().map(|slice| slice.len()).sum();
            self.0.send(size).unwrap();
            Poll::Ready(Ok(size))
        }

        fn is_write_vectored(&self) -> bool {
            true
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn three_small_messages_or_a_large_one_need_one_write() {
        let (sender, writes) = mpsc::channel();
        let (mut http, mut connection) =
            h2::client::handshake(JoinedFrames::new(Writes(sender))).await.unwrap();
        let mut count_writes = |sizes: &[usize]| {
            let send = |size: &usize| {
                let request = hyper::Request::post("http://lictor/").body(()).unwrap();
                let (response, mut stream) = http.send_request(request, false).unwrap();
                stream.send_data(Bytes::from(vec![0; *size]), true).unwrap();
                response
            };
            let _open: Vec<_> = sizes.iter().map(send).collect();
            assert!(futures_util::FutureExt::now_or_never(&mut connection).is_none());
            writes.try_iter().filter(|size| *size > 300).count()
        };
        assert_eq!((count_writes(&[500, 500, 500]), count_writes(&[10_000])), (1, 1));
    }
}
