//! Flips bits, zeroes sectors and misdirects writes in the files of a minority, runs the scrubber, and plays the parts
//! of the server and the transport in a repair. No operator helps.

use super::snapshots::SnapshotTransfer;
use crate::cluster::{InjectedClusterBug, SimulatedCluster};
use crate::member::page_file;
use ringd::consensus::node::quorum;
use ringd::io::disk::DiskError;
use ringd::io::faulty::FaultyDisk;
use ringd::io::volume::SparseFileContents;
use ringd::log_core::core::RepairRestart;
use ringd::log_core::mailbox::messages::Request;
use ringd::log_core::scrub::{ScrubStep, Scrubber};
use ringd::peers::messages::{RepairFailure, RepairRequest, TransportEvent};
use ringd::proto::etcdserverpb::AlarmType;
use ringd::wal::SegmentName;
use std::ops::Range;
use std::path::{Path, PathBuf};

const SECTOR: u64 = 512;
const BLOCK: u64 = 4096;

fn contents<'d>(disk: &'d FaultyDisk, path: &Path) -> Result<&'d SparseFileContents, DiskError> {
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

fn files_in(disk: &FaultyDisk, directory: &Path) -> Vec<PathBuf> {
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

impl SimulatedCluster {
    /// Corrupts one place in a file, unless that would leave a quorum of members with corrupt files.
    pub(super) fn corrupt_a_file(&mut self) {
        let tainted: Vec<u64> = (self.members.values().filter(|member| member.is_tainted))
            .map(|member| member.id)
            .collect();
        let count = self.members.len() as u64;
        let id = match tainted.len() + quorum(count as usize) < count as usize {
            true => self.pick_member().unwrap_or(1),
            false => tainted[self.random.below(tainted.len() as u64) as usize],
        };
        let member = &self.members[&id];
        // Before its first checkpoint, a member with a corrupt WAL cannot know that it has peers.
        if !member.is_tainted
            && member
                .core
                .as_ref()
                .is_none_or(|core| core.pages().log_needed_after() == 0)
        {
            return;
        }
        let restarts = member.core.is_some() && self.random.coin();
        if restarts {
            self.crash(id);
        }
        let member = &self.members[&id];
        let (wal, pages) = (files_in(&member.disk, member.wal_directory()), page_file());
        let all = [wal.clone(), files_in(&member.disk, pages.parent().expect("it has one"))].concat();
        let segments: Vec<&PathBuf> = wal.iter().filter(|path| segment_name(path).is_some()).collect();
        let path = match self.random.below(8) {
            0..3 => &pages,
            3..6 => *segments.last().expect("there is a WAL"),
            _ => &all[self.random.below(all.len() as u64) as usize],
        };
        let length = match contents(&member.disk, path) {
            Ok(_) if segment_name(path).is_some() => before_last_batch(&member.disk, path),
            Ok(file) if *path == pages => {
                (file.to_vec().iter().rposition(|byte| *byte != 0)).map_or(0, |last| last as u64)
            }
            Ok(file) => file.length(),
            Err(_) => 0,
        };
        let (path, source) = (path.clone(), all[self.random.below(all.len() as u64) as usize].clone());
        self.corrupt(id, &path, length, &source);
    }

    /// Changes something in the first `length` bytes of a file. A misdirected write has a block of `source`.
    fn corrupt(&mut self, id: u64, path: &Path, length: u64, source: &Path) {
        let unit = [1, SECTOR, BLOCK][self.random.below(3) as usize];
        if length < unit {
            return;
        }
        let at = self.random.below(length / unit) * unit;
        let (from, bit) = (self.random.below(8) * BLOCK, self.random.below(8));
        let member = self.members.get_mut(&id).expect("the member exists");
        let bytes = match unit {
            1 => (read(&member.disk, path, at..at + 1).map(|byte| vec![byte[0] ^ 1 << bit])).unwrap_or_default(),
            SECTOR => vec![0; SECTOR as usize],
            _ => read(&member.disk, source, from..from + BLOCK).unwrap_or_default(),
        };
        member.disk.tamper(path, |file| file.write(at, &bytes));
        member.is_tainted = true;
        self.report.corruptions += 1;
    }

    /// Runs a whole pass of the scrubber on each member that may have corrupt files.
    pub(super) fn scrub(&mut self) -> Result<(), String> {
        for member in self.members.values_mut().filter(|member| member.is_awake(self.now_us)) {
            let core = member.core.as_mut().expect("the member is up");
            if !core.state().alarms().list(AlarmType::Corrupt as i32).is_empty() {
                return Err(format!("member {} has a CORRUPT alarm", member.id));
            }
            if core.is_repairing() && !member.is_tainted {
                return Err(format!("member {} repairs intact files", member.id));
            }
            let Some(targets) = core.scrub_targets().filter(|_| member.is_tainted) else {
                continue;
            };
            let (mut scrubber, mut findings) = (Scrubber::new(&targets), Vec::new());
            loop {
                match scrubber.step(&targets) {
                    ScrubStep::Read { path, ranges } => (ranges.into_iter())
                        .for_each(|range| scrubber.completed(read(&member.disk, &path, range).as_deref())),
                    ScrubStep::CorruptPage(page) => findings.push(Request::Corrupt {
                        description: page.to_string(),
                    }),
                    ScrubStep::Rewritable(corruption) => findings.push(Request::Rewrite(corruption)),
                    ScrubStep::Failed(reason) => return Err(format!("the scrubber has failed: {reason}")),
                    ScrubStep::Done => break,
                }
            }
            member.is_tainted = !findings.is_empty() || core.is_repairing() || core.node().lost_term().is_some();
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
                member.requests.push(Request::Corrupt { description });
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
            .filter(|other| *other != id && is_native(*other))
            .collect();
        sources.sort_by_key(|source| *source == request.leader);
        let member = &self.members[&id];
        let failure = match sources.is_empty() || member.needs_bbolt {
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
        if !member.is_tainted && self.canary == InjectedClusterBug::None {
            return Err(format!("member {id} has intact files, but restarts: {restart:?}"));
        }
        self.report.repairs_by_restart += 1;
        if member.exit_for_repair(restart).is_err() {
            self.crash(id);
            return Ok(());
        }
        self.start(id)
    }
}

fn segment_name(path: &Path) -> Option<SegmentName> {
    SegmentName::parse(path.file_name()?.to_str()?)
}
