//! Turns a corrupt page file into this member's CORRUPT alarm, whichever reader has found it.

use crate::fatal::FatalError;
use crate::limits::CORRUPT_ALARM_RETRY_ELECTIONS;
use crate::options::Options;
use crate::space;
use ringd_proto::etcdserverpb::{AlarmMember, AlarmType, InternalRaftRequest};
use ringd_state_machine::state::alarm::Alarms;
use std::time::Duration;

/// Election timeouts for which a member keeps running after apply has needed a corrupt page: enough for one retry.
const CORRUPT_EXIT_ELECTIONS: u32 = CORRUPT_ALARM_RETRY_ELECTIONS + 1;

/// Corruption of this member's page file, from its discovery until the alarm is applied.
pub(crate) struct CorruptionAlarm {
    member_id: u64,
    election_timeout: Duration,
    /// When to propose the alarm next. Proposals can be lost, and the reader may never come back to the page.
    propose_at: Option<Duration>,
    last_logged: String,
    /// When to exit and with which error, after apply has needed a corrupt page.
    exit: Option<(Duration, FatalError)>,
}

impl CorruptionAlarm {
    /// The state of a member that has found no corruption.
    pub(super) fn new(options: &Options, member_id: u64) -> CorruptionAlarm {
        CorruptionAlarm {
            member_id,
            election_timeout: options.election_timeout,
            propose_at: None,
            last_logged: String::new(),
            exit: None,
        }
    }

    /// Records corruption. It is logged unless it repeats the last report while the alarm is raised or pending.
    pub(super) fn report(&mut self, description: &str, alarms: &Alarms, now: Duration) {
        if !self.is_corrupt(alarms) || description != self.last_logged {
            tracing::error!("{description}; raising the CORRUPT alarm");
            description.clone_into(&mut self.last_logged);
        }
        if !alarms.is_raised_for(AlarmType::Corrupt, self.member_id) {
            self.propose_at.get_or_insert(now);
        }
    }

    /// Whether this member's CORRUPT alarm is raised or pending.
    pub(super) fn is_corrupt(&self, alarms: &Alarms) -> bool {
        self.propose_at.is_some() || alarms.is_raised_for(AlarmType::Corrupt, self.member_id)
    }

    /// The alarm while it is not applied yet. Without a quorum it never is, and health checks must fail all the same.
    pub(crate) fn pending(&self, alarms: &Alarms) -> Option<AlarmMember> {
        let is_pending = self.propose_at.is_some() && !alarms.is_raised_for(AlarmType::Corrupt, self.member_id);
        is_pending.then_some(AlarmMember {
            member_id: self.member_id,
            alarm: AlarmType::Corrupt as i32,
        })
    }

    /// The request that raises the alarm, if it is due.
    pub(super) fn poll(&mut self, alarms: &Alarms, has_leader: bool, now: Duration) -> Option<InternalRaftRequest> {
        let due = self.propose_at?;
        if alarms.is_raised_for(AlarmType::Corrupt, self.member_id) {
            self.propose_at = None;
            return None;
        }
        if now < due || !has_leader {
            return None;
        }
        self.propose_at = Some(now + CORRUPT_ALARM_RETRY_ELECTIONS * self.election_timeout);
        Some(space::alarm(AlarmType::Corrupt, self.member_id))
    }

    /// Halts apply. The member exits with `error` once it has had time to send its alarm and to transfer leadership.
    pub(super) fn halt_apply(&mut self, error: FatalError, now: Duration) {
        self.exit = Some((now + CORRUPT_EXIT_ELECTIONS * self.election_timeout, error));
    }

    /// Whether apply has needed a corrupt page, and so cannot continue.
    pub(super) fn is_apply_halted(&self) -> bool {
        self.exit.is_some()
    }

    /// Fails once a member whose apply is halted must exit.
    pub(super) fn check(&mut self, now: Duration) -> Result<(), FatalError> {
        match self.exit.take_if(|(at, _)| *at <= now) {
            Some((_, error)) => Err(error),
            None => Ok(()),
        }
    }
}
