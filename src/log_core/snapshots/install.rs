//! Tracks the installation of a snapshot from another member (safety rule 9).
//!
//! By the time the log core sees the snapshot, it has been received, converted to a page file and synced. Then:
//!
//! 1. The log core stops using its state.
//! 2. The new page file is renamed to the name that startup looks for.
//! 3. The WAL restarts from the snapshot.
//! 4. The new page file replaces the old one.
//!
//! After step 2 the log core restarts, and `boot::installation` performs steps 3 and 4, exactly as after a crash.
//!
//! As in etcd, a request whose entry is covered by the snapshot times out. Also as in etcd, the member keeps responding
//! to heartbeats, so that a leader which needs it for a quorum stays in office, and serves reads and lease renewals.

use crate::fatal::FatalError;
use crate::peer_protocol::messages::{SnapshotInstallDecision, SnapshotRefusal, SnapshotStagingResult};
use crate::peer_protocol::validate::InvalidMessage;
use raft::eraftpb::{Message, MessageType};

/// The leader that a member follows while it installs a snapshot. The member votes in no later term meanwhile.
#[derive(Clone, Copy, Debug)]
pub struct FollowedLeader {
    pub member_id: u64,
    /// 0 for none.
    pub leader: u64,
    pub term: u64,
}

impl FollowedLeader {
    /// The response to `message`, if that is a heartbeat of this leader. It says nothing about the log.
    pub fn respond(self, message: &Message) -> Option<Message> {
        let is_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeat;
        (is_heartbeat && (message.from, message.term) == (self.leader, self.term)).then(|| Message {
            msg_type: MessageType::MsgHeartbeatResponse as i32,
            from: self.member_id,
            to: self.leader,
            term: self.term,
            context: message.context.clone(),
            ..Message::default()
        })
    }
}

/// What the log core knows about a snapshot that a leader has sent.
pub(crate) struct SnapshotFacts {
    /// Whether the sender's messages are dropped, as for a feature that it lacks.
    pub is_excluded: bool,
    /// Whether a repair keeps the sender's messages from raft.
    pub is_withheld: bool,
    /// Whether this member has the snapshot's last entry, and does not need the snapshot for a repair.
    pub is_known: bool,
    /// Whether the members' hashes speak against the sender.
    pub is_distrusted: bool,
    /// Whether raft could accept the snapshot's message.
    pub validation: Result<(), InvalidMessage>,
}

/// The progress of a snapshot installation.
#[derive(Default)]
pub(crate) struct SnapshotInstall {
    /// Whether a snapshot is replacing the state, which must not be used any more.
    is_in_progress: bool,
    /// The result of renaming the snapshot's page file to the name that startup looks for, once known.
    staging: Option<SnapshotStagingResult>,
}

impl SnapshotInstall {
    /// Whether a snapshot is replacing the state.
    pub(crate) fn is_in_progress(&self) -> bool {
        self.is_in_progress
    }

    /// Decides whether to install a snapshot that a leader has sent.
    pub(crate) fn decide(&self, facts: SnapshotFacts) -> Result<SnapshotInstallDecision, SnapshotRefusal> {
        if self.is_in_progress {
            Err(SnapshotRefusal::Installing)
        } else if facts.is_excluded {
            Err(SnapshotRefusal::ExcludedSender)
        } else if facts.is_withheld {
            Err(SnapshotRefusal::AwaitsLaterTerm)
        } else if facts.is_known {
            Ok(SnapshotInstallDecision::AlreadyApplied)
        } else if facts.is_distrusted {
            Err(SnapshotRefusal::DistrustedSender)
        } else {
            facts.validation?;
            Ok(SnapshotInstallDecision::Install)
        }
    }

    /// Starts installing a snapshot; no further work is done on the old state.
    pub(crate) fn begin(&mut self, index: u64) {
        assert!(!self.is_in_progress, "one snapshot at a time");
        tracing::info!(index, "applying snapshot");
        self.is_in_progress = true;
    }

    /// Records the result of renaming the snapshot's page file.
    pub(crate) fn on_staged(&mut self, staging: SnapshotStagingResult) {
        if let SnapshotStagingResult::Failed(reason) = &staging {
            tracing::warn!(error = %reason, "failed to install snapshot; keeping the current state");
            self.is_in_progress = false;
        }
        self.staging = Some(staging);
    }

    /// Fails if the log core must stop because a snapshot has replaced, or may have replaced, its state.
    pub(crate) fn check(&self) -> Result<(), FatalError> {
        match &self.staging {
            Some(SnapshotStagingResult::Staged) => Err(FatalError::Installed),
            // Stop: the next startup may install the snapshot and discard anything acknowledged from now on.
            Some(SnapshotStagingResult::Uncertain(reason)) => Err(FatalError::HalfInstalled(reason.clone())),
            Some(SnapshotStagingResult::Failed(_)) | None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rule_58_installing_member_confirms_only_the_leader_of_its_term() {
        let followed = FollowedLeader {
            member_id: 3,
            leader: 1,
            term: 7,
        };
        let respond = |kind: MessageType, from, term| {
            followed.respond(&Message {
                msg_type: kind as i32,
                from,
                term,
                context: b"round".to_vec().into(),
                ..Message::default()
            })
        };
        let response = respond(MessageType::MsgHeartbeat, 1, 7).expect("a response");
        assert_eq!(
            (response.from, response.to, response.term, response.index),
            (3, 1, 7, 0)
        );
        assert_eq!(&response.context[..], b"round");
        for (from, term) in [(1, 6), (1, 8), (2, 7), (2, 8)] {
            assert_eq!(respond(MessageType::MsgHeartbeat, from, term), None);
        }
        assert_eq!(respond(MessageType::MsgAppend, 1, 7), None);
    }
}
