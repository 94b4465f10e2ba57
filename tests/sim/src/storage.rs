//! Varies the page store's configuration between restarts of a member.
//!
//! Turning compression on after it was off starts a migration of the page file, which the simulated crashes then
//! interrupt. Odd seeds keep page format 1 and keep no pages resident in memory, so that every read goes to the disk
//! and every value takes its full size.

use ringd_disk::medium::SeededRng;
use ringd_log_core::boot::BootOptions;

/// The size of the resident set (pages kept in memory) without a memory budget: small enough that pages are evicted.
const RESIDENT_BYTES: usize = 256 << 10;

/// Varies the page store's options between restarts.
pub struct PageStoreDriver {
    random: SeededRng,
    is_plain: bool,
    resident_bytes: usize,
}

impl PageStoreDriver {
    /// Creates the driver for one simulation run. `resident_bytes` is the memory budgeted for pages that stay in
    /// memory, if the run has a budget.
    pub fn new(seed: u64, resident_bytes: Option<usize>) -> PageStoreDriver {
        PageStoreDriver {
            random: SeededRng::new(seed.rotate_left(32)),
            is_plain: seed % 2 == 1,
            resident_bytes: resident_bytes.unwrap_or(RESIDENT_BYTES),
        }
    }

    /// Whether any startup may turn compression on.
    pub fn may_compress(&self) -> bool {
        !self.is_plain
    }

    /// Draws random page store options for the member's next startup.
    pub fn configure(&mut self, boot: &mut BootOptions) {
        boot.pages.compression.is_enabled = !self.is_plain && self.random.below(3) > 0;
        let is_resident = !self.is_plain && self.random.below(3) > 0;
        boot.pages.resident_bytes = if is_resident { self.resident_bytes } else { 0 };
    }
}
