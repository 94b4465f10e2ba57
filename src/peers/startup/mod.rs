//! Communication before this member serves: its own requests to peers, and the connections that arrive meanwhile.
//!
//! A member binds its sockets first, so that a wrong flag fails before any file changes. It may then spend a long time
//! without cores, and without knowing its member ID or its cluster ID.
//!
//! **Outgoing.** Every request in that time goes through [`client::StartupClient`]: the queries of `server::bootstrap`,
//! and the probes and requests to join of `server::assembly`. The transport's `PeerClient` cannot send these, because
//! it runs on a serve core and puts both IDs into each request.
//!
//! **Incoming.** A connection meets one of two stages:
//!
//! 1. Until the serve cores run, [`listener::StartupListener`] owns the sockets. Its [`listener::StartupPolicy`] says
//!    whether a connection stays in the listen queue, is closed at once, or gets one HTTP response.
//! 2. Then the acceptor takes over, at first only for peers, because members that start together compare their hashes
//!    with each other. `gate` holds the raft requests among those of peers until the log core has named the members.
//!
//! The gate for gRPC clients (`grpc_server::table::gate`) is a separate mechanism, which also closes while a member
//! runs.

pub mod client;
pub(super) mod gate;
pub mod listener;
