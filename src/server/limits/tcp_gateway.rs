//! Limits of `ringd gateway start`.

use std::time::Duration;

/// Connections that are forwarded at once. Each takes two threads. Further connections wait in the listen queue.
pub(crate) const CONNECTIONS_MAX: usize = 4096;
/// The time to resolve and connect to one endpoint.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest pause between two rounds of dials to the inactive endpoints.
pub(crate) const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
