//! A typed client for in-process gRPC calls, which a task makes to the request handler on its own thread.

use super::connections::Connections;
use super::handler::RequestHandler;
use super::ids::OriginatingClientRequest;
use super::local::InProcessGrpcCall;
use super::local_calls::InProcessResponsePart;
use bytes::Bytes;
use prost::Message;
use ringd_rpc::grpc::Status;
use ringd_rpc::http::HeaderList;
use ringd_wire_format::bounded;
use std::marker::PhantomData;
use std::time::Duration;

/// Makes [in-process gRPC calls](super::local) on behalf of a client request, with metadata that identifies the user.
pub struct InProcessGrpcClient<H: RequestHandler> {
    connections: Connections<H>,
    parent: OriginatingClientRequest,
    metadata: Vec<(String, Vec<u8>)>,
}

impl<H: RequestHandler> InProcessGrpcClient<H> {
    /// Creates a client that sends `metadata` with each call. Field names must be in lower case.
    pub fn new(
        connections: Connections<H>,
        parent: OriginatingClientRequest,
        metadata: Vec<(String, Vec<u8>)>,
    ) -> InProcessGrpcClient<H> {
        InProcessGrpcClient {
            connections,
            parent,
            metadata,
        }
    }

    /// Starts a call of `(service, method)` and leaves its responses undecoded.
    pub fn begin(&self, method: (&str, &str), timeout: Option<Duration>) -> Result<InProcessGrpcCall<H>, Status> {
        let path = format!("/{}/{}", method.0, method.1);
        let fields = self.metadata.iter();
        let fields = fields.map(|(name, value)| (name.as_str(), value.as_slice()));
        let headers = HeaderList::of([(":path", path.as_bytes())].into_iter().chain(fields));
        InProcessGrpcCall::begin(&self.connections, self.parent, &headers, timeout)
    }

    /// Makes a unary call.
    pub async fn unary<A: Message + Default>(&self, method: (&str, &str), request: &impl Message) -> Result<A, Status> {
        let mut stream = self.stream(method)?;
        stream.call.send(request.encode_to_vec().into(), true).await;
        let response = stream.next().await?;
        // Read the call's final status, which follows its response message.
        stream.next().await?;
        response.ok_or_else(Status::no_unary_message)
    }

    /// Starts a streaming call.
    pub fn stream<A: Message + Default>(&self, method: (&str, &str)) -> Result<InProcessGrpcStream<H, A>, Status> {
        Ok(InProcessGrpcStream {
            call: self.begin(method, None)?,
            is_finished: false,
            responses: PhantomData,
        })
    }
}

/// A streaming in-process gRPC call. Dropping it cancels the call.
pub struct InProcessGrpcStream<H: RequestHandler, A> {
    call: InProcessGrpcCall<H>,
    is_finished: bool,
    responses: PhantomData<A>,
}

impl<H: RequestHandler, A: Message + Default> InProcessGrpcStream<H, A> {
    /// Sends a request, waiting while the handler has paused the call.
    pub async fn send(&mut self, request: &impl Message) {
        self.call.send(request.encode_to_vec().into(), false).await;
    }

    /// Returns the next response, or `None` at the end of the stream.
    pub async fn next(&mut self) -> Result<Option<A>, Status> {
        if self.is_finished {
            return Ok(None);
        }
        let mut parts: Vec<Bytes> = Vec::new();
        let mut left = None;
        while left != Some(0) {
            match self.call.next().await {
                InProcessResponsePart::Message(length) => left = Some(length),
                InProcessResponsePart::Part(part) => {
                    left = left.map(|left: usize| left.saturating_sub(part.len()));
                    parts.push(part);
                }
                InProcessResponsePart::End(status) => {
                    self.is_finished = true;
                    return if status == Status::OK { Ok(None) } else { Err(status) };
                }
            }
        }
        let message = match &parts[..] {
            [whole] => whole.clone(),
            parts => parts.concat().into(),
        };
        bounded::decode::<A>(message)
            .map(Some)
            .map_err(Status::unreadable_message)
    }
}
