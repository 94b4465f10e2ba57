//! The interface between the serve cores and the log core: requests, replies and the shared raft status.

pub mod leases;
pub mod messages;
pub mod profile;
pub mod raft_status;
pub mod replies;
pub mod rpc;
pub mod scrub;
