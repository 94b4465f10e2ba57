//! Non-blocking receive and send calls.

use crate::limits::WRITE_PARTS;
use bytes::BytesMut;
use rustix::io::retry_on_intr;
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags, recv, sendmsg};
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

/// Receives the available bytes into `buffer`. Returns 0 at end of stream.
pub(super) fn receive_from(socket: &OwnedFd, buffer: &mut [u8]) -> io::Result<usize> {
    let (received, _) = retry_on_intr(|| recv(socket, &mut *buffer, RecvFlags::DONTWAIT))?;
    Ok(received)
}

/// Appends the available bytes to `buffer`, as far as its capacity and `limit` allow, without zeroing it first.
/// Returns their number.
pub(super) fn receive_into_capacity(socket: &OwnedFd, buffer: &mut BytesMut, limit: usize) -> io::Result<usize> {
    let spare = buffer.spare_capacity_mut();
    let length = spare.len().min(limit);
    let receive = || recv(socket, &mut spare[..length], RecvFlags::DONTWAIT).map(|((filled, _), _)| filled.len());
    let received = retry_on_intr(receive)?;
    // SAFETY: `recv` has initialized that many bytes of the spare capacity.
    unsafe { buffer.set_len(buffer.len() + received) };
    Ok(received)
}

/// Peeks at the next byte. Returns `None` at end of stream.
pub(super) fn peek_from(socket: &OwnedFd) -> io::Result<Option<u8>> {
    let mut byte = [0];
    let (length, _) = retry_on_intr(|| recv(socket, &mut byte, RecvFlags::DONTWAIT | RecvFlags::PEEK))?;
    Ok((length == 1).then_some(byte[0]))
}

/// The time since the kernel last received data on a TCP socket; `None` for other sockets.
pub(super) fn time_since_input(socket: &OwnedFd) -> Option<Duration> {
    // SAFETY: `tcp_info` consists of integers, for which zero is valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let start = (&raw mut info).cast();
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the pointer and the length describe `info`, which outlives the call.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            start,
            &raw mut length,
        )
    };
    (result == 0).then(|| Duration::from_millis(info.tcpi_last_data_recv.into()))
}

/// Sends as much of `parts` as the socket accepts in one system call.
pub(super) fn send_to(socket: &OwnedFd, parts: &[IoSlice<'_>]) -> io::Result<usize> {
    let parts = &parts[..parts.len().min(WRITE_PARTS)];
    let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
    let send = || sendmsg(socket, parts, &mut SendAncillaryBuffer::default(), flags);
    Ok(retry_on_intr(send)?)
}
