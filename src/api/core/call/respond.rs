//! Completes calls: sends the response or the error, and releases the call's state.

use super::caller::Caller;
use crate::core::CallParts;
use crate::core::watch::watches::Watches;
use crate::error;
use crate::limits::API_PART_BYTES;
use crate::method::Method;
use prost::Message;
use ringd_grpc_server::Net;
use ringd_rpc::grpc::Status;

impl CallParts<'_> {
    /// Completes a unary call with a response of any length.
    pub(crate) fn respond(&mut self, net: &mut Net, caller: Caller, message: &impl Message) {
        let length = message.encoded_len();
        if length > API_PART_BYTES {
            let sent = self.respond_bytes(net, caller, &message.encode_to_vec());
            // If this call is a write, it has already taken effect, and "too many requests" would imply otherwise.
            let is_write = self
                .calls
                .get(caller)
                .is_some_and(|state| state.method.has_long_write_response());
            let sent = sent.map_err(|status| if is_write { error::timed_out() } else { status });
            return self.fail_if(net, caller, sent);
        }
        self.reply(net, caller, length, |out| message.encode_raw(out));
    }

    /// Completes a unary call immediately with a short message of `length` bytes, which `write` appends.
    pub(crate) fn reply(&mut self, net: &mut Net, caller: Caller, length: usize, write: impl FnOnce(&mut Vec<u8>)) {
        // Fails only if the call has been closed.
        let _ = caller.reply(net, length, |out| {
            write(out);
            if self.observers.inspects_responses() {
                self.observers.response_encoded(caller, &out[out.len() - length..]);
            }
        });
        self.complete_ok(net, caller, length);
    }

    /// Completes a call with a status and no further message. A watch stream needs [`Self::fail_with_watches`].
    pub(crate) fn fail(&mut self, net: &mut Net, caller: Caller, status: &Status) {
        // Sending fails only if the call has been closed.
        let _ = caller.finish(net, status);
        self.complete(net, caller, Err(status));
    }

    /// Fails the call if `result` is an error.
    pub(crate) fn fail_if(&mut self, net: &mut Net, caller: Caller, result: Result<(), Status>) {
        if let Err(status) = result {
            self.fail(net, caller, &status);
        }
    }

    /// Releases the state of a call whose response has been sent. `length` is the number of response bytes not yet
    /// counted in the metrics.
    pub(in crate::core) fn complete_ok(&mut self, net: &Net, caller: Caller, length: usize) {
        self.env.metrics.count_sent_bytes(length);
        self.complete(net, caller, Ok(length));
    }

    /// Like [`Self::fail`], for a call that may be a watch stream.
    pub(crate) fn fail_with_watches(&mut self, watches: &mut Watches, net: &mut Net, caller: Caller, status: &Status) {
        // Sending fails only if the call has been closed.
        let _ = caller.finish(net, status);
        self.complete_with_watches(watches, net, caller, status);
    }

    /// Releases the state of a call that has ended with `status`, and its watches if it is a watch stream.
    pub(in crate::core) fn complete_with_watches(
        &mut self,
        watches: &mut Watches,
        net: &Net,
        caller: Caller,
        status: &Status,
    ) {
        if self.observers.is_active() {
            self.record_closing_watch(watches, caller);
        }
        if self.release(net, caller, Err(status)) == Some(Method::Watch) {
            watches.close(caller, &self.env.metrics);
        }
    }

    #[inline]
    fn complete(&mut self, net: &Net, caller: Caller, result: Result<usize, &Status>) {
        let method = self.release(net, caller, result);
        debug_assert_ne!(
            method,
            Some(Method::Watch),
            "a watch stream must be closed in its watch hub too"
        );
    }

    /// Releases a call's state, and withdraws its proposal if the call has failed (safety rule 54). Returns the call's
    /// method, or `None` if the call had already completed.
    fn release(&mut self, net: &Net, caller: Caller, result: Result<usize, &Status>) -> Option<Method> {
        if result.is_err() {
            self.withdraw(caller);
        }
        if self.observers.is_active() {
            self.observe_completion(caller, net.now(), result);
        }
        self.calls.complete(caller, net.now(), result)
    }
}
