//! Multi-process cluster tests: clusters respond as etcd's do, and lose no acknowledged write while members are killed,
//! paused, partitioned, replaced, restarted or sent snapshots.

#[path = "../support/mod.rs"]
mod support;

mod alerts;
mod autopilot;
mod backup;
mod bumped;
mod catching_up;
mod client;
mod cluster_faults;
mod cluster_features;
mod compaction_hashes;
mod conversion;
mod copies;
mod corrupt_pages;
mod corruption;
mod discovery;
mod eager_progress;
mod etcdctl;
mod failover;
mod failures;
mod five_members;
mod force_new_cluster;
mod full_disk;
mod health;
mod leaderless_and_learner;
mod lifecycle;
mod locks;
mod log_lines;
mod manual;
mod members;
mod metrics;
mod names;
mod native_snapshots;
mod peer_revocation;
mod peer_transport;
mod peers;
mod physical_compaction;
mod prefix_quotas;
mod promotion;
mod quiet_start;
mod quota;
mod read_only;
mod replace;
mod replace_endpoints;
mod restarts;
mod snapshots;
mod tls;
mod unfit_members;
mod upgrade_rollback;
mod urls;
mod users;
mod v2_entries;
mod version_hold;
mod versions;
