//! HTTP requests between members, apart from the raft transport: both the endpoints and the tasks that call them.
//!
//! * `/version` (`api::peers::versions`, `api::peers::version_hold`, `state::version`): requested by the leader, every
//!   few seconds; it proposes the lowest member version as the cluster version. An imported member reports the version
//!   that it holds, and its real one as `supported`.
//! * `/version?ringd=…` (`api::peers::profiles`): requested by every member, twice a second, while any has a membership
//!   flag or is out of space.
//! * `/members/hashkv` (`api::repair::corruption`, `api::repair::member_hashes`, `api::repair::hash_kv`): requested for
//!   the corruption checks, before a snapshot replaces a store, and while the members' data is known to differ.
//! * `/members/key-versions` (`peers::repair::key_versions`, `api::repair::key_versions`): requested by a member whose
//!   value differs from a peer's.
//! * `/ringd/leases` (`api::leases::leader`): requested by a follower, to forward a batch of lease renewals or TTL
//!   queries. etcd's `/leases` and `/leases/internal` take one each.
//! * `/members/promote/` (`api::peers::forward`): requested by a follower, to forward a learner promotion with the
//!   client's token.
//! * `/members`, `/version`, `/downgrade/enabled` (`server::bootstrap`): requested by a member that bootstraps or joins
//!   a cluster.
//! * `/ringd/assembly` (`server::assembly`, `api::peers::join`): requested by a member with
//!   `--initial-cluster-state=auto`, to probe the others or to join.
//!
//! Only the leader knows when a lease expires and whether a learner has caught up. A follower retries such a request
//! until the leader responds or the request times out. The leader responds (`api::peers::leader_requests`) once a
//! quorum has confirmed its leadership (ReadIndex) and it has applied everything that was committed when the request
//! arrived.

pub(super) mod endpoints;
pub(super) mod forward;
pub(super) mod join;
pub(super) mod leader_requests;
pub mod profiles;
pub(super) mod task_context;
pub mod version_hold;
pub mod versions;
