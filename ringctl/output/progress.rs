//! Progress bars for long operations.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::fs;
use std::io::{self, IsTerminal};
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Operations that finish sooner show no bar.
const SHOW_AFTER: Duration = Duration::from_secs(1);
const REDRAW_INTERVAL: Duration = Duration::from_millis(250);
const BAR: &str = "{msg} {wide_bar} {percent:>3} %, {eta} left";

/// A progress bar on standard error, if that is a terminal. It is cleared on drop.
pub struct Progress {
    bar: ProgressBar,
    begun: Instant,
    is_shown: bool,
}

impl Progress {
    /// Creates a progress bar for an operation on `bytes` bytes.
    pub fn of(label: &'static str, bytes: u64) -> Progress {
        let style = ProgressStyle::with_template(BAR);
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

/// Like [`Progress`], for an operation that can wait long between its reports. A thread draws it meanwhile, so nothing
/// else may be printed until it is dropped, except through [`Activity::suspend`].
pub struct Activity {
    bar: ProgressBar,
    /// Dropping the sender stops the thread.
    drawer: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl Activity {
    /// Shows only the elapsed time.
    pub fn timed(label: &str) -> Activity {
        Activity::start(label, "{msg} {spinner} {elapsed}")
    }

    /// Shows the number that [`Self::count_key`] has reached.
    pub fn keys(label: &str) -> Activity {
        Activity::start(label, "{msg} {spinner} {pos} keys, {elapsed}")
    }

    /// Shows the bytes of the last [`Self::report`], whose total is not known.
    pub fn bytes(label: &str) -> Activity {
        Activity::start(label, "{msg} {spinner} {decimal_bytes}, {elapsed}")
    }

    /// Shows the last [`Self::report`] as a bar.
    pub fn fraction(label: &str) -> Activity {
        Activity::start(label, BAR)
    }

    fn start(label: &str, template: &str) -> Activity {
        let style = ProgressStyle::with_template(template).expect("a template");
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::hidden());
        let bar = bar.with_style(style).with_message(label.to_string());
        let (stop, stopped) = mpsc::channel::<()>();
        let drawn = bar.clone();
        let draw = move || {
            let lasts = |time| stopped.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
            if lasts(SHOW_AFTER) {
                drawn.set_draw_target(ProgressDrawTarget::stderr());
            }
            while lasts(REDRAW_INTERVAL) {
                drawn.tick();
            }
        };
        let thread = io::stderr().is_terminal().then(|| thread::Builder::new().spawn(draw));
        let drawer = thread.and_then(Result::ok).map(|thread| (stop, thread));
        Activity { bar, drawer }
    }

    pub fn count_key(&self) {
        self.bar.inc(1);
    }

    /// Hides the bar while `print` runs.
    pub fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bar.suspend(print)
    }

    pub fn report(&self, done: u64, total: u64) {
        self.bar.set_length(total);
        self.bar.set_position(done);
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.drawer.take() {
            drop(stop);
            let _ = thread.join();
        }
        self.bar.finish_and_clear();
    }
}
