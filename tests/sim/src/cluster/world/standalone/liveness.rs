//! Once faults stop, the member's requests, expiries, compactions, checkpoints and shutdown finish in a bounded
//! number of loop iterations, and its writes resume. Deleting and compacting recovers from a disk that stays full.

use super::{CHECKPOINT_DUE_US, ID, SECOND_US};
use crate::cluster::{InjectedBug, SimulatedCluster};
use crate::load::{SHORT_LEASES, noise, request};
use crate::model::Op;
use ringd_log_core::mailbox::leases::LeaseOperation;
use ringd_log_core::mailbox::messages::Request;
use ringd_storage::limits::pages::{EXTENT_TARGET_BYTES, HEADROOM_PAGES, PAGE_BYTES};

/// How late a lease may expire. A lost revocation is proposed again after three seconds.
const EXPIRY_DELAY_MAX_US: u64 = 10 * SECOND_US;
/// Loop iterations within which work is done after time has leapt past its deadline.
const OVERDUE_ITERATIONS: u32 = 2_000;
const SHUTDOWN_ITERATIONS: u32 = 50_000;
/// Loop iterations between two attempts to write.
const PROBE_ITERATIONS: u32 = 100;
/// The value size of the puts that fill a disk.
const FILL_BYTES: usize = 100 << 10;
const FILL_PUTS_MAX: u64 = 100;
/// Enough keys to fill a leaf page of the B-tree.
const FRAGMENTED_KEYS: usize = 256;

impl SimulatedCluster {
    /// Lets all pending work complete on a healthy disk, then checks the state.
    pub(in crate::cluster) fn settle(&mut self) -> Result<(), String> {
        self.is_load_running = false;
        self.member(ID).disk.set_capacity(None);
        self.stop_faults()?;
        self.wait("no lease is about to expire", |world| !world.is_expiring())?;
        self.quiesce()?;
        if self.one_in(2) {
            self.expire_leases()?;
        }
        if self.plan.swarm.is_some() {
            if self.one_in(2) {
                if self.one_in(4) {
                    self.fragment_extents()?;
                }
                self.compact_all()?;
            }
            self.await_checkpoints()?;
        }
        self.await_writes_resumed(120 * SECOND_US)?;
        self.check_members()
    }

    /// For each short lease, the time by which it must have expired.
    fn expiry_deadlines_us(&self) -> impl Iterator<Item = u64> {
        let expiries = SHORT_LEASES.filter_map(|id| self.leases.expiry_us(id));
        expiries.map(|[_, latest_us]| latest_us + EXPIRY_DELAY_MAX_US)
    }

    pub(super) fn check_overdue_leases(&mut self) -> Result<(), String> {
        let is_overdue = self.expiry_deadlines_us().any(|at_us| at_us < self.now_us);
        let iterations = &mut self.standalone.overdue_iterations;
        *iterations = if is_overdue { *iterations + 1 } else { 0 };
        if *iterations > OVERDUE_ITERATIONS {
            return Err(format!("a lease outlived its TTL: {:?}", self.leases));
        }
        Ok(())
    }

    /// Advances time until all short leases are due, and waits until they have expired.
    pub(in crate::cluster) fn expire_leases(&mut self) -> Result<(), String> {
        while let Some(deadline_us) = { self.expiry_deadlines_us().max() } {
            let id = SHORT_LEASES.start;
            let now = self.members[&ID].now(self.now_us);
            match self.canary {
                InjectedBug::EarlyExpiry => self.core(ID).propose_internal(request(&Op::Revoke { id }), now),
                InjectedBug::LateExpiry => self.send_admin_request(ID, |token| Request::LeaseBatch {
                    token,
                    operation: LeaseOperation::Renew,
                    ids: vec![id],
                }),
                _ => self.now_us = self.now_us.max(deadline_us),
            }
            self.iterate_standalone()?;
        }
        Ok(())
    }

    /// Stores consecutive values that share pages and overwrites every second one, so that a compaction must repack the
    /// values of whole B-tree leaves. Random requests rarely produce that pattern.
    fn fragment_extents(&mut self) -> Result<(), String> {
        let length = EXTENT_TARGET_BYTES - self.random.below(PAGE_BYTES as u64) as usize;
        let numbers: Vec<usize> = (0..FRAGMENTED_KEYS).chain((0..FRAGMENTED_KEYS).step_by(2)).collect();
        for numbers in numbers.chunks(FILL_BYTES / EXTENT_TARGET_BYTES) {
            let put = |number: &usize| Op::put(format!("key6{number:03}"), vec![*number as u8 | 1; length]);
            self.execute(Op::unconditional(numbers.iter().map(put).collect()))?;
        }
        self.await_checkpoints()
    }

    /// Requests checkpoints until they have stored the state, and have deleted the compacted records.
    pub(in crate::cluster) fn await_checkpoints(&mut self) -> Result<(), String> {
        let applied = self.ledger.applied();
        let mut requested_after = None;
        self.wait("checkpoints have finished", |world| {
            let core = world.core(ID);
            let root = core.pages().root();
            let is_stored = root.fields().applied_index >= applied && core.state().compaction_target().is_none();
            let is_done = is_stored && !core.has_removed() && core.pages().is_idle();
            if !is_done && requested_after.replace(root.generation()) != Some(root.generation()) {
                world.send_admin_request(ID, |token| Request::Checkpoint { token });
            }
            is_done
        })?;
        self.quiesce()
    }

    /// Gives the member time for a checkpoint that nobody requests, if it needs one.
    pub(in crate::cluster) fn await_periodic_checkpoint(&mut self) -> Result<(), String> {
        self.now_us += CHECKPOINT_DUE_US;
        let generation = self.core(ID).pages().root().generation();
        let mut iterations = 0..OVERDUE_ITERATIONS;
        self.wait("a checkpoint has finished", |world| {
            let pages = world.core(ID).pages();
            pages.root().generation() > generation && pages.is_idle() || iterations.next().is_none()
        })
    }

    /// Checks that writes blocked by a full disk resume without intervention. Only NOSPACE needs the operator.
    fn await_writes_resumed(&mut self, within_us: u64) -> Result<(), String> {
        let until_us = self.now_us + within_us;
        while self.now_us < until_us {
            if self.probe_write()? {
                return Ok(());
            }
            if self.ledger.model().is_full() {
                return self.recover_from_nospace();
            }
            self.now_us += SECOND_US;
            (0..PROBE_ITERATIONS).try_for_each(|_| self.iterate_standalone())?;
        }
        let used = self.member(ID).disk.volume().allocated();
        let core = self.core(ID);
        Err(format!(
            "liveness: there is space again, but writes are still refused; the disk holds {used} bytes, the page file \
             {} of {} in use, has space: {}; {:?}",
            core.pages().size_in_use(),
            core.pages().size(),
            core.pages().has_space(),
            core.memory(),
        ))
    }

    /// Shuts down cleanly, and checks that the page store then holds the entire state.
    pub(in crate::cluster) fn shut_down(&mut self) -> Result<(), String> {
        let mut iterations = 0..SHUTDOWN_ITERATIONS;
        while !self.core(ID).finish_shutdown() {
            iterations.next().ok_or("the member does not shut down")?;
            self.iterate_standalone()?;
        }
        let stored = self.core(ID).pages().root().fields().applied_index;
        let applied = self.ledger.applied();
        if stored != applied {
            return Err(format!("the member shut down at entry {applied}, but stored {stored}"));
        }
        Ok(())
    }

    /// Fills the disk, then deletes everything and compacts, with a crash after any of these steps. No space is added.
    pub(in crate::cluster) fn check_full_disk_recovery(&mut self) -> Result<(), String> {
        let boot = &self.members[&ID].boot;
        // The space freed must suffice for the next WAL segment and the page file's headroom.
        let needed = boot.replica.wal.segment_bytes + u64::from(HEADROOM_PAGES) * PAGE_BYTES as u64;
        let reserve = u64::from(boot.pages.reserve_pages) * PAGE_BYTES as u64;
        if self.is_scripted || self.one_in(2) {
            self.put_large_values("key7", needed / FILL_BYTES as u64 + 1)?;
        }
        self.await_checkpoints()?;
        let capacity = self.member(ID).disk.volume().allocated();
        let in_use = self.core(ID).pages().size_in_use();
        self.member(ID).disk.set_capacity(Some(capacity));
        let refused = self.report.refused;
        let puts = self.random.below(FILL_PUTS_MAX);
        self.put_large_values("key8", if self.is_scripted { FILL_PUTS_MAX } else { puts })?;
        self.report.full_disks += u64::from(self.report.refused > refused);
        self.maybe_restart()?;
        self.delete_all()?;
        let revision = self.ledger.model().revision();
        self.maybe_restart()?;
        self.compact_all()?;
        self.maybe_restart()?;
        self.await_checkpoints()?;
        if self.ledger.model().compact_revision() != revision {
            return Err("liveness: a compaction was refused on a full disk".to_string());
        }
        let freed = in_use.saturating_sub(self.core(ID).pages().size_in_use());
        // Freed space first refills the page file's reserve of free pages, if the disk was too small for it.
        let reserve_shortfall = (in_use + reserve).saturating_sub(capacity);
        if freed > needed + reserve_shortfall && !self.ledger.model().is_full() {
            self.await_writes_resumed(300 * SECOND_US)?;
            self.report.full_disk_recoveries += 1;
        }
        Ok(())
    }

    fn put_large_values(&mut self, prefix: &str, puts: u64) -> Result<(), String> {
        let put = |number| Op::put(format!("{prefix}{number:03}"), noise(number, FILL_BYTES));
        (0..puts).try_for_each(|number| self.execute(put(number)))
    }

    fn maybe_restart(&mut self) -> Result<(), String> {
        if self.one_in(3) { self.restart() } else { Ok(()) }
    }
}
