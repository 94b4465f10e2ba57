//! Sends a task's response as the client's send window opens.

use super::{Context, TaskExit, TaskPriority};
use crate::core::CallParts;
use crate::core::call::caller::Caller;
use crate::error;
use crate::limits::API_PART_BYTES;
use crate::method::Method;
use crate::read::memory::MemoryReserveResult;
use bytes::Bytes;
use prost::Message;
use ringd_grpc_server::{Net, ResponseMemoryPermit};
use ringd_log_core::mailbox::messages::RequestDropReason;
use ringd_rpc::grpc::Status;

impl CallParts<'_> {
    /// Responds with an encoded message, in parts if it is long. Fails if there is no memory to buffer it.
    pub(crate) fn respond_bytes(&mut self, net: &mut Net, caller: Caller, bytes: &[u8]) -> Result<(), Status> {
        if bytes.len() <= API_PART_BYTES && caller.has_memory(net, bytes.len()) {
            self.reply(net, caller, bytes.len(), |out| out.extend_from_slice(bytes));
            return Ok(());
        }
        let mut grant = self.env.settings.memory.reads.grant();
        if grant.charge(bytes.len()) != MemoryReserveResult::Granted {
            return Err(error::dropped(RequestDropReason::TooManyRequests));
        }
        let bytes = Bytes::copy_from_slice(bytes);
        self.spawn_task(caller, TaskPriority::Long, None, |task| async move {
            let sent = task.send_whole(bytes).await;
            drop(grant);
            sent
        });
        Ok(())
    }
}

impl Context {
    /// Counts a message of the response stream in the metrics.
    pub(crate) fn count_streamed(&self, method: Method, length: usize) {
        self.core
            .with_calls(|parts, _| parts.calls.count_streamed(self.caller, method, length));
    }

    /// Waits until the stream has send capacity.
    pub(crate) async fn wait_writable(&self) -> Result<(), TaskExit> {
        let caller = self.caller;
        loop {
            self.check_open()?;
            let has_capacity = self.core.with_net(|net| {
                let has_capacity = caller.has_capacity(net);
                if !has_capacity {
                    caller.request_writable(net);
                }
                has_capacity
            });
            if has_capacity {
                return Ok(());
            }
            self.writable.notified().await;
        }
    }

    /// Waits for send capacity and for `bytes` of response memory, and reserves them. While it holds the reservation,
    /// the task must not wait for any other memory. `None` once the read has delayed a compaction for too long.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<Option<ResponseMemoryPermit>, TaskExit> {
        loop {
            self.check_open()?;
            if self.is_overdue() {
                return Ok(None);
            }
            if let Some(reserved) = self.core.with_net(|net| self.caller.reserve(net, bytes)) {
                return Ok(Some(reserved));
            }
            self.writable.notified().await;
        }
    }

    /// Sends a stream message as soon as there is send capacity. There is no time limit.
    pub(crate) async fn send_next(&self, method: Method, message: &impl Message) -> Result<(), TaskExit> {
        let caller = self.caller;
        let length = message.encoded_len();
        let send = || {
            self.core.with_calls(|parts, net| {
                if caller.is_open(net) && !caller.has_capacity(net) {
                    caller.request_writable(net);
                    return Ok(false);
                }
                let sent = caller.send_message(net, length, |out| message.encode_raw(out));
                parts.env.metrics.count_streamed(method, length);
                sent.map(|()| true).map_err(|_| TaskExit::CallClosed)
            })
        };
        while !send()? {
            self.writable.notified().await;
        }
        Ok(())
    }

    /// Sends a unary response in parts, under flow control. The parts are copies, so that a queued part keeps no more
    /// memory alive than is accounted for.
    pub(crate) async fn send_whole(&self, message: Bytes) -> Result<(), TaskExit> {
        let length = message.len();
        self.send(|net, caller| caller.begin_message(net, length))?;
        self.whole_response_started(&message);
        self.send_parts(&message).await?;
        self.finish()
    }

    /// Sends the buffered rest of a response under flow control. Unpins the read's revision, since nothing more is
    /// read.
    pub(crate) async fn send_parts(&self, held: &[u8]) -> Result<(), TaskExit> {
        self.unpin_revision();
        for part in held.chunks(API_PART_BYTES) {
            self.wait_writable().await?;
            self.send(|net, caller| caller.send_part(net, Bytes::copy_from_slice(part)))?;
        }
        Ok(())
    }

    /// Completes the call with OK.
    pub(crate) fn finish(&self) -> Result<(), TaskExit> {
        self.send(|net, caller| caller.finish(net, &Status::OK))
    }

    pub(crate) fn send(
        &self,
        act: impl FnOnce(&mut Net, Caller) -> Result<(), ringd_rpc::http::SendError>,
    ) -> Result<(), TaskExit> {
        let sent = self.core.with_net(|net| act(net, self.caller));
        sent.map_err(|_| TaskExit::CallClosed)
    }

    /// Completes the call with a response of any length. The task must then exit with [`TaskExit::HandedOver`].
    pub(crate) fn respond(&self, message: &impl Message) {
        self.core
            .with_calls(|parts, net| parts.respond(net, self.caller, message));
    }

    /// Passes a unary response, or a part of it that consists of whole fields, to the observers.
    pub(crate) fn observe_response(&self, fields: &[u8]) {
        self.core
            .with_calls(|parts, _| parts.observers.response_encoded(self.caller, fields));
    }

    /// Records that a unary response of `length` bytes starts now.
    pub(crate) fn response_started(&self, length: usize) {
        self.core
            .with_calls(|parts, net| parts.calls.response_started(self.caller, net.now(), length));
    }

    /// Passes a whole unary response to the observers, and records that it starts now.
    pub(crate) fn whole_response_started(&self, message: &[u8]) {
        self.core.with_calls(|parts, net| {
            parts.observers.response_encoded(self.caller, message);
            parts.calls.response_started(self.caller, net.now(), message.len());
        });
    }
}
