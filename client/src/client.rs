//! The client handle, its per-handle options and its endpoints.

use crate::call::Authenticator;
use crate::transport::Balancer;
use crate::{ClientBuilder, Result, task::deadline_after};
use bytes::Bytes;
use std::{fmt, sync::Arc, time::Duration};
use tokio::time::Instant;

/// A handle on the connections to a cluster, one for each endpoint.
///
/// Clones are cheap and share the connections and the token. The connections close when the last clone is dropped and
/// the calls on them have finished.
#[derive(Clone)]
pub struct Client {
    pub(crate) shared: Arc<SharedClientState>,
    pub(crate) namespace: Bytes,
    pub(crate) timeout: Option<Duration>,
    pub(crate) require_leader: bool,
}

pub(crate) struct SharedClientState {
    balancer: Balancer,
    pub authenticator: Arc<Authenticator>,
    pub max_send_bytes: usize,
    pub max_receive_bytes: usize,
}

impl Client {
    /// Connects with the default options. See [`Client::builder`].
    pub async fn connect(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Result<Self> {
        Self::builder(endpoints).connect().await
    }

    /// Starts to configure a client for these members of one cluster.
    ///
    /// | endpoint | TLS |
    /// |---|---|
    /// | `http://host:port` | never |
    /// | `https://host:port`, `unixs:///path` | always |
    /// | `host:port`, `unix:///path`, `unix:relative-path` | with [`ClientBuilder::tls`] |
    pub fn builder(endpoints: impl IntoIterator<Item = impl Into<String>>) -> ClientBuilder {
        ClientBuilder::new(endpoints.into_iter().map(Into::into).collect())
    }

    pub(crate) fn new(
        balancer: Balancer,
        authenticator: Arc<Authenticator>,
        (max_send_bytes, max_receive_bytes): (usize, usize),
        timeout: Option<Duration>,
    ) -> Self {
        let shared = SharedClientState {
            balancer,
            authenticator,
            max_send_bytes,
            max_receive_bytes,
        };
        Self::with_defaults(Arc::new(shared), timeout)
    }

    fn with_defaults(shared: Arc<SharedClientState>, timeout: Option<Duration>) -> Self {
        Self {
            shared,
            namespace: Bytes::new(),
            timeout,
            require_leader: false,
        }
    }

    /// Returns a handle whose calls have this [timeout](ClientBuilder::timeout), or none.
    #[must_use]
    pub fn with_timeout(&self, timeout: impl Into<Option<Duration>>) -> Self {
        Self {
            timeout: timeout.into(),
            ..self.clone()
        }
    }

    /// Returns a handle whose calls and watches fail with [`Reason::NoLeader`](crate::Reason::NoLeader) as soon as no
    /// endpoint has a leader. By default they wait for an election.
    #[must_use]
    pub fn with_require_leader(&self, require_leader: bool) -> Self {
        Self {
            require_leader,
            ..self.clone()
        }
    }

    /// Returns a handle that prepends `prefix` to keys, lock names and election names, and removes it from responses.
    /// Namespaces nest. They do not apply to permissions or to calls by [`Method`](crate::Method).
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
    /// # fn main() { run(async |client| {
    /// let tenant = client.with_namespace("tenant-a/");
    /// tenant.put("key", "value").await?;
    /// assert_eq!(tenant.get("key").await?.kvs[0].key, "key");
    /// assert_eq!(client.get("tenant-a/key").await?.count, 1);
    /// # Ok(()) }) }
    /// ```
    #[must_use]
    pub fn with_namespace(&self, prefix: impl AsRef<[u8]>) -> Self {
        let namespace = [&self.namespace[..], prefix.as_ref()].concat().into();
        Self {
            namespace,
            ..self.clone()
        }
    }

    /// Returns a client that calls only `endpoint`, on a new connection, with this handle's options and token. Use it
    /// for calls that concern one member, such as [`status`](crate::Maintenance::status).
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    pub fn with_endpoint(&self, endpoint: &str) -> Result<Self> {
        let shared = SharedClientState {
            balancer: Balancer::new(self.balancer().dialer(), vec![endpoint.to_string()])?,
            authenticator: self.shared.authenticator.clone(),
            ..*self.shared
        };
        Ok(Self {
            shared: Arc::new(shared),
            ..self.clone()
        })
    }

    /// The current endpoints.
    pub fn endpoints(&self) -> Vec<String> {
        self.balancer().endpoints()
    }

    /// Replaces the endpoints of this client and its clones. Calls in flight on a removed endpoint finish, its watches
    /// move, and then its connection closes.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    pub fn set_endpoints(&self, endpoints: impl IntoIterator<Item = impl Into<String>>) -> Result<()> {
        self.balancer()
            .set_endpoints(endpoints.into_iter().map(Into::into).collect())
    }

    /// Replaces the endpoints with the client URLs that the cluster's voting members advertise.
    pub async fn sync_endpoints(&self) -> Result<()> {
        let members = self.cluster().members().await?.members;
        let voters = members.into_iter().filter(|member| !member.is_learner);
        self.set_endpoints(voters.flat_map(|member| member.client_ur_ls))
    }

    pub(crate) fn spawn_endpoint_sync(&self, interval: Duration) {
        // A weak reference, and a timeout on each endpoint sync, let the task end once the last `Client` is dropped.
        let shared = Arc::downgrade(&self.shared);
        let timeout = self.timeout.unwrap_or(interval.max(Duration::from_secs(10)));
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(interval).await;
                let Some(shared) = shared.upgrade() else { return };
                if let Err(error) = Self::with_defaults(shared, Some(timeout)).sync_endpoints().await {
                    tracing::warn!(%error, "failed to sync endpoints; keeping the previous ones");
                }
            }
        });
    }

    pub(crate) fn balancer(&self) -> &Balancer {
        &self.shared.balancer
    }

    /// The deadline of a call that starts now.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        deadline_after(self.timeout)
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Client")
            .field("endpoints", &self.endpoints())
            .field("namespace", &self.namespace)
            .field("timeout", &self.timeout)
            .field("require_leader", &self.require_leader)
            .finish_non_exhaustive()
    }
}
