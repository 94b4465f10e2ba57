//! Creates a WAL, and recovers one at startup.
//!
//! Nothing is trusted until it has been synced again: the directory, its parent and each segment are synced before they
//! are read. Only the tail of the last segment may be truncated, and only if a torn write explains the corruption and
//! no batch marker follows it. That tail is zeroed, and the end of the WAL rewritten and synced, before the writer is
//! created (`repair`). Any other corruption fails startup with the file and offset.
//!
//! `docs/internals/wal.md` defines a torn write. Reading starts at the last segment whose index is not above the
//! requested one. From there on, sequence numbers must be consecutive, and each header must carry the previous
//! segment's running CRC and the same metadata. A last segment that is all zeros and has its full length is dropped.
//! Every other named segment needs a valid header. For entries that the page file already holds, only index and term
//! are kept in memory. If a follower needs those entries, they are read from disk.
//!
//! The records are replayed by these rules:
//!
//! * An entry at or below the last index truncates the log there; the replaced entries were never committed.
//! * A gap between entries is corruption, unless a snapshot record accounts for it.
//! * Snapshot records above the last commit index are ignored.
//! * A snapshot record that was above the commit index when written, and that a hard state in the same batch commits,
//!   means that another member's snapshot was installed. The log restarts after it, and earlier entries are not
//!   contiguous with it.
//!
//! # Rewriting the last batch
//!
//! A sync alone is not enough: after an earlier failed one, the kernel's cache can return bytes that it will never
//! write. For the same reason, the next 4 MiB are zeroed. After a torn write, the rest of what the largest batch can
//! cover is zeroed and synced before those.

mod reader;
pub(super) mod repair;
pub(super) mod replace;

use super::defect::{FrameDefect, RecordDefect};
use super::frame::BatchMarkerSecret;
use super::preallocate;
use super::readback::EntryOffsetIndex;
use super::record::{Entry, HardState, Metadata, RecordKind, Snapshot};
use super::segment::{
    ActiveSegment, FramePosition, HEAD_MAX, SegmentCorruption, SegmentName, SegmentScanResult, write_head,
};
use super::writer::Writer;
use super::{DurableEnd, Error, Options, StoredTerm};
use crate::limits::WAL_PIECE_BYTES;
use bytes::Bytes;
use reader::Segment;
use repair::{TailRepair, rewrite_tail, torn_tail};
use ringd_disk::buffer::{ALIGNMENT, AlignedBuffer};
use ringd_disk::disk::{Disk, FileId, OpenMode, Operation};
use ringd_wire_format::protobuf::ProtobufError;
use std::path::{Path, PathBuf};

/// The contents of a recovered WAL.
pub struct RecoveredWal {
    /// The member and cluster that the WAL belongs to.
    pub metadata: Metadata,
    /// raft's hard state.
    pub hard_state: HardState,
    /// The snapshot records in the segments that were read, at or below the commit index, oldest first.
    pub snapshots: Vec<Snapshot>,
    /// The raft index before the first of `entries`: at most the requested index, unless a later snapshot was
    /// installed.
    pub entries_after: u64,
    /// The term of the entry at `entries_after`, if the WAL contains it.
    pub term_after: Option<u64>,
    /// The entries after `entries_after`, without gaps. Those that the caller has applied have no data: it is read back
    /// from the disk if a follower needs it.
    pub entries: Vec<Entry>,
    /// The most memory that recovery held, in bytes.
    pub peak_bytes: usize,
    /// The torn tail that was truncated, if any.
    pub repair: Option<TailRepair>,
    /// The writer that continues the WAL.
    pub writer: Writer,
}

impl RecoveredWal {
    /// The index and term of the first entry at or after `index`, if it is incompatible with entry `index` having
    /// `term`. In that case this is another member's WAL.
    pub fn contradiction(&self, index: u64, term: u64) -> Option<(u64, u64)> {
        let at = self.entries.partition_point(|entry| entry.index < index);
        let found = self.entries.get(at)?;
        let is_other = found.term < term || (found.index == index && found.term != term);
        is_other.then_some((found.index, found.term))
    }
}

/// Whether the directory holds a WAL.
pub fn exists<D: Disk + ?Sized>(disk: &mut D, directory: &Path) -> Result<bool, Error> {
    match disk.list(directory) {
        Ok(names) => Ok(names.iter().any(|name| SegmentName::parse(name).is_some())),
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Creates a WAL atomically. It is built in a temporary directory that is renamed once durable; if `directory` already
/// exists, it is built in place and the segment is renamed last.
pub fn create<D: Disk + ?Sized>(
    disk: &mut D,
    directory: &Path,
    metadata: Metadata,
    options: Options,
) -> Result<Writer, Error> {
    if exists(disk, directory)? {
        return Err(Error::Exists {
            directory: directory.to_path_buf(),
        });
    }
    let name = SegmentName::default();
    let parent = directory.parent().unwrap_or(Path::new("/"));
    let in_place = disk.list(directory).is_ok();
    let staging = if in_place {
        directory.to_path_buf()
    } else {
        let mut temporary = directory.as_os_str().to_owned();
        temporary.push(".tmp");
        PathBuf::from(temporary)
    };
    disk.call(Operation::CreateDirectory { path: staging.clone() })?;
    remove_leftovers(disk, &staging, |name| {
        is_wal_file(name) && !replace::is_corrupt_segment(name)
    })?;

    let temporary = staging.join("0.tmp");
    let (file, _) = disk.open(&temporary, OpenMode::CreateNew)?;
    let active = make_first_segment(disk, file, name, &metadata, &options)?;
    rename(disk, &temporary, &staging.join(name.file_name()), &options)?;
    if !in_place {
        rename(disk, &staging, directory, &options)?;
    } else {
        sync_directory(disk, parent, &options)?;
    }
    Ok(Writer::new(
        options,
        directory,
        metadata,
        HardState::default(),
        vec![name],
        active,
        0,
    ))
}

fn is_temporary(name: &str) -> bool {
    preallocate::TEMPORARY.contains(&name)
}

/// Whether ringd or etcd gives this name to a file of a WAL. Any other file in its directory is the operator's.
pub fn is_wal_file(name: &str) -> bool {
    SegmentName::parse(name).is_some()
        || is_temporary(name)
        || StoredTerm::parse(name).is_some()
        || replace::is_corrupt_segment(name)
}

/// Removes the files that an earlier process left, selected by name.
fn remove_leftovers<D: Disk + ?Sized>(
    disk: &mut D,
    directory: &Path,
    is_leftover: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    for name in disk.list(directory)? {
        if is_leftover(&name) {
            let path = directory.join(name);
            disk.call(Operation::Remove { path })?;
        }
    }
    Ok(())
}

pub(super) fn rename<D: Disk + ?Sized>(disk: &mut D, from: &Path, to: &Path, options: &Options) -> Result<(), Error> {
    disk.call(Operation::Rename {
        from: from.to_path_buf(),
        to: to.to_path_buf(),
    })?;
    sync_directory(disk, to.parent().unwrap_or(Path::new("/")), options)
}

fn sync_directory<D: Disk + ?Sized>(disk: &mut D, path: &Path, options: &Options) -> Result<(), Error> {
    if !options.unsafe_no_fsync {
        // The parent of a single-component relative path is empty.
        let is_here = path.as_os_str().is_empty();
        let path = if is_here { Path::new(".") } else { path }.to_path_buf();
        disk.call(Operation::SyncDirectory { path })?;
    }
    Ok(())
}

pub(super) fn sync<D: Disk + ?Sized>(disk: &mut D, file: FileId, options: &Options) -> Result<(), Error> {
    if !options.unsafe_no_fsync {
        disk.call(Operation::Sync { file })?;
    }
    Ok(())
}

/// Preallocates the first `length` bytes of a file, if the file system supports it.
pub(super) fn allocate<D: Disk + ?Sized>(disk: &mut D, file: FileId, length: u64) -> Result<(), Error> {
    let offset = 0;
    let allocated = disk.call(Operation::Allocate { file, offset, length });
    Ok(super::preallocate::tolerate_unsupported(allocated.map(|_| ()))?)
}

/// Gives a new file the capacity of an idle WAL's segment, and the full length.
fn prepare_segment<D: Disk + ?Sized>(disk: &mut D, file: FileId, options: &Options) -> Result<(), Error> {
    let capacity = options.capacity_near(0);
    allocate(disk, file, capacity)?;
    write_zeros(disk, file, 0, capacity)?;
    let length = options.segment_bytes;
    if capacity < length {
        disk.call(Operation::Truncate { file, length })?;
    }
    Ok(())
}

fn make_first_segment<D: Disk + ?Sized>(
    disk: &mut D,
    file: FileId,
    name: SegmentName,
    metadata: &Metadata,
    options: &Options,
) -> Result<ActiveSegment, Error> {
    prepare_segment(disk, file, options)?;
    let key = BatchMarkerSecret(options.mark_key);
    let mut buffer = AlignedBuffer::zeroed(ALIGNMENT);
    let (length, crc) = write_head(&mut buffer, name, 0, metadata, &HardState::default(), key);
    let tail = buffer[..length].to_vec();
    let durable = !options.unsafe_no_fsync;
    disk.call(Operation::Write {
        file,
        offset: 0,
        buffer,
        durable,
    })?;
    sync(disk, file, options)?;
    Ok(ActiveSegment::new(file, name, length as u64, tail, crc, Some(key)).unused())
}

/// Writes zeros over a range, both ends of which are multiples of 4096.
fn write_zeros<D: Disk + ?Sized>(disk: &mut D, file: FileId, from: u64, to: u64) -> Result<(), Error> {
    let mut offset = from;
    while offset < to {
        let length = (to - offset).min(WAL_PIECE_BYTES as u64);
        disk.call(Operation::Write {
            file,
            offset,
            buffer: AlignedBuffer::zeroed(length as usize),
            durable: false,
        })?;
        offset += length;
    }
    Ok(())
}

/// Reads the WAL in `directory` and prepares it for writing. `after` is the last index that the caller has durably
/// applied. The index and term of up to `margin` earlier entries are returned too, for raft and its followers.
pub fn recover<D: Disk + ?Sized>(
    disk: &mut D,
    directory: &Path,
    options: Options,
    after: u64,
    margin: u64,
) -> Result<RecoveredWal, Error> {
    if !exists(disk, directory)? {
        return Err(Error::Missing {
            directory: directory.to_path_buf(),
        });
    }
    // A tool may read the files of a running member, whose record must not be newer than the segments.
    let recorded = options.end_file.as_ref().and_then(|path| DurableEnd::read(disk, path));
    // With `pad_batches`, the copy of the last segment needs the temporary file's name and space.
    let reused = match options.reuses_preallocated && !options.pad_batches {
        true => preallocate::find_reusable(disk, directory, &options)?,
        false => None,
    };
    remove_leftovers(disk, directory, |name| is_temporary(name) && Some(name) != reused)?;
    let mut names = synced_names(disk, directory, &options)?;
    let mut last = open_last(disk, directory, &mut names, &options)?;
    let (start, first) = choose_start(directory, &names, after, margin)?;

    let mut log = ReplayState::new(start, after);
    let mut previous: Option<(SegmentName, u32)> = None;
    let mut lengths = Vec::new();
    for name in &names[first..names.len() - 1] {
        let mut segment = Segment::open(disk, directory, *name, &options)?;
        let scanned = read_segment(disk, &mut segment, previous, &mut log)?;
        if let Some(corruption) = scanned.corruption {
            return Err(corrupt(&segment, &corruption));
        }
        previous = Some((*name, scanned.crc));
        lengths.push(scanned.end);
        disk.call(Operation::Close { file: segment.file })?;
    }
    let scanned = read_segment(disk, &mut last, previous, &mut log)?;
    let repair = torn_tail(&last, &scanned, &options)?;
    check_end(&last, &scanned, &log, recorded, &options)?;
    let Some(metadata) = log.metadata else {
        return Err(Error::Corrupt {
            path: last.path,
            offset: 0,
            reason: "the metadata record is missing".to_string(),
        });
    };
    log.finish();
    rewrite_tail(disk, directory, &mut last, &scanned, repair.as_ref(), &options)?;

    let window = last.window();
    let tail_bytes = scanned.end as usize % ALIGNMENT;
    let tail = window.bytes[(scanned.end - window.base) as usize - tail_bytes..][..tail_bytes].to_vec();
    let active = ActiveSegment::new(last.file, last.name, scanned.end, tail, scanned.crc, scanned.key);
    let last_index = log.last_index;
    let mut writer = Writer::new(options, directory, metadata, log.hard_state, names, active, last_index);
    writer.set_positions(log.positions);
    writer.set_closed_lengths(&lengths);
    writer.has_deltas = log.has_deltas;
    writer.reuse_preallocated(reused);
    Ok(RecoveredWal {
        metadata,
        hard_state: log.hard_state,
        snapshots: log.snapshots,
        entries_after: log.after,
        term_after: log.term_after,
        entries: log.entries,
        peak_bytes: log.peak_bytes,
        repair,
        writer,
    })
}

/// Like `recover`, but from the first segment on, for tools that inspect the whole WAL.
pub fn recover_all<D: Disk + ?Sized>(disk: &mut D, directory: &Path, options: Options) -> Result<RecoveredWal, Error> {
    let names = synced_names(disk, directory, &options)?;
    let first = names.get(first_contiguous(&names)).copied().unwrap_or_default();
    recover(disk, directory, options, first.first_index.saturating_sub(1), 0)
}

/// Syncs the directory and returns the segment names in order.
fn synced_names<D: Disk + ?Sized>(
    disk: &mut D,
    directory: &Path,
    options: &Options,
) -> Result<Vec<SegmentName>, Error> {
    sync_directory(disk, directory.parent().unwrap_or(Path::new("/")), options)?;
    sync_directory(disk, directory, options)?;
    let names = disk.list(directory)?;
    let mut names: Vec<SegmentName> = names.iter().filter_map(|name| SegmentName::parse(name)).collect();
    names.sort();
    Ok(names)
}

/// Opens the newest segment that is not all zeros. Newer ones have no header, were never used and are removed.
fn open_last<D: Disk + ?Sized>(
    disk: &mut D,
    directory: &Path,
    names: &mut Vec<SegmentName>,
    options: &Options,
) -> Result<Segment, Error> {
    loop {
        let Some(name) = names.last().copied() else {
            return Err(Error::Missing {
                directory: directory.to_path_buf(),
            });
        };
        let mut segment = Segment::open(disk, directory, name, options)?;
        if !segment.is_blank(disk)? {
            return Ok(segment);
        }
        if names.len() == 1 {
            return Err(Error::Corrupt {
                path: segment.path,
                offset: 0,
                reason: "the only segment is empty".to_string(),
            });
        }
        // Without syncs, power loss can leave a directory entry whose file is too short.
        if !options.unsafe_no_fsync {
            check_length(&segment, options)?;
        }
        disk.call(Operation::Close { file: segment.file })?;
        disk.call(Operation::Remove { path: segment.path })?;
        sync_directory(disk, directory, options)?;
        names.pop();
    }
}

/// The position in `names` after the last gap in the sequence numbers.
fn first_contiguous(names: &[SegmentName]) -> usize {
    names
        .windows(2)
        .rposition(|pair| pair[0].sequence.checked_add(1) != Some(pair[1].sequence))
        .map_or(0, |gap| gap + 1)
}

/// Chooses the raft index after which replay starts, and the position in `names` of the first segment to read.
fn choose_start(directory: &Path, names: &[SegmentName], after: u64, margin: u64) -> Result<(u64, usize), Error> {
    let contiguous = first_contiguous(names);
    let first_index = names[contiguous].first_index;
    if first_index > after.saturating_add(1) {
        return Err(Error::Trimmed {
            directory: directory.to_path_buf(),
            after,
            first_index,
        });
    }
    // Include the segment that holds the entry at `start` itself, if any: raft needs its term.
    let start = after.saturating_sub(margin).max(first_index.min(after));
    let chosen = names.iter().rposition(|name| name.first_index <= start);
    Ok((start, chosen.unwrap_or(contiguous).max(contiguous)))
}

fn read_segment<D: Disk + ?Sized>(
    disk: &mut D,
    segment: &mut Segment,
    previous: Option<(SegmentName, u32)>,
    log: &mut ReplayState,
) -> Result<SegmentScanResult, Error> {
    let name = segment.name;
    let path = segment.path.clone();
    let scanned = segment.scan(disk, previous.map(|(_, crc)| crc), |place, kind, data| {
        log.add_record(name, place, kind, data)
            .map_err(|defect| Error::Corrupt {
                path: path.clone(),
                offset: place.offset,
                reason: defect.to_string(),
            })
    })?;
    let entry_bytes = log.entries.iter().map(|entry| size_of::<Entry>() + entry.data.len());
    log.peak_bytes = log.peak_bytes.max(segment.peak_bytes() + entry_bytes.sum::<usize>());
    match (&scanned.corruption, previous) {
        (Some(refusal), _) if refusal.reason == FrameDefect::LaterVersion => Err(Error::LaterVersion { path }),
        (Some(corruption), Some((before, _))) if corruption.offset == 0 => Err(Error::Corrupt {
            path: segment.path.clone(),
            offset: 0,
            reason: format!("{}; it does not continue {}", corruption.reason, before.file_name()),
        }),
        _ => Ok(scanned),
    }
}

/// Refuses a last segment that is truncated, or whose valid records end before the `recorded` end.
fn check_end(
    last: &Segment,
    scanned: &SegmentScanResult,
    log: &ReplayState,
    recorded: Option<DurableEnd>,
    options: &Options,
) -> Result<(), Error> {
    // A ringd segment truncated within its header records has lost its format record and looks like an etcd segment.
    if scanned.key.is_some() || last.length < HEAD_MAX as u64 {
        check_length(last, options)?;
    }
    let found = scanned.key.map(|key| DurableEnd {
        key,
        sequence: last.name.sequence,
        offset: scanned.end,
        state: log.hard_state,
        last_index: log.last_index.max(last.name.first_index.saturating_sub(1)),
    });
    match recorded.zip(found) {
        Some((recorded, found)) if recorded.is_lost_in(&found) => Err(Error::Corrupt {
            path: last.path.clone(),
            offset: found.offset,
            reason: format!(
                "the end of the WAL is missing: it ends at entry {}, but was durable up to entry {} at offset {}",
                found.last_index, recorded.last_index, recorded.offset
            ),
        }),
        _ => Ok(()),
    }
}

/// Refuses a truncated last segment: the remainder may look valid or torn although later records are lost. ringd's
/// segments have their full length before they are renamed, whereas etcd truncates its own.
fn check_length(segment: &Segment, options: &Options) -> Result<(), Error> {
    let length = segment.length;
    if length >= options.segment_bytes {
        return Ok(());
    }
    Err(Error::Corrupt {
        path: segment.path.clone(),
        offset: length,
        reason: format!("the file is truncated; expected {} bytes", options.segment_bytes),
    })
}

fn corrupt(segment: &Segment, corruption: &SegmentCorruption) -> Error {
    let reason = match corruption.later_mark {
        Some(mark) => format!("{}; a later batch begins at offset {mark}", corruption.reason),
        None => corruption.reason.to_string(),
    };
    Error::Corrupt {
        path: segment.path.clone(),
        offset: corruption.offset,
        reason,
    }
}

/// A record's payload.
pub enum WalRecordPayload {
    /// The member and cluster that the WAL belongs to.
    Metadata(Metadata),
    /// A raft log entry.
    Entry(Entry),
    /// The hard state.
    State(HardState),
    /// A snapshot record.
    Snapshot(Snapshot),
    /// A checksum record, which recovery ignores.
    Checksum,
}

/// Decodes a record's data by its kind.
pub(super) fn decode_payload(kind: RecordKind, data: &[u8]) -> Result<WalRecordPayload, ProtobufError> {
    Ok(match kind {
        RecordKind::Metadata => WalRecordPayload::Metadata(Metadata::decode(data)?),
        RecordKind::Entry => WalRecordPayload::Entry(Entry::decode(data)?),
        RecordKind::State => WalRecordPayload::State(HardState::decode(data)?),
        RecordKind::Snapshot => WalRecordPayload::Snapshot(Snapshot::decode(data)?),
        RecordKind::Checksum => WalRecordPayload::Checksum,
    })
}

/// The state accumulated from the records read so far.
struct ReplayState {
    metadata: Option<Metadata>,
    hard_state: HardState,
    snapshots: Vec<Snapshot>,
    after: u64,
    term_after: Option<u64>,
    entries: Vec<Entry>,
    /// Raft entries up to this index are already applied, so recovery keeps them without their data.
    applied: u64,
    peak_bytes: usize,
    last_index: u64,
    positions: EntryOffsetIndex,
    /// A snapshot record above the commit index read so far. Once committed, it supersedes all earlier raft entries,
    /// however many there are.
    installed: Option<Snapshot>,
    has_deltas: bool,
}

impl ReplayState {
    fn new(after: u64, applied: u64) -> ReplayState {
        ReplayState {
            metadata: None,
            hard_state: HardState::default(),
            snapshots: Vec::new(),
            after,
            term_after: (after == 0).then_some(0),
            entries: Vec::new(),
            applied,
            peak_bytes: 0,
            last_index: 0,
            positions: EntryOffsetIndex::default(),
            installed: None,
            has_deltas: false,
        }
    }

    /// Discards the entries and continues after a snapshot.
    fn reset_to_snapshot(&mut self, index: u64, term: u64) {
        if index >= self.after {
            (self.after, self.term_after) = (index, Some(term));
        }
        self.entries.clear();
    }

    fn add_record(
        &mut self,
        segment: SegmentName,
        place: FramePosition,
        kind: RecordKind,
        data: &[u8],
    ) -> Result<(), RecordDefect> {
        match decode_payload(kind, data).map_err(|malformed| RecordDefect::Malformed(kind, malformed))? {
            WalRecordPayload::Metadata(metadata) => match self.metadata.replace(metadata) {
                Some(before) if before != metadata => Err(RecordDefect::OtherMember {
                    wal: before,
                    segment: metadata,
                }),
                _ => Ok(()),
            },
            // No checksum covers a record's kind, and one bit tells an entry from a hard state.
            WalRecordPayload::Entry(entry) if self.is_hard_state(&entry) => Err(RecordDefect::HardStateAsEntry),
            WalRecordPayload::State(state) if self.is_entry(&state) => Err(RecordDefect::EntryAsHardState),
            WalRecordPayload::Entry(entry) => {
                self.positions.note(entry.index, segment, place);
                self.has_deltas |= entry.is_delta();
                self.add_entry(entry)
            }
            WalRecordPayload::State(state) => {
                self.hard_state = state;
                if let Some(installed) = self.installed.take_if(|installed| installed.index <= state.commit) {
                    self.reset_to_snapshot(installed.index, installed.term);
                    self.last_index = installed.index;
                }
                Ok(())
            }
            WalRecordPayload::Snapshot(snapshot) => {
                // A local checkpoint never exceeds the commit index, so a snapshot above it came from another member.
                if snapshot.index > self.hard_state.commit {
                    self.installed = Some(snapshot.clone());
                }
                self.last_index = self.last_index.max(snapshot.index);
                if snapshot.index == self.after {
                    // A snapshot that is never committed must not vouch for another entry at its index.
                    self.term_after.get_or_insert(snapshot.term);
                }
                self.snapshots.push(snapshot);
                Ok(())
            }
            WalRecordPayload::Checksum => Ok(()),
        }
    }

    /// Whether `entry` is a hard state, whose term, vote and commit index read as a type, a term and an index.
    fn is_hard_state(&self, entry: &Entry) -> bool {
        let HardState { term, vote, .. } = self.hard_state;
        let is_repeat = entry.kind == term && entry.term == vote && (term > 0 || vote > 0);
        entry.data.is_empty() && entry.index <= self.last_index && (is_repeat || entry.kind > 1)
    }

    /// Whether `state` is an entry, whose type, term and index read as a term, a vote and a commit index.
    fn is_entry(&self, state: &HardState) -> bool {
        let before = self.hard_state;
        state.term <= 1 && state.term < before.term && state.vote >= before.term && state.commit > before.commit
    }

    /// Adds an entry. It truncates the log at its index: the entries that it replaces were never committed.
    fn add_entry(&mut self, mut entry: Entry) -> Result<(), RecordDefect> {
        self.last_index = entry.index;
        if entry.index <= self.after {
            self.entries.clear();
            if entry.index == self.after {
                self.term_after = Some(entry.term);
            }
            return Ok(());
        }
        let place = entry.index - self.after - 1;
        if place > self.entries.len() as u64 {
            let expected = self.after + self.entries.len() as u64 + 1;
            let Some(snapshot) = self
                .snapshots
                .iter()
                .rev()
                .find(|snapshot| snapshot.index + 1 == entry.index)
            else {
                return Err(RecordDefect::Gap {
                    expected,
                    found: entry.index,
                });
            };
            self.after = snapshot.index;
            self.term_after = Some(snapshot.term);
            self.entries.clear();
        } else {
            self.entries.truncate(place as usize);
        }
        if entry.index <= self.applied {
            entry.data = Bytes::new();
        }
        self.entries.push(entry);
        Ok(())
    }

    /// Drops uncommitted snapshots. An installed snapshot beyond the last entry replaces all entries.
    fn finish(&mut self) {
        let commit = self.hard_state.commit;
        self.snapshots.retain(|snapshot| snapshot.index <= commit);
        let last = self.after + self.entries.len() as u64;
        if let Some(installed) = self.snapshots.iter().rev().find(|snapshot| snapshot.index > last) {
            let index = installed.index;
            let term = installed.term;
            self.reset_to_snapshot(index, term);
        }
    }
}
