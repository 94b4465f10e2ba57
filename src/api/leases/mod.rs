//! The serve cores' part of leases: the Lease service, and the way of keep-alives and TTL queries to the leader.
//!
//! The top comment of `log_core::leases` describes the whole mechanism, including expiry. Grants and revocations are
//! ordinary proposals. Renewals and TTL queries are not in the log, and only the leader can answer them. A client may
//! send them to any member, at a rate at which one round trip for each would let leases expire.
//!
//! # Invariants
//!
//! * Only the leader's log core renews a lease, or a serve core of the leader with a handle that the log core has
//!   delegated to it (safety rule 20).
//! * A renewal is authorized at an auth revision, which the leader compares with its own. A TTL query is authorized
//!   when it is answered, after a ReadIndex round (safety rule 31).
//! * A stream gets its responses in the order of its requests, as from etcd.
//! * Pending keep-alives are bounded for each stream and for each serve core, by pausing streams and connections.
//!
//! # The way of a keep-alive
//!
//! 1. `keep_alive` receives the request. If the stream has no earlier request pending, its user needs no check, and
//!    `renewers` has a valid handle for the lease, the serve core renews the lease and responds at once.
//! 2. Otherwise the request stays with its call (`requests`), and the call takes a place in `queue`.
//! 3. At the end of a loop iteration, `batches` starts a task for each batch that `queue` says is due.
//! 4. The task authorizes the renewals, and `leader` takes them to the local log core or over HTTP to the leader, where
//!    `api::peers::leader_requests` receives them.
//! 5. `batches` delivers the answers. A request without an answer returns to its call and joins a later batch. The call
//!    fails once its oldest request has waited for the request timeout.
//!
//! `service` has the other methods of the Lease service. A TTL query takes steps 2 to 5, in a queue of its own. The
//! state (`renewers`, `requests` and `queue`) is in `api::core::leases`, and the bounds are in `limits::leases`.

pub(super) mod batches;
pub(super) mod keep_alive;
pub(super) mod leader;
pub(super) mod service;
