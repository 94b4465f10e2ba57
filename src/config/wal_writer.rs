//! `--wal-writer`: how WAL writes are issued and synced.

use super::ConfigError;

/// How WAL writes reach the disk (`--wal-writer`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalWriteMode {
    /// `ring`: one write with RWF_DSYNC on the log core's io_uring.
    Ring,
    /// `ring-linked`: a write and an fdatasync, linked, on the log core's io_uring.
    RingLinked,
    /// `ring-helper`: durable writes block a helper thread, all other WAL I/O uses io_uring.
    RingHelper,
    /// `threads`: blocking system calls on helper threads for all WAL I/O.
    Threads,
}

impl WalWriteMode {
    pub(super) fn from_text(text: &str) -> Result<WalWriteMode, ConfigError> {
        match text {
            "ring" => Ok(WalWriteMode::Ring),
            "ring-linked" => Ok(WalWriteMode::RingLinked),
            "ring-helper" => Ok(WalWriteMode::RingHelper),
            "threads" => Ok(WalWriteMode::Threads),
            _ => Err(ConfigError::new(format!(
                "--wal-writer: {text:?} is not one of ring, ring-linked, ring-helper, threads"
            ))),
        }
    }
}
