//! Continuous backup and point-in-time restore, for `ringctl`. This library has no stable API.
//!
//! [`run`] follows a cluster as a client and writes immutable objects to a [`BackupTarget`]. [`catalog`] derives the
//! restorable revisions and times from the objects' names, [`restore`] replays the objects, and [`revert`] writes an
//! earlier state of a prefix back to a cluster. `docs/internals/backup-format.md` describes the stored format.
//! [`standby`] follows a cluster in the same way, and keeps a second one equal to it.

#![cfg_attr(test, allow(clippy::disallowed_methods))]
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

pub mod access;
pub mod catalog;
mod error;
mod format;
pub mod history;
mod limits;
pub mod restore;
pub mod revert;
pub mod run;
mod safeguard;
mod secret;
mod selection;
pub mod server_errors;
#[cfg(test)]
mod simulation;
pub mod standby;
mod target;
mod time;
pub mod verify;
mod watch;

pub use error::{Error, Result};
pub use format::encryption::{Identities, Recipients};
pub use format::name::Lack;
pub use secret::hide_private_keys;
pub use selection::KeySelection;
pub use target::{BackupTarget, BucketOptions};
pub use time::{Moment, Timestamp};

/// Runs work that blocks or computes for long on a thread of its own.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    // A second thread would make the simulation depend on the scheduler.
    if cfg!(test) {
        return work();
    }
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}
