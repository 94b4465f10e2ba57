//! HTTP requests between members, apart from the raft transport: both the endpoints and the tasks that call them.

pub mod corruption;
pub(super) mod endpoints;
pub(super) mod forward;
pub(super) mod hash_kv;
pub mod initial_check;
pub(super) mod join;
mod key_versions;
pub(super) mod leader_requests;
pub mod profiles;
pub(super) mod task_context;
pub mod version_hold;
pub mod versions;
