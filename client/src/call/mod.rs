//! gRPC calls: their public entry points, and below them authentication, retries and key namespaces.

mod authenticator;
mod method;
mod namespace;
mod outcome;
mod request;
mod retry;

pub(crate) use authenticator::{Authenticator, Credentials};
pub use method::Method;
pub(crate) use outcome::is_transient;
pub use request::Request;
pub(crate) use retry::CallOptions;

use crate::limits::QUEUED_REQUESTS;
use crate::transport::{ResponseMessages, encode};
use crate::{Client, RequestSender, ResponseStream, Result};
use futures_util::stream::try_unfold;
use namespace::Namespaced;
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
    pub async fn call<R: Request>(&self, mut request: R) -> Result<R::Response> {
        self.apply_namespace(&mut request);
        let mut response = self.unary(request.method(), &request).await?;
        self.apply_namespace(&mut response);
        Ok(response)
    }

    /// Calls any unary gRPC method, with the same balancing, retries and authentication as [`Client::call`].
    pub async fn unary<Q, A>(&self, method: Method, request: &Q) -> Result<A>
    where
        Q: Message,
        A: Message + Default + 'static,
    {
        let frame = encode(request, self.shared.max_send_bytes)?;
        let options = CallOptions::unary(method, self.deadline());
        self.execute(options, |exchange, _| exchange.unary(frame.clone())).await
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
        let frame = encode(request, self.shared.max_send_bytes)?;
        let options = CallOptions::stream(method, self.deadline());
        let responses = self
            .execute(options, |exchange, _| exchange.open(frame.clone(), None))
            .await?;
        Ok(into_stream(responses, method))
    }

    /// Calls any bidirectional gRPC method. It opens like a [`server_stream`](Self::server_stream), and needs the first
    /// request at once because servers do not respond before it.
    pub async fn bidi_stream<Q, A>(&self, method: Method, first: &Q) -> Result<(RequestSender<Q>, ResponseStream<A>)>
    where
        Q: Message,
        A: Message + Default + 'static,
    {
        let frame = &encode(first, self.shared.max_send_bytes)?;
        let opening = self.execute(CallOptions::stream(method, self.deadline()), |exchange, _| async move {
            let (sender, rest) = mpsc::channel(QUEUED_REQUESTS);
            Ok((sender, exchange.open(frame.clone(), Some(rest)).await?))
        });
        let (sender, responses) = opening.await?;
        Ok((
            RequestSender::new(sender, self.shared.max_send_bytes),
            into_stream(responses, method),
        ))
    }

    /// Adds the namespace to the keys of a request, or removes it from those of a response.
    pub(crate) fn apply_namespace(&self, message: &mut impl Namespaced) {
        if !self.namespace.is_empty() {
            message.translate_keys(&self.namespace);
        }
    }
}

fn into_stream<T: Send + 'static>(responses: ResponseMessages<T>, method: Method) -> ResponseStream<T> {
    ResponseStream::new(try_unfold(responses, move |mut responses| async move {
        match responses.next().await {
            Ok(message) => Ok(message.map(|message| (message, responses))),
            Err(failure) => Err(outcome::after_opening(failure, method)),
        }
    }))
}
