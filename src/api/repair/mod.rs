//! The serve cores' part of repair: the tasks that detect corruption and divergence, and the endpoints that they query.
//!
//! The top comment of `log_core::repair` describes the whole mechanism. The work here reads whole files or waits for
//! peers, and the log core must do neither. So one serve core runs these tasks, and posts their findings to the log
//! core, which decides what follows. Nothing in this folder changes a file.
//!
//! # Tasks
//!
//! * `scrub` reads the page file and the WAL every `--scrub-interval`, and reports the damage that the scrubber has
//!   confirmed (safety rule 42).
//! * `initial_check` compares this member's hash with those of its peers before the member serves. It lets startup
//!   continue, reports the member as diverged, or fails startup.
//! * `corruption` has etcd's two periodic checks, in which the leader compares hashes and asks for the CORRUPT alarm.
//! * `member_hashes` collects comparable hashes from the members, for the log core and for the initial check.
//!
//! # Endpoints for peers
//!
//! * `hash_kv` serves `/members/hashkv`, the hash of this member's history, which all comparisons above request.
//! * `key_versions` serves `/members/key-versions`, the values of a key whose delta entry a peer cannot expand.
//!
//! A corrupt page that a client's read finds takes another way to the log core, `api::core::forward_corruption`. The
//! hashes themselves are computed in `api::hash`, which also serves clients.

pub mod corruption;
pub(super) mod hash_kv;
pub mod initial_check;
pub(super) mod key_versions;
pub mod member_hashes;
pub mod scrub;
