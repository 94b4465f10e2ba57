//! Everything below a call: endpoints, TLS, HTTP/2 connections, their health, and one gRPC exchange on a connection.

mod balancer;
mod body;
mod dialer;
mod endpoint;
mod exchange;
mod first_read;
mod monitor;
#[cfg(feature = "tls")]
mod pem_source;
mod preference;
mod slot;
mod tcp;
#[cfg_attr(not(feature = "tls"), path = "no_tls.rs")]
mod tls;

pub(crate) use balancer::Balancer;
pub use dialer::Lookup;
pub(crate) use dialer::{DialOptions, Dialer};
pub(crate) use exchange::{AttemptFailure, Exchange, ResponseMessages, decode, encode};
pub(crate) use monitor::{EMPTY_REQUEST, HEALTH_CHECK};
pub use preference::Preference;
pub(crate) use slot::Route;
pub use tcp::connect_tcp;
#[cfg(feature = "tls")]
pub use tls::TlsOptions;

/// An error and its causes on one line. The top-level messages of hyper and rustls alone say little.
fn describe_error(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut messages: Vec<String> = causes.map(ToString::to_string).collect();
    messages.dedup();
    messages.join(": ")
}
