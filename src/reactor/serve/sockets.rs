//! Non-blocking receive and send calls.

use crate::limits::WRITE_PARTS;
use bytes::BytesMut;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

/// Receives the available bytes into `buffer`. Returns 0 at end of stream.
pub(super) fn receive_from(socket: &OwnedFd, buffer: &mut [u8]) -> io::Result<usize> {
    let (start, length) = (buffer.as_mut_ptr().cast(), buffer.len());
    // SAFETY: the pointer and the length describe `buffer`, which outlives the call.
    retry_interrupted(|| unsafe { libc::recv(socket.as_raw_fd(), start, length, libc::MSG_DONTWAIT) })
}

/// Appends the available bytes to `buffer`, as far as its capacity and `limit` allow, without zeroing it first.
/// Returns their number.
pub(super) fn receive_into_capacity(socket: &OwnedFd, buffer: &mut BytesMut, limit: usize) -> io::Result<usize> {
    let spare = buffer.spare_capacity_mut();
    let (start, length) = (spare.as_mut_ptr().cast(), spare.len().min(limit));
    // SAFETY: the pointer and the length describe spare capacity of `buffer`, which outlives the call.
    let received = retry_interrupted(|| unsafe { libc::recv(socket.as_raw_fd(), start, length, libc::MSG_DONTWAIT) })?;
    // SAFETY: `recv` has initialized that many bytes of the spare capacity.
    unsafe { buffer.set_len(buffer.len() + received) };
    Ok(received)
}

/// Peeks at the next byte. Returns `None` at end of stream.
pub(super) fn peek_from(socket: &OwnedFd) -> io::Result<Option<u8>> {
    let (mut byte, flags) = (0u8, libc::MSG_DONTWAIT | libc::MSG_PEEK);
    // SAFETY: the pointer is to one byte, which outlives the call.
    let length = retry_interrupted(|| unsafe { libc::recv(socket.as_raw_fd(), (&raw mut byte).cast(), 1, flags) })?;
    Ok((length == 1).then_some(byte))
}

/// The time since the kernel last received data on a TCP socket; `None` for other sockets.
pub(super) fn time_since_input(socket: &OwnedFd) -> Option<Duration> {
    // SAFETY: `tcp_info` consists of integers, for which zero is valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let (start, mut length) = ((&raw mut info).cast(), size_of::<libc::tcp_info>() as libc::socklen_t);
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
    // SAFETY: msghdr is plain data for which zeros are a valid value.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    message.msg_iov = parts.as_ptr().cast_mut().cast();
    message.msg_iovlen = parts.len().min(WRITE_PARTS) as _;
    let (socket, flags) = (socket.as_raw_fd(), libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL);
    // SAFETY: IoSlice has the layout of iovec, and `parts` outlives the call, which only reads.
    retry_interrupted(|| unsafe { libc::sendmsg(socket, &message, flags) })
}

/// Retries a system call on EINTR.
fn retry_interrupted(mut call: impl FnMut() -> isize) -> io::Result<usize> {
    loop {
        match usize::try_from(call()).map_err(|_| io::Error::last_os_error()) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            other => return other,
        }
    }
}
