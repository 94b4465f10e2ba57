//! Asks every member for a backup, in whatever state it is, by the steps of `Maintenance.Snapshot`. It must refuse, or
//! give a state of the cluster that is no older than what it has served.
//!
//! A member that restarts without a quorum may not know that its last entries are committed, as in etcd. So across a
//! restart the requirement is that it still has every entry that it has acknowledged.

use crate::cluster::{InjectedBug, SimulatedCluster};
use crate::observe::{KeyVersionReader, published};
use ringd_disk::medium::SeededRng;
use ringd_log_core::mailbox::messages::{Reply, Request};
use ringd_state_machine::state_table::Operation;
use std::collections::BTreeMap;
use std::time::Duration;

/// The most time between two rounds of requests. Each makes the members that serve it write a checkpoint.
const INTERVAL_MAX_US: u64 = 8_000_000;
/// The same for members that are not ready, which is a brief state.
const UNREADY_INTERVAL_US: u64 = 300_000;

pub(super) struct BackupProbes {
    random: SeededRng,
    next_us: u64,
    next_unready_us: u64,
    /// By token, the backups that wait for a checkpoint, with the entry that their member had applied at the request.
    pending: BTreeMap<u64, u64>,
}

impl BackupProbes {
    pub fn new(random: SeededRng) -> BackupProbes {
        BackupProbes {
            random,
            next_us: 0,
            next_unready_us: 0,
            pending: BTreeMap::new(),
        }
    }
}

impl SimulatedCluster {
    /// Whether a member's serve cores admit a backup.
    fn admits_backup(&self, id: u64) -> bool {
        let member = &self.members[&id];
        let status = member.core.as_ref().expect("the member is up").raft_status();
        match status.leader() == 0 && member.now(self.now_us) >= Duration::from_secs(1) {
            true if self.canary == InjectedBug::BackupInAnyState => true,
            true => status.states().allows(Operation::StaleBackup),
            false => status.states().allows(Operation::Backup),
        }
    }

    pub(super) fn begin_due_backups(&mut self) -> Result<(), String> {
        let now_us = self.now_us;
        let Some(probes) = (self.mixed.backups.as_mut()).filter(|probes| probes.next_unready_us <= now_us) else {
            return Ok(());
        };
        probes.next_unready_us = now_us + UNREADY_INTERVAL_US;
        let asks_all = probes.next_us <= now_us;
        if asks_all {
            probes.next_us = now_us + probes.random.below(INTERVAL_MAX_US);
        }
        let awake = self.members.values().filter(|member| member.is_awake(now_us));
        let asked = awake.filter(|member| asks_all || member.core.as_ref().is_some_and(|core| !core.is_ready()));
        let ids: Vec<u64> = asked.map(|member| member.id).collect();
        ids.into_iter().try_for_each(|id| self.begin_backup(id))
    }

    fn begin_backup(&mut self, id: u64) -> Result<(), String> {
        if !self.admits_backup(id) {
            self.report.refused_backups += 1;
            return Ok(());
        }
        let token = self.next_token();
        let member = self.members.get_mut(&id).expect("the member exists");
        let view = published(member.core.as_ref().expect("the member is up"));
        if view.pages.fields().applied_index >= view.applied_index {
            return self.check_backup(id, view.applied_index);
        }
        member.requests.push(Request::Checkpoint { token });
        member.wake(self.now_us);
        let probes = self.mixed.backups.as_mut().expect("the run has backups");
        probes.pending.insert(token, view.applied_index);
        Ok(())
    }

    /// Finishes the backup that has waited for this reply, if any.
    pub(super) fn continue_backup(&mut self, id: u64, reply: &Reply) -> Result<(), String> {
        let (Some(probes), Reply::Checkpointed { token }) = (&mut self.mixed.backups, reply) else {
            return Ok(());
        };
        match probes.pending.remove(token) {
            Some(served) if self.admits_backup(id) => self.check_backup(id, served),
            _ => Ok(()),
        }
    }

    /// Checks the checkpoint that a backup would stream.
    fn check_backup(&mut self, id: u64, served: u64) -> Result<(), String> {
        self.report.backups += 1;
        let member = self.members.get_mut(&id).expect("the member exists");
        let core = member.core.as_mut().expect("the member is up");
        let (last, acknowledged) = (core.last_index(), member.acknowledged);
        let fields = core.pages().root().fields();
        let (index, revision) = (fields.applied_index, fields.revision);
        if index < served || last < acknowledged {
            return Err(format!(
                "the backup of member {id} is stale: it ends at entry {index}, and the member has served {served} and \
                 acknowledged {acknowledged}, but its log ends at {last}"
            ));
        }
        if revision != self.ledger.revision_at(index) {
            return Err(format!(
                "the backup of member {id} has revision {revision} at entry {index}"
            ));
        }
        let records = KeyVersionReader::new(&member.disk).records_after(&published(core), 0);
        let checked = records.and_then(|records| {
            let differing = records.iter().find(|(revision, _, stored)| {
                let expected = self.ledger.model().record(*revision);
                expected.is_none_or(|expected| expected.stored()[..] != stored[..])
            });
            differing.map_or(Ok(()), |(revision, ..)| Err(format!("the record {revision:?} differs")))
        });
        self.report_corrupt_read(
            id,
            checked.map_err(|reason| format!("the backup of member {id}: {reason}")),
        )
    }
}
