//! Records the first thing that a connection receives. That tells why a server refuses the client, but hyper often
//! reports no more than a closed connection or an invalid frame.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(super) enum FirstRead {
    TlsAlert,
    Http1,
    OtherData,
    Closed,
    Failed(io::Error),
}

pub(super) struct ObservedSocket<S> {
    pub socket: S,
    pub first_read: Arc<OnceLock<FirstRead>>,
}

impl<S> ObservedSocket<S> {
    /// A server that refuses a certificate sends an alert and resets the connection. A failed write must not end the
    /// connection before that alert is read. The read then fails too, and only a health check has been sent so far.
    fn defer_reset<T>(&self, result: io::Result<T>, success: impl FnOnce() -> T) -> Poll<io::Result<T>> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset};
        Poll::Ready(match result {
            Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset) && self.first_read.get().is_none() => {
                Ok(success())
            }
            result => result,
        })
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ObservedSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut result = ready!(Pin::new(&mut self.socket).poll_read(context, buffer));
        self.first_read.get_or_init(|| match (&mut result, buffer.filled()) {
            (Err(error), _) => {
                let copy = io::Error::new(error.kind(), error.to_string());
                FirstRead::Failed(std::mem::replace(error, copy))
            }
            (_, []) => FirstRead::Closed,
            (_, [0x15, 0x03, ..]) => FirstRead::TlsAlert,
            (_, bytes) if bytes.starts_with(b"HTTP/1") => FirstRead::Http1,
            _ => FirstRead::OtherData,
        });
        Poll::Ready(result)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ObservedSocket<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.socket).poll_write(context, bytes));
        self.defer_reset(result, || bytes.len())
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.socket).poll_write_vectored(context, slices));
        self.defer_reset(result, || slices.iter().map(|slice| slice.len()).sum())
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.socket).poll_flush(context));
        self.defer_reset(result, || ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
