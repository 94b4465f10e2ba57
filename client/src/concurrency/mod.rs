//! Sessions, locks, elections and STM, with the keys and semantics of clientv3's `concurrency` package.

mod election;
mod lock;
mod queue;
mod session;
mod session_state;
mod stm;

pub(crate) use election::ElectionObserver;
pub use election::Leadership;
pub use lock::LockGuard;
pub(crate) use queue::{owner_request, prefix_of};
pub use session::Session;
pub(crate) use session_state::SessionState;
pub use stm::{Isolation, Stm, StmBuilder};
