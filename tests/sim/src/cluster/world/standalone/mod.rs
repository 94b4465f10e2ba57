//! The schedule of a member that stays alone, which stresses storage rather than raft.
//!
//! Requests arrive and the disk may change in every loop iteration, and time leaps while the member is idle. Each of
//! several lifetimes ends with a power cut, a kill, an I/O error or a clean shutdown. Such a member never lags, so its
//! whole state is compared with the model after every startup, and periodically in between.

mod liveness;

use super::clients::Client;
use super::mix::Feature;
use crate::cluster::member::ClusterConfig;
use crate::cluster::refusals::QuotaAudit;
use crate::cluster::{InjectedBug, SimulatedCluster};
use crate::load::SHORT_LEASES;
use crate::member::{page_file, page_options};
use crate::model::{ExpectedResponse, Op};
use crate::observe::{KeyVersionReader, check_view, published};
use crate::storage::PageStoreDriver;
use ringd_config::value_deltas::ValueDeltas;
use ringd_log_core::mailbox::messages::Request;
use ringd_memory::pool::Class;
use ringd_state_machine::mvcc::view::View;
use ringd_storage::pages::PageStore;

const ID: u64 = 1;
const SECOND_US: u64 = 1_000_000;
const IN_FLIGHT_MAX: usize = 40;
/// One request in this many comes with a defragmentation.
const DEFRAGMENT_PERIOD: u64 = 100;
/// Checks that read the whole state become rarer as the history grows beyond this many bytes.
const CHECKED_BYTES: u64 = 512 << 10;
/// The time after which a checkpoint is due.
const CHECKPOINT_DUE_US: u64 = 31 * SECOND_US;
/// Writes pause while a lease has less time left than this, so that time can leap to its expiry.
const EXPIRY_MARGIN_US: u64 = 30 * SECOND_US;

pub(super) struct StandaloneSchedule {
    storage: PageStoreDriver,
    /// Whether defragmentations run beside the requests.
    defragments: bool,
    /// For how many loop iterations a lease has been overdue.
    overdue_iterations: u32,
    /// For the injected bug `StaleRead`.
    earlier_view: Option<View>,
}

impl StandaloneSchedule {
    pub fn new(seed: u64, plan: &ClusterConfig, is_scripted: bool) -> StandaloneSchedule {
        StandaloneSchedule {
            storage: PageStoreDriver::new(seed, plan.swarm.map(|swarm| swarm.budget.ceiling(Class::Caches))),
            defragments: !is_scripted && seed % 7 == 5,
            overdue_iterations: 0,
            earlier_view: None,
        }
    }
}

impl SimulatedCluster {
    pub(super) fn configure_standalone(&mut self, features: &[Feature]) {
        let member = self.members.get_mut(&ID).expect("the member exists");
        let options = &mut member.boot.options;
        let has_small_quota = features.contains(&Feature::SmallQuota);
        if self.is_scripted {
            options.quota_bytes = has_small_quota.then_some(4 << 20);
        } else if has_small_quota {
            options.quota_bytes = Some((1 << 20) + self.random.below(2 << 20));
        }
        if features.contains(&Feature::RetainedSegments) {
            member.boot.replica.wal.max_wals = 3;
        }
        if features.contains(&Feature::Deltas) {
            options.value_deltas = ValueDeltas::Always;
        }
        if self.canary == InjectedBug::BudgetIgnored {
            options.memory = Default::default();
        }
        if let Some(swarm) = self.plan.swarm {
            member
                .watchers
                .set_cache_bytes(swarm.budget.page_cache(swarm.serve_cores));
        }
        self.alarms.has_quota = options.quota_bytes.is_some();
        let may_compress = self.standalone.storage.may_compress();
        member.quota = options.quota_bytes.map(|bytes| QuotaAudit::new(bytes, may_compress));
        self.ledger.is_ordered = true;
    }

    pub(super) fn run_lifetimes(&mut self) -> Result<(), String> {
        for _ in 0..3 + self.random.below(4) {
            self.reset_capacity();
            let iterations = 20 + self.random.below(400);
            self.run_load(iterations)?;
            if !self.member(ID).is_disk_failing && self.one_in(4) {
                self.settle()?;
                if self.one_in(2) {
                    self.shut_down()?;
                }
            }
            self.member(ID).disk.set_capacity(None);
            self.restart()?;
        }
        if self.plan.swarm.is_some() && self.one_in(2) {
            self.settle()?;
            self.check_full_disk_recovery()?;
        }
        self.finish()
    }

    /// Runs loop iterations with random requests, until an I/O error ends the member.
    pub(super) fn run_load(&mut self, iterations: u64) -> Result<(), String> {
        self.is_load_running = true;
        for _ in 0..iterations {
            if self.member(ID).core.is_some() {
                self.step()?;
            }
        }
        self.is_load_running = false;
        Ok(())
    }

    fn restart(&mut self) -> Result<(), String> {
        if self.member(ID).core.is_some() {
            self.crash(ID);
        }
        self.nemesis.down.clear();
        self.start(ID)
    }

    pub(super) fn start_standalone(&mut self) -> Result<(), String> {
        let member = self.members.get_mut(&ID).expect("the member exists");
        self.standalone.storage.configure(&mut member.boot);
        // The last client renews the leases.
        self.clients = (0..=IN_FLIGHT_MAX).map(|_| Client::new(ID)).collect();
        self.start_log_core(ID)?;
        self.now_us = self.member(ID).wake_us;
        self.leases.restarted(&self.clocks(), self.now_us);
        self.check_state(ID)
            .map_err(|reason| format!("after startup: {reason}"))
    }

    /// Checks the page file as the crash left it, before recovery touches it.
    pub(super) fn check_pages(&self) -> Result<(), String> {
        let mut disk = self.members[&ID].disk.clone();
        disk.clear_faults();
        if disk.volume().resolve(&page_file()).is_err() {
            return Ok(());
        }
        let store = PageStore::open(&mut disk, &page_file(), page_options());
        let check = store.and_then(|store| store.check(&mut disk));
        match check.map_err(|failure| failure.to_string())?.lost_pages {
            0 => Ok(()),
            lost => Err(format!("{lost} pages of the page file are neither in use nor free")),
        }
    }

    pub(super) fn step_standalone(&mut self) -> Result<(), String> {
        if self.is_load_running {
            self.vary_disk();
            self.send_requests()?;
        }
        let period = if self.is_expiring() { 40 } else { 12 };
        if self.workload_random.below(period) == 0 && self.clients[IN_FLIGHT_MAX].is_idle() {
            self.send_renewal(IN_FLIGHT_MAX)?;
        }
        self.iterate_standalone()
    }

    fn send_requests(&mut self) -> Result<(), String> {
        if self.is_quiescent() && self.is_check_due(20) {
            self.check_state(ID)?;
        }
        let (period, leap_us) = if self.is_expiring() {
            (2, 10 * SECOND_US)
        } else {
            (12, CHECKPOINT_DUE_US)
        };
        if self.clients.iter().all(Client::is_idle) && self.workload_random.below(period) == 0 {
            self.now_us += leap_us;
        }
        for _ in 0..self.workload_random.below(6) {
            let idle = self.clients[..IN_FLIGHT_MAX].iter().position(Client::is_idle);
            let Some(at) = idle.filter(|_| !self.is_expiring()) else {
                break;
            };
            if self.standalone.defragments && self.tokens % DEFRAGMENT_PERIOD == DEFRAGMENT_PERIOD - 1 {
                self.send_admin_request(ID, |token| Request::Defragment { token });
            }
            let op = self
                .plan
                .profile
                .draw_op(&mut self.workload_random, self.ledger.model());
            self.send_op(at, ID, op);
        }
        Ok(())
    }

    fn is_expiring(&self) -> bool {
        let mut expiries = SHORT_LEASES.filter_map(|id| self.leases.expiry_us(id));
        expiries.any(|[earliest_us, _]| earliest_us < self.now_us + EXPIRY_MARGIN_US)
    }

    /// Gives the disk the size that it has while faults are injected.
    fn reset_capacity(&mut self) {
        let bytes = self.plan.swarm.and_then(|swarm| swarm.disk_bytes);
        self.member(ID).disk.set_capacity(bytes);
    }

    /// Occasionally changes the disk's latency, capacity or faults.
    fn vary_disk(&mut self) {
        if self.one_in(30) {
            let delays = [0..1, 10..200, 1_000..20_000, 20_000..100_000];
            let chosen = self.random.below(delays.len() as u64) as usize;
            self.member(ID).disk.set_delay_us(delays[chosen].clone());
        }
        if self.is_scripted {
            return;
        }
        if self.alarms.has_quota && self.plan.swarm.is_none() {
            // Leave the disk's capacity alone: this run tests the quota, so the disk must not fill up first.
        } else if self.one_in(60) {
            let capacity = self.member(ID).disk.volume().allocated() + self.random.below(1 << 20);
            self.member(ID).disk.set_capacity(Some(capacity));
        } else if self.one_in(20) {
            self.reset_capacity();
        }
        if !self.member(ID).is_disk_failing && self.one_in(300) {
            // No read faults: without peers, one would raise a permanent CORRUPT alarm.
            self.break_a_disk(&["write", "sync"]);
        }
    }

    /// Runs one loop iteration, with readers, and advances the time to the next.
    fn iterate_standalone(&mut self) -> Result<(), String> {
        self.iterate(ID)?;
        let is_read_due = self.is_check_due(40);
        let member = self.members.get_mut(&ID).expect("the member exists");
        let Some(core) = &member.core else { return Ok(()) };
        let model = self.ledger.model();
        if self.plan.has_readers && self.check_random.below(60) == 0 {
            member.reads.begin(core, model);
        }
        let mut view = published(core);
        if self.canary == InjectedBug::StaleRead {
            view = self.standalone.earlier_view.replace(view.clone()).unwrap_or(view);
        }
        if view.revision < self.history.revision {
            return Err(format!("a read sees revision {}, which is stale", view.revision));
        }
        // The model has an entry from its first step on, and a view only after its last.
        if is_read_due && (view.revision, view.compact_revision) == (model.revision(), model.compact_revision()) {
            check_view(core, &view, &member.disk, model, &mut self.check_random)?;
        }
        self.now_us = member.wake_us;
        self.check_overdue_leases()
    }

    /// Whether a check that reads the whole state is due; `times` is its period for a short history.
    fn is_check_due(&mut self, times: u64) -> bool {
        let growth = self
            .plan
            .swarm
            .map_or(0, |_| self.ledger.model().bytes() / CHECKED_BYTES);
        self.check_random.below(times * (1 + growth)) == 0
    }

    /// Checks that the value replaced by a put (`prev_kv`) is readable in the response's view.
    pub(super) fn check_previous_value(&self, response: &ExpectedResponse, view: &View) -> Result<(), String> {
        if let Some(previous) = response.previous.filter(|at| view.compact_revision < at.main) {
            let stored = KeyVersionReader::new(&self.members[&ID].disk).record(view, previous)?;
            let expected = self.ledger.model().record(previous).map(|record| record.stored());
            if expected.as_deref() != Some(&stored[..]) {
                return Err(format!("the previous record {previous:?} is not what was put"));
            }
        }
        Ok(())
    }

    pub(super) fn probe_idle_watches(&mut self) -> Result<(), String> {
        self.execute(Op::put("key", Vec::new()))?;
        let member = self.members.get_mut(&ID).expect("the member exists");
        let core = member.core.as_ref().expect("the member is up");
        let now = member.now(self.now_us);
        member
            .watchers
            .probe_idle_watches(core, &member.disk, self.ledger.model(), now)
    }
}
