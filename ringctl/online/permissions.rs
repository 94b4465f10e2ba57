//! Asks for a permission without using it, so that a command of several steps is not denied halfway.

use super::failure::{Failure, Result};
use ringctl_output::stderr_line;
use ringd_backup::access::{self, Obstacle};
use ringd_client::Client;

pub use ringd_backup::access::{check_root, is_denied};

pub const ROOT_ADVICE: &str = "pass a --user with the root role";

/// Fails if a cluster responds, but could not be followed.
pub async fn check_source(source: &Client) -> Result {
    match access::check_source(source).await {
        Ok(()) => Ok(()),
        Err(Obstacle::Unavailable(error)) => {
            stderr_line!("Warning: failed to check the source ({error}); continuing without that check");
            Ok(())
        }
        Err(obstacle) => Err(Failure::error(obstacle.to_string())),
    }
}
