//! A serve core's access to the store, and the revisions that its reads pin.

pub(super) mod pins;
pub(super) mod read_path;
pub mod store;
