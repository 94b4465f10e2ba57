//! Scripted schedules, which produce a situation by construction. The seed still selects the requests, the latencies
//! and what a power cut loses, but no fault. The checks are those of every run.

use super::clients::Client;
use super::failover::Fault;
use super::pods::operator::PodStep;
use crate::cluster::network::NetworkConditions;
use crate::cluster::{RunStats, SimulatedCluster};
use crate::load::noise;
use crate::member::page_file;
use crate::model::Op;
use ringd_log_core::mailbox::messages::{MemberChange, Request};
use ringd_proto::ringdpb::standby_change_request::Action;

/// A step of a script. Its first number is a member's ID, and times are in simulated milliseconds. A script begins
/// without load, with member 1 as the leader. At its end all faults heal, and the cluster must recover.
#[derive(Clone, Debug)]
pub enum Step {
    Run(u64),
    Pods(PodStep),
    /// Runs until the statistics satisfy a condition.
    Until(fn(&RunStats) -> bool),
    /// Runs until all members follow one leader, and have applied the same entries.
    Settle,
    /// Runs until no member has a request pending.
    Quiesce,
    /// From now on, all clients send their random requests to this member.
    Load(u64),
    /// [`Step::Load`], until so many writes are acknowledged.
    Write(u64, u64),
    StopLoad,
    /// Sends one request, and does not wait for its response.
    Request(u64, Op),
    /// Sends a put with a value of this length.
    Put(u64, usize),
    /// Sends a put, and cancels it a millisecond later.
    CancelledPut(u64),
    /// Sends a put whose client gives up unnoticed.
    ForgottenPut(u64),
    /// Sends a linearizable read.
    Read(u64),
    /// Renews one of the leases that can expire.
    Renew,
    /// Drops the messages from the first member to the second.
    Cut(u64, u64),
    /// Delays the messages from the first member to the second.
    Delay(u64, u64, u64),
    /// Limits the bandwidth from the first member to the second, in kbit/s.
    Narrow(u64, u64, u64),
    /// Stops a member's process until the script ends.
    Freeze(u64),
    Isolate(u64),
    Latency(u64),
    DuplicateMessages,
    /// Loses every message, and breaks every connection of a snapshot.
    LoseMessages,
    /// Ends all faults of the network.
    Heal,
    /// Cuts a member's power. It stays down until [`Step::Start`].
    Crash(u64),
    /// Cuts it when its next disk operations have completed, but before it learns of that.
    CrashAfterWrite(u64),
    /// Kills its process instead.
    Kill(u64),
    Start(u64),
    JumpClock(u64, u64),
    /// Makes each operation of a member's disk take this time.
    StallDisk(u64, u64),
    /// For this time, no operation on a member's page file completes.
    StallCheckpoints(u64, u64),
    /// Makes the syncs of all members take this time.
    SlowSyncs(u64),
    /// Fails a member's next write to its WAL.
    BreakDisk(u64),
    FillDisk(u64),
    /// Leaves a member no space for another WAL segment.
    DenySegments(u64),
    /// Overwrites a part of a member's newest WAL segment.
    CorruptWal(u64),
    /// Overwrites both meta pages of a member that is down.
    CorruptMetaPages(u64),
    /// Tells a member that a reader has met a corrupt page.
    CorruptPage(u64),
    /// Gives a member another value for a key, and updates that key through the second member.
    Diverge(u64, u64),
    /// Gives a member other values for two keys, at revisions 2 and 3.
    Alter(u64),
    /// Updates the first of them through a member.
    UpdateAltered(u64),
    /// Checks that only this member has the other values, and overwrites them.
    Mend(u64),
    /// Lets a process without data claim the seat of a voter that is down, and runs until that voter is replaced.
    Claim(u64),
    /// Runs until a member's checkpoint has all applied entries.
    Checkpoint(u64),
    /// Transfers the leadership to a member.
    Lead(u64),
    /// Only begins that.
    BeginTransfer(u64),
    /// Adds a learner, and runs until it has started.
    Add(u64),
    Promote(u64),
    Remove(u64),
    /// Has member 1 limit the bytes of all keys; 0 deletes the quota.
    Quota(u64),
    /// Has member 1 fence all keys.
    Fence,
    /// Follows the manual until writes succeed again.
    RecoverFromNospace,
    /// Injects a fault under load, and checks that clients hardly notice it.
    Failover(Fault),
    /// Checks that the cluster makes the progress that its quorum's sync times allow.
    ExpectProgress,
    /// Checks that a member keeps up with puts of this length, at this interval.
    ExpectPuts(u64, usize, u64),
    /// Checks that the leader stays if its followers' syncs take this time, and its own twice as long.
    ExpectLeaderStays(u64),
    /// Has the leader put an incompressible value of this length under the key with this number, and awaits its reply.
    Store {
        key: u64,
        bytes: usize,
    },
    /// Compacts at the current revision.
    Compact,
    /// Runs so many loop iterations with random requests. This and the following steps are for a standalone member.
    Burst(u64),
    /// Runs until the short leases have expired.
    ExpireLeases,
    /// Lets a client wait for the newest revision on watches that get no events.
    ProbeIdleWatches,
    /// Checks that deleting and compacting recovers from a disk that stays full.
    RecoverFromFullDisk,
    /// Ends the faults, shuts down cleanly, and checks that the page store has the whole state.
    Shutdown,
}

impl SimulatedCluster {
    pub(super) fn run_steps(&mut self, steps: &[Step]) -> Result<(), String> {
        self.nemesis.disable();
        self.is_load_running = false;
        self.schedule_operator(u64::MAX);
        self.start_all()?;
        // The members have learned each other's features after two seconds.
        let prelude = [Step::Settle, Step::Lead(1), Step::Run(2_000)];
        if !self.set.is_used() && !self.plan.is_standalone {
            prelude.iter().try_for_each(|step| self.take_step(step))?;
        }
        for (number, step) in (1..).zip(steps) {
            (self.take_step(step)).map_err(|reason| format!("step {number}, {step:?}: {reason}"))?;
        }
        self.nemesis.ends_us = self.now_us;
        (self.is_load_running, self.load_target) = (true, None);
        self.schedule_operator(self.now_us);
        self.set_sync_times(0);
        self.finish()
    }

    fn schedule_operator(&mut self, time_us: u64) {
        let changes = self
            .next_quota_change_us
            .iter_mut()
            .chain(&mut self.next_fence_change_us);
        changes.for_each(|next_us| *next_us = time_us);
    }

    fn take_step(&mut self, step: &Step) -> Result<(), String> {
        match *step {
            Step::Run(ms) => self.run_until(self.now_us + ms * 1_000, |_| Ok(()))?,
            Step::Until(holds) => self.wait("the script's condition holds", |world| holds(&world.stats()))?,
            Step::Pods(step) => self.take_pod_step(step)?,
            Step::Settle => self.await_followers()?,
            Step::Quiesce => self.quiesce()?,
            Step::Load(id) => {
                (self.is_load_running, self.load_target) = (true, Some(id));
                self.clients.fill_with(|| Client::new(id));
            }
            Step::Write(id, count) => {
                self.take_step(&Step::Load(id))?;
                let total = self.report.acknowledged + count;
                self.wait("the writes are acknowledged", |world| {
                    world.report.acknowledged >= total
                })?;
            }
            Step::StopLoad => self.is_load_running = false,
            Step::Request(id, ref op) => self.send_op(0, id, op.clone()),
            Step::Put(id, bytes) => self.send_op(0, id, Op::put("key0000", vec![b'v'; bytes])),
            Step::CancelledPut(id) => self.send_cancelled(id, Op::put("key0000", Vec::new())),
            Step::ForgottenPut(id) => self.send_forgotten(id, Op::put("key0000", Vec::new()))?,
            Step::Read(id) => self.send_read(0, id),
            Step::Renew => self.send_renewal(0)?,
            Step::Start(id) => {
                self.nemesis.down.remove(&id);
                self.start(id)?;
            }
            Step::Checkpoint(_) if self.plan.is_standalone => self.await_checkpoints()?,
            Step::Checkpoint(id) => self.await_checkpoint(id)?,
            Step::BeginTransfer(to) => {
                let leader = self.leader()?;
                self.send_admin_request(leader, |token| Request::MoveLeader { token, to });
            }
            Step::Lead(to) => {
                self.take_step(&Step::BeginTransfer(to))?;
                self.wait("the leadership has moved", |world| world.leading() == [to])?;
            }
            Step::Add(id) => {
                let leader = self.leader()?;
                self.add_learner(leader, id);
                self.wait("the member has started", |world| world.members.contains_key(&id))?;
            }
            Step::Promote(id) => {
                let leader = self.leader()?;
                self.request_change(leader, MemberChange::Promote(id));
            }
            Step::Remove(id) => {
                let leader = self.leader()?;
                self.request_change(leader, MemberChange::Remove(id));
            }
            _ => return self.take_compound_step(step),
        }
        Ok(())
    }

    /// Takes a step that another module carries out.
    fn take_compound_step(&mut self, step: &Step) -> Result<(), String> {
        match *step {
            Step::Quota(max_bytes) => self.propose_quota(1, "key".to_string(), max_bytes, 0),
            Step::Fence => self.propose_fence(1, Action::Fence, ""),
            Step::RecoverFromNospace => self.recover_from_nospace()?,
            Step::ExpectProgress => self.await_progress()?,
            Step::ExpectPuts(id, bytes, ms) => self.expect_puts(id, bytes, ms * 1_000)?,
            Step::ExpectLeaderStays(ms) => self.watch_slow_leader(ms * 1_000)?,
            Step::Failover(fault) => self.run_episode(fault)?,
            Step::Diverge(odd, via) => self.diverge([odd, via, via])?,
            Step::Store { key, bytes } => {
                self.execute(Op::put(self.plan.profile.key_at(key), noise(self.tokens, bytes)))?;
            }
            Step::Compact => self.compact_all()?,
            Step::Burst(iterations) => self.run_load(iterations)?,
            Step::ExpireLeases => self.expire_leases()?,
            Step::ProbeIdleWatches => self.probe_idle_watches()?,
            Step::RecoverFromFullDisk => self.check_full_disk_recovery()?,
            Step::Shutdown => self.settle().and_then(|()| self.shut_down())?,
            _ => return self.inject_scripted_fault(step),
        }
        Ok(())
    }

    fn inject_scripted_fault(&mut self, step: &Step) -> Result<(), String> {
        let now_us = self.now_us;
        let mut conditions = NetworkConditions::healthy();
        self.nemesis.cut_until_us = u64::MAX;
        match *step {
            Step::Cut(from, to) => self.network.cut(from, to),
            Step::Delay(from, to, ms) => self.network.delay(from, to, ms * 1_000),
            Step::Narrow(from, to, kbit_per_second) => self.network.narrow(from, to, kbit_per_second),
            Step::Freeze(id) => self.member(id).paused_us = u64::MAX,
            Step::Isolate(id) => self.members.keys().for_each(|other| self.network.separate(id, *other)),
            Step::Latency(ms) => {
                conditions.delay_us = ms * 1_000..ms * 1_000 + 1;
                self.network.set_conditions(conditions);
            }
            Step::DuplicateMessages => {
                conditions.repeated = 1_000;
                self.network.set_conditions(conditions);
            }
            Step::LoseMessages => {
                conditions.lost = 1_000;
                self.network.set_conditions(conditions);
            }
            Step::Heal => {
                self.network.heal();
                self.network.set_conditions(conditions);
            }
            Step::Crash(id) => {
                self.crash(id);
                self.nemesis.down.insert(id, u64::MAX);
            }
            Step::CrashAfterWrite(id) => {
                self.wait("the member writes", |world| world.members[&id].disk.in_flight() > 0)?;
                self.member(id).complete_disk_operations_unnoticed();
                self.inject_scripted_fault(&Step::Crash(id))?;
            }
            Step::Kill(id) => {
                self.member(id).crash(now_us, false);
                self.nemesis.down.insert(id, u64::MAX);
            }
            Step::JumpClock(id, ms) => self.member(id).clock.jump(now_us, ms * 1_000),
            Step::StallDisk(id, ms) => self.member(id).disk.set_delay_us(ms * 1_000..ms * 1_000 + 1),
            Step::StallCheckpoints(id, ms) => self.member(id).checkpoint_stalled_us = now_us + ms * 1_000,
            Step::SlowSyncs(ms) => self.set_sync_times(ms * 1_000),
            Step::BreakDisk(id) => self.break_disk(id, "write", "wal", 0),
            Step::FillDisk(id) => self.fill_disk(id, 0, u64::MAX),
            Step::DenySegments(id) => self.deny_segments(id, u64::MAX),
            Step::Alter(id) => self.alter(id)?,
            Step::UpdateAltered(via) => self.update_altered(via)?,
            Step::Mend(id) => self.mend(id)?,
            Step::Claim(id) => self.claim_seat(id)?,
            Step::CorruptWal(id) => self.overwrite_newest_segment(id)?,
            Step::CorruptMetaPages(id) => {
                (self.member(id).disk).tamper(&page_file(), |file| file.write(0, &[0x55; 8192]));
                self.member(id).is_tainted = true;
            }
            Step::CorruptPage(id) => {
                self.member(id).is_tainted = true;
                self.report_corrupt_read(id, Err("a page is corrupt".to_string()))?;
            }
            _ => unreachable!("{step:?} is not a fault"),
        }
        Ok(())
    }
}
