//! ringd beside etcd and what belongs to it: the same requests, the same tools, the same files.

#[path = "../support/mod.rs"]
mod support;

mod backups;
mod bbolt_etcd;
mod certificates;
mod compaction_hashes;
mod differential;
mod etcdctl;
mod every_call;
mod gateway;
mod h2spec;
mod identity;
mod kubernetes;
mod locks;
mod peer_codec;
mod users;
mod wal_etcd;
mod websockets;
mod wire;
