//! Native snapshots: a member fetches the page stream of a peer's checkpoint, and uses it as its page file.
//!
//! `source` serves the stream, `fetch` pulls it, and `file` writes it. None of them depends on raft or on who leads.
//! `transport::native` has the messages, and `bridge` starts a fetch when the leader offers a snapshot.

pub mod fetch;
pub mod file;
pub mod source;
