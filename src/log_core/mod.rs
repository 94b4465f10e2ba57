//! The one writer: it puts requests through the log, applies them, publishes views and makes checkpoints.
//!
//! `core` is a list of parts, of which the other files here have one each. All of it is sans-IO and runs in the
//! simulator as it ships. `messages` is what serve cores and the log core say to each other.

mod answers;
mod apply;
mod auto_compaction;
pub mod boot;
mod checkpoint;
mod clock;
mod compaction;
mod compression;
mod conf_state;
mod connected;
pub mod core;
pub mod counters;
mod cut;
mod deciding_records;
mod fatal;
mod incoming;
mod installation;
mod leadership;
mod leases;
pub mod log_lost;
mod member_attributes;
mod member_change;
mod membership;
pub mod memory;
pub mod messages;
mod options;
mod outgoing;
mod proposals;
pub mod questions;
mod reads;
mod removal;
pub mod replies;
mod retention;
mod space;
mod stall;
pub mod standing;
mod views;
mod waiters;

pub use deciding_records::stored_bytes;
