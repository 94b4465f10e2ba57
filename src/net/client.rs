//! What a task of the core has to call methods with, as a client has its library.

use super::connections::Connections;
use super::handler::Handler;
use super::ids::ParentRequest;
use super::local::LocalCall;
use super::local_calls::LocalEvent;
use crate::grpc::Status;
use crate::http::HeaderList;
use bytes::Bytes;
use prost::Message;
use std::marker::PhantomData;
use std::time::Duration;

/// Makes [local calls](super::local) on behalf of somebody, with metadata that says who that is.
pub struct LocalClient<H: Handler> {
    connections: Connections<H>,
    behalf: ParentRequest,
    metadata: Vec<(String, Vec<u8>)>,
}

impl<H: Handler> LocalClient<H> {
    /// For calls with these fields, by their names in lower case.
    pub fn new(connections: Connections<H>, behalf: ParentRequest, metadata: Vec<(String, Vec<u8>)>) -> LocalClient<H> {
        LocalClient {
            connections,
            behalf,
            metadata,
        }
    }

    /// Begins a call of a service's method, of whose answers the task makes what it likes.
    pub fn begin(&self, method: (&str, &str), timeout: Option<Duration>) -> Result<LocalCall<H>, Status> {
        let path = format!("/{}/{}", method.0, method.1);
        let fields = self.metadata.iter();
        let fields = fields.map(|(name, value)| (name.as_str(), value.as_slice()));
        let headers = HeaderList::of([(":path", path.as_bytes())].into_iter().chain(fields));
        LocalCall::begin(&self.connections, self.behalf, &headers, timeout)
    }

    /// Makes a unary call.
    pub async fn unary<A: Message + Default>(&self, method: (&str, &str), request: &impl Message) -> Result<A, Status> {
        let mut stream = self.stream(method)?;
        stream.call.send(request.encode_to_vec().into(), true).await;
        let answer = stream.next().await?;
        // The status comes behind it.
        stream.next().await?;
        answer.ok_or_else(Status::no_unary_message)
    }

    /// Begins a call whose answers come one by one.
    pub fn stream<A: Message + Default>(&self, method: (&str, &str)) -> Result<LocalStream<H, A>, Status> {
        Ok(LocalStream {
            call: self.begin(method, None)?,
            is_over: false,
            answers: PhantomData,
        })
    }
}

/// A call whose answers come one by one, until it is dropped.
pub struct LocalStream<H: Handler, A> {
    call: LocalCall<H>,
    is_over: bool,
    answers: PhantomData<A>,
}

impl<H: Handler, A: Message + Default> LocalStream<H, A> {
    /// Asks for something, once that is taken.
    pub async fn send(&mut self, request: &impl Message) {
        self.call.send(request.encode_to_vec().into(), false).await;
    }

    /// The next answer; `None` when there are no more.
    pub async fn next(&mut self) -> Result<Option<A>, Status> {
        if self.is_over {
            return Ok(None);
        }
        let mut parts: Vec<Bytes> = Vec::new();
        let mut left = None;
        while left != Some(0) {
            match self.call.next().await {
                LocalEvent::Message(length) => left = Some(length),
                LocalEvent::Part(part) => {
                    left = left.map(|left: usize| left.saturating_sub(part.len()));
                    parts.push(part);
                }
                LocalEvent::End(status) => {
                    self.is_over = true;
                    return if status == Status::OK { Ok(None) } else { Err(status) };
                }
            }
        }
        let message = match &parts[..] {
            [whole] => whole.clone(),
            parts => parts.concat().into(),
        };
        A::decode(message).map(Some).map_err(Status::unreadable_message)
    }
}
