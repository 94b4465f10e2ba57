//! One member, known by its command line and its ports: what it answers, tells and stores, how it starts, ends and
//! fails, and what it takes of memory and disk.

#[path = "../support/mod.rs"]
mod support;

mod auto_compaction;
mod bad_disk;
mod compression;
mod connections;
mod copied;
mod crash;
mod data_directory;
mod full_disk;
mod grpc_health;
mod hashes;
mod hostile;
mod http_endpoints;
mod io_drivers;
mod json_streams;
mod kubeadm;
mod large_watches;
mod large_writes;
mod lenient_settings;
mod lists;
mod long_calls;
mod lost_wal;
mod metrics;
mod old_versions;
mod overload;
mod program;
mod quota;
mod ringctl;
mod settings;
mod shutdown;
mod slow_readers;
mod small_budget;
mod soak;
mod spans;
mod start_failures;
mod stored_formats;
mod stored_reads;
mod synced_writes;
mod thread_limit;
mod tls_exchange;
mod tls_files;
mod tls_handshakes;
mod users;
mod watches;
