//! The handle to a gRPC call, through which every response is sent.

use crate::limits::API_DIRECT_BYTES;
use bytes::Bytes;
use ringd_grpc_server::{Call, ConnectionKey, Net, ResponseMemoryPermit};
use ringd_rpc::grpc::Status;
use ringd_rpc::http::SendError;

/// Identifies a call and its [`CallState`](super::table::CallState).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    pub(in crate::core) call: Call,
    /// The key of the call's state in this thread's table of open calls.
    pub tag: u64,
}

/// Sending a response fails only if the call has been closed, which the connection reports separately.
impl Caller {
    /// Completes a unary call with a message of `length` bytes, which `write` appends.
    pub(crate) fn reply(self, net: &mut Net, length: usize, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), SendError> {
        net.reply(self.call, length, write)
    }

    /// Sends a whole message of a stream.
    pub(crate) fn send_message(
        self,
        net: &mut Net,
        length: usize,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), SendError> {
        net.send_message_with(self.call, length, write)
    }

    /// Begins a message of `length` bytes, which follow in parts.
    pub(crate) fn begin_message(self, net: &mut Net, length: usize) -> Result<(), SendError> {
        net.begin_message(self.call, length)
    }

    /// Sends a part of the message started by `begin_message`.
    pub(crate) fn send_part(self, net: &mut Net, part: Bytes) -> Result<(), SendError> {
        net.send_part(self.call, part)
    }

    /// Completes the call with `status`.
    pub(super) fn finish(self, net: &mut Net, status: &Status) -> Result<(), SendError> {
        net.finish(self.call, status)
    }

    /// Whether a task of this thread has made the call, as the JSON gateway does.
    pub(crate) fn is_in_process(self) -> bool {
        self.call.is_in_process()
    }

    pub(crate) fn connection(self) -> ConnectionKey {
        self.call.connection
    }

    /// Whether the call is still open.
    pub(crate) fn is_open(self, net: &Net) -> bool {
        net.is_open(self.call)
    }

    /// Whether a response would be lost: the call is closed, or the HTTP client behind it has disconnected.
    pub(crate) fn is_abandoned(self, net: &Net) -> bool {
        net.is_abandoned(self.call)
    }

    /// Whether the stream has send capacity.
    pub(crate) fn has_capacity(self, net: &Net) -> bool {
        net.capacity(self.call) > 0
    }

    /// Requests a `writable` event for when the stream has send capacity again.
    pub(crate) fn request_writable(self, net: &mut Net) {
        net.notify_writable(self.call);
    }

    /// Whether the memory budget allows buffering a response of `length` bytes. Small responses are always allowed.
    pub(crate) fn has_memory(self, net: &Net, length: usize) -> bool {
        length <= API_DIRECT_BYTES || net.has_memory(self.call)
    }

    /// Reserves memory for a response part, if the budget allows it and the stream has send capacity.
    pub(super) fn reserve(self, net: &mut Net, bytes: usize) -> Option<ResponseMemoryPermit> {
        net.reserve(self.call, bytes)
    }

    /// Pauses or resumes the delivery of the client's messages.
    pub(crate) fn set_paused(self, net: &mut Net, is_paused: bool) {
        net.set_paused(self.call, is_paused);
    }
}
