//! The life of a gRPC call: its dispatch, its state, the task that serves it, and its response.

pub(super) mod caller;
pub(super) mod context;
pub(super) mod dispatch;
pub(in crate::api) mod lease_queue;
pub(in crate::api) mod lease_requests;
mod moves;
pub(super) mod respond;
pub(in crate::api) mod slots;
pub(super) mod table;
pub(super) mod task_requests;
