//! The parameters of a startup.

use crate::consensus::replica::ReplicaOptions;
use crate::options::Options;
use crate::repair::RepairOptions;
use ringd_state_machine::mvcc::readers::ActiveReadRevisions;
use ringd_state_machine::state::lease::LessorConfig;
use ringd_state_machine::state::members::Member;
use ringd_storage::pages;
use std::ops::Range;
use std::path::PathBuf;

/// Reads that the startup scan has in flight after a snapshot was received, when other members may be serving from the
/// same disk.
const BOOT_READS_AFTER_SNAPSHOT: usize = 2;

/// Everything needed to recover a member's storage and start its log core.
#[derive(Clone, Debug)]
pub struct BootOptions {
    /// The data directory.
    pub data_directory: PathBuf,
    /// The WAL directory.
    pub wal_directory: PathBuf,
    /// Options for raft and the WAL.
    pub replica: ReplicaOptions,
    /// Options for the page store.
    pub pages: pages::Options,
    /// Threads that decode the stored MVCC records at startup; with 0 the calling thread decodes between reads.
    pub decoders: usize,
    /// The I/O request IDs for the page reads of apply and compaction, one per read in flight.
    pub loader_tokens: Range<u64>,
    /// Options for the log core.
    pub options: Options,
    /// Options for leases.
    pub lessor: LessorConfig,
    /// This member, as published to the cluster.
    pub member: Member,
    /// The members of a new cluster, including this one; empty when joining a cluster. Ignored if the WAL has entries.
    pub initial_members: Vec<Member>,
    /// Ticks by which to fast-forward the first election timeout once two peers are connected
    /// (`--initial-election-tick-advance`). The remaining ticks let an existing leader be heard first.
    pub initial_tick_advance: usize,
    /// The cluster version to set when there is none.
    pub cluster_version: String,
    /// Root's password in a new cluster, hashed as in a log entry.
    pub root_password_hash: Option<String>,
    /// Whether that password also applies to the initial snapshot, and to an open cluster that exists.
    pub enforces_root_password: bool,
    /// The revisions that reads in progress are using.
    pub readers: ActiveReadRevisions,
    /// Whether the member may be repaired, and how far a repair has got.
    pub repair: RepairOptions,
}

impl BootOptions {
    /// Adjusts the options for restarting the log core in the same process after a snapshot was installed: the
    /// identity comes from the WAL, `--force-new-cluster` is not repeated, and fewer page reads run concurrently, since
    /// clients are being served.
    pub fn prepare_restart(&mut self, was_repairing: bool) {
        (self.repair.lost_state, self.repair.replaces_corrupt) = (None, was_repairing);
        self.replica.identity = None;
        self.replica.force_new_cluster = false;
        self.initial_members.clear();
        self.pages.boot_reads = BOOT_READS_AFTER_SNAPSHOT;
    }
}
