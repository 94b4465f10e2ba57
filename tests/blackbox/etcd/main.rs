//! Compatibility tests against etcd: the same requests, tools and file formats.

#![allow(clippy::disallowed_methods)]

mod backups;
mod bbolt_etcd;
mod certificates;
mod compaction_hashes;
mod differential;
mod etcdctl;
mod every_call;
mod gateway;
mod h2spec;
mod hostile;
mod identity;
mod kubernetes;
mod locks;
mod peer_codec;
mod users;
mod wal_etcd;
mod websockets;
mod wire;
