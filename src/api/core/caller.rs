//! Who asked, and the only way by which answers go there.

use crate::grpc::Status;
use crate::http::SendError;
use crate::limits::API_DIRECT_BYTES;
use crate::net::{Call, Net, Reservation};
use bytes::Bytes;

/// A call and the key of its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    pub(super) call: Call,
    /// The key.
    pub tag: u64,
}

/// What fails here fails because the call is gone, which its end tells.
impl Caller {
    /// Answers a unary call with a whole message of `length` bytes, which `write` appends.
    pub fn reply(self, net: &mut Net, length: usize, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), SendError> {
        net.reply(self.call, length, write)
    }

    /// Sends a whole message of a stream.
    pub fn send_message(self, net: &mut Net, length: usize, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), SendError> {
        net.send_message_with(self.call, length, write)
    }

    /// Begins a message of `length` bytes, which follow in parts.
    pub fn begin_message(self, net: &mut Net, length: usize) -> Result<(), SendError> {
        net.begin_message(self.call, length)
    }

    /// Sends a part of the message that was begun.
    pub fn send_part(self, net: &mut Net, part: Bytes) -> Result<(), SendError> {
        net.send_part(self.call, part)
    }

    /// Ends the call.
    pub fn finish(self, net: &mut Net, status: &Status) -> Result<(), SendError> {
        net.finish(self.call, status)
    }

    /// Whether somebody still waits.
    pub fn is_open(self, net: &Net) -> bool {
        net.is_open(self.call)
    }

    /// Whether a response would reach nobody: the call is over, or the HTTP client behind it has disconnected.
    pub fn is_abandoned(self, net: &Net) -> bool {
        net.is_abandoned(self.call)
    }

    /// Whether the caller takes more now.
    pub fn has_capacity(self, net: &Net) -> bool {
        net.capacity(self.call) > 0
    }

    /// Has the services told when there is room again.
    pub fn request_writable(self, net: &mut Net) {
        net.notify_writable(self.call);
    }

    /// Whether memory is left for an answer of `length` bytes that is made at once. For a small one there always is.
    pub fn has_memory(self, net: &Net, length: usize) -> bool {
        length <= API_DIRECT_BYTES || net.has_memory(self.call)
    }

    /// Takes hold of memory for a part, if that is left and the caller takes more.
    pub fn reserve(self, net: &mut Net, bytes: usize) -> Option<Reservation> {
        net.reserve(self.call, bytes)
    }

    /// Takes no more messages of the caller, or takes them again.
    pub fn set_paused(self, net: &mut Net, is_paused: bool) {
        net.set_paused(self.call, is_paused);
    }
}
