//! The one path by which a serve core's readers report corrupt data.
//!
//! A reader reports at the point where it describes the corruption, so the report does not depend on what becomes of
//! the error, or on whether any call needed the page. One task of each serve core forwards the reports to the log core.

use super::files::PageFileReader;
use super::notify::Notify;
use std::cell::Cell;
use std::fmt::Display;
use std::rc::Rc;

/// Holds only the newest report: any one of them begins a repair or raises the alarm.
#[derive(Default)]
struct PendingReport {
    description: Cell<Option<String>>,
    added: Notify,
}

thread_local! {
    static PENDING: Rc<PendingReport> = Rc::default();
}

/// Reports that `file` is corrupt. Returns the description, which names the file.
pub fn report_corruption(file: &PageFileReader, problem: &dyn Display) -> String {
    let description = format!("page file {}: {problem}", file.path().display());
    // A read may finish on the file that a repair has just replaced.
    if file.is_replaced() {
        return description;
    }
    PENDING.with(|pending| {
        pending.description.set(Some(description.clone()));
        pending.added.notify();
    });
    description
}

/// Waits for the next report of this thread. Only one task may wait.
pub async fn next_corruption() -> String {
    let pending = PENDING.with(Rc::clone);
    loop {
        if let Some(description) = pending.description.take() {
            return description;
        }
        pending.added.notified().await;
    }
}
