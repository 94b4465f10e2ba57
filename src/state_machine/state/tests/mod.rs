//! Tests of the state machine as a whole.

mod compaction_hashes;
mod cost;
mod depth;
mod harness;
mod metadata_log;
mod model;
mod prefix_quotas;
mod random;
mod requests;
mod rules_kv;
mod rules_store;
mod standby;
mod users;
