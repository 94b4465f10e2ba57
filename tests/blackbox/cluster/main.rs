//! Clusters of processes: that they answer as those of etcd do, and that nothing acknowledged is lost while members are
//! killed, paused, cut off, replaced and started again, and get each other's state.

#[path = "../support/mod.rs"]
mod support;

mod again;
mod alerts;
mod alone;
mod cluster_faults;
mod compaction_hashes;
mod corruption;
mod counted;
mod discovery;
mod etcdctl;
mod failures;
mod five;
mod health;
mod life;
mod locks;
mod manual;
mod members;
mod names;
mod peer_transport;
mod peers;
mod promotion;
mod snapshots;
mod standing;
mod tls;
mod urls;
mod users;
mod versions;
