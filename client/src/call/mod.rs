//! The channel that all gRPC calls go through, with their authentication, retries and key namespaces.

mod authenticator;
mod method;
mod namespace;
mod outcome;
mod request;
mod retry;
mod sampling;

pub(crate) use authenticator::{Authenticator, Credentials};
pub(crate) use method::CallOptions;
pub use method::Method;
pub(crate) use outcome::is_transient;
pub use request::Request;

use crate::transport::{Balancer, ResponseMessages, decode, encode};
use crate::{ResponseStream, Result, task::deadline_after};
use bytes::Bytes;
use futures_util::stream::try_unfold;
use namespace::Namespaced;
use prost::Message;
use std::{fmt, sync::Arc, time::Duration};
use tokio::time::Instant;

/// The connections to a cluster, and the options of the calls on them. Clones share the connections.
#[derive(Clone)]
pub(crate) struct Channel {
    pub shared: Arc<SharedChannelState>,
    pub namespace: Bytes,
    pub timeout: Option<Duration>,
    pub require_leader: bool,
    pub allow_stale: bool,
}

pub(crate) struct SharedChannelState {
    pub balancer: Balancer,
    pub authenticator: Arc<Authenticator>,
    pub max_send_bytes: usize,
    pub max_receive_bytes: usize,
}

impl Channel {
    pub(crate) fn new(shared: Arc<SharedChannelState>, timeout: Option<Duration>) -> Self {
        Self {
            shared,
            namespace: Bytes::new(),
            timeout,
            require_leader: false,
            allow_stale: false,
        }
    }

    pub(crate) fn with_timeout(&self, timeout: Option<Duration>) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    pub(crate) fn with_require_leader(&self, require_leader: bool) -> Self {
        Self {
            require_leader,
            ..self.clone()
        }
    }

    pub(crate) fn balancer(&self) -> &Balancer {
        &self.shared.balancer
    }

    /// The deadline of a call that starts now.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        deadline_after(self.timeout)
    }

    pub(crate) async fn call<R: Request>(&self, mut request: R) -> Result<R::Response> {
        self.apply_namespace(&mut request);
        let mut response = self.unary(request.method(), &request).await?;
        self.apply_namespace(&mut response);
        Ok(response)
    }

    pub(crate) async fn unary<Q, A>(&self, method: Method, request: &Q) -> Result<A>
    where
        Q: Message,
        A: Message + Default + 'static,
    {
        let frame = encode(request, self.shared.max_send_bytes)?;
        let response = self.unary_encoded(method, frame).await?;
        decode(response).map_err(|failure| outcome::after_opening(failure, method))
    }

    async fn unary_encoded(&self, method: Method, frame: Bytes) -> Result<Bytes> {
        let options = CallOptions::unary(method, self.deadline());
        if method.is_renewal {
            // The box keeps the futures of all other calls small.
            return Box::pin(self.execute(options, |exchange, _| exchange.first_response(frame.clone()))).await;
        }
        self.execute(options, |exchange, _| exchange.unary(frame.clone())).await
    }

    pub(crate) async fn server_stream<Q, A>(&self, method: Method, request: &Q) -> Result<ResponseStream<A>>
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

    /// Adds the namespace to the keys of a request, or removes it from those of a response.
    pub(crate) fn apply_namespace(&self, message: &mut impl Namespaced) {
        if !self.namespace.is_empty() {
            message.translate_keys(&self.namespace);
        }
    }
}

/// Shown as the `Client` that users know.
impl fmt::Debug for Channel {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Client")
            .field("endpoints", &self.balancer().endpoints())
            .field("namespace", &self.namespace)
            .field("timeout", &self.timeout)
            .field("require_leader", &self.require_leader)
            .finish_non_exhaustive()
    }
}

pub(crate) fn into_stream<T>(responses: ResponseMessages, method: Method) -> ResponseStream<T>
where
    T: Message + Default + 'static,
{
    ResponseStream::new(try_unfold(responses, move |mut responses| async move {
        match responses.next().await.and_then(|next| next.map(decode).transpose()) {
            Ok(message) => Ok(message.map(|message| (message, responses))),
            Err(failure) => Err(outcome::after_opening(failure, method)),
        }
    }))
}
