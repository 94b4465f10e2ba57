//! The runtime: event loops, CPU pinning, mailboxes, timers, sockets, blocking threads, and the real disks behind `io`.
//!
//! The log core runs a plain loop over [`log::LogReactor`]; each serve core runs the executor of [`serve`]. Threads
//! communicate only through [`mailbox`]es.

mod doorbell;
mod eventfd;
mod readers;
mod ring;
mod spsc;
mod sync;

pub mod accept;
pub mod activity;
pub mod allocator;
pub mod balancer;
pub mod cpu_shortage;
pub mod disk;
pub mod huge_page;
pub mod log;
pub mod lookup;
pub mod mailbox;
pub mod placement;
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
