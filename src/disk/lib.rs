//! The disk interface that separates ringd's storage state machines from the OS.
//!
//! `wal` and `pages` are driven through [`disk::Disk`]: an operation is submitted with a token, and a completion with
//! the same token arrives later. Nothing here blocks unless documented, and nothing knows what is stored. The real
//! implementations are in `reactor`; `memory` is for tools and tests, and `faulty` needs the feature `testing`.
//! `file_system` provides disks to blocking, multi-threaded jobs.
//! `crc` has the checksums of what is stored, and `space` checks that a file will fit.

// Instead of `unwrap`, return a typed error, or use `expect` and state the invariant.
#![deny(unsafe_code, clippy::unwrap_used)]
#![warn(unreachable_pub)]

pub mod buffer;
pub mod crc;
pub mod damage;
pub mod disk;
#[cfg(any(test, feature = "testing"))]
pub mod faulty;
pub mod file_system;
#[cfg(any(test, feature = "testing"))]
pub mod medium;
pub mod memory;
pub mod space;
pub mod volume;
