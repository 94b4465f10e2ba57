//! The life of a gRPC call: its dispatch, its state, the task that serves it, and its response.

pub(super) mod caller;
pub(super) mod context;
pub(super) mod dispatch;
pub(super) mod respond;
pub(crate) mod slots;
pub(crate) mod table;
pub(super) mod task_requests;
