//! Writes the audit log, on a thread of its own so that a slow or full disk never blocks client requests.
//!
//! Lines that are lost are counted in a metric, in a warning, and in the file itself once it can be written again.

use super::audit_refusals::{RefusalAllowance, RefusalOverflowFile};
use super::log_file::LogFile;
use crate::limits::AUDIT_BATCH_BYTES;
use ringd_api::core::observers::audit::{AuditCounters, Auditor};
use ringd_api::core::observers::audit_record::AuditRecord;
use ringd_api::limits::diagnostics::AUDIT_MAILBOX;
use ringd_config::diagnostics::AuditConfig;
use ringd_reactor::Doorbell;
use ringd_reactor::mailbox::{Receiver, mailbox};
use ringd_rpc::http::date::timestamp;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{fs, io};

/// How often the audit log's writer thread drains its mailboxes, unless a burst wakes it earlier.
const AUDIT_INTERVAL: Duration = Duration::from_millis(50);
/// The further bytes of refusals per second in an audit log that is no regular file, and so has no overflow file.
const AUDIT_REFUSAL_BYTES_PER_SECOND: u64 = 256;
/// Minimum interval between warnings about dropped audit lines.
const AUDIT_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How long shutdown waits for the last audit lines to be written.
const AUDIT_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The audit log's writer thread. It exits after the serve cores, once it has written their last records.
pub(crate) struct AuditLog {
    thread: JoinHandle<()>,
    /// The counters for `/metrics`.
    pub counters: Arc<AuditCounters>,
}

impl AuditLog {
    /// Opens the file, starts the writer thread, and returns one audit log handle per serve core.
    pub(super) fn start(config: &AuditConfig, cores: &[Doorbell]) -> io::Result<(AuditLog, Vec<Auditor>)> {
        // Renaming a device, a pipe or a link such as /dev/stdout would not rotate anything.
        let is_special = fs::symlink_metadata(&config.path).is_ok_and(|metadata| !metadata.is_file());
        let file = LogFile::open(&config.path, (!is_special).then_some(config.rotation))?;
        let doorbell = Doorbell::new("audit")?;
        let counters = Arc::<AuditCounters>::default();
        let mailboxes = cores.iter().map(|core| mailbox([AUDIT_MAILBOX], &doorbell, core));
        let (senders, records): (Vec<_>, Vec<_>) = mailboxes.unzip();
        let auditor = |sender| Auditor::new(sender, counters.clone(), config.prefixes.clone());
        let auditors = senders.into_iter().map(auditor).collect();
        let writer = AuditWriter {
            path: config.path.clone(),
            file,
            allowance: RefusalAllowance::new(config.rotation.bytes_max),
            overflow: (!is_special).then(|| RefusalOverflowFile::new(config)),
            records,
            counters: counters.clone(),
            dropped_in_file: 0,
            dropped_records_in_file: 0,
            dropped_in_warning: 0,
            warned_at: None,
            error: None,
        };
        let thread = thread::Builder::new().name("audit".to_string());
        let thread = thread.spawn(move || writer.run(&doorbell))?;
        Ok((AuditLog { thread, counters }, auditors))
    }

    /// Waits for the last audit lines to be written, but not forever: the file may be a pipe that nobody reads.
    pub(super) fn stop(self) {
        let until = Instant::now() + AUDIT_SHUTDOWN_TIMEOUT;
        while !self.thread.is_finished() && Instant::now() < until {
            thread::sleep(AUDIT_INTERVAL / 10);
        }
    }
}

/// Audit lines for one write.
#[derive(Default)]
struct AuditLines {
    text: String,
    /// The number of lines other than refusals.
    records: u64,
    refusals: u64,
}

struct AuditWriter {
    path: PathBuf,
    file: LogFile,
    allowance: RefusalAllowance,
    /// Takes the refusals that exceed the allowance. `None` if the audit log is no regular file: they are dropped.
    overflow: Option<RefusalOverflowFile>,
    records: Vec<Receiver<Box<AuditRecord>, 1>>,
    counters: Arc<AuditCounters>,
    /// The number of dropped audit lines reported so far, in the audit file and in the server's log.
    dropped_in_file: u64,
    dropped_in_warning: u64,
    /// The part of `dropped_in_file` that were no refusals.
    dropped_records_in_file: u64,
    warned_at: Option<Instant>,
    /// The error of the last write, which may have left a partial line.
    error: Option<io::Error>,
}

impl AuditWriter {
    fn run(mut self, doorbell: &Doorbell) {
        let mut is_last = false;
        let mut refilled_at = Instant::now();
        while !is_last {
            doorbell.sleep_unless(Some(AUDIT_INTERVAL), || self.cores_have_exited());
            // Checked before writing, so that the last audit records are not missed.
            is_last = self.cores_have_exited();
            if self.overflow.is_none() && refilled_at.elapsed() >= Duration::from_secs(1) {
                self.allowance.add(AUDIT_REFUSAL_BYTES_PER_SECOND);
                refilled_at = Instant::now();
            }
            while self.write_batch(is_last) {}
            self.warn();
        }
    }

    fn cores_have_exited(&self) -> bool {
        self.records.iter().all(Receiver::is_closed)
    }

    /// Writes a batch of audit records, taking from each thread's queue in turn. Returns whether there were any.
    fn write_batch(&mut self, is_last: bool) -> bool {
        let mut batch = AuditLines::default();
        let mut excess = AuditLines::default();
        let mut line = String::new();
        let mut has_more = true;
        while has_more && batch.text.len() + excess.text.len() < AUDIT_BATCH_BYTES {
            has_more = false;
            for record in self.records.iter_mut().filter_map(Receiver::pop) {
                has_more = true;
                self.counters.queued_bytes.fetch_sub(record.bytes(), Ordering::Relaxed);
                line.clear();
                record.write(&mut line);
                let is_admitted = self.allowance.admit(record.is_refusal, line.len() as u64);
                let lines = if is_admitted { &mut batch } else { &mut excess };
                lines.text.push_str(&line);
                lines.records += u64::from(!record.is_refusal);
                lines.refusals += u64::from(record.is_refusal);
            }
        }
        let has_lines = !batch.text.is_empty() || !excess.text.is_empty();
        if !excess.text.is_empty() {
            let is_written = self.overflow.as_mut().is_some_and(|file| file.write(&excess.text));
            self.count(&excess, is_written);
        }
        self.write_to_log(batch, is_last);
        has_lines
    }

    /// Writes `batch` to the audit log, after a line that counts the lines that were dropped since the last such line.
    fn write_to_log(&mut self, mut batch: AuditLines, is_last: bool) {
        let dropped_records = self.counters.dropped_records.load(Ordering::Relaxed);
        let dropped = self.counters.dropped();
        // Dropped refusals alone cause no write, or the lines that count them would fill the file in their place.
        let is_due = !batch.text.is_empty() || is_last || dropped_records > self.dropped_records_in_file;
        if is_due && dropped > self.dropped_in_file {
            let time = timestamp(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
            let separator = if self.error.is_some() { "\n" } else { "" };
            let count = dropped - self.dropped_in_file;
            let line = format!("{separator}{{\"time\":\"{time}\",\"dropped\":{count}}}\n");
            batch.text.insert_str(0, &line);
        }
        if batch.text.is_empty() {
            return;
        }
        self.file.follow_path();
        self.error = self.file.write(batch.text.as_bytes()).err();
        if self.error.is_none() {
            self.dropped_in_file = dropped;
            self.dropped_records_in_file = dropped_records;
        }
        self.count(&batch, self.error.is_none());
    }

    fn count(&self, lines: &AuditLines, is_written: bool) {
        let counters = &self.counters;
        if is_written {
            counters
                .written
                .fetch_add(lines.records + lines.refusals, Ordering::Relaxed);
        } else {
            counters.dropped_records.fetch_add(lines.records, Ordering::Relaxed);
            counters.dropped_refusals.fetch_add(lines.refusals, Ordering::Relaxed);
        }
    }

    fn warn(&mut self) {
        let dropped = self.counters.dropped();
        let is_due = self.warned_at.is_none_or(|at| at.elapsed() >= AUDIT_WARNING_INTERVAL);
        if is_due && dropped > self.dropped_in_warning {
            let overflow_error = self.overflow.as_ref().and_then(RefusalOverflowFile::error);
            let error = self.error.as_ref().or(overflow_error).map(io::Error::to_string);
            tracing::warn!(
                path = %self.path.display(),
                dropped = dropped - self.dropped_in_warning,
                error = error.as_deref().unwrap_or("the queue was full, or too many calls were refused"),
                "dropped audit log lines; the audited calls were still served"
            );
            (self.dropped_in_warning, self.warned_at) = (dropped, Some(Instant::now()));
        }
    }
}
