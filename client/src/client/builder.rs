//! The options with which a client connects.

use crate::call::{Authenticator, Channel, Credentials, SharedChannelState};
use crate::task::{deadline_after, until};
use crate::transport::{Balancer, DialOptions, Dialer, Lookup, Preference};
use crate::{Client, Error, Result, Status};
use std::{sync::Arc, time::Duration};

/// Configures and connects a [`Client`].
///
/// ```
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/doc.rs"));
/// # fn main() { run(async |client| { let endpoints = client.endpoints();
/// use ringd_client::Client;
/// use std::time::Duration;
///
/// let client = Client::builder(endpoints)
///     .user("app", "secret")
///     .timeout(Duration::from_secs(30))
///     .connect()
///     .await?;
/// # client.put("key", "value").await?;
/// # Ok(()) }) }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    dial: DialOptions,
    timeout: Option<Duration>,
    max_send_bytes: usize,
    max_receive_bytes: usize,
    credentials: Credentials,
    sync_interval: Option<Duration>,
    preference: Preference,
}

impl ClientBuilder {
    pub(super) fn new(endpoints: Vec<String>) -> Self {
        Self {
            endpoints,
            dial: DialOptions {
                timeout: Duration::from_secs(5),
                keep_alive: Some((Duration::from_secs(10), Duration::from_secs(5))),
                tls: None,
                resolver: None,
            },
            timeout: Some(Duration::from_secs(10)),
            max_send_bytes: 2 << 20,
            max_receive_bytes: i32::MAX as usize,
            credentials: Credentials::None,
            sync_interval: None,
            preference: Preference::default(),
        }
    }

    /// Limits each attempt to connect to an endpoint, and the wait in [`connect`](Self::connect). The default is 5 s.
    pub fn dial_timeout(mut self, timeout: Duration) -> Self {
        self.dial.timeout = timeout;
        self
    }

    /// Replaces the C library's lookup of an endpoint's host and port. The addresses are dialed in order.
    pub fn resolver(mut self, resolve: fn(&str, u16) -> Lookup) -> Self {
        self.dial.resolver = Some(resolve);
        self
    }

    /// Limits each call, including its retries. For a stream it limits only the opening. The default is 10 s.
    ///
    /// [`Client::with_timeout`] overrides it for some calls.
    pub fn timeout(mut self, timeout: impl Into<Option<Duration>>) -> Self {
        self.timeout = timeout.into();
        self
    }

    /// Pings a connection that has open calls and has been silent for `interval`, and closes it if there is no
    /// response within `timeout`. The defaults are 10 s and 5 s.
    ///
    /// Servers close connections that ping more often than their `--grpc-keepalive-min-time`, 5 s by default.
    pub fn keep_alive(mut self, interval: Duration, timeout: Duration) -> Self {
        self.dial.keep_alive = Some((interval, timeout));
        self
    }

    /// Turns keepalive pings off. An otherwise idle client then cannot notice that a watch's member is unresponsive.
    pub fn no_keep_alive(mut self) -> Self {
        self.dial.keep_alive = None;
        self
    }

    /// Limits the size of a request. The default is 2 MiB; servers accept 1.5 MiB by default.
    pub fn max_send_bytes(mut self, bytes: usize) -> Self {
        self.max_send_bytes = bytes;
        self
    }

    /// Limits the size of a response message. The default is 2 GiB.
    pub fn max_receive_bytes(mut self, bytes: usize) -> Self {
        self.max_receive_bytes = bytes;
        self
    }

    /// Uses TLS with these options for all endpoints except those that begin with `http://`.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, options: crate::TlsOptions) -> Self {
        self.dial.tls = Some(options);
        self
    }

    /// Logs in with a password, and again whenever the token expires or is invalidated. The client also works while
    /// authentication is disabled. This replaces a [`token`](Self::token).
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.credentials = Credentials::Password {
            name: name.into(),
            password: password.into(),
        };
        self
    }

    /// Sends a fixed token, such as a JWT, which is never refreshed. This replaces a [`user`](Self::user).
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.credentials = Credentials::Token(token.into());
        self
    }

    /// Calls [`Client::sync_endpoints`] in the background, after each `interval`.
    pub fn sync_endpoints_every(mut self, interval: Duration) -> Self {
        self.sync_interval = Some(interval);
        self
    }

    /// Sends calls to the nearest member or to the leader while that is healthy, instead of round-robin. Retries and
    /// lease renewals still take turns, and a watch stays where it was created.
    ///
    /// [`connect`](Self::connect) then waits up to a second longer for the other endpoints.
    pub fn prefer(mut self, preference: Preference) -> Self {
        self.preference = preference;
        self
    }

    /// Waits until one endpoint responds, and logs in if there is a user.
    pub async fn connect(self) -> Result<Client> {
        let timeout = self.dial.timeout;
        let client = self.connect_lazy()?;
        let channel = &client.channel;
        if until(deadline_after(Some(timeout)), channel.balancer().ready())
            .await
            .is_none()
        {
            let message = format!(
                "failed to connect within {timeout:?}: {}",
                channel.balancer().describe()
            );
            return Err(Error::Unavailable(Status::deadline_exceeded(message)));
        }
        channel.token(channel.deadline()).await?;
        channel.sample_at_start().await;
        Ok(client)
    }

    /// Returns at once and connects in the background. Calls wait for a connection until their timeout.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    pub fn connect_lazy(self) -> Result<Client> {
        let ping_times = self.dial.keep_alive.into_iter().flat_map(<[Duration; 2]>::from);
        if ping_times
            .chain(self.sync_interval)
            .chain([self.dial.timeout])
            .any(|time| time.is_zero())
        {
            let message = "the dial timeout, the keep-alive times and the sync interval must be greater than zero";
            return Err(Error::Config(message.into()));
        }
        let has_credentials = !matches!(self.credentials, Credentials::None);
        let dialer = Dialer::new(self.dial, &self.endpoints, has_credentials);
        let shared = SharedChannelState {
            authenticator: Arc::new(Authenticator::new(self.credentials)?),
            balancer: Balancer::new(Arc::new(dialer), self.endpoints, self.preference)?,
            max_send_bytes: self.max_send_bytes,
            max_receive_bytes: self.max_receive_bytes,
        };
        let channel = Channel::new(Arc::new(shared), self.timeout);
        let client = Client { channel };
        if let Some(interval) = self.sync_interval {
            client.spawn_endpoint_sync(interval);
        }
        Ok(client)
    }
}
