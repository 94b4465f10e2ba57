//! The life of a gRPC call: its dispatch, its state, the task that serves it, and its response.

pub(super) mod caller;
pub(super) mod context;
pub(super) mod dispatch;
pub(super) mod keep_alives;
mod moves;
pub(super) mod respond;
pub(in crate::api) mod slots;
pub(super) mod table;
