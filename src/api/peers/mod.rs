//! What members ask each other over plain HTTP, and what follows of the answers.

pub mod corruption;
pub(super) mod forward;
pub(super) mod hashes;
pub mod initial_check;
pub(super) mod leader_requests;
pub(super) mod overseer;
pub(super) mod pages;
pub mod versions;
