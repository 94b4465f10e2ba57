//! The log core's part in value compression: handing a checkpoint's values to another thread, and pacing the
//! migration of values that are still in the uncompressed format 1.

use super::cut::new_records;
use ringd_state_machine::state::CheckpointChanges;
use ringd_storage::pages::{CheckpointInput, CompressedValues, CompressionJob, FileFormatMigration, PageStore};

/// A checkpoint with at least this many bytes of large values has them compressed on the checkpoint thread.
const COMPRESS_OFFLOAD_BYTES: u64 = 256 << 10;
/// Bytes of values that one checkpoint migrates from file format 1.
const MIGRATION_CHECKPOINT_BYTES: usize = 16 << 20;

/// The compression job of the pending checkpoint.
#[derive(Default)]
enum CompressionJobState {
    #[default]
    None,
    /// The compression job is waiting to be handed to the checkpoint thread.
    Queued(CompressionJob),
    Running,
    Done(CompressedValues),
}

/// Compression state across checkpoints.
#[derive(Default)]
pub(crate) struct CheckpointCompression {
    /// Whether compression jobs run on another thread. If not, each checkpoint compresses its own values in small
    /// steps.
    is_offloaded: bool,
    job: CompressionJobState,
    /// The total bytes of large MVCC records that had been written to the in-memory event window when the last
    /// checkpoint started.
    large_bytes: u64,
    migration: FileFormatMigration,
    /// The old uncompressed values, taken from `migration`, that the running checkpoint rewrites.
    migrating: FileFormatMigration,
}

impl CheckpointCompression {
    /// Makes the caller responsible for running the compression jobs that [`CheckpointCompression::take_job`] returns.
    pub(super) fn offload(&mut self) {
        self.is_offloaded = true;
    }

    /// Takes a compression job to run on another thread. The checkpoint waits until its result is passed to
    /// [`Self::finish_job`].
    pub(super) fn take_job(&mut self) -> Option<CompressionJob> {
        if !matches!(self.job, CompressionJobState::Queued(_)) {
            return None;
        }
        match std::mem::replace(&mut self.job, CompressionJobState::Running) {
            CompressionJobState::Queued(job) => Some(job),
            _ => None,
        }
    }

    /// Accepts the result of the running compression job.
    pub(super) fn finish_job(&mut self, result: CompressedValues) {
        self.job = CompressionJobState::Done(result);
    }

    /// Queues the values that startup found in the uncompressed format 1, for later checkpoints to compress.
    pub(super) fn begin_migration(&mut self, migration: FileFormatMigration, store: &PageStore) {
        if store.compresses() && !migration.is_empty() {
            tracing::info!(bytes = migration.bytes(), "compressing stored values in the background");
            self.migration = migration;
        }
    }

    pub(super) fn is_migrating(&self) -> bool {
        !self.migration.is_empty()
    }

    /// Queues a compression job for a new checkpoint if it has enough large values. `large_bytes` is the running total
    /// of bytes in large records written to the in-memory event window.
    pub(super) fn cut(&mut self, changes: &CheckpointChanges, large_bytes: u64, store: &mut PageStore) {
        let new_bytes = large_bytes - std::mem::replace(&mut self.large_bytes, large_bytes);
        if self.is_offloaded && new_bytes >= COMPRESS_OFFLOAD_BYTES {
            let records = new_records(changes.window.clone(), store.root().fields().revision, changes.revision);
            self.job = store
                .compression_job(Box::new(records))
                .map_or(CompressionJobState::None, CompressionJobState::Queued);
        }
    }

    /// Whether the pending checkpoint can begin: no compression job is queued or running.
    pub(super) fn is_ready(&self) -> bool {
        matches!(self.job, CompressionJobState::None | CompressionJobState::Done(_))
    }

    /// Adds the compressed values to the checkpoint's input `cut`, and some old values if it `migrates`.
    pub(super) fn begin(&mut self, cut: &mut CheckpointInput, migrates: bool) {
        if let CompressionJobState::Done(result) = std::mem::take(&mut self.job) {
            cut.compressed = Some(result);
        }
        self.migrating = self.migration.head(usize::from(migrates) * MIGRATION_CHECKPOINT_BYTES);
        cut.migration = self.migrating.clone();
    }

    /// Advances the background compression of old values after the running checkpoint has committed.
    pub(super) fn committed(&mut self) {
        let done = std::mem::take(&mut self.migrating);
        self.migration.advance(&done);
        if !done.is_empty() && self.migration.is_empty() {
            tracing::info!("finished compressing stored values");
        }
    }

    /// Skips compressing the current batch of old values until the next startup, after a checkpoint hit a corrupt or
    /// unreadable page. Compression may be the only reason to read that page, and must not make later checkpoints fail.
    pub(super) fn skip_migrating(&mut self) {
        self.migration.advance(&std::mem::take(&mut self.migrating));
    }
}
