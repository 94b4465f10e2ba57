//! Socket reads and writes with an idle timeout.

use ringd_reactor::serve::{self, SocketStream};
use std::io;
use std::time::Duration;

/// Receives bytes, which are empty at the end of the stream. Fails if none arrive within `timeout`.
pub(super) async fn receive(stream: &SocketStream, timeout: Duration) -> io::Result<bytes::Bytes> {
    let received = serve::timeout(timeout, stream.receive()).await;
    received.unwrap_or_else(|| Err(timed_out("read", timeout)))
}

/// Sends all bytes. Fails if a write makes no progress within `timeout`.
pub(super) async fn send(stream: &SocketStream, mut bytes: &[u8], timeout: Duration) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = serve::timeout(timeout, stream.write(bytes)).await;
        match written.unwrap_or_else(|| Err(timed_out("write", timeout)))? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            length => bytes = &bytes[length..],
        }
    }
    Ok(())
}

fn timed_out(operation: &str, timeout: Duration) -> io::Error {
    let text = format!("{operation} timed out after {} seconds", timeout.as_secs());
    io::Error::new(io::ErrorKind::TimedOut, text)
}
