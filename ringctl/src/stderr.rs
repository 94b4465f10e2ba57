//! Messages on standard error.

/// Like `eprintln!`, but ignores a write error instead of panicking: a full log disk must not keep a backup job from
/// saving its backup. It hides private keys, because errors quote arguments, and a key may be passed in place of its
/// file.
macro_rules! stderr_line {
    ($($argument:tt)*) => {{
        let line = format!($($argument)*);
        let line = ringd_backup::hide_private_keys(&line);
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("{line}\n"));
    }};
}
