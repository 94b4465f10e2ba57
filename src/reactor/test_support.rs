//! Lets the reactor's tests skip io_uring on a machine that lacks or forbids it.

use crate::limits::SERVE_RING_ENTRIES;
use io_uring::IoUring;
use std::io::{self, Write};
use std::sync::LazyLock;

/// Whether io_uring is usable. If not, reports a skip of the calling test in the line that `scripts/test` counts.
///
/// This asks the kernel directly, so that a bug in ringd's own setup of rings fails the tests and does not skip them.
pub(super) fn has_io_uring() -> bool {
    // A ring of the real size, which a low limit of locked memory refuses. Only one, since the kernel frees it late.
    static OBSTACLE: LazyLock<Option<String>> = LazyLock::new(|| match IoUring::new(SERVE_RING_ENTRIES) {
        Ok(ring) if ring.params().is_feature_resource_tagging() => None,
        Ok(_) => Some("Linux is older than 5.13".to_string()),
        Err(error) => Some(error.to_string()),
    });
    let Some(obstacle) = &*OBSTACLE else { return true };
    let thread = std::thread::current();
    let line = format!("SKIPPED, {} needs io_uring: {obstacle}\n", thread.name().unwrap());
    // The output of `eprintln!` is hidden when a test passes.
    io::stderr().write_all(line.as_bytes()).unwrap();
    false
}
