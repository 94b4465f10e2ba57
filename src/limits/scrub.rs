//! Limits of the scrubber.

use std::time::Duration;

/// The first pass begins this long after startup, or after `--scrub-interval` if that is shorter.
pub const SCRUB_FIRST_DELAY: Duration = Duration::from_secs(60);
/// The pause before a pass begins again that was interrupted, or that found the member not ready.
pub const SCRUB_RESTART_DELAY: Duration = Duration::from_secs(1);
/// The highest read rate. A page file of 8 GiB takes under five minutes.
pub const SCRUB_BYTES_PER_SECOND: u64 = 32 << 20;
/// A shorter read counts as this many bytes, which bounds the reads of a fragmented file to 512 a second.
pub const SCRUB_READ_COST_MIN: u64 = 64 << 10;
/// Bytes that one step verifies, unless a single extent is larger: well under 1 ms of work.
pub const SCRUB_STEP_BYTES: usize = 512 << 10;
/// Bytes are corrupt once this many reads of them have failed.
pub const SCRUB_FAILED_READS: u32 = 2;
/// Attempts to read the meta pages between two checkpoints. If all collide with one, the pages are being rewritten.
pub const SCRUB_META_ATTEMPTS: u32 = 8;

const _: () = assert!(SCRUB_STEP_BYTES.is_multiple_of(4096));
const _: () = assert!(SCRUB_FAILED_READS <= SCRUB_META_ATTEMPTS);
