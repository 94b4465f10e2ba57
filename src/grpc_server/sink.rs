//! Routes a gRPC call's response to an HTTP/2 stream or to an in-process caller.

use super::local_calls::InProcessCallState;
use bytes::Bytes;
use ringd_rpc::grpc::{self, CallId, Status};
use ringd_rpc::http::{ErrorCode, SendError};

/// The destination of a call's response.
pub(super) enum ResponseSink<'a> {
    /// The HTTP/2 stream of a remote client.
    Stream(&'a mut grpc::Connection, CallId),
    /// An in-process gRPC call, made by a task on this thread.
    Local(&'a mut InProcessCallState),
}

/// Collects the message that `write` appends, which must be `length` bytes long.
fn collect_message(length: usize, write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut message = Vec::with_capacity(length);
    write(&mut message);
    assert_eq!(message.len(), length, "message length differs from the declared length");
    message.into()
}

impl ResponseSink<'_> {
    pub(super) fn reply(self, length: usize, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), SendError> {
        match self {
            ResponseSink::Stream(grpc, id) => grpc.reply(id, length, write),
            ResponseSink::Local(local) => {
                local.send_message(collect_message(length, write))?;
                local.finish(&Status::OK)
            }
        }
    }

    #[cfg(test)]
    pub(super) fn send_message(self, message: Bytes) -> Result<(), SendError> {
        match self {
            ResponseSink::Stream(grpc, id) => grpc.send_message(id, message),
            ResponseSink::Local(local) => local.send_message(message),
        }
    }

    pub(super) fn send_message_with(self, length: usize, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), SendError> {
        match self {
            ResponseSink::Stream(grpc, id) => grpc.send_message_with(id, length, write),
            ResponseSink::Local(local) => local.send_message(collect_message(length, write)),
        }
    }

    pub(super) fn begin_message(self, length: usize) -> Result<(), SendError> {
        match self {
            ResponseSink::Stream(grpc, id) => grpc.begin_message(id, length),
            ResponseSink::Local(local) => local.begin_message(length),
        }
    }

    pub(super) fn send_part(self, part: Bytes) -> Result<(), SendError> {
        match self {
            ResponseSink::Stream(grpc, id) => grpc.send_part(id, part),
            ResponseSink::Local(local) => local.send_part(part),
        }
    }

    pub(super) fn finish(self, status: &Status) -> Result<(), SendError> {
        match self {
            ResponseSink::Stream(grpc, id) => grpc.finish(id, status),
            ResponseSink::Local(local) => local.finish(status),
        }
    }

    pub(super) fn cancel(self, code: ErrorCode) {
        match self {
            ResponseSink::Stream(grpc, id) => grpc.cancel(id, code),
            // An error only means that the call has already completed.
            ResponseSink::Local(local) => drop(local.finish(&Status::new(grpc::Code::Canceled, "context canceled"))),
        }
    }

    pub(super) fn set_paused(self, is_paused: bool) {
        match self {
            ResponseSink::Stream(grpc, id) => grpc.set_paused(id, is_paused),
            ResponseSink::Local(local) => local.set_paused(is_paused),
        }
    }

    pub(super) fn ignore_input(self) {
        match self {
            ResponseSink::Stream(grpc, id) => grpc.ignore_input(id),
            ResponseSink::Local(_) => {}
        }
    }

    pub(super) fn notify_writable(self) {
        match self {
            ResponseSink::Stream(grpc, id) => grpc.notify_writable(id),
            ResponseSink::Local(local) => local.notify_writable(),
        }
    }
}
