//! Writes the audit log, on a thread of its own so that a slow or full disk never blocks client requests.
//!
//! Lines that are lost are counted in a metric, in a warning, and in the file itself once it can be written again.

use super::log_file::LogFile;
use crate::api::core::observers::audit::{AuditCounters, Auditor};
use crate::api::core::observers::audit_record::AuditRecord;
use crate::config::diagnostics::AuditConfig;
use crate::http::date::timestamp;
use crate::limits::diagnostics::{
    AUDIT_BATCH_BYTES, AUDIT_INTERVAL, AUDIT_MAILBOX, AUDIT_SHUTDOWN_TIMEOUT, AUDIT_WARNING_INTERVAL,
};
use crate::reactor::Doorbell;
use crate::reactor::mailbox::{Receiver, mailbox};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::{Instant, SystemTime, UNIX_EPOCH};
use std::{fs, io};

/// The audit log's writer thread. It exits after the request-serving threads, once it has written their last records.
pub struct AuditLog {
    thread: JoinHandle<()>,
    /// The counters for `/metrics`.
    pub counters: Arc<AuditCounters>,
}

impl AuditLog {
    /// Opens the file, starts the writer thread, and returns one audit log handle per request-serving thread.
    pub fn start(config: &AuditConfig, cores: &[Doorbell]) -> io::Result<(AuditLog, Vec<Auditor>)> {
        // Renaming a device, a pipe or a link such as /dev/stdout would not rotate anything.
        let is_special = fs::symlink_metadata(&config.path).is_ok_and(|metadata| !metadata.is_file());
        let file = LogFile::open_private(&config.path, Some(config.rotation).filter(|_| !is_special))?;
        let (doorbell, counters) = (Doorbell::new("audit")?, Arc::<AuditCounters>::default());
        let mailboxes = cores.iter().map(|core| mailbox([AUDIT_MAILBOX], &doorbell, core));
        let (senders, records): (Vec<_>, Vec<_>) = mailboxes.unzip();
        let auditor = |sender| Auditor::new(sender, counters.clone(), config.prefixes.clone());
        let auditors = senders.into_iter().map(auditor).collect();
        let writer = AuditWriter {
            path: config.path.clone(),
            file,
            records,
            counters: counters.clone(),
            dropped_in_file: 0,
            dropped_in_warning: 0,
            warned_at: None,
            error: None,
        };
        let thread = thread::Builder::new().name("audit".to_string());
        let thread = thread.spawn(move || writer.run(&doorbell))?;
        Ok((AuditLog { thread, counters }, auditors))
    }

    /// Waits for the last audit lines to be written, but not forever: the file may be a pipe that nobody reads.
    pub fn stop(self) {
        let until = Instant::now() + AUDIT_SHUTDOWN_TIMEOUT;
        while !self.thread.is_finished() && Instant::now() < until {
            thread::sleep(AUDIT_INTERVAL / 10);
        }
    }
}

struct AuditWriter {
    path: PathBuf,
    file: LogFile,
    records: Vec<Receiver<Box<AuditRecord>, 1>>,
    counters: Arc<AuditCounters>,
    /// The number of dropped audit lines reported so far, in the audit file and in the server's log.
    dropped_in_file: u64,
    dropped_in_warning: u64,
    warned_at: Option<Instant>,
    /// The error of the last write, which may have left a partial line.
    error: Option<io::Error>,
}

impl AuditWriter {
    fn run(mut self, doorbell: &Doorbell) {
        let mut is_last = false;
        while !is_last {
            doorbell.sleep_unless(Some(AUDIT_INTERVAL), || self.cores_have_exited());
            // Checked before writing, so that the last audit records are not missed.
            is_last = self.cores_have_exited();
            while self.write_batch() {}
            self.warn();
        }
    }

    fn cores_have_exited(&self) -> bool {
        self.records.iter().all(Receiver::is_closed)
    }

    /// Writes a batch of audit records, taking from each thread's queue in turn. Returns whether there were any.
    fn write_batch(&mut self) -> bool {
        let (mut batch, mut lines) = (String::new(), 0);
        let dropped = self.counters.dropped.load(Ordering::Relaxed);
        if dropped > self.dropped_in_file {
            let time = timestamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
            let separator = if self.error.is_some() { "\n" } else { "" };
            let count = dropped - self.dropped_in_file;
            batch = format!("{separator}{{\"time\":\"{time}\",\"dropped\":{count}}}\n");
        }
        while batch.len() < AUDIT_BATCH_BYTES {
            let before = lines;
            for record in self.records.iter_mut().filter_map(Receiver::pop) {
                self.counters.queued_bytes.fetch_sub(record.bytes(), Ordering::Relaxed);
                record.write(&mut batch);
                lines += 1;
            }
            if lines == before {
                break;
            }
        }
        if batch.is_empty() {
            return false;
        }
        // If the path cannot be opened, the lines go to the file that is still open.
        let _ = self.file.follow_path();
        self.error = self.file.write(batch.as_bytes()).err();
        if self.error.is_none() {
            self.dropped_in_file = dropped;
            self.counters.written.fetch_add(lines, Ordering::Relaxed);
        } else {
            self.counters.dropped.fetch_add(lines, Ordering::Relaxed);
        }
        lines > 0
    }

    fn warn(&mut self) {
        let dropped = self.counters.dropped.load(Ordering::Relaxed);
        let is_due = self.warned_at.is_none_or(|at| at.elapsed() >= AUDIT_WARNING_INTERVAL);
        if is_due && dropped > self.dropped_in_warning {
            tracing::warn!(
                path = %self.path.display(),
                dropped = dropped - self.dropped_in_warning,
                error = self.error.as_ref().map_or("the queue was full".to_string(), io::Error::to_string),
                "dropped audit log lines; the audited calls were still served"
            );
            (self.dropped_in_warning, self.warned_at) = (dropped, Some(Instant::now()));
        }
    }
}
