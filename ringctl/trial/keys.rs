//! Compares the versions of keys, in revision order.
//!
//! The two stores need not hold the same records. The trial's page file keeps all of them, whereas etcd may be at any
//! point of removing those that a compaction has made unreadable, and its versions disagree on which tombstones stay.
//! So three rules apply, which hold at any such point:
//!
//! 1. Each record of etcd's is in ringd's page file, with the same fields.
//! 2. Each record that only ringd has is unreadable at the compact revision.
//! 3. Each put that is readable in etcd is readable in ringd's index, on which compactions did run.

use super::difference::{Difference, unequal};
use ringd_state_machine::mvcc::index::KeyIndexTree;
use ringd_state_machine::mvcc::revision::Revision;
use ringd_storage::pages::KeyVersionToStore as Record;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::error::Error;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyComparison {
    /// The versions that are equal in both stores.
    pub versions: u64,
    /// Those of them that were written during the trial.
    pub new_versions: u64,
    /// The versions that were written during the trial, and that etcd has removed since.
    pub compacted_versions: u64,
    pub first_difference: Option<Difference>,
}

pub(crate) struct KeyComparer<'a, I> {
    index: &'a KeyIndexTree,
    /// ringd's records after `next`.
    records: I,
    next: Option<Record>,
    first_revision: i64,
    compact_revision: i64,
    /// etcd's puts that ringd's index does not show, unless a later record of etcd's has replaced them in time.
    hidden: HashMap<Vec<u8>, i64>,
    outcome: KeyComparison,
}

impl<'a, I: Iterator<Item = Result<Record>>> KeyComparer<'a, I> {
    /// `first_revision` is that of the first snapshot.
    pub(super) fn new(
        index: &'a KeyIndexTree,
        mut records: I,
        first_revision: i64,
        compact_revision: i64,
    ) -> Result<Self> {
        Ok(KeyComparer {
            index,
            next: records.next().transpose()?,
            records,
            first_revision,
            compact_revision,
            hidden: HashMap::new(),
            outcome: KeyComparison::default(),
        })
    }

    /// Takes etcd's next record.
    pub(super) fn add(&mut self, theirs: &Record) -> Result<()> {
        while self.outcome.first_difference.is_none() {
            match self.next.as_ref().map(|ours| ours.id.cmp(&theirs.id)) {
                Some(Ordering::Less) => self.pass_ours()?,
                Some(Ordering::Equal) => {
                    let ours = self.take()?.unwrap_or_default();
                    self.compare(&ours, theirs);
                    break;
                }
                Some(Ordering::Greater) | None => self.differ(theirs, "only etcd has this write".to_string()),
            }
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<KeyComparison> {
        while self.next.is_some() && self.outcome.first_difference.is_none() {
            self.pass_ours()?;
        }
        // After a difference, the records that replace the hidden ones were not seen.
        let hidden = self.hidden.into_iter().map(|(key, revision)| (revision, key)).min();
        let hidden = hidden.map(|(revision, key)| at(revision, key, "ringd's index lacks this version".to_string()));
        self.outcome.first_difference = self.outcome.first_difference.or(hidden);
        Ok(self.outcome)
    }

    fn take(&mut self) -> Result<Option<Record>> {
        Ok(std::mem::replace(&mut self.next, self.records.next().transpose()?))
    }

    /// Rule 2.
    fn pass_ours(&mut self) -> Result<()> {
        let ours = self.take()?.unwrap_or_default();
        if ours.id.main > self.compact_revision || self.is_readable(&ours) {
            self.differ(&ours, "only ringd has this write".to_string());
        } else if ours.id.main > self.first_revision {
            self.outcome.compacted_versions += 1;
        }
        Ok(())
    }

    /// Rules 1 and 3.
    fn compare(&mut self, ours: &Record, theirs: &Record) {
        if let Some(detail) = describe(ours, theirs) {
            return self.differ(theirs, detail);
        }
        let main = theirs.id.main;
        self.outcome.versions += 1;
        self.outcome.new_versions += u64::from(main > self.first_revision);
        let replaces = |hidden: &i64| main <= self.compact_revision.max(*hidden);
        if self.hidden.get(&theirs.key[..]).is_some_and(replaces) {
            self.hidden.remove(&theirs.key[..]);
        }
        if !theirs.tombstone && !self.is_readable(theirs) {
            self.hidden.entry(theirs.key.to_vec()).or_insert(main);
        }
    }

    /// Whether ringd's index shows a put at the earliest revision that can still be read.
    fn is_readable(&self, record: &Record) -> bool {
        let found = self.index.get(&record.key, record.id.main.max(self.compact_revision));
        found.is_some_and(|found| found.revision == Revision::new(record.id.main, record.id.sub))
    }

    fn differ(&mut self, record: &Record, detail: String) {
        self.outcome.first_difference = Some(at(record.id.main, record.key.to_vec(), detail));
    }
}

fn at(revision: i64, key: Vec<u8>, detail: String) -> Difference {
    Difference {
        subject: "key",
        name: Some(key),
        revision: Some(revision),
        detail,
    }
}

/// How two records of the same revision differ.
fn describe(ours: &Record, theirs: &Record) -> Option<String> {
    let [our_kind, their_kind] = [ours, theirs].map(|record| if record.tombstone { "a delete" } else { "a put" });
    if ours.key != theirs.key {
        return Some(format!(
            "ringd wrote the key {} instead",
            ringctl_online::go::quote(&ours.key)
        ));
    }
    unequal("the write", our_kind, their_kind)
        .or_else(|| (ours.value != theirs.value).then(|| "the values differ".to_string()))
        .or_else(|| unequal("the create revision", ours.create_revision, theirs.create_revision))
        .or_else(|| unequal("the version", ours.version, theirs.version))
        .or_else(|| unequal("the lease", ours.lease, theirs.lease))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_storage::pages::RecordId;

    /// `2a` is a put of the key `a` at revision 2, and `3A` a delete of it. A third character is the value.
    fn records(text: &str) -> Vec<Record> {
        let parse = |word: &str| Record {
            id: RecordId::new(word[..1].parse().unwrap(), 0),
            tombstone: word.as_bytes()[1].is_ascii_uppercase(),
            key: word[1..2].to_lowercase().into(),
            value: word[2..].to_string().into(),
            ..Record::default()
        };
        text.split_whitespace().map(parse).collect()
    }

    fn compare(indexed: &str, stored: &str, etcd: &str, compact_revision: i64) -> KeyComparison {
        let mut index = KeyIndexTree::new();
        for record in records(indexed) {
            let revision = Revision::new(record.id.main, 0);
            if record.tombstone {
                index.delete(&record.key, revision);
            } else {
                index.put(&record.key, revision, 0, 0);
            }
        }
        let mut comparer = KeyComparer::new(&index, records(stored).into_iter().map(Ok), 2, compact_revision).unwrap();
        records(etcd).iter().for_each(|record| comparer.add(record).unwrap());
        comparer.finish().unwrap()
    }

    const HISTORY: &str = "2a 3b 4a 5c 6B 7a";

    #[test]
    fn etcd_may_be_at_any_point_of_a_physical_compaction() {
        for (etcd, compacted) in [(HISTORY, 0), ("3b 4a 5c 6B 7a", 0), ("4a 5c 6B 7a", 1), ("4a 5c 7a", 2)] {
            let found = compare(HISTORY, HISTORY, etcd, 6);
            assert_eq!(found.first_difference, None, "{etcd}");
            assert_eq!(
                (found.compacted_versions, found.new_versions),
                (compacted, 5 - compacted)
            );
        }
    }

    #[test]
    fn first_difference_names_its_revision_and_key() {
        for (indexed, etcd, compact_revision, expected) in [
            (
                HISTORY,
                "3b 4a 5c 6B 7a",
                0,
                "revision 2, key \"a\": only ringd has this write",
            ),
            (
                HISTORY,
                "4a 6B 7a",
                6,
                "revision 5, key \"c\": only ringd has this write",
            ),
            (
                HISTORY,
                "4a 5c 6B",
                6,
                "revision 7, key \"a\": only ringd has this write",
            ),
            (
                HISTORY,
                "4a 5c 7a 8d",
                6,
                "revision 8, key \"d\": only etcd has this write",
            ),
            (HISTORY, "4a 5cx 7ax", 6, "revision 5, key \"c\": the values differ"),
            (
                HISTORY,
                "4a 5d 7a",
                6,
                "revision 5, key \"d\": ringd wrote the key \"c\" instead",
            ),
            (
                HISTORY,
                "4a 5c 7A",
                6,
                "revision 7, key \"a\": the write is a put in ringd and a delete in etcd",
            ),
            (
                HISTORY,
                "3b 4a 5c 7a",
                6,
                "revision 3, key \"b\": ringd's index lacks this version",
            ),
            (
                "5c 7a",
                "4a 5c 7a",
                6,
                "revision 4, key \"a\": ringd's index lacks this version",
            ),
        ] {
            let found = compare(indexed, HISTORY, etcd, compact_revision).first_difference;
            assert_eq!(found.expect(etcd).to_string(), expected);
        }
    }
}
