//! The client handle, its per-handle options and its endpoints. Its methods are the entry points of the other modules,
//! which know only its `Channel`.

mod builder;
mod calls;
mod kv;
mod leases;

pub use builder::ClientBuilder;

use crate::call::{Channel, SharedChannelState};
use crate::transport::Balancer;
use crate::{Auth, Cluster, Maintenance, Result};
use std::{fmt, sync::Arc, time::Duration};

/// A handle on the connections to a cluster, one for each endpoint.
///
/// Clones are cheap and share the connections and the token. The connections close when the last clone is dropped and
/// the calls on them have finished.
#[derive(Clone)]
pub struct Client {
    channel: Channel,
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
    ///
    /// If all of these use TLS, a client with a password or a token refuses any later endpoint that does not.
    pub fn builder(endpoints: impl IntoIterator<Item = impl Into<String>>) -> ClientBuilder {
        ClientBuilder::new(endpoints.into_iter().map(Into::into).collect())
    }

    /// Returns a handle whose calls have this [timeout](ClientBuilder::timeout), or none.
    #[must_use]
    pub fn with_timeout(&self, timeout: impl Into<Option<Duration>>) -> Self {
        let channel = self.channel.with_timeout(timeout.into());
        Self { channel }
    }

    /// Returns a handle whose calls and watches fail with [`Reason::NoLeader`](crate::Reason::NoLeader) as soon as no
    /// endpoint has a leader. By default they wait for an election.
    #[must_use]
    pub fn with_require_leader(&self, require_leader: bool) -> Self {
        let channel = self.channel.with_require_leader(require_leader);
        Self { channel }
    }

    /// Returns a handle whose reads, watches and snapshots also reach a fenced cluster, and a standby cluster that has
    /// lost its replicator. By default they fail with [`Reason::Moved`](crate::Reason::Moved) or
    /// [`Reason::StandbyBehind`](crate::Reason::StandbyBehind). Its snapshots need no quorum.
    #[must_use]
    pub fn with_allow_stale(&self, allow_stale: bool) -> Self {
        let mut channel = self.channel.clone();
        channel.allow_stale = allow_stale;
        Self { channel }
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
        let mut channel = self.channel.clone();
        channel.namespace = [&channel.namespace[..], prefix.as_ref()].concat().into();
        Self { channel }
    }

    /// Returns a client that calls only `endpoint`, on a new connection, with this handle's options and token. Use it
    /// for calls that concern one member, such as [`status`](crate::Maintenance::status).
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    pub fn with_endpoint(&self, endpoint: &str) -> Result<Self> {
        let mut channel = self.channel.clone();
        channel.shared = Arc::new(SharedChannelState {
            balancer: Balancer::new(
                channel.balancer().dialer(),
                vec![endpoint.to_string()],
                channel.balancer().preference,
            )?,
            authenticator: channel.shared.authenticator.clone(),
            ..*channel.shared
        });
        Ok(Self { channel })
    }

    /// The current endpoints.
    pub fn endpoints(&self) -> Vec<String> {
        self.channel.balancer().endpoints()
    }

    /// Replaces the endpoints of this client and its clones. Calls in flight on a removed endpoint finish, its watches
    /// move, and then its connection closes.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    pub fn set_endpoints(&self, endpoints: impl IntoIterator<Item = impl Into<String>>) -> Result<()> {
        self.channel
            .balancer()
            .set_endpoints(endpoints.into_iter().map(Into::into).collect())
    }

    /// Replaces the endpoints with the client URLs that the cluster's voting members advertise.
    pub async fn sync_endpoints(&self) -> Result<()> {
        let members = self.cluster().members().await?.members;
        let voters = members.into_iter().filter(|member| !member.is_learner);
        let dialer = self.channel.balancer().dialer();
        let urls = voters.flat_map(|member| member.client_ur_ls);
        self.set_endpoints(urls.filter(|url| !dialer.would_expose(url)))
    }

    /// Lists and changes the cluster's members.
    pub fn cluster(&self) -> Cluster<'_> {
        Cluster(&self.channel)
    }

    /// Inspects and maintains members.
    pub fn maintenance(&self) -> Maintenance<'_> {
        Maintenance(&self.channel)
    }

    /// Manages users, roles and permissions. To log in, see [`ClientBuilder::user`].
    pub fn auth(&self) -> Auth<'_> {
        Auth(&self.channel)
    }

    fn spawn_endpoint_sync(&self, interval: Duration) {
        // A weak reference, and a timeout on each endpoint sync, let the task end once the last `Client` is dropped.
        let shared = Arc::downgrade(&self.channel.shared);
        let timeout = self.channel.timeout.unwrap_or(interval.max(Duration::from_secs(10)));
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(interval).await;
                let Some(shared) = shared.upgrade() else { return };
                let channel = Channel::new(shared, Some(timeout));
                if let Err(error) = (Self { channel }).sync_endpoints().await {
                    tracing::warn!(%error, "failed to sync endpoints; keeping the previous ones");
                }
            }
        });
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.channel.fmt(formatter)
    }
}
