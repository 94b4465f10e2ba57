//! The reference model: a deliberately naive implementation of etcd's rules for keys, leases and the NOSPACE alarm.
//!
//! It keeps the entire history and scans it. It shares no logic with the code under test, only the `Revision` type.

pub mod fence;
pub mod quotas;

use crc32c::crc32c_append;
use fence::ModelFence;
use prost::Message;
use quotas::{QuotaModel, ValueLengths};
use ringd_proto::mvccpb::KeyValue;
use ringd_state_machine::mvcc::revision::Revision;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// A request that the model can apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Puts a key.
    Put(Put),
    /// Deletes the range `[key, end)`, or the single key if `end` is `None`.
    Delete { key: String, end: Option<String> },
    /// Compares, then runs one of two lists of puts, deletes and gets.
    Txn {
        key: String,
        condition: TxnCompareCondition,
        then: Vec<Op>,
        otherwise: Vec<Op>,
    },
    /// Reads a key or range at `revision`, or at the current state if that is 0. It is applied only in a transaction.
    Get {
        key: String,
        end: Option<String>,
        revision: i64,
    },
    /// Grants a lease.
    Grant { id: i64, ttl_s: i64 },
    /// Revokes a lease and deletes its keys.
    Revoke { id: i64 },
    /// Compacts the history.
    Compact { revision: i64, physical: bool },
    /// Raises a member's NOSPACE alarm. Proposed by the member itself.
    Alarm { member: u64 },
    /// Disarms a member's NOSPACE alarm.
    Disarm { member: u64 },
}

impl Op {
    /// A put without a lease.
    pub fn put(key: impl Into<String>, value: Vec<u8>) -> Op {
        let key = key.into();
        Op::Put(Put { key, value, lease: 0 })
    }

    /// A read of the current state.
    pub fn get(key: impl Into<String>, end: Option<String>) -> Op {
        let key = key.into();
        Op::Get { key, end, revision: 0 }
    }

    /// A put if the key has this mod revision, and otherwise a read, as Kubernetes updates objects.
    pub fn guarded_put(key: &str, value: Vec<u8>, mod_revision: i64) -> Op {
        Op::Txn {
            key: key.to_string(),
            condition: TxnCompareCondition::ModRevision(mod_revision),
            then: vec![Op::put(key, value)],
            otherwise: vec![Op::get(key, None)],
        }
    }

    /// A transaction that always runs these operations.
    pub fn unconditional(then: Vec<Op>) -> Op {
        Op::Txn {
            key: "absent".to_string(),
            condition: TxnCompareCondition::Version(0),
            then,
            otherwise: Vec::new(),
        }
    }

    /// Whether the request counts against the quota, and so is rejected under the NOSPACE alarm.
    pub fn uses_quota(&self) -> bool {
        match self {
            Op::Put(_) | Op::Grant { .. } => true,
            Op::Txn { then, otherwise, .. } => then.iter().chain(otherwise).any(Op::uses_quota),
            _ => false,
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct Put {
    pub key: String,
    pub value: Vec<u8>,
    /// The lease ID; 0 for none.
    pub lease: i64,
}

impl fmt::Debug for Put {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, length, lease) = (&self.key[..self.key.len().min(16)], self.value.len(), self.lease);
        write!(formatter, "Put({key}, {length} bytes, lease {lease})")
    }
}

/// A transaction's comparison on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnCompareCondition {
    /// The key has this version; 0 if it does not exist.
    Version(i64),
    /// The key has this mod revision; 0 if it does not exist.
    ModRevision(i64),
    /// The key exists and has this value.
    Value(Vec<u8>),
}

/// One version of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelKeyVersion {
    pub revision: Revision,
    pub key: String,
    pub value: Vec<u8>,
    /// The main revision at which the key was created; 0 in a tombstone.
    pub create_revision: i64,
    /// The key's version: 1 after its first put; 0 in a tombstone.
    pub version: i64,
    /// The lease ID; 0 for none.
    pub lease: i64,
    /// Whether this version of the key is a deletion.
    pub tombstone: bool,
}

impl ModelKeyVersion {
    /// This key version's bytes, as etcd stores them in the `key` bucket.
    pub fn stored(&self) -> Vec<u8> {
        let key = self.key.clone().into_bytes().into();
        if self.tombstone {
            return KeyValue {
                key,
                ..Default::default()
            }
            .encode_to_vec();
        }
        KeyValue {
            key,
            create_revision: self.create_revision,
            mod_revision: self.revision.main,
            version: self.version,
            value: self.value.clone().into(),
            lease: self.lease,
        }
        .encode_to_vec()
    }
}

/// The expected response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpectedResponse {
    /// The store's revision after the request.
    pub revision: i64,
    /// Whether the request succeeded.
    pub is_ok: bool,
    /// For a delete, the number of deleted keys. For a transaction, 1 if its condition held.
    pub detail: i64,
    /// The revision of the key version that a put replaced.
    pub previous: Option<Revision>,
    /// The results of a transaction's gets, each in key order.
    pub found: Vec<Vec<Revision>>,
}

/// The reference model of the store.
#[derive(Clone, Debug)]
pub struct ReferenceKvStore {
    history: Vec<Arc<ModelKeyVersion>>,
    /// All versions of each key.
    versions: BTreeMap<String, Vec<Arc<ModelKeyVersion>>>,
    live: BTreeMap<String, Arc<ModelKeyVersion>>,
    leases: BTreeMap<i64, BTreeSet<String>>,
    revision: i64,
    compact_revision: i64,
    /// The members whose NOSPACE alarm is raised.
    alarms: BTreeSet<u64>,
    bytes: u64,
    quotas: QuotaModel,
    pub fence: Option<ModelFence>,
}

impl Default for ReferenceKvStore {
    fn default() -> ReferenceKvStore {
        ReferenceKvStore {
            history: Vec::new(),
            versions: BTreeMap::new(),
            live: BTreeMap::new(),
            leases: BTreeMap::new(),
            revision: 1,
            compact_revision: -1,
            alarms: BTreeSet::new(),
            bytes: 0,
            quotas: QuotaModel::default(),
            fence: None,
        }
    }
}

impl ReferenceKvStore {
    /// The newest revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The compact revision; -1 before the first compaction.
    pub fn compact_revision(&self) -> i64 {
        self.compact_revision
    }

    /// Whether any member's NOSPACE alarm is raised.
    pub fn is_full(&self) -> bool {
        !self.alarms.is_empty()
    }

    /// The members whose NOSPACE alarm is raised.
    pub fn alarms(&self) -> &BTreeSet<u64> {
        &self.alarms
    }

    /// The quotas by prefix.
    pub fn quotas(&self) -> &QuotaModel {
        &self.quotas
    }

    pub fn quotas_mut(&mut self) -> &mut QuotaModel {
        &mut self.quotas
    }

    pub fn value_lengths(&self) -> ValueLengths {
        let live = self.live.iter();
        live.map(|(key, record)| (key.clone(), record.value.len() as i64))
            .collect()
    }

    /// Whether the quotas by prefix allow these operations.
    fn admit(&mut self, ops: &[Op]) -> bool {
        if self.quotas.limits.is_empty() {
            return true;
        }
        let before = self.value_lengths();
        let mut after = before.clone();
        for op in ops {
            match op {
                Op::Put(put) => drop(after.insert(put.key.clone(), put.value.len() as i64)),
                Op::Delete { key, end: None } => drop(after.remove(key)),
                Op::Delete { key, end: Some(end) } => after.retain(|other, _| !(key..end).contains(&other)),
                _ => {}
            }
        }
        self.quotas.admit(&before, &after)
    }

    /// All keys ever written.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.versions.keys().map(String::as_str)
    }

    /// Bytes of all keys and values in the history.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// All key versions ever written, in revision order.
    pub fn history(&self) -> &[Arc<ModelKeyVersion>] {
        &self.history
    }

    /// The leases and their keys.
    pub fn leases(&self) -> &BTreeMap<i64, BTreeSet<String>> {
        &self.leases
    }

    /// The key version that was written at a revision.
    pub fn record(&self, revision: Revision) -> Option<&Arc<ModelKeyVersion>> {
        let at = self.history.partition_point(|record| record.revision < revision);
        self.history.get(at).filter(|record| record.revision == revision)
    }

    /// A key's version at a main revision; `None` if the key did not exist then.
    pub fn alive_at(&self, key: &str, main: i64) -> Option<&Arc<ModelKeyVersion>> {
        self.version_at(key, main).filter(|record| !record.tombstone)
    }

    /// A key's newest version as of a main revision, which may be a tombstone.
    pub fn version_at(&self, key: &str, main: i64) -> Option<&Arc<ModelKeyVersion>> {
        newest_of(self.versions.get(key)?, main)
    }

    /// The mod revisions of the keys in a range, as of revision `main`.
    pub fn range(&self, key: &str, end: Option<&str>, main: i64) -> Vec<Revision> {
        let keys = self.versions.range(key.to_string()..);
        keys.take_while(|(other, _)| end.map_or(*other == key, |end| other.as_str() < end))
            .filter_map(|(_, versions)| newest_of(versions, main))
            .filter(|record| !record.tombstone)
            .map(|record| record.revision)
            .collect()
    }

    /// The key versions written after main revision `after`.
    pub fn events_after(&self, after: i64) -> &[Arc<ModelKeyVersion>] {
        let at = self.history.partition_point(|record| record.revision.main <= after);
        &self.history[at..]
    }

    /// The newest version of every key as of a main revision, tombstones included.
    pub fn newest_at(&self, main: i64) -> BTreeMap<&str, &Arc<ModelKeyVersion>> {
        let keys = self.versions.iter();
        keys.filter_map(|(key, versions)| Some((key.as_str(), newest_of(versions, main)?)))
            .collect()
    }

    /// Whether the last compaction has kept a key version: it is newer, or was alive at the compact revision.
    pub fn is_uncompacted(&self, record: &ModelKeyVersion) -> bool {
        let kept = || self.alive_at(&record.key, self.compact_revision);
        record.revision.main > self.compact_revision || kept().is_some_and(|kept| kept.revision == record.revision)
    }

    /// The HashKV at revision `main`, by etcd's rules. Of the key versions up to the compact revision, it covers those
    /// that a compaction at `main` would keep or, if there are none, those that the last compaction kept.
    pub fn hash(&self, main: i64) -> u32 {
        let alive_at = |main: i64| -> BTreeSet<Revision> {
            let newest = self.newest_at(main).into_values();
            newest
                .filter(|record| !record.tombstone)
                .map(|record| record.revision)
                .collect()
        };
        let mut kept = alive_at(main);
        if kept.is_empty() {
            kept = alive_at(self.compact_revision);
        }
        let mut crc = crc32c_append(0, b"key");
        for record in self.history.iter().take_while(|record| record.revision.main <= main) {
            if record.revision.main > self.compact_revision || kept.contains(&record.revision) {
                let (bytes, length) = record.revision.to_bytes(record.tombstone);
                crc = crc32c_append(crc32c_append(crc, &bytes[..length]), &record.stored());
            }
        }
        crc
    }

    /// Applies a request.
    pub fn apply(&mut self, op: &Op) -> ExpectedResponse {
        let main = self.revision + 1;
        let (mut sub, mut found) = (0, Vec::new());
        let (is_ok, detail, previous) = match op {
            _ if self.is_fenced(op) || self.is_full() && op.uses_quota() => (false, 0, None),
            Op::Put(put) if put.lease != 0 && !self.leases.contains_key(&put.lease) => (false, 0, None),
            Op::Put(_) if !self.admit(std::slice::from_ref(op)) => (false, 0, None),
            Op::Put(put) => {
                let previous = self.live.get(&put.key).map(|record| record.revision);
                self.put(put, main, &mut sub, true);
                (true, 0, previous)
            }
            Op::Delete { key, end } => (true, self.delete(key, end.as_deref(), main, &mut sub), None),
            Op::Txn {
                key,
                condition,
                then,
                otherwise,
            } => {
                let holds = self.holds(key, condition, self.revision);
                let branch = if holds { then } else { otherwise };
                let is_ok = branch.iter().all(|op| self.is_readable(op)) && self.admit(branch);
                for op in branch.iter().filter(|_| is_ok) {
                    match op {
                        Op::Put(put) => self.put(put, main, &mut sub, holds && branch.len() == 1),
                        _ => self.run_in_txn(op, main, &mut sub, &mut found),
                    }
                }
                (is_ok, i64::from(is_ok && holds), None)
            }
            Op::Get { .. } => unreachable!("{op:?} outside of a transaction"),
            Op::Alarm { member } => {
                self.alarms.insert(*member);
                (true, 0, None)
            }
            Op::Disarm { member } => {
                self.alarms.remove(member);
                (true, 0, None)
            }
            Op::Grant { id, .. } => (self.grant(*id), 0, None),
            Op::Revoke { id } => (self.revoke(*id, main, &mut sub), 0, None),
            Op::Compact { revision, .. } => {
                let is_ok = *revision > self.compact_revision && *revision <= self.revision;
                if is_ok {
                    self.compact_revision = *revision;
                }
                (is_ok, 0, None)
            }
        };
        if sub > 0 {
            self.revision = main;
        }
        ExpectedResponse {
            revision: self.revision,
            is_ok,
            detail,
            previous,
            found,
        }
    }

    fn is_readable(&self, op: &Op) -> bool {
        match op {
            Op::Get { revision, .. } => *revision == 0 || (self.compact_revision..=self.revision).contains(revision),
            _ => true,
        }
    }

    fn run_in_txn(&mut self, op: &Op, main: i64, sub: &mut u32, found: &mut Vec<Vec<Revision>>) {
        match op {
            Op::Delete { key, end } => drop(self.delete(key, end.as_deref(), main, sub)),
            Op::Get { key, end, revision } => {
                let at_main = if *revision == 0 { main } else { *revision };
                found.push(self.range(key, end.as_deref(), at_main));
            }
            other => unreachable!("{other:?} in a transaction"),
        }
    }

    /// Whether a comparison holds as of a main revision.
    pub fn holds(&self, key: &str, condition: &TxnCompareCondition, at_main: i64) -> bool {
        let record = self.alive_at(key, at_main);
        match condition {
            TxnCompareCondition::Version(version) => record.map_or(0, |record| record.version) == *version,
            TxnCompareCondition::ModRevision(main) => record.map_or(0, |record| record.revision.main) == *main,
            TxnCompareCondition::Value(value) => record.is_some_and(|record| record.value == *value),
        }
    }

    fn grant(&mut self, id: i64) -> bool {
        let is_new = !self.leases.contains_key(&id);
        self.leases.entry(id).or_default();
        is_new
    }

    fn revoke(&mut self, id: i64, main: i64, sub: &mut u32) -> bool {
        let Some(keys) = self.leases.get(&id).cloned() else {
            return false;
        };
        for key in keys {
            self.delete(&key, None, main, sub);
        }
        self.leases.remove(&id);
        true
    }

    fn put(&mut self, put: &Put, main: i64, sub: &mut u32, is_only_write: bool) {
        let before = self.live.get(&put.key).cloned();
        let revision = Revision::new(main, *sub);
        *sub += 1;
        self.detach(before.as_deref());
        if let Some(keys) = self.leases.get_mut(&put.lease) {
            keys.insert(put.key.clone());
        }
        let record = Arc::new(ModelKeyVersion {
            revision,
            key: put.key.clone(),
            value: put.value.clone(),
            create_revision: before.as_ref().map_or(main, |before| before.create_revision),
            version: before.as_ref().map_or(0, |before| before.version) + 1,
            lease: put.lease,
            tombstone: false,
        });
        self.live.insert(put.key.clone(), record.clone());
        self.append(record);
        if !self.quotas.limits.is_empty() {
            let (old, after) = (before.map(|before| before.value.len() as i64), self.value_lengths());
            self.quotas.put(&put.key, old, &after, is_only_write);
        }
    }

    fn append(&mut self, record: Arc<ModelKeyVersion>) {
        self.bytes += (record.key.len() + record.value.len()) as u64;
        self.versions
            .entry(record.key.clone())
            .or_default()
            .push(record.clone());
        self.history.push(record);
    }

    fn delete(&mut self, key: &str, end: Option<&str>, main: i64, sub: &mut u32) -> i64 {
        let keys: Vec<String> = match end {
            None => self
                .live
                .get(key)
                .map(|record| record.key.clone())
                .into_iter()
                .collect(),
            Some(end) if key < end => {
                let range = self.live.range(key.to_string()..end.to_string());
                range.map(|(key, _)| key.clone()).collect()
            }
            Some(_) => Vec::new(),
        };
        for key in &keys {
            let before = self.live.remove(key);
            self.detach(before.as_deref());
            self.append(Arc::new(ModelKeyVersion {
                revision: Revision::new(main, *sub),
                key: key.clone(),
                value: Vec::new(),
                create_revision: 0,
                version: 0,
                lease: 0,
                tombstone: true,
            }));
            *sub += 1;
        }
        keys.len() as i64
    }

    fn detach(&mut self, record: Option<&ModelKeyVersion>) {
        let Some(record) = record else { return };
        if let Some(keys) = self.leases.get_mut(&record.lease) {
            keys.remove(&record.key);
        }
    }
}

/// The newest of one key's versions as of a main revision.
fn newest_of(versions: &[Arc<ModelKeyVersion>], main: i64) -> Option<&Arc<ModelKeyVersion>> {
    versions[..versions.partition_point(|record| record.revision.main <= main)].last()
}
