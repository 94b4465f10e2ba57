//! What members ask each other over plain HTTP, and what follows of the answers.

pub mod corruption;
pub(super) mod endpoints;
pub(super) mod forward;
pub(super) mod hash_kv;
pub mod initial_check;
pub(super) mod leader_requests;
pub(super) mod task_context;
pub mod versions;
