//! The moment at which another member's state takes the place of this one's (rule 9).
//!
//! The snapshot was received, made a page file of, and that was synced, before the log core hears of it. Then, in this
//! order: the log core stops using its state; the page file gets the name under which a start finds it; the log begins
//! anew behind it; it takes the place of the old page file. The last two are done by the start that follows
//! (`boot::install`), as by any start that finds the work half done.

use crate::log_core::fatal::Fatal;
use crate::peers::messages::StagingResult;

/// How far it is.
#[derive(Default)]
pub struct SnapshotInstall {
    /// Whether another member's state is to take the place of this one, which is not used any more then.
    is_in_progress: bool,
    /// Whether it can, once that is known.
    placed: Option<StagingResult>,
}

impl SnapshotInstall {
    /// Whether this member's state is not used any more.
    pub fn is_in_progress(&self) -> bool {
        self.is_in_progress
    }

    /// This member's life on its old state is over: it does nothing from here on.
    pub fn begin(&mut self, index: u64) {
        tracing::info!(index, "takes the state over from another member");
        self.is_in_progress = true;
    }

    /// The page file that replaces this state is where a start finds it, or not.
    pub fn placed(&mut self, placed: StagingResult) {
        if let StagingResult::Failed(reason) = &placed {
            tracing::warn!("a snapshot is not installed: {reason}");
            self.is_in_progress = false;
        }
        self.placed = Some(placed);
    }

    /// An error when another log core has to go on, with another member's state.
    pub fn check(&self) -> Result<(), Fatal> {
        match &self.placed {
            Some(StagingResult::Staged) => Err(Fatal::Installed),
            // What this state promised from here on, the next start could throw away.
            Some(StagingResult::Uncertain(reason)) => Err(Fatal::HalfInstalled(reason.clone())),
            Some(StagingResult::Failed(_)) | None => Ok(()),
        }
    }
}
