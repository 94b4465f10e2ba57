//! Messages on standard error.

use std::io::{self, Write};

/// Like `eprintln!`, but ignores a write error instead of panicking: a full log disk must not keep a backup job from
/// saving its backup. It hides private keys, because errors quote arguments, and a key may be passed in place of its
/// file.
#[macro_export]
macro_rules! stderr_line {
    ($($argument:tt)*) => {
        $crate::stderr::write_line(&format!($($argument)*))
    };
}

/// What [`stderr_line!`] does with its text.
pub fn write_line(line: &str) {
    let line = ringd_backup::hide_private_keys(line);
    let _ = writeln!(io::stderr(), "{line}");
}
