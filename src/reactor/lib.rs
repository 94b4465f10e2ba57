//! The threads of a member, and everything through which they wait for the kernel.
//!
//! The log core runs a plain loop over [`log::LogReactor`], and each serve core runs the executor of [`serve`]. Each
//! loop iteration enters the kernel once, through the *I/O driver* that [`start`] has chosen: io_uring, or epoll and
//! helper threads. Cores send each other messages through [`mailbox`]es, and wake each other through a [`Doorbell`].
//!
//! * [`disk`] has the real disks behind `disk::disk`, and [`socket`] and [`lookup`] have listening sockets and DNS.
//! * [`accept`] hands new connections to the serve cores in turn.
//! * [`roles`] assigns CPUs to the cores, and [`allocator`] returns free memory to the OS.
//! * [`activity`] and [`stall`] show a core that is slow or stuck.

// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(clippy::unwrap_used)]
#![warn(unreachable_pub)]

mod doorbell;
mod eventfd;
mod ring;
mod spsc;
mod sync;

pub mod accept;
pub mod activity;
pub mod allocator;
pub mod blocking;
pub mod cpu_shortage;
pub mod disk;
pub mod huge_page;
pub mod limits;
pub mod log;
pub mod lookup;
pub mod mailbox;
pub mod roles;
pub mod serve;
pub mod signals;
pub mod socket;
pub mod socket_waits;
pub mod stall;
pub mod start;
pub mod time_slice;

#[cfg(test)]
mod test_support;

pub use doorbell::Doorbell;
pub use socket::ListenSocket;
