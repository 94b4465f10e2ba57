//! Configuration of HTTP/2 connections.

use std::time::Duration;

use crate::limits::HTTP_CONNECTION_WINDOW;
use crate::limits::{HTTP_HEADER_LIST_BYTES, HTTP_PAUSE_MAX, HTTP_STALL_SECONDS, HTTP_STREAM_WINDOW};

/// Settings of a server's HTTP/2 connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// SETTINGS_MAX_CONCURRENT_STREAMS; with `u32::MAX` it is not advertised. `limits::HTTP_STREAMS` always applies.
    pub max_concurrent_streams: u32,
    /// Largest header list accepted, in bytes by RFC 9113 §6.5.2.
    pub max_header_list: u32,
    /// Flow control receive window of each stream, in bytes, 65 535 to 2^31 - 1.
    pub stream_window: u32,
    /// Flow control receive window of the connection, in bytes, 65 535 to 2^31 - 1.
    pub connection_window: u32,
    /// The stall timeout: a stream whose response makes no progress for this long is reset, unless it is endless.
    pub stall: Duration,
    pub keepalive: Keepalive,
}

/// Keepalive parameters and enforcement policy, as in grpc-go's server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// A client that keeps pinging more often than this gets GOAWAY with ENHANCE_YOUR_CALM.
    pub minimum_time: Duration,
    /// Whether a client without open streams may ping every `minimum_time`; otherwise only once in two hours.
    pub permit_without_stream: bool,
    /// After this long without a byte from the client the server pings it.
    pub interval: Duration,
    /// The connection is closed if the server's keepalive ping gets no response within this time.
    pub timeout: Duration,
}

impl Config {
    /// How long a response may stay unread.
    pub fn unread_timeout(&self, tolerates_pauses: bool) -> Duration {
        if tolerates_pauses { HTTP_PAUSE_MAX } else { self.stall }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            max_concurrent_streams: u32::MAX,
            max_header_list: HTTP_HEADER_LIST_BYTES as u32,
            stream_window: HTTP_STREAM_WINDOW,
            connection_window: HTTP_CONNECTION_WINDOW,
            stall: Duration::from_secs(HTTP_STALL_SECONDS),
            keepalive: Keepalive::default(),
        }
    }
}

impl Default for Keepalive {
    fn default() -> Self {
        Self {
            minimum_time: Duration::from_secs(5),
            permit_without_stream: false,
            interval: Duration::from_secs(2 * 60 * 60),
            timeout: Duration::from_secs(20),
        }
    }
}

impl Keepalive {
    /// Pings idle clients with this interval and timeout. As in etcd, the defaults apply if either is zero, and the
    /// interval is at least one second.
    pub fn pinging(interval: Duration, timeout: Duration) -> Self {
        if interval.is_zero() || timeout.is_zero() {
            return Self::default();
        }
        Self {
            interval: interval.max(Duration::from_secs(1)),
            timeout,
            ..Self::default()
        }
    }
}
