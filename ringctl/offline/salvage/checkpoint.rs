//! The remains of one commit of the page file: its rows and records, and which of them are lost.

use super::file::{Integrity, PageFile};
use super::log::{self, Log};
use super::trees::{self, KeyRange, Tree};
use super::writes::PossibleWrites;
use ringd_disk::crc::crc32c;
use ringd_proto::delta::DeltaEntry;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_storage::pages::raw::{RawCommit, RawEntry, RawNode, RawRecord, decode_dictionary};
use ringd_storage::pages::{KeyVersionHeader, PageAddress, StateMachineMetadata, TreeId};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::error::Error;
use std::ops::RangeInclusive;

/// The pairs of the small trees.
pub(crate) type Rows = BTreeMap<TreeId, BTreeMap<Vec<u8>, Vec<u8>>>;

/// A record whose key and metadata are intact, but not its value.
pub(crate) struct LostValue {
    pub key: Vec<u8>,
    length: usize,
    checksum: Option<u32>,
    /// The value, if all that was wrong with it is one bit.
    pub probable: Option<Vec<u8>>,
}

/// A record whose value has not been read.
pub(crate) struct Record<'a> {
    pub head: KeyVersionHeader<'a>,
    raw: RawRecord<'a>,
    entry: RawEntry<'a>,
}

impl Record<'_> {
    pub(super) fn revision(&self) -> Revision {
        Revision::new(self.head.id.main, self.head.id.sub)
    }
}

pub(crate) struct Checkpoint<'f> {
    file: &'f PageFile,
    pub fields: StateMachineMetadata,
    /// Whether no meta page was left to name the roots.
    pub is_guessed: bool,
    pub rows: Rows,
    /// The small trees that may lack rows.
    pub incomplete: BTreeSet<TreeId>,
    /// The revisions that may lack records, whose keys are unknown.
    pub gaps: Vec<RangeInclusive<i64>>,
    pub lost: BTreeMap<Revision, LostValue>,
    /// The values that are corrupt in the page file and were found in the WAL.
    pub copies: HashMap<Revision, Vec<u8>>,
    records: Tree,
    dictionaries: HashMap<u32, Vec<u8>>,
}

impl<'f> Checkpoint<'f> {
    /// Reads and verifies all of a commit.
    pub(super) fn read(file: &'f PageFile, commit: &RawCommit, log: &Log) -> Result<Checkpoint<'f>, Box<dyn Error>> {
        let mut trees = trees::find(file, commit);
        let mut checkpoint = Checkpoint {
            file,
            fields: commit.fields.clone(),
            is_guessed: commit.generation == 0 && commit.file_pages > 0,
            rows: Rows::new(),
            incomplete: BTreeSet::new(),
            gaps: Vec::new(),
            lost: BTreeMap::new(),
            copies: HashMap::new(),
            records: std::mem::take(&mut trees[TreeId::Records as usize]),
            dictionaries: HashMap::new(),
        };
        for id in TreeId::ALL.into_iter().filter(|id| *id != TreeId::Records) {
            checkpoint.read_rows(id, &trees[id as usize])?;
        }
        checkpoint.read_dictionaries(&trees[TreeId::Dictionaries as usize])?;
        checkpoint.verify_records()?;
        if checkpoint.is_guessed {
            checkpoint.gaps = Vec::from_iter(std::iter::once(1..=checkpoint.fields.revision));
            checkpoint.fields.applied_index = checkpoint.guess_applied_index(log)?;
        }
        checkpoint.find_copies(log);
        Ok(checkpoint)
    }

    fn leaf(&self, address: PageAddress) -> Result<RawNode, String> {
        (self.file.node(address)).ok_or_else(|| unstable(&format!("byte offset {}", address.offset())))
    }

    fn read_rows(&mut self, id: TreeId, tree: &Tree) -> Result<(), String> {
        let (mut rows, mut is_complete) = (BTreeMap::new(), tree.holes.is_empty() && !self.is_guessed);
        for address in tree.leaves() {
            for entry in self.leaf(address)?.entries() {
                let value = match entry
                    .overflow()
                    .map(|(extent, range)| (self.file.extent(extent), range))
                {
                    None => Some(entry.head().to_vec()),
                    Some((extent, range)) => (extent.integrity == Integrity::Valid).then(|| extent.bytes[range].into()),
                };
                is_complete &= value.is_some();
                rows.extend(value.map(|value| (entry.key().to_vec(), value)));
            }
        }
        self.rows.insert(id, rows);
        // A restore replaces the members anyway.
        if !is_complete && id != TreeId::Members {
            self.incomplete.insert(id);
        }
        Ok(())
    }

    /// Takes even a corrupt dictionary if it decodes, since every value that uses one has a checksum of its own.
    fn read_dictionaries(&mut self, tree: &Tree) -> Result<(), String> {
        for address in tree.leaves() {
            for entry in self.leaf(address)?.entries() {
                self.dictionaries.extend(match entry.overflow() {
                    None => decode_dictionary(entry.key(), entry.head()),
                    Some((extent, range)) => decode_dictionary(entry.key(), &self.file.extent(extent).bytes[range]),
                });
            }
        }
        Ok(())
    }

    fn verify_records(&mut self) -> Result<(), Box<dyn Error>> {
        let (mut lost, mut newest) = (BTreeMap::new(), self.fields.revision);
        let unnamed = self.for_each(|record| {
            newest = newest.max(record.head.id.main);
            let read = self.read_value(record);
            if !matches!(read, Some((_, Integrity::Valid))) {
                let value = LostValue {
                    key: record.head.key.to_vec(),
                    length: record.head.value_length,
                    checksum: record.head.value_checksum,
                    probable: read.map(|(value, _)| value),
                };
                lost.insert(record.revision(), value);
            }
            Ok(())
        })?;
        (self.lost, self.fields.revision) = (lost, newest);
        let holes = self.records.holes.iter().map(|hole| revisions(hole, newest));
        self.gaps = holes.chain(unnamed.into_iter().map(|main| main..=main)).collect();
        self.gaps.sort_by_key(|gap| *gap.start());
        self.gaps.dedup_by(|next, gap| {
            let adjoins = *next.start() <= gap.end().saturating_add(1);
            if adjoins {
                *gap = *gap.start()..=*gap.end().max(next.end());
            }
            adjoins
        });
        Ok(())
    }

    /// Visits the records in revision order. Returns the revisions of those whose key is lost.
    pub(super) fn for_each(
        &self,
        mut visit: impl FnMut(&Record<'_>) -> Result<(), Box<dyn Error>>,
    ) -> Result<Vec<i64>, Box<dyn Error>> {
        let mut unnamed = Vec::new();
        for address in self.records.leaves() {
            for entry in self.leaf(address)?.entries() {
                let Some(raw) = entry.record() else {
                    unnamed.push(main_revision(entry.key()));
                    continue;
                };
                let overflow = entry.overflow().filter(|_| raw.has_overflow_key());
                let overflow = overflow.map(|(extent, range)| (self.file.extent(extent), range));
                let head = match &overflow {
                    None => raw.head(),
                    Some((extent, range)) if extent.integrity == Integrity::Valid => {
                        raw.head_with(&extent.bytes[range.clone()])
                    }
                    Some(_) => {
                        unnamed.push(raw.head().id.main);
                        continue;
                    }
                };
                visit(&Record { head, raw, entry })?;
            }
        }
        Ok(unnamed)
    }

    fn read_value(&self, record: &Record<'_>) -> Option<(Vec<u8>, Integrity)> {
        let dictionary = |id| self.dictionaries.get(&id).map(Vec::as_slice);
        let Some((address, range)) = record.entry.overflow() else {
            return Some((record.raw.value(&[], dictionary)?, Integrity::Valid));
        };
        let extent = self.file.extent(address);
        let value = record.raw.value(&extent.bytes[range], dictionary)?;
        match extent.integrity {
            // An uncompressed value's checksum covers the same bytes as the extent's, so it confirms no correction.
            Integrity::Probable if !record.raw.is_compressed() => Some((value, Integrity::Probable)),
            Integrity::Corrupt if record.head.value_checksum.is_none() => None,
            _ => Some((value, Integrity::Valid)),
        }
    }

    /// A record's value, which may be only probable. `None` if it is lost.
    pub(super) fn value(&self, record: &Record<'_>) -> Result<Option<Vec<u8>>, String> {
        let revision = record.revision();
        if let Some(lost) = self.lost.get(&revision) {
            return Ok(lost.probable.clone());
        }
        match (self.copies.get(&revision), self.read_value(record)) {
            (Some(copy), _) => Ok(Some(copy.clone())),
            (None, Some((value, Integrity::Valid))) => Ok(Some(value)),
            (None, _) => Err(unstable(&format!("revision {}", revision.main))),
        }
    }

    /// Like [`Self::value`], for the record at `revision`.
    pub(super) fn value_at(&self, revision: Revision) -> Result<Option<Vec<u8>>, String> {
        let key = [&revision.main.to_be_bytes()[..], &revision.sub.to_be_bytes()].concat();
        let leaf = self.records.leaf_for(&key).map(|leaf| self.leaf(leaf)).transpose()?;
        let entry = leaf.iter().flat_map(RawNode::entries).find(|entry| entry.key() == key);
        let Some((entry, raw)) = entry.and_then(|entry| Some((entry, entry.record()?))) else {
            return Ok(None);
        };
        let head = raw.head();
        self.value(&Record { head, raw, entry })
    }

    /// Takes a lost value from the WAL if the puts of its key have exactly one value with its length and checksum.
    fn find_copies(&mut self, log: &Log) {
        let mut wanted = HashMap::new();
        for lost in self.lost.values() {
            wanted.extend(
                lost.checksum
                    .map(|sum| ((lost.key.clone(), lost.length, sum), BTreeSet::new())),
            );
        }
        if wanted.is_empty() {
            return;
        }
        let applied = log.entries.range(..=self.fields.applied_index);
        for request in applied.filter_map(|(_, entry)| log::request(entry)) {
            for put in PossibleWrites::of(&request).puts {
                if let Some(values) = wanted.get_mut(&(put.key.to_vec(), put.value.len(), crc32c(&put.value))) {
                    values.insert(put.value.clone());
                }
            }
        }
        self.lost.retain(|revision, lost| {
            let values = lost
                .checksum
                .and_then(|sum| wanted.get(&(lost.key.clone(), lost.length, sum)));
            let copy = values.filter(|values| values.len() == 1).and_then(BTreeSet::first);
            self.copies.extend(copy.map(|copy| (*revision, copy.to_vec())));
            copy.is_none()
        });
    }

    /// The index of the first entry that has the newest stored put, or else the index before the WAL's first entry.
    fn guess_applied_index(&self, log: &Log) -> Result<u64, Box<dyn Error>> {
        let mut newest = None;
        self.for_each(|record| {
            if !record.head.tombstone {
                newest = Some((record.head.key.to_vec(), record.revision()));
            }
            Ok(())
        })?;
        let before = log.entries.keys().next().map_or(log.known_last, |first| first - 1);
        let Some((key, revision)) = newest else {
            return Ok(before);
        };
        let value = self.value_at(revision)?;
        let checksum = value.as_deref().map(crc32c);
        let found = log.entries.values().find(|entry| {
            if let Some(delta) = DeltaEntry::parse(&entry.data).filter(|_| entry.is_delta()) {
                return delta.key() == key && checksum == Some(delta.checksum);
            }
            let request = log::request(entry).unwrap_or_default();
            let puts = PossibleWrites::of(&request).puts;
            puts.iter()
                .any(|put| put.key == key && value.as_deref() == Some(&put.value))
        });
        Ok(found.map_or(before, |entry| entry.index))
    }
}

fn unstable(place: &str) -> String {
    format!("the page file reads differently each time at {place}; copy it to another disk, and salvage the copy")
}

/// The main revision of a key or separator of the records tree.
fn main_revision(key: &[u8]) -> i64 {
    i64::from_be_bytes(std::array::from_fn(|index| key.get(index).copied().unwrap_or(0)))
}

/// The main revisions in a range of the records tree.
fn revisions(range: &KeyRange, newest: i64) -> RangeInclusive<i64> {
    let last = range.high.as_deref().map_or(newest, |high| {
        let has_earlier_subs = high.iter().skip(8).any(|byte| *byte != 0);
        main_revision(high).saturating_sub(i64::from(!has_earlier_subs))
    });
    main_revision(&range.low).max(1)..=last.min(newest)
}
