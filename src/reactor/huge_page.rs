//! A buffer for direct I/O in one transparent huge page.
//!
//! A direct write from ordinary memory has a scatter-gather segment for every 4 KiB page. A virtual disk handles each
//! segment separately, and a long write can exceed the device's segment limit and be split. A huge page is one segment.

use ringd_disk::buffer::AlignedBuffer;
use rustix::mm::{Advice, madvise};
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

/// The size of a transparent huge page on x86-64, and on arm64 with 4 KiB pages.
pub const HUGE_PAGE_BYTES: usize = 2 << 20;

/// A zeroed buffer of 2 MiB, in a huge page if the kernel has one and in ordinary pages otherwise. The page fault can
/// take milliseconds, so call this at startup.
pub fn buffer() -> AlignedBuffer {
    let mut buffer = AlignedBuffer::zeroed_with_alignment(HUGE_PAGE_BYTES, HUGE_PAGE_BYTES);
    let address = buffer.as_mut_ptr();
    // The allocator disables huge pages for the whole process. A page that is already mapped is not affected. Any
    // failure here only leaves the buffer in ordinary pages.
    let was_disabled = transparent_huge_pages_are_disabled() == Ok(true);
    if was_disabled {
        let _ = disable_transparent_huge_pages(false);
    }
    // SAFETY: the range is the buffer's own private anonymous memory, which reads as zeros both before and after it is
    // dropped from the page tables.
    unsafe {
        if madvise(address.cast(), HUGE_PAGE_BYTES, Advice::LinuxHugepage).is_ok() {
            // Reused memory already has small pages.
            let _ = madvise(address.cast(), HUGE_PAGE_BYTES, Advice::LinuxDontNeed);
            address.write_volatile(0);
        }
    }
    if was_disabled {
        let _ = disable_transparent_huge_pages(true);
    }
    buffer
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_disk::buffer::is_zero;

    #[test]
    fn buffer_is_zeroed_and_covers_exactly_one_huge_page() {
        for _ in 0..3 {
            let mut buffer = buffer();
            assert_eq!(buffer.as_ptr() as usize % HUGE_PAGE_BYTES, 0);
            assert_eq!((buffer.len(), buffer.capacity()), (HUGE_PAGE_BYTES, HUGE_PAGE_BYTES));
            assert!(is_zero(&buffer));
            buffer.fill(1);
        }
    }
}
