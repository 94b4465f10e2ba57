//! The one path by which a serve core's readers report corrupt data.
//!
//! A reader reports at the point where it describes the corruption, so the report does not depend on what becomes of
//! the error, or on whether any call needed the page. One task of each serve core forwards the reports to the log core.

use super::notify::Notify;
use super::waits::run_blocking;
use crate::disk::OpenFile;
use ringd_disk::damage::Damage;
use std::cell::RefCell;
use std::os::unix::fs::MetadataExt;
use std::rc::Rc;
use std::sync::Arc;

struct Report {
    file: Arc<OpenFile>,
    damage: Damage,
    description: String,
}

/// Holds only one report for each open file, which is enough: every report begins a repair, and every report except
/// that of a failed read raises the alarm.
#[derive(Default)]
struct PendingReports {
    reports: RefCell<Vec<Report>>,
    added: Notify,
}

thread_local! {
    static PENDING: Rc<PendingReports> = Rc::default();
}

pub(super) fn report(file: &Arc<OpenFile>, damage: Damage, description: String) {
    let report = Report {
        file: file.clone(),
        damage,
        description,
    };
    PENDING.with(|pending| {
        let mut reports = pending.reports.borrow_mut();
        match reports.iter_mut().find(|earlier| Arc::ptr_eq(&earlier.file, file)) {
            Some(_) if damage == Damage::Unreadable => {}
            Some(earlier) => *earlier = report,
            None => reports.push(report),
        }
        pending.added.notify();
    });
}

/// Waits for the next report of this thread. Only one task may wait.
pub async fn next_corruption() -> (Damage, String) {
    let pending = PENDING.with(Rc::clone);
    loop {
        let Some(report) = pending.reports.borrow_mut().pop() else {
            pending.added.notified().await;
            continue;
        };
        // A read may finish on the file that a repair has just replaced.
        if !run_blocking(move || is_replaced(&report.file)).await {
            return (report.damage, report.description);
        }
    }
}

/// Whether another file has taken this one's path. This may wait for the disk.
fn is_replaced(file: &OpenFile) -> bool {
    matches!((file.file.metadata(), file.path.metadata()), (Ok(own), Ok(named)) if own.ino() != named.ino())
}
