//! Checkpoints of the state into the page file, WAL retention, space accounting and publishing views.

pub mod caches;
pub mod checkpoint;
pub mod compression;
pub mod conf_state;
pub mod corruption;
pub(super) mod cut;
pub(super) mod headroom;
pub mod repair;
mod retention;
pub mod rewrite;
mod shrink;
pub mod space;
mod subscriptions;
pub mod views;
