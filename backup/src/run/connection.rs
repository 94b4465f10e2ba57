//! The unary calls of a client, behind a trait, so that the simulation can serve them.

use super::cluster::Member;
use ringd_client::{Request, Result};
use std::path::Path;
use std::time::Duration;

/// The methods of [`ringd_client::Client`] that read fences, replicate and switch over.
pub trait Connection: Sized {
    fn call<R: Request + 'static>(&self, request: R) -> impl Future<Output = Result<R::Response>>;
    fn endpoints(&self) -> Vec<String>;
    fn with_endpoint(&self, endpoint: &str) -> Result<Self>;
    fn with_require_leader(&self, require_leader: bool) -> Self;
    fn with_timeout(&self, timeout: Duration) -> Self;
    /// The streams and polls of this connection, which must have one endpoint.
    fn to_member(&self, spool_directory: &Path) -> impl Member;
}
