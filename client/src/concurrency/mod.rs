//! Sessions, locks and elections, with the keys of clientv3's `concurrency` package.

mod election;
mod lock;
mod queue;
mod session;
mod session_state;

pub(crate) use election::ElectionObserver;
pub use election::Leadership;
pub use lock::LockGuard;
pub(crate) use queue::{owner_request, prefix_of};
pub use session::Session;
pub(crate) use session_state::SessionState;
