//! Reads a member's entire state and compares it with the model.

use super::member::page_file;
use super::model::ReferenceKvStore;
use bytes::Bytes;
use ringd_disk::faulty::FaultyDisk;
use ringd_disk::medium::SeededRng;
use ringd_log_core::core::LogCore;
use ringd_log_core::limits::LOG_CORE_CACHE_BYTES;
use ringd_log_core::stored_bytes;
use ringd_proto::etcdserverpb::AlarmType;
use ringd_state_machine::mvcc::index::KeyVersionMetadata;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::view::View;
use ringd_state_machine::state::hash::KvHasher;
use ringd_state_machine::state::range::ReadableRevisions;
use ringd_state_machine::state::read::for_each;
use ringd_storage::pages::{KeyVersionScan, PageAddress, PageCache, ReadFailure, RecordId, Root, TreeScanProgress};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// A key version as read from the store: revision, whether it is a tombstone, and the stored bytes.
pub type StoredRecord = (Revision, bool, Bytes);

/// Loads a page of the checkpoint `root` into a cache, from the current contents of the simulated disk.
pub fn load_page(disk: &FaultyDisk, root: &Root, cache: &mut PageCache, address: &PageAddress) -> Result<(), String> {
    let volume = disk.volume();
    let contents = volume
        .resolve(&page_file())
        .and_then(|inode| volume.contents(inode))
        .map_err(|error| format!("the page file: {error}"))?;
    let mut bytes = vec![0; address.length()];
    contents.read(address.offset(), &mut bytes);
    root.insert(cache, address, &bytes)
        .map_err(|failure| failure.to_string())
}

/// Reads the key versions in a view, from the recent writes in memory and from the page file.
pub struct KeyVersionReader<'a> {
    disk: &'a FaultyDisk,
    cache: PageCache,
}

impl<'a> KeyVersionReader<'a> {
    /// Creates a reader that accesses the page file on `disk` directly, bypassing the disk's queue of operations.
    pub fn new(disk: &'a FaultyDisk) -> KeyVersionReader<'a> {
        let cache = PageCache::new(LOG_CORE_CACHE_BYTES);
        KeyVersionReader { disk, cache }
    }

    /// Retries a read, loading missing pages, until it succeeds or fails otherwise.
    fn pages<T>(
        &mut self,
        root: &Root,
        mut read: impl FnMut(&mut PageCache) -> Result<T, ReadFailure>,
    ) -> Result<T, String> {
        loop {
            match read(&mut self.cache) {
                Err(ReadFailure::Missing(address)) => load_page(self.disk, root, &mut self.cache, &address)?,
                other => return other.map_err(|failure| failure.to_string()),
            }
        }
    }

    /// A key version's stored bytes. If it is both among the recent writes in memory and in the page file, the two
    /// copies must agree.
    pub fn record(&mut self, view: &View, revision: Revision) -> Result<Bytes, String> {
        let in_window = view
            .window
            .get(revision)
            .map(|record| Bytes::copy_from_slice(record.stored_in(&mut Vec::new())));
        if revision.main > view.pages.fields().revision {
            return in_window.ok_or_else(|| format!("{revision:?} is neither in the window nor in the page store"));
        }
        let id = RecordId {
            main: revision.main,
            sub: revision.sub,
        };
        let in_pages = self.pages(&view.pages, |cache| view.pages.record(cache, id))?;
        let in_pages = in_pages.map(|record| stored_bytes(&record.view()));
        match (in_window, in_pages) {
            (Some(window), Some(pages)) if window != pages => {
                Err(format!("{revision:?} differs between window and page store"))
            }
            (_, Some(bytes)) => Ok(bytes),
            (_, None) => Err(format!("{revision:?} is missing from the page store")),
        }
    }

    /// The stored key versions after main revision `after`, in order.
    pub fn records_after(&mut self, view: &View, after: i64) -> Result<Vec<StoredRecord>, String> {
        let mut found = Vec::new();
        let held = view.pages.fields().revision;
        if after < held {
            let main = after.max(0) + 1;
            let mut scan = KeyVersionScan::new(RecordId { main, sub: 0 });
            while self.pages(&view.pages, |cache| {
                scan.step(&view.pages, cache, 1000, |record| {
                    let mut bytes = Vec::new();
                    KeyValueView::of_stored(&record).encode(&mut bytes);
                    let revision = Revision::new(record.id.main, record.id.sub);
                    found.push((revision, record.tombstone, Bytes::from(bytes)));
                    ControlFlow::Continue(())
                })
            })? != TreeScanProgress::End
            {}
        }
        let later = view.window.scan(Revision::new(after.max(held) + 1, 0));
        found.extend(later.map(|record| {
            let stored = Bytes::copy_from_slice(record.stored_in(&mut Vec::new()));
            (record.revision, record.tombstone, stored)
        }));
        Ok(found)
    }
}

/// A member's entire state at one moment.
pub struct ObservedMemberState {
    readable: ReadableRevisions,
    records: Vec<StoredRecord>,
    leases: BTreeMap<i64, Vec<String>>,
    /// The members whose NOSPACE alarm is raised.
    alarms: BTreeSet<u64>,
}

impl ObservedMemberState {
    pub fn of(core: &LogCore, disk: &FaultyDisk) -> Result<ObservedMemberState, String> {
        let view = published(core);
        let records = KeyVersionReader::new(disk).records_after(&view, 0)?;
        let lessor = core.state().lessor();
        let keys_of = |id: i64| {
            let lease = lessor.time_to_live(id, true, std::time::Duration::ZERO);
            let keys = lease.map(|lease| lease.keys).unwrap_or_default();
            keys.iter()
                .map(|key| String::from_utf8_lossy(key).into_owned())
                .collect()
        };
        let leases = lessor.ids().into_iter().map(|id| (id, keys_of(id))).collect();
        let readable = ReadableRevisions {
            revision: view.revision,
            compact_revision: view.compact_revision,
        };
        let alarms = core.state().alarms().list(AlarmType::Nospace as i32);
        Ok(ObservedMemberState {
            readable,
            records,
            leases,
            alarms: alarms.iter().map(|alarm| alarm.member_id).collect(),
        })
    }

    /// Drops the newest record, for the injected bug `DroppedRecord`.
    pub fn drop_newest(&mut self) {
        self.records.pop();
    }

    /// Describes the first difference from the model, if there is one.
    pub fn differs(&self, model: &ReferenceKvStore) -> Option<String> {
        let wanted = ReadableRevisions {
            revision: model.revision(),
            compact_revision: model.compact_revision(),
        };
        if self.readable != wanted {
            return Some(format!("found {:?}, expected {wanted:?}", self.readable));
        }
        let leases: BTreeMap<i64, Vec<String>> = model
            .leases()
            .iter()
            .map(|(id, keys)| (*id, keys.iter().cloned().collect()))
            .collect();
        if self.leases != leases {
            return Some(format!("found leases {:?}, expected {leases:?}", self.leases));
        }
        if self.alarms != *model.alarms() {
            let (found, expected) = (&self.alarms, model.alarms());
            return Some(format!(
                "found NOSPACE alarms of members {found:?}, expected {expected:?}"
            ));
        }
        differing_record(&self.records, model)
    }
}

/// Describes the first key version that differs from the model. All versions above the compact revision must exist, and
/// so must older ones that are visible at it. Versions that compaction removes may still exist.
fn differing_record(records: &[StoredRecord], model: &ReferenceKvStore) -> Option<String> {
    let mut found = records.iter().peekable();
    for expected in model.history() {
        let here = found.next_if(|(revision, _, _)| *revision == expected.revision);
        match here {
            None if model.is_uncompacted(expected) => {
                return Some(format!(
                    "the record {:?} of {} is missing",
                    expected.revision, expected.key
                ));
            }
            None => {}
            Some((_, tombstone, stored)) if *tombstone != expected.tombstone || stored[..] != expected.stored()[..] => {
                return Some(format!(
                    "the record {:?} of {} differs",
                    expected.revision, expected.key
                ));
            }
            Some(_) => {}
        }
    }
    found
        .next()
        .map(|(revision, _, _)| format!("unexpected record {revision:?}"))
}

/// The newest view that the member has published to readers.
pub fn published(core: &LogCore) -> View {
    core.state().index().pin().view().clone()
}

/// Compares a view's index, values and HashKV with the model, at the newest revision and at some older ones.
pub fn check_view(
    core: &LogCore,
    view: &View,
    disk: &FaultyDisk,
    model: &ReferenceKvStore,
    random: &mut SeededRng,
) -> Result<(), String> {
    if view.revision != model.revision() {
        return Err(format!(
            "a read sees revision {}, {} was acknowledged",
            view.revision,
            model.revision()
        ));
    }
    let mut reader = KeyVersionReader::new(disk);
    let lowest = model.compact_revision().max(1);
    let older = lowest + random.below((model.revision() - lowest + 1) as u64) as i64;
    for main in [model.revision(), older, lowest] {
        check_keys(core, view, &mut reader, model, main).map_err(|reason| format!("at revision {main}: {reason}"))?;
    }
    let records = reader.records_after(view, 0)?;
    for main in [model.revision(), older] {
        check_hash(core, view, &records, model, main)?;
    }
    Ok(())
}

fn check_keys(
    core: &LogCore,
    view: &View,
    reader: &mut KeyVersionReader<'_>,
    model: &ReferenceKvStore,
    main: i64,
) -> Result<(), String> {
    let index = core.state().index();
    let mut rows: Vec<(String, KeyVersionMetadata)> = Vec::new();
    for_each(&index.pin(), b"\0", b"\0", main, |key, meta| {
        rows.push((String::from_utf8_lossy(key).into_owned(), meta));
        ControlFlow::Continue(())
    });
    let alive = model.newest_at(main).into_values().filter(|record| !record.tombstone);
    let mut rows = rows.into_iter();
    for expected in alive {
        let Some((key, meta)) = rows.next() else {
            return Err(format!("the index lacks {}", expected.key));
        };
        let same = key == expected.key
            && meta.revision == expected.revision
            && meta.create_revision == expected.create_revision
            && meta.version == expected.version
            && (main != model.revision() || meta.lease == expected.lease);
        if !same {
            return Err(format!("the index has {key} as {meta:?}, expected {expected:?}"));
        }
        if reader.record(view, meta.revision)?[..] != expected.stored()[..] {
            return Err(format!("{key} has a different value than was put"));
        }
    }
    match rows.next() {
        Some((key, _)) => Err(format!("the index has {key}, which is not alive")),
        None => Ok(()),
    }
}

/// Compares the HashKV of a possibly lagging member with the model at the member's revision. Skipped unless both have
/// the same compact revision, because the hash depends on it.
pub fn check_lagging_member(core: &LogCore, disk: &FaultyDisk, model: &ReferenceKvStore) -> Result<(), String> {
    let view = published(core);
    if view.compact_revision != model.compact_revision() || view.revision > model.revision() {
        return Ok(());
    }
    let records = KeyVersionReader::new(disk).records_after(&view, 0)?;
    check_hash(core, &view, &records, model, view.revision)
}

fn check_hash(
    core: &LogCore,
    view: &View,
    records: &[StoredRecord],
    model: &ReferenceKvStore,
    main: i64,
) -> Result<(), String> {
    let readable = ReadableRevisions {
        revision: view.revision,
        compact_revision: view.compact_revision,
    };
    let index = core.state().index();
    let mut hasher = KvHasher::new(main, readable).map_err(|error| format!("HashKV at {main}: {error}"))?;
    while !hasher.prepare(&index.pin()) {}
    for (revision, tombstone, stored) in records {
        let fields = KeyValueView::decode(stored).ok_or("a stored record is not a KeyValue")?;
        if !hasher.feed(&index.pin(), *revision, *tombstone, fields.key, stored) {
            break;
        }
    }
    let (found, expected) = (hasher.finish().hash, model.hash(main));
    if found != expected {
        return Err(format!(
            "HashKV at revision {main} is {found:08x}, expected {expected:08x}"
        ));
    }
    Ok(())
}
