//! loom's primitives in place of `reactor::sync`. A canary can relax the ordering on one line of their callers.

pub use loom::cell::UnsafeCell;
use loom::sync::atomic;
use std::panic::Location;
use std::sync::LazyLock;
// The only `AtomicU64` is a timestamp for the log, which would multiply the interleavings.
pub use std::sync::atomic::{AtomicU64, Ordering};

/// The variable that names the line to relax, as in `RINGD_RELAXED_LINE=spsc.rs:160`.
pub const RELAXED_LINE: &str = "RINGD_RELAXED_LINE";

#[track_caller]
fn effective(order: Ordering) -> Ordering {
    static RELAXED: LazyLock<Option<(String, u32)>> = LazyLock::new(|| {
        let place = std::env::var(RELAXED_LINE).ok()?;
        let (file, line) = place.split_once(':').expect("FILE:LINE");
        Some((file.to_string(), line.parse().expect("a line number")))
    });
    let caller = Location::caller();
    match &*RELAXED {
        Some((file, line)) if caller.line() == *line && caller.file().ends_with(file) => Ordering::Relaxed,
        _ => order,
    }
}

#[track_caller]
pub fn fence(order: Ordering) {
    if effective(order) != Ordering::Relaxed {
        atomic::fence(order);
    }
}

macro_rules! relaxable {
    ($name:ident, $value:ty) => {
        #[derive(Debug)]
        pub struct $name(atomic::$name);

        impl $name {
            pub fn new(value: $value) -> Self {
                Self(atomic::$name::new(value))
            }

            #[track_caller]
            pub fn load(&self, order: Ordering) -> $value {
                self.0.load(effective(order))
            }

            #[track_caller]
            pub fn store(&self, value: $value, order: Ordering) {
                self.0.store(value, effective(order));
            }

            #[track_caller]
            pub fn swap(&self, value: $value, order: Ordering) -> $value {
                self.0.swap(value, effective(order))
            }
        }
    };
}

relaxable!(AtomicBool, bool);
relaxable!(AtomicUsize, usize);
