//! Passes the warnings and errors of raft-rs to the member's log.
//!
//! Only the text is passed on. raft-rs attaches messages and entries as key-value pairs, so no payload is printed.

use crate::limits::RAFT_WARNINGS_MAX;
use slog::{Drain, Level, Logger, Never, OwnedKVList, Record};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The period of the limit on raft-rs's warnings: ten seconds with the default heartbeat interval.
pub(super) const RAFT_WARNING_TICKS: u32 = 100;

/// raft-rs warns of this when leadership moves right after a membership change. The node then campaigns a little later.
/// raft-rs reports this only as the text of a log record, which decides nothing but the log level.
const DEFERRED_CAMPAIGN: &str = "cannot campaign at term";

/// Limits the rate of raft's warnings, which a peer can cause with each message. Time is counted in ticks.
#[derive(Default)]
pub(super) struct RaftWarnings {
    drain: Arc<WarningDrain>,
    ticks: u32,
}

#[derive(Default)]
struct WarningDrain {
    /// The warnings of this period, including the suppressed ones.
    count: AtomicU64,
}

impl RaftWarnings {
    pub(super) fn logger(&self) -> Logger {
        Logger::root(self.drain.clone(), slog::o!())
    }

    pub(super) fn tick(&mut self) {
        self.ticks = (self.ticks + 1) % RAFT_WARNING_TICKS;
        if self.ticks == 0 {
            let suppressed = self.drain.count.swap(0, Relaxed).saturating_sub(RAFT_WARNINGS_MAX);
            if suppressed > 0 {
                tracing::warn!(suppressed, "suppressed further warnings of raft");
            }
        }
    }
}

impl Drain for WarningDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Never> {
        if !record.level().is_at_least(Level::Warning) {
            return Ok(());
        }
        let problem = record.msg().to_string();
        if problem.starts_with(DEFERRED_CAMPAIGN) {
            tracing::debug!(problem, "raft deferred a campaign");
        } else if self.count.fetch_add(1, Relaxed) < RAFT_WARNINGS_MAX {
            match record.level() {
                Level::Warning => tracing::warn!(problem, "raft reported a problem"),
                _ => tracing::error!(problem, "raft reported a problem"),
            }
        }
        Ok(())
    }
}
