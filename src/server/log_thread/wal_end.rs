//! The thread that records how far the WAL is durable (`wal::durable_end`), so that the log core never waits for it.

use crossbeam_utils::atomic::AtomicCell;
use ringd_log_core::boot::BootOptions;
use ringd_reactor::roles::CpuSet;
use ringd_storage::wal::DurableEnd;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

/// Under sustained load the file is written at this interval. A wakeup for every batch would cost too much CPU time.
const INTERVAL: Duration = Duration::from_millis(100);
/// After a quiet period, this many batches are recorded without a pause.
const BURST: u32 = 256;

/// The end that the thread has yet to record. It is boxed, so that the cell needs no lock.
type NewestEnd = AtomicCell<Option<Box<DurableEnd>>>;
const _: () = assert!(NewestEnd::is_lock_free());

/// A handle to the thread. Dropping it stops the thread.
pub(super) struct WalEndRecorder {
    newest: Arc<NewestEnd>,
    doorbell: SyncSender<()>,
    sent: Option<DurableEnd>,
}

impl WalEndRecorder {
    /// Starts the thread on any of `cpus`, unless the WAL is not synced and so has no durable end.
    pub(super) fn start(boot: &BootOptions, cpus: CpuSet) -> WalEndRecorder {
        let newest = Arc::new(NewestEnd::new(None));
        let (doorbell, rings) = sync_channel(1);
        let wal = &boot.replica.wal;
        if let Some(path) = wal.end_file.clone().filter(|_| !wal.unsafe_no_fsync) {
            let newest = newest.clone();
            let run = move || {
                cpus.pin_this_thread();
                record_all(&path, &newest, &rings);
            };
            if let Err(error) = thread::Builder::new().name("wal-end".to_string()).spawn(run) {
                tracing::warn!(%error, "failed to spawn the thread that records the end of the WAL; continuing");
            }
        }
        WalEndRecorder {
            newest,
            doorbell,
            sent: None,
        }
    }

    /// Passes `end` to the thread if it is new. This never waits.
    pub(super) fn record(&mut self, end: Option<DurableEnd>) {
        if end != self.sent {
            self.newest.store(end.map(Box::new));
            self.sent = end;
            // If the channel is full, the thread has yet to read `newest`.
            let _ = self.doorbell.try_send(());
        }
    }
}

fn record_all(path: &Path, newest: &NewestEnd, rings: &Receiver<()>) {
    let mut file = None;
    let mut has_failed = false;
    let mut paid_until = Instant::now();
    for () in rings {
        let Some(end) = newest.take() else {
            continue;
        };
        let written = write(&mut file, path, &end);
        if let (Err(error), false) = (&written, has_failed) {
            tracing::warn!(path = %path.display(), %error, "failed to record the end of the WAL; retrying");
        }
        has_failed = written.is_err();
        let now = Instant::now();
        paid_until = paid_until.max(now) + INTERVAL;
        thread::sleep(paid_until.saturating_duration_since(now + INTERVAL * BURST));
    }
}

fn write(file: &mut Option<File>, path: &Path, end: &DurableEnd) -> io::Result<()> {
    let mut options = File::options();
    options.write(true).create(true).truncate(false).mode(0o600);
    let opened = file.take().map_or_else(|| options.open(path), Ok)?;
    file.insert(opened).write_all_at(&end.encode(), 0)
}
