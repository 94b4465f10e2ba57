//! Software transactional memory: reads and buffered writes that commit in one transaction, and rerun after a conflict.

use crate::call::Channel;
use crate::proto::compare::CompareResult;
use crate::proto::{Compare, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, TxnRequest, TxnResponse};
use crate::{Error, Reason, Result, Status};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// What an [`Stm`] reads, and which changes by others make it run again. The levels are those of clientv3.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// Like `Serializable`. It also runs again if a key that it only writes was put since its first read.
    #[default]
    SerializableSnapshot,
    /// All reads see the revision of the first. It runs again if a key that it has read has changed.
    Serializable,
    /// Keys may be read at different revisions. It runs again if a key that it has read has changed.
    RepeatableReads,
    /// Keys may be read at different revisions, also stale ones. It never runs again, so updates can be lost.
    ReadCommitted,
}

/// Configures and runs a transaction. See [`Client::stm`](crate::Client::stm).
#[derive(Clone, Debug)]
#[must_use]
pub struct StmBuilder {
    channel: Channel,
    isolation: Isolation,
    prefetch: BTreeSet<Bytes>,
}

/// One attempt of a transaction. Its writes are sent only when it commits, and its own reads see them.
#[derive(Debug)]
pub struct Stm(Arc<StmAttempt>);

#[derive(Debug)]
struct StmAttempt {
    channel: Channel,
    isolation: Isolation,
    /// Held during a fetch, so that concurrent reads agree on the first revision.
    reads: tokio::sync::Mutex<ReadSet>,
    /// `None` is a deletion.
    writes: Mutex<BTreeMap<Bytes, Option<PutRequest>>>,
}

#[derive(Debug, Default)]
struct ReadSet {
    /// The keys that the attempt has read.
    used: BTreeSet<Bytes>,
    /// Their key-values, and those that came with the conflict of the previous attempt.
    fetched: BTreeMap<Bytes, Option<KeyValue>>,
    /// The revision of the first fetch.
    revision: Option<i64>,
    /// Whether a read has failed because that revision was compacted.
    is_compacted: bool,
}

impl StmBuilder {
    pub(crate) fn new(channel: Channel) -> Self {
        Self {
            channel,
            isolation: Isolation::default(),
            prefetch: BTreeSet::new(),
        }
    }

    /// Sets the isolation level. The default is the strictest.
    pub fn isolation(mut self, isolation: Isolation) -> Self {
        self.isolation = isolation;
        self
    }

    /// Reads these keys in one call before each attempt, which saves a round trip for each but the first.
    pub fn prefetch(mut self, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        self.prefetch.extend(keys.into_iter().map(owned));
        self
    }

    /// Runs `body` until its writes commit without a conflict, and returns its value and the commit's response.
    ///
    /// An error ends the transaction, which has then written nothing, unless it is [`Error::OutcomeUnknown`]. The
    /// client's timeout limits each call, not the number of attempts.
    pub async fn run<T, E, F>(self, mut body: impl FnMut(Stm) -> F) -> Result<(T, TxnResponse), E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let mut known = ReadSet::default();
        loop {
            let attempt = Arc::new(StmAttempt {
                channel: self.channel.clone(),
                isolation: self.isolation,
                reads: tokio::sync::Mutex::new(std::mem::take(&mut known)),
                writes: Mutex::default(),
            });
            attempt.read(self.prefetch.clone()).await?;
            let result = body(Stm(attempt.clone())).await;
            let reads = attempt.reads.lock().await;
            if reads.is_compacted {
                continue;
            }
            let value = result?;
            let response = self.channel.call(attempt.commit_request(&reads)).await?;
            if response.succeeded {
                return Ok((value, response));
            }
            known.add(&reads.used, &response)?;
        }
    }
}

impl Stm {
    /// The key's value, or `None` if it does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        let written = self.0.writes().get(key.as_ref()).cloned();
        match written {
            Some(write) => Ok(write.map(|put| put.value)),
            None => Ok(self.stored(owned(key)).await?.map(|pair| pair.value)),
        }
    }

    /// The key's mod revision before this transaction, or 0 if it does not exist. This counts as a read.
    pub async fn revision(&self, key: impl AsRef<[u8]>) -> Result<i64> {
        Ok(self.stored(owned(key)).await?.map_or(0, |pair| pair.mod_revision))
    }

    /// Sets the key's value.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.put_with_lease(key, value, 0);
    }

    /// Sets the key's value, and attaches it to a lease.
    pub fn put_with_lease(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: i64) {
        let put = PutRequest::new(key, value).with_lease(lease);
        self.0.writes().insert(put.key.clone(), Some(put));
    }

    /// Deletes the key.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.0.writes().insert(owned(key), None);
    }

    async fn stored(&self, key: Bytes) -> Result<Option<KeyValue>> {
        self.0.read(BTreeSet::from([key.clone()])).await?;
        Ok(self.0.reads.lock().await.get(&key).cloned())
    }
}

impl StmAttempt {
    fn writes(&self) -> MutexGuard<'_, BTreeMap<Bytes, Option<PutRequest>>> {
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds keys to the read set, and fetches those that it lacks.
    async fn read(&self, keys: BTreeSet<Bytes>) -> Result<()> {
        let mut reads = self.reads.lock().await;
        let missing: BTreeSet<Bytes> = keys
            .iter()
            .filter(|key| !reads.fetched.contains_key(*key))
            .cloned()
            .collect();
        if !missing.is_empty() {
            let response = self.fetch(&missing, reads.revision).await;
            reads.is_compacted |= has_failed_with(&response, Reason::Compacted);
            reads.add(&missing, &response?)?;
        }
        reads.used.extend(keys);
        Ok(())
    }

    async fn fetch(&self, keys: &BTreeSet<Bytes>, first_revision: Option<i64>) -> Result<TxnResponse> {
        let (revision, serializable) = match (self.isolation, first_revision) {
            (Isolation::RepeatableReads | Isolation::ReadCommitted, _) => (0, true),
            (_, Some(revision)) => (revision, true),
            (_, None) => (0, false),
        };
        let response = self.channel.call(gets(keys, revision, serializable)).await;
        if has_failed_with(&response, Reason::FutureRevision) {
            // This member lags behind the one that served the first read.
            return self.channel.call(gets(keys, revision, false)).await;
        }
        response
    }

    /// The transaction that commits, or else returns the read keys for the next attempt.
    fn commit_request(&self, reads: &ReadSet) -> TxnRequest {
        let mut txn = TxnRequest::new();
        for key in reads.used.iter().filter(|_| self.isolation != Isolation::ReadCommitted) {
            let revision = reads.get(key).map_or(0, |pair| pair.mod_revision);
            let is_unchanged = Compare::mod_revision(key, CompareResult::Equal, revision);
            txn = txn.when(is_unchanged).otherwise(RangeRequest::key(key));
        }
        let snapshot = (reads.revision).filter(|_| self.isolation == Isolation::SerializableSnapshot);
        let writes = std::mem::take(&mut *self.writes());
        for (key, write) in writes {
            if let Some(revision) = snapshot.filter(|_| !reads.used.contains(&key)) {
                txn = txn.when(Compare::mod_revision(
                    &key,
                    CompareResult::Less,
                    revision.saturating_add(1),
                ));
            }
            txn = match write {
                Some(put) => txn.then(put),
                None => txn.then(DeleteRangeRequest::key(key)),
            };
        }
        txn
    }
}

impl ReadSet {
    fn get(&self, key: &Bytes) -> Option<&KeyValue> {
        self.fetched.get(key)?.as_ref()
    }

    /// Records the response of a transaction that has read `keys`.
    fn add(&mut self, keys: &BTreeSet<Bytes>, response: &TxnResponse) -> Result<()> {
        let malformed = || {
            Error::Rejected(Status::internal(
                "the response of a transaction lacks a header or a range",
            ))
        };
        let header = response.header.as_ref().ok_or_else(malformed)?;
        self.revision.get_or_insert(header.revision);
        for (position, key) in keys.iter().enumerate() {
            let range = response
                .responses
                .get(position)
                .and_then(|operation| operation.as_range());
            self.fetched
                .insert(key.clone(), range.ok_or_else(malformed)?.kvs.first().cloned());
        }
        Ok(())
    }
}

fn gets(keys: &BTreeSet<Bytes>, revision: i64, serializable: bool) -> TxnRequest {
    keys.iter().fold(TxnRequest::new(), |txn, key| {
        txn.then(RangeRequest {
            revision,
            serializable,
            ..RangeRequest::key(key)
        })
    })
}

fn has_failed_with(response: &Result<TxnResponse>, reason: Reason) -> bool {
    response.as_ref().is_err_and(|error| error.reason() == Some(reason))
}

fn owned(key: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(key.as_ref())
}
