//! Progress bars for long operations.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

/// Operations that finish sooner show no bar.
const SHOW_AFTER: Duration = Duration::from_secs(1);

/// A progress bar on standard error, if that is a terminal. It is cleared on drop.
pub struct Progress {
    bar: ProgressBar,
    begun: Instant,
    is_shown: bool,
}

impl Progress {
    /// Creates a progress bar for an operation on `bytes` bytes.
    pub fn of(label: &'static str, bytes: u64) -> Progress {
        let style = ProgressStyle::with_template("{msg} {wide_bar} {percent:>3} %, {eta} left");
        let bar = ProgressBar::with_draw_target(Some(bytes), ProgressDrawTarget::hidden());
        Progress {
            bar: bar.with_style(style.expect("a template")).with_message(label),
            begun: Instant::now(),
            is_shown: false,
        }
    }

    /// Creates a progress bar for reading a file, or all files of a directory. Errors are ignored here; the read itself
    /// reports them.
    pub fn reading(label: &'static str, path: &Path) -> Progress {
        let length = |path: &Path| fs::metadata(path).map_or(0, |metadata| metadata.len());
        let bytes = match fs::read_dir(path) {
            Ok(entries) => entries.flatten().map(|entry| length(&entry.path())).sum(),
            Err(_) => length(path),
        };
        Progress::of(label, bytes)
    }

    /// Expects the bytes to be processed `passes` times.
    pub fn repeated(self, passes: u64) -> Progress {
        self.bar.set_length(self.bar.length().unwrap_or(0) * passes);
        self
    }

    /// Shows no progress bar, for operations that print to the same terminal.
    pub fn none() -> Progress {
        let mut none = Progress::of("", 0);
        none.is_shown = true;
        none
    }

    /// Sets the total number of bytes processed.
    pub fn set_position(&mut self, bytes: u64) {
        if !self.is_shown && self.begun.elapsed() >= SHOW_AFTER {
            self.bar.set_draw_target(ProgressDrawTarget::stderr());
            self.is_shown = true;
        }
        self.bar.set_position(bytes);
    }

    /// Adds to the number of bytes processed.
    pub fn advance(&mut self, bytes: u64) {
        self.set_position(self.bar.position() + bytes);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
