//! The revisions that are written while a member's keys are being read.
//!
//! Reading a large store takes a while, and a compaction in that time removes both the revision that is being read and
//! those that the backup needs next. So a watch collects the later revisions meanwhile, with the hashes of the versions
//! that they replace.

use super::cluster::Member;
use super::journal::{Change, Interruption, Journal};
use super::progress::logged;
use super::session::BackupUploadSession;
use crate::format::digest::KeysDigest;
use crate::limits::{BACKLOG_BYTES, STALL_TIMEOUT};
use crate::{Error, Recipients, Result};
use bytes::Bytes;
use prost::Message;
use ringd_client::proto::WatchCreateRequest;
use ringd_client::proto::event::EventType;
use ringd_state_machine::state::standby::covers;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use tokio::sync::Notify;
use tokio::time::timeout;
use tracing::debug;

pub(crate) struct Backlog {
    /// The backlog starts after this revision.
    pub revision: i64,
    /// The hashes depend on these.
    pub recipients: Recipients,
    /// The changes are kept up to this size, in whole revisions.
    bytes_max: usize,
    changes: RefCell<Vec<Change>>,
    /// What each key that has changed was at `revision`.
    replaced: RefCell<HashMap<Bytes, Replaced>>,
    /// The last revision that `replaced` covers.
    last_revision: Cell<i64>,
    has_ended: Cell<bool>,
    changed: Notify,
}

enum Replaced {
    Version {
        hash: u64,
    },
    Nothing,
    /// A compaction has overtaken the watch.
    Unknown,
}

impl Backlog {
    pub(crate) fn after(revision: i64, recipients: &Recipients) -> Backlog {
        Backlog {
            revision,
            recipients: recipients.clone(),
            bytes_max: BACKLOG_BYTES,
            changes: RefCell::default(),
            replaced: RefCell::default(),
            last_revision: Cell::new(revision),
            has_ended: Cell::new(false),
            changed: Notify::new(),
        }
    }

    /// Keeps only what the keys at its revision need.
    pub(crate) fn without_changes(self) -> Backlog {
        Backlog { bytes_max: 0, ..self }
    }

    /// Collects revisions until `work` is done. If the watch fails, `work` goes on without it.
    pub(crate) async fn collect_during<T>(&self, member: &dyn Member, work: impl Future<Output = T>) -> T {
        let collect = async {
            if let Err(error) = self.collect(member).await {
                debug!(%error, "failed to watch while reading the keys");
            }
            self.has_ended.set(true);
            self.changed.notify_waiters();
            std::future::pending().await
        };
        tokio::select! {
            biased;
            result = logged("reading the keys", async |_| work.await) => result,
            never = collect => never,
        }
    }

    async fn collect(&self, member: &dyn Member) -> Result<()> {
        let request = WatchCreateRequest {
            start_revision: self.revision + 1,
            prev_kv: true,
            ..WatchCreateRequest::from_key([0])
        };
        let mut watch = member.watch(request).await?;
        let hasher = KeysDigest::new(&self.recipients);
        let mut fragments = Vec::new();
        let mut bytes = 0;
        let mut has_space = self.bytes_max > 0;
        let mut last_revision = self.revision;
        loop {
            let response = watch.next().await?;
            if response.compact_revision > 0 {
                return Ok(());
            }
            for mut event in response.events {
                bytes += event.encoded_len() + size_of::<Change>();
                let is_delete = event.r#type() == EventType::Delete;
                let pair = (event.kv.take()).ok_or_else(|| Error::Cluster("a watch event has no key".to_string()))?;
                let replaced = || match &event.prev_kv {
                    Some(version) => Replaced::Version {
                        hash: hasher.version_hash(version),
                    },
                    None if !is_delete && pair.create_revision > self.revision => Replaced::Nothing,
                    None => Replaced::Unknown,
                };
                // The key is copied, so that it keeps no response in memory.
                let key = Bytes::copy_from_slice(&pair.key);
                self.replaced.borrow_mut().entry(key).or_insert_with(replaced);
                last_revision = pair.mod_revision;
                fragments.extend(has_space.then_some(Change { is_delete, pair }));
            }
            if !response.fragment {
                self.changes.borrow_mut().append(&mut fragments);
                has_space = bytes < self.bytes_max;
                self.last_revision.set(last_revision);
                self.changed.notify_waiters();
            }
        }
    }

    /// Adds to `keys` the versions at `self.revision` under `prefixes` that were replaced or deleted up to `last`.
    pub(super) async fn add_replaced(&self, keys: &mut KeysDigest, last: i64, prefixes: &[Bytes]) -> Result<()> {
        let lost = || Error::Cluster(format!("revision {} was compacted while it was read", self.revision));
        while self.last_revision.get() < last {
            if self.has_ended.get() || timeout(STALL_TIMEOUT, self.changed.notified()).await.is_err() {
                return Err(lost());
            }
        }
        for (key, replaced) in self.replaced.borrow().iter().filter(|(key, _)| covers(prefixes, key)) {
            match replaced {
                Replaced::Version { hash } => keys.put_hash(key, *hash),
                Replaced::Unknown if !keys.contains(key) => return Err(lost()),
                Replaced::Unknown | Replaced::Nothing => {}
            }
        }
        Ok(())
    }

    /// The collected revisions, each with its changes.
    pub(crate) fn into_revisions(self) -> impl Iterator<Item = (i64, Vec<Change>)> {
        let mut changes = self.changes.into_inner().into_iter().peekable();
        std::iter::from_fn(move || {
            let revision = changes.peek()?.pair.mod_revision;
            let of_revision = std::iter::from_fn(|| changes.next_if(|change| change.pair.mod_revision == revision));
            Some((revision, of_revision.collect()))
        })
    }

    /// Appends the collected revisions to the journal, while the upload queue has space.
    pub(super) fn append_to(
        self,
        journal: &mut Journal<'_>,
        session: &BackupUploadSession<'_>,
    ) -> Result<(), Interruption> {
        let mut fitting = self.into_revisions().take_while(|_| !session.state().is_queue_full());
        fitting.try_for_each(|(revision, changes)| journal.append(revision, changes))
    }
}
