//! Flips bits, zeroes sectors and misdirects writes in the files of a minority, runs the scrubber, and plays the parts
//! of the server and the transport in a repair. No operator helps.

use super::snapshots::SnapshotTransfer;
use crate::cluster::SimulatedCluster;
use crate::cluster::member::Member;
use crate::member::page_file;
use ringd_disk::damage::Damage;
use ringd_disk::disk::DiskError;
use ringd_disk::faulty::FaultyDisk;
use ringd_disk::volume::SparseFileContents;
use ringd_log_core::consensus::node::quorum;
use ringd_log_core::core::{LogCore, RepairRestart};
use ringd_log_core::mailbox::messages::Request;
use ringd_log_core::mailbox::scrub::ScrubTargets;
use ringd_log_core::peer_protocol::messages::{RepairFailure, RepairRequest, TransportEvent};
use ringd_log_core::repair::scrub::{ScrubStep, Scrubber};
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::state_table::MemberState;
use ringd_storage::wal::SegmentName;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};

const SECTOR: u64 = 512;
const BLOCK: u64 = 4096;
/// How long entries reach a bare quorum, and how long its intact members are down afterwards.
const NARROW_US: u64 = 700_000;
const HOLDERS_DOWN_US: u64 = 5_000_000;

pub(super) fn contents<'d>(disk: &'d FaultyDisk, path: &Path) -> Result<&'d SparseFileContents, DiskError> {
    let volume = disk.volume();
    let found = volume.resolve(path).and_then(|inode| volume.contents(inode));
    found.map_err(|source| DiskError {
        operation: "open",
        path: path.to_path_buf(),
        source,
    })
}

fn read(disk: &FaultyDisk, path: &Path, range: Range<u64>) -> Result<Vec<u8>, DiskError> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    let length = contents(disk, path)?.read(range.start, &mut bytes);
    bytes.truncate(length);
    Ok(bytes)
}

pub(super) fn files_in(disk: &FaultyDisk, directory: &Path) -> Vec<PathBuf> {
    let volume = disk.volume();
    let names = volume.resolve(directory).and_then(|inode| volume.directory(inode));
    let paths = names.into_iter().flatten().map(|(name, _)| directory.join(name));
    (paths.filter(|path| contents(disk, path).is_ok_and(|file| file.length() > 0))).collect()
}

/// The part of a WAL segment before its last batch. Zeros in the WAL's last batch look like a write that was never
/// acknowledged, which no member can tell from one that was.
fn before_last_batch(disk: &FaultyDisk, path: &Path) -> u64 {
    // The frame of a batch marker: its padded length, and the kind of a checksum record.
    let bytes = contents(disk, path).map(SparseFileContents::to_vec).unwrap_or_default();
    let is_marker = |frame: &[u8]| frame[1..7] == [0; 6] && frame[8..10] == [8, 4] && frame[10..].contains(&b'M');
    let mut frames = (0..bytes.len().saturating_sub(24)).step_by(8);
    frames.rfind(|at| is_marker(&bytes[*at..at + 24])).unwrap_or(0) as u64
}

/// Takes one step of the scrubber, and makes its reads.
pub(super) fn scrub_step(scrubber: &mut Scrubber, disk: &FaultyDisk, targets: &ScrubTargets) -> ScrubStep {
    let step = scrubber.step(targets);
    if let ScrubStep::Read { path, ranges } = &step {
        (ranges.iter()).for_each(|range| scrubber.completed(read(disk, path, range.clone()).as_deref()));
    }
    step
}

/// The result of a whole pass of the scrubber.
#[derive(Default)]
struct ScrubPass {
    findings: Vec<Request>,
    /// The ranges of the page file that it has read.
    live: Vec<Range<u64>>,
    segments: BTreeSet<PathBuf>,
}

fn scrub(disk: &FaultyDisk, targets: &ScrubTargets) -> Result<ScrubPass, String> {
    let (mut scrubber, mut pass) = (Scrubber::new(targets), ScrubPass::default());
    loop {
        match scrub_step(&mut scrubber, disk, targets) {
            ScrubStep::Read { path, ranges } if path == page_file() => pass.live.extend(ranges),
            ScrubStep::Read { path, .. } => pass.segments.extend([path]),
            ScrubStep::CorruptPage(page) => pass.findings.push(Request::Damaged {
                damage: Damage::Corrupt,
                description: page.to_string(),
            }),
            ScrubStep::Rewritable(corruption) => pass.findings.push(Request::Rewrite(corruption)),
            ScrubStep::Failed(reason) => return Err(format!("the scrubber has failed: {reason}")),
            ScrubStep::Done => return Ok(pass),
        }
    }
}

impl Member {
    /// Whether a file of the WAL still has a sector that was corrupted while the file was a spare.
    pub(in crate::cluster) fn has_corrupt_spare(&self) -> bool {
        self.corrupt_spare_sectors.iter().any(|(at, bytes)| {
            let has_sector = |path: &PathBuf| read(&self.disk, path, *at..at + SECTOR).is_ok_and(|now| now == *bytes);
            files_in(&self.disk, self.wal_directory()).iter().any(has_sector)
        })
    }
}

impl SimulatedCluster {
    /// Injects a fault of this file's kinds.
    pub(super) fn inject_corruption(&mut self) -> Result<(), String> {
        if let Some(holders) = self.nemesis.only_holders.take() {
            self.lose_a_copy(&holders);
        } else if self.one_in(5) {
            self.narrow_replication();
        } else if self.one_in(6) {
            // The leader stays, and remembers what this follower has acknowledged.
            let leading = self.leading();
            let follower = self.up().find(|id| !leading.contains(id));
            follower.into_iter().for_each(|id| self.lose_a_copy(&[id]));
        } else if let Some(id) = self.pick_member().filter(|id| self.may_corrupt(*id)) {
            self.corrupt_a_file(id)?;
        }
        Ok(())
    }

    /// Whether a quorum has intact files without member `id`.
    pub(super) fn may_corrupt(&self, id: u64) -> bool {
        if self.nemesis.membership || self.plan.roles.is_some() {
            return self.may_corrupt_among_changing_members(id);
        }
        let intact = (self.members.values()).filter(|member| !member.is_tainted && member.id != id);
        intact.count() >= quorum(self.members.len())
    }

    /// A change of the members could make two corrupt ones a blocking minority, so only one is. It must know that the
    /// others can do without it, which they cannot while the autopilot replaces one of three voters.
    fn may_corrupt_among_changing_members(&self, id: u64) -> bool {
        let is_only = (self.members.values()).all(|member| member.id == id || !member.is_tainted || member.is_gone);
        let voters_min = 3 + usize::from(self.plan.roles.is_some());
        let has_spare_voter = |core: &LogCore| core.state().members().voters().count() >= voters_min;
        let cores = self.members.values().filter_map(|member| member.core.as_ref());
        let newest = cores.max_by_key(|core| core.state().applied_index());
        let own = self.members[&id].core.as_ref();
        is_only && [own, newest].into_iter().all(|core| core.is_some_and(has_spare_voter))
    }

    /// Lets the leader's next entries reach a bare quorum.
    fn narrow_replication(&mut self) {
        let Some(leader) = self.leading().pop() else { return };
        let core = self.members[&leader].core.as_ref().expect("it leads");
        let voters = core.state().members().voters().map(|voter| voter.id);
        let others: Vec<u64> = voters
            .filter(|id| *id != leader && self.members.contains_key(id))
            .collect();
        let (holders, lagging) = others.split_at(quorum(others.len() + 1) - 1);
        lagging.iter().for_each(|id| self.network.cut(leader, *id));
        self.nemesis.cut_until_us = self.now_us + NARROW_US;
        self.nemesis.only_holders = Some([holders, &[leader]].concat());
        self.nemesis.inject_next_at(self.now_us + NARROW_US - 1);
    }

    /// Crashes members that have the newest entries. The first returns early, with a corrupt WAL.
    fn lose_a_copy(&mut self, holders: &[u64]) {
        if !self.may_corrupt(holders[0]) || holders.iter().any(|id| self.members[id].core.is_none()) {
            return;
        }
        for (id, down_us) in holders
            .iter()
            .zip(std::iter::once(1).chain(std::iter::repeat(HOLDERS_DOWN_US)))
        {
            self.crash(*id);
            self.nemesis.down.insert(*id, self.now_us + down_us);
        }
        self.corrupt_newest_segment(holders[0]);
    }

    pub(super) fn corrupt_newest_segment(&mut self, id: u64) {
        let member = &self.members[&id];
        let path = segments(member).pop().expect("there is a WAL");
        self.corrupt(id, &path, 0..before_last_batch(&member.disk, &path), &page_file());
    }

    /// Unlike random corruption, this cannot miss the entries. A member that is up learns of it at once.
    pub(super) fn overwrite_newest_segment(&mut self, id: u64) -> Result<(), String> {
        let member = self.member(id);
        let path = segments(member).pop().expect("there is a WAL");
        let quarter = before_last_batch(&member.disk, &path) / 4;
        (member.disk).tamper(&path, |file| file.write(2 * quarter, &vec![0x55; quarter as usize]));
        member.is_tainted = true;
        self.scrub()
    }

    /// Corrupts one place in any file of a member, which may be running.
    fn corrupt_a_file(&mut self, id: u64) -> Result<(), String> {
        let member = &self.members[&id];
        let targets = member.core.as_ref().and_then(LogCore::scrub_targets);
        let live = targets
            .map(|targets| scrub(&member.disk, &targets))
            .transpose()?
            .unwrap_or_default()
            .live;
        if self.one_in(3) {
            self.crash(id);
        }
        let (member, pages) = (&self.members[&id], page_file());
        let directories = [member.wal_directory(), pages.parent().expect("it has one")];
        let all = directories.map(|directory| files_in(&member.disk, directory)).concat();
        let mut any = || all[self.random.below(all.len() as u64) as usize].clone();
        let (source, other) = (any(), any());
        let path = match self.random.below(8) {
            0..4 => pages.clone(),
            4..6 => segments(member).pop().expect("there is a WAL"),
            _ => other,
        };
        let length = contents(&member.disk, &path).map_or(0, SparseFileContents::length);
        let range = match live.get(self.random.below(live.len() as u64 + 1) as usize) {
            _ if segment_name(&path).is_some() => 0..before_last_batch(&member.disk, &path),
            Some(live) if path == pages => live.start..live.end.min(length),
            _ => 0..length,
        };
        self.corrupt(id, &path, range, &source);
        // Checkpoints soon free most pages of these small stores.
        if self.random.coin() { self.scrub() } else { Ok(()) }
    }

    /// Changes something in a range of a file. A misdirected write has a block of `source`.
    fn corrupt(&mut self, id: u64, path: &Path, range: Range<u64>, source: &Path) {
        let unit = [1, SECTOR, BLOCK][self.random.below(3) as usize];
        if range.end < range.start + unit {
            return;
        }
        let at = range.start + self.random.below((range.end - range.start) / unit) * unit;
        let (from, bit) = (self.random.below(8) * BLOCK, self.random.below(8));
        let member = self.members.get_mut(&id).expect("the member exists");
        let bytes = match unit {
            1 => read(&member.disk, path, at..at + 1).map(|byte| vec![byte[0] ^ (1 << bit)]),
            SECTOR => Ok(vec![0; SECTOR as usize]),
            _ => read(&member.disk, source, from..from + BLOCK),
        };
        member
            .disk
            .tamper(path, |file| file.write(at, &bytes.unwrap_or_default()));
        if path.extension().is_some_and(|extension| extension == "tmp") {
            for start in (at / SECTOR * SECTOR..at + unit).step_by(SECTOR as usize) {
                let sector = read(&member.disk, path, start..start + SECTOR).ok();
                let sector = sector.filter(|bytes| bytes.iter().any(|byte| *byte != 0));
                member.corrupt_spare_sectors.extend(sector.map(|bytes| (start, bytes)));
            }
        }
        member.is_tainted = true;
        self.report.corruptions += 1;
    }

    /// Scrubs each member that may have corrupt files.
    pub(super) fn scrub(&mut self) -> Result<(), String> {
        for member in self.members.values_mut().filter(|member| member.is_awake(self.now_us)) {
            let core = member.core.as_mut().expect("the member is up");
            if !core.state().alarms().list(AlarmType::Corrupt as i32).is_empty() {
                return Err(format!("member {} has a CORRUPT alarm", member.id));
            }
            // Apply cannot retry a failed read.
            member.is_tainted |= member.is_disk_failing && core.states().contains(MemberState::Halted);
            if core.is_repairing() && !member.is_tainted {
                return Err(format!("member {} repairs intact files", member.id));
            }
            let Some(targets) = core.scrub_targets().filter(|_| member.is_tainted) else {
                continue;
            };
            let ScrubPass {
                findings,
                segments: read,
                live,
            } = scrub(&member.disk, &targets)?;
            let is_recovering = core.is_repairing() || core.node().lost_term().is_some();
            // The scrubber reads no snapshot that is arriving, and no segment that is being removed or recycled.
            // Under load some always are, and they matter only while the member may crash.
            let has_unread_segments = self.now_us < self.nemesis.ends_us && segments(member).len() > read.len();
            // It reads the meta pages again after a failure, and gives up while a checkpoint is running.
            let has_retried = live.iter().filter(|range| range.start == 0).count() > 1;
            let has_unread_files = member.is_receiving || has_unread_segments || has_retried;
            member.is_tainted = !findings.is_empty() || is_recovering || has_unread_files || member.is_diverged;
            self.report.scrubber_findings += findings.len() as u64;
            member.requests.extend(findings);
            member.wake(self.now_us);
        }
        Ok(())
    }

    /// Passes on the error of a member's reader, unless it has met corruption that was injected. That is reported to
    /// the log core instead, and the watches reconnect.
    pub(super) fn report_corrupt_read(&mut self, id: u64, read: Result<(), String>) -> Result<(), String> {
        let member = self.members.get_mut(&id).expect("the member exists");
        match read {
            Err(description) if member.is_tainted && description.contains("is corrupt") => {
                let damage = Damage::Corrupt;
                member.requests.push(Request::Damaged { damage, description });
                member.watchers.follow_store();
                member.wake(self.now_us);
                Ok(())
            }
            other => other,
        }
    }

    /// Starts the transfer that a corrupt member has requested.
    pub(super) fn fetch_for_repair(&mut self, request: RepairRequest) {
        let id = request.member_id;
        let is_native = |other: u64| self.plan.has_native_snapshots && !self.members[&other].features().is_empty();
        let mut sources: Vec<u64> = (self.members.keys().copied())
            .filter(|other| *other != id && is_native(*other) && !self.members[other].is_gone)
            .collect();
        sources.sort_by_key(|source| *source == request.leader);
        let member = &self.members[&id];
        let needs_bbolt = sources.is_empty() || member.needs_bbolt;
        let is_trusted = |id: &u64| request.sources.as_ref().is_none_or(|confirmed| confirmed.contains(id));
        sources.retain(is_trusted);
        let failure = match needs_bbolt || sources.is_empty() {
            true if !needs_bbolt || !is_trusted(&request.leader) => RepairFailure::Other("no confirmed source".into()),
            true if request.leader == 0 || request.leader == id => RepairFailure::Other("no leader".into()),
            true => RepairFailure::NeedsBbolt("no native snapshots".into()),
            false => {
                return self.transfers.push(SnapshotTransfer::repair(
                    request,
                    sources,
                    member.lifetimes,
                    self.now_us,
                ));
            }
        };
        let member = self.members.get_mut(&id).expect("the member exists");
        member.inbox.push(TransportEvent::RepairFailed(failure));
        member.wake(self.now_us);
    }

    /// Restarts a member's process for a repair.
    pub(super) fn restart_for_repair(&mut self, id: u64, restart: RepairRestart) -> Result<(), String> {
        let member = self.members.get_mut(&id).expect("the member exists");
        if !member.is_tainted || matches!(restart, RepairRestart::LostEntries { .. }) {
            return Err(format!("member {id} has lost entries unnoticed: {restart:?}"));
        }
        self.report.repairs_by_restart += 1;
        if member.exit_for_repair(restart).is_err() {
            self.crash(id);
            return Ok(());
        }
        self.start(id)
    }
}

fn segments(member: &Member) -> Vec<PathBuf> {
    let mut files = files_in(&member.disk, member.wal_directory());
    files.retain(|path| segment_name(path).is_some());
    files
}

pub(super) fn segment_name(path: &Path) -> Option<SegmentName> {
    SegmentName::parse(path.file_name()?.to_str()?)
}
