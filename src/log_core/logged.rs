//! Captures log output in tests.

use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use tracing_subscriber::Registry;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::FormatEvent;
use tracing_subscriber::fmt::format::{DefaultFields, format};

const NOT_POISONED: &str = "the lock is not poisoned";

#[derive(Clone, Default)]
struct CapturedLogSink(Arc<Mutex<Vec<u8>>>);

impl Write for CapturedLogSink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect(NOT_POISONED).extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns what `act` logs on this thread.
pub fn logged(act: impl FnOnce()) -> String {
    logged_as(format(), act)
}

/// Like [`logged`], with a custom format.
pub fn logged_as(
    form: impl FormatEvent<Registry, DefaultFields> + Send + Sync + 'static,
    act: impl FnOnce(),
) -> String {
    let sink = CapturedLogSink::default();
    let writer = sink.clone();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(move || writer.clone())
        .event_format(form)
        .finish();
    tracing::subscriber::with_default(subscriber, act);
    let bytes = sink.0.lock().expect(NOT_POISONED).clone();
    String::from_utf8(bytes).expect("log output is UTF-8")
}
