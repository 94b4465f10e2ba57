//! Calls of any gRPC method.

use super::Client;
use crate::call::{CallOptions, into_stream};
use crate::limits::QUEUED_REQUESTS;
use crate::transport::encode;
use crate::{Method, Request, RequestSender, ResponseStream, Result};
use prost::Message;
use tokio::sync::mpsc;

impl Client {
    /// Sends any request of the etcd API that has a single response.
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # fn main() { run(async |client| {
    /// use ringd_client::proto::PutRequest;
    ///
    /// client.put("key", "old").await?;
    /// let response = client.call(PutRequest::new("key", "new").with_prev_kv()).await?;
    /// assert_eq!(response.prev_kv.unwrap().value, "old");
    /// # Ok(()) }) }
    /// ```
    pub async fn call<R: Request>(&self, request: R) -> Result<R::Response> {
        self.channel.call(request).await
    }

    /// Calls any unary gRPC method, with the same balancing, retries and authentication as [`Client::call`].
    pub async fn unary<Q, A>(&self, method: Method, request: &Q) -> Result<A>
    where
        Q: Message,
        A: Message + Default + 'static,
    {
        self.channel.unary(method, request).await
    }

    /// Calls any server-streaming gRPC method.
    ///
    /// The timeout and the retries apply until the server starts to respond, which for etcd is with its first message.
    /// A stream that fails after that is not resumed.
    pub async fn server_stream<Q, A>(&self, method: Method, request: &Q) -> Result<ResponseStream<A>>
    where
        Q: Message,
        A: Message + Default + 'static,
    {
        self.channel.server_stream(method, request).await
    }

    /// Calls any bidirectional gRPC method. It opens like a [`server_stream`](Self::server_stream), and needs the first
    /// request at once because servers do not respond before it.
    pub async fn bidi_stream<Q, A>(&self, method: Method, first: &Q) -> Result<(RequestSender<Q>, ResponseStream<A>)>
    where
        Q: Message,
        A: Message + Default + 'static,
    {
        let frame = &encode(first, self.channel.shared.max_send_bytes)?;
        let opening = self.channel.execute(
            CallOptions::stream(method, self.channel.deadline()),
            |exchange, _| async move {
                let (sender, rest) = mpsc::channel(QUEUED_REQUESTS);
                Ok((sender, exchange.open(frame.clone(), Some(rest)).await?))
            },
        );
        let (sender, responses) = opening.await?;
        Ok((
            RequestSender::new(sender, self.channel.shared.max_send_bytes),
            into_stream(responses, method),
        ))
    }
}
