//! Turns a capture's log into a file of steps, which every run reads in order.
//!
//! The WAL has no responses. So the trial's store applies the entries once, which shows the outcome of each.

use super::order::{Order, Span};
use super::resources::Resources;
use super::step::{LISTED_KEYS_MAX, Step, Write};
use prost::Message;
use raft::eraftpb::EntryType;
use ringctl_output::progress::Progress;
use ringctl_trial::capture::Capture;
use ringctl_trial::log::{self, Position};
use ringctl_trial::segment::Segment;
use ringctl_trial::snapshot::Snapshot;
use ringctl_trial::spool::Spool;
use ringctl_trial::store::Store;
use ringd_client::Bytes;
use ringd_config::limits::MEMORY_BUDGET_MIN;
use ringd_log_core::budget::compression_within;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::state::entry::decode_entry;
use ringd_state_machine::state::outcome::ApplyResponse;
use ringd_storage::wal::Entry;
use ringd_wire_format::bounded;
use serde::Serialize;
use std::error::Error;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write as _};
use std::path::Path;
use std::time::Duration;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const BUFFER_BYTES: usize = 1 << 20;

/// The counts and sizes of a script.
#[derive(Clone, Default, Serialize)]
pub(super) struct Summary {
    pub writes: u64,
    /// From the first write to the last.
    pub seconds: f64,
    pub compactions: u64,
    /// The writes that etcd refused. They changed nothing, and are not sent.
    pub refused_writes: u64,
    /// The most that ringd's key index took.
    pub index_bytes: u64,
    #[serde(skip)]
    pub first_revision: i64,
    #[serde(skip)]
    pub largest_bytes: usize,
    #[serde(skip)]
    pub prefixes: Vec<Vec<u8>>,
}

struct Builder<'a> {
    store: Store<'a>,
    order: Order,
    resources: Resources,
    summary: Summary,
    first_time: Option<Duration>,
    file: BufWriter<File>,
}

/// Writes the script to `file`.
pub(super) fn build(
    capture: &Capture,
    [before, after]: [&Snapshot; 2],
    segments: &[Segment],
    spool: &Spool,
    file: File,
) -> Result<Summary> {
    let terms = log::find(segments, before.position, after.position)??;
    let [first, last] = capture.description.indexes;
    // A snapshot of early etcd 3.5 can lack the effect of its last entry.
    let is_recorded =
        |index: u64, snapshot: &Snapshot| matches!(snapshot.position.index.checked_sub(index), Some(0 | 1));
    if !is_recorded(first, before) || !is_recorded(last, after) || first > last {
        return Err("its snapshots are not those that it describes".into());
    }
    let applied = Position {
        index: first,
        term: before.position.term,
    };
    let mut builder = Builder {
        // Compression would only cost time and memory here.
        store: Store::import(
            &before.file,
            applied,
            spool,
            compression_within(MEMORY_BUDGET_MIN, false),
        )?,
        order: Order::default(),
        resources: Resources::default(),
        summary: Summary {
            first_revision: before.file.revision,
            ..Summary::default()
        },
        first_time: None,
        file: BufWriter::with_capacity(BUFFER_BYTES, file),
    };
    let in_times = |error: &dyn Error| format!("{}: {error}", capture.times().display());
    let mut arrivals = capture.arrivals().map_err(|error| in_times(&error))?;
    let mut progress = Progress::of("reading the capture", last - first);
    log::for_each(segments, &terms, first + 1..=last, |entry| {
        progress.advance(1);
        let time = arrivals.time_of(entry.index).map_err(|error| in_times(&*error))?;
        let added = builder.add(entry, time);
        Ok(added.map_err(|error| format!("WAL entry {}: {error}", entry.index))?)
    })?;
    // Otherwise the kernel would write the file during the first run.
    builder.file.into_inner()?.sync_all()?;
    Ok(Summary {
        prefixes: builder.resources.into_prefixes(),
        ..builder.summary
    })
}

impl Builder<'_> {
    fn add(&mut self, entry: &Entry, time: Duration) -> Result<()> {
        let mut request = InternalRaftRequest::default();
        if entry.kind != EntryType::EntryNormal as u64 || entry.data.is_empty() {
            self.store.state.skip(entry.index, entry.term);
            return Ok(());
        }
        decode_entry(&entry.data, &mut request)?;
        let mut step = Step {
            write: bounded::decode::<Step>(Bytes::from(request.encode_to_vec()))?.write,
            index: entry.index,
            ..Step::default()
        };
        let mut revoked = Vec::new();
        if let Some(Write::Revoke(revoke)) = &step.write {
            let keys = self.store.state.lessor().keys(revoke.id).take(LISTED_KEYS_MAX + 1);
            revoked.extend(keys.map(|key| Span::new(key, b"")));
        }
        let previous_revision = self.store.state.readable().revision;
        let outcome = self.store.apply(entry, &request)?;
        let summary = &mut self.summary;
        summary.index_bytes = summary.index_bytes.max(self.store.state.keys().bytes() as u64);
        let response = match outcome.result {
            _ if step.write.is_none() => return Ok(()),
            Ok(response) => response,
            Err(_) => {
                summary.refused_writes += 1;
                return Ok(());
            }
        };
        let effects = step.prepare(&response, &revoked, summary.first_revision);
        effects.written.iter().for_each(|key| self.resources.add(key));
        step.waits_for = self.order.add(effects.footprint);
        if outcome.revision > previous_revision {
            step.revision = outcome.revision;
        }
        let due = time.saturating_sub(*self.first_time.get_or_insert(time));
        step.due_microseconds = due.as_micros() as u64;
        let bytes = step.encode_to_vec();
        self.file.write_all(&u32::try_from(bytes.len())?.to_le_bytes())?;
        self.file.write_all(&bytes)?;
        summary.writes += 1;
        summary.seconds = due.as_secs_f64();
        summary.compactions += u64::from(response == ApplyResponse::Compaction);
        summary.largest_bytes = summary.largest_bytes.max(bytes.len());
        Ok(())
    }
}

pub(super) struct ScriptReader(BufReader<File>);

impl ScriptReader {
    pub(super) fn open(path: &Path) -> io::Result<ScriptReader> {
        Ok(ScriptReader(BufReader::with_capacity(BUFFER_BYTES, File::open(path)?)))
    }

    /// The next step and its size.
    pub(super) fn read(&mut self) -> io::Result<Option<(Step, usize)>> {
        if self.0.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let length = u32::from_le_bytes(length) as usize;
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes)?;
        Ok(Some((bounded::decode(Bytes::from(bytes))?, length)))
    }
}
