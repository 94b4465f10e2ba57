//! The request messages of a gateway call. Over HTTP/2, a client of a request stream may leave the body open and send
//! more while it receives responses.

use super::{invalid, messages};
use crate::core::CoreHandle;
use crate::method::Method;
use bytes::Bytes;
use ringd_grpc_server::{HttpExchangeId, Net};
use ringd_log_core::limits::GRPC_OVERHEAD_BYTES;
use ringd_proto::schema::Schema;
use ringd_reactor::serve::Notify;
use ringd_rpc::grpc::Status;
use std::collections::VecDeque;
use std::rc::Rc;

/// Bytes of an open request body that are parsed at a time.
const JSON_PART_BYTES: usize = 16 << 10;

/// The messages of a request body that have not been passed to the call yet.
pub(super) struct RequestMessages {
    parsed: VecDeque<Bytes>,
    /// `None` once the whole body is parsed.
    open: Option<OpenBody>,
}

/// A request body that is still arriving.
pub(super) struct OpenBody {
    exchange: HttpExchangeId,
    method: Method,
    schema: &'static Schema,
    /// Notified when bytes arrive or the body ends.
    readable: Rc<Notify>,
    /// The bytes that were taken from the connection but not split yet, and whether the body ends with them.
    unsplit: Bytes,
    has_ended: bool,
    splitter: JsonSplitter,
}

impl OpenBody {
    pub(super) fn new(
        exchange: HttpExchangeId,
        method: Method,
        schema: &'static Schema,
        readable: Rc<Notify>,
    ) -> OpenBody {
        OpenBody {
            exchange,
            method,
            schema,
            readable,
            unsplit: Bytes::new(),
            has_ended: false,
            splitter: JsonSplitter::default(),
        }
    }

    /// Takes a bounded part of the body, and returns whether it is the last. A whole window may have arrived while the
    /// call was paused, with more values than one input may have.
    fn next_part(&mut self, net: &mut Net) -> (Bytes, bool) {
        if self.unsplit.is_empty() {
            let (arrived, has_ended) = net.take_body(self.exchange, self.splitter.text.len());
            // Nothing has arrived since, so this only keeps the bytes counted.
            net.take_body(self.exchange, self.splitter.text.len() + arrived.len());
            self.unsplit = arrived.into();
            self.has_ended = has_ended;
        }
        let part = self.unsplit.split_to(self.unsplit.len().min(JSON_PART_BYTES));
        (part, self.has_ended && self.unsplit.is_empty())
    }
}

impl RequestMessages {
    pub(super) fn new(parsed: Vec<Vec<u8>>, open: Option<OpenBody>) -> RequestMessages {
        let parsed = parsed.into_iter().map(Bytes::from).collect();
        RequestMessages { parsed, open }
    }

    /// Passes the available messages to `try_send`, until it declines one. More of the body is read only after that,
    /// so HTTP/2's flow control bounds what a client can send ahead.
    pub(super) fn send(&mut self, core: &CoreHandle, mut try_send: impl FnMut(&Bytes) -> bool) -> Result<(), Status> {
        loop {
            while self.parsed.pop_front_if(|message| try_send(message)).is_some() {}
            if !self.parsed.is_empty() || !self.read(core)? {
                return Ok(());
            }
        }
    }

    /// Parses the next part of the body. Returns whether there was any.
    fn read(&mut self, core: &CoreHandle) -> Result<bool, Status> {
        let Some(open) = &mut self.open else { return Ok(false) };
        let (has_part, is_last) = core.with_store(|env, _, net| {
            let (part, is_last) = open.next_part(net);
            let complete = open.splitter.push(&part, is_last);
            let parsed = messages(&env.settings.requests, open.method, open.schema, &complete)?;
            self.parsed.extend(parsed.into_iter().map(Bytes::from));
            // The same limit as for a whole body.
            let max = 2 * (env.settings.requests.max_bytes + GRPC_OVERHEAD_BYTES);
            if open.splitter.text.len() > max {
                return Err(invalid(format!("a JSON request exceeds the limit of {max} bytes")));
            }
            Ok((!part.is_empty(), is_last))
        })?;
        if is_last {
            self.open = None;
        }
        Ok(has_part || is_last)
    }

    /// Whether the client has sent all its messages, and the call has accepted them.
    pub(super) fn is_finished(&self) -> bool {
        self.parsed.is_empty() && self.open.is_none()
    }

    /// Waits until more of the body may have arrived.
    pub(super) async fn readable(&self) {
        match &self.open {
            Some(open) => open.readable.notified().await,
            None => std::future::pending().await,
        }
    }
}

/// Finds where the complete values end in a sequence of JSON objects that arrives in parts. Each byte is scanned once,
/// and the syntax is checked later.
#[derive(Default)]
struct JsonSplitter {
    /// The incomplete value.
    text: Vec<u8>,
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl JsonSplitter {
    /// Appends a part and takes the complete values; after the last part, everything.
    fn push(&mut self, part: &[u8], is_last: bool) -> Vec<u8> {
        let mut end = 0;
        for (length, byte) in (self.text.len() + 1..).zip(part) {
            match (self.is_in_string, byte) {
                _ if std::mem::take(&mut self.is_escaped) => {}
                (true, b'\\') => self.is_escaped = true,
                (_, b'"') => self.is_in_string = !self.is_in_string,
                (false, b'{' | b'[') => self.depth += 1,
                (false, b'}' | b']') => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
            if self.depth == 0 && !self.is_in_string {
                end = length;
            }
        }
        self.text.extend_from_slice(part);
        match if is_last { self.text.len() } else { end } {
            0 => Vec::new(),
            end => {
                let rest = self.text.split_off(end);
                std::mem::replace(&mut self.text, rest)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_released_at_their_last_byte_however_the_text_is_cut() {
        let first = r#"{"a":{"b":"}\"{\\"},"c":[{}]}"#;
        let second = r#"{"d":"]"}"#;
        let text = format!("{first}{second}");
        for cut in 0..=text.len() {
            let mut splitter = JsonSplitter::default();
            let early = splitter.push(&text.as_bytes()[..cut], false);
            let complete = [text.len(), first.len(), 0].into_iter().find(|end| *end <= cut);
            assert_eq!(Some(early.len()), complete, "{cut}");
            let late = splitter.push(&text.as_bytes()[cut..], false);
            assert_eq!([early, late].concat(), text.as_bytes());
        }
    }
}
