//! The model cluster's side of the backup's calls. As with the real client, a call reaches whichever process is
//! serving, while a stream ends with the process that it was opened on.

use super::world::{History, LoggedChange, ModelWitness, Operation, World};
use crate::format::BackedUpAuthStatus;
use crate::format::record::{BucketRow, Lease};
use crate::limits::CALL_TIMEOUT;
use crate::run::cluster::{Cluster, ClusterStatus, Database, Download, Member, Rows, Watch};
use crate::{Error, Result};
use async_trait::async_trait;
use bytes::Bytes;
use prost::Message;
use rand::RngExt;
use ringd_client::proto::admin::{
    Fence, MetadataChange, MetadataChangesResponse, MetadataRow, ReplicatedLease, Witness,
};
use ringd_client::proto::{RangeResponse, ResponseHeader, User, WatchCreateRequest, WatchResponse};
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::state::backend::names;
use std::cell::{RefCell, RefMut};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

#[derive(Clone)]
pub(crate) struct ModelMember(pub Rc<RefCell<World>>);

struct ModelWatch {
    member: ModelMember,
    incarnation: u64,
    /// The next revision to deliver; `None` for a watch of a key that is never written.
    next: Option<i64>,
    /// How many events of that revision have been delivered in fragments.
    delivered: usize,
    has_prev_kv: bool,
}

fn failure<T>(cause: &str) -> Result<T> {
    Err(Error::Cluster(cause.to_string()))
}

impl ModelMember {
    async fn delay(&self, milliseconds_max: u64) {
        let delay = self.0.borrow_mut().random.random_range(1..milliseconds_max);
        sleep(Duration::from_millis(delay)).await;
    }

    /// Leaves an open watch the time to receive the writes.
    async fn write_and_compact(&self) {
        for _ in 0..4 {
            let operation = Operation::random_write(&mut self.0.borrow_mut().random);
            self.0.borrow_mut().apply(operation);
        }
        sleep(Duration::from_secs(3)).await;
        let history = &mut self.0.borrow_mut().history;
        history.compact_revision = history.revision();
    }

    async fn call(&self) -> Result<RefMut<'_, World>> {
        self.delay(100).await;
        if self.0.borrow().partitioned_since.is_some() {
            sleep(CALL_TIMEOUT).await;
            return failure("timed out");
        }
        Ok(self.0.borrow_mut())
    }
}

impl Cluster for ModelMember {
    fn connect(&self, _: usize) -> Result<Box<dyn Member>> {
        Ok(Box::new(self.clone()))
    }
}

#[async_trait(?Send)]
impl Member for ModelMember {
    fn endpoint(&self) -> String {
        "model".to_string()
    }

    async fn status(&self, _: i64) -> Result<ClusterStatus> {
        let world = self.call().await?;
        Ok(ClusterStatus {
            cluster_id: world.cluster_id,
            raft_term: 2,
            revision: world.history.revision(),
            compact_revision: world.history.compact_revision,
        })
    }

    async fn auth_status(&self) -> Result<BackedUpAuthStatus> {
        let mut world = self.call().await?;
        world.poll_count += 1;
        Ok(BackedUpAuthStatus {
            auth_revision: world.history.auth_revision,
            auth_enabled: false,
        })
    }

    async fn metadata_changes(&self, after: Option<Witness>, wanted: bool) -> Result<Option<MetadataChangesResponse>> {
        if !self.0.borrow().is_ringd {
            return Ok(None);
        }
        let response = report(&mut *self.call().await?, after, wanted);
        // Revisions arrive while the response is on its way.
        self.delay(100).await;
        Ok(Some(response))
    }

    async fn fences(&self) -> Result<Vec<Fence>> {
        Ok(Vec::new())
    }

    async fn page(&self, first: &[u8], revision: i64, limit: usize) -> Result<Option<RangeResponse>> {
        // Pages are slow, so that writes and compactions fall between them.
        self.delay(700).await;
        self.0.borrow_mut().page_count += 1;
        if self.0.borrow().compacts_before_pages {
            self.write_and_compact().await;
        }
        let history = &self.call().await?.history;
        let revision = if revision == 0 { history.revision() } else { revision };
        if revision > history.revision() {
            return failure("the revision is in the future");
        }
        let mut pairs = history.keys[revision as usize - 1].range(Bytes::copy_from_slice(first)..);
        let page = RangeResponse {
            header: Some(ResponseHeader {
                revision: history.revision(),
                ..Default::default()
            }),
            kvs: pairs.by_ref().take(limit).map(|(_, pair)| pair.clone()).collect(),
            more: pairs.next().is_some(),
            ..Default::default()
        };
        Ok((revision >= history.compact_revision).then_some(page))
    }

    async fn watch(&self, request: WatchCreateRequest) -> Result<Box<dyn Watch>> {
        Ok(Box::new(ModelWatch {
            member: self.clone(),
            incarnation: self.call().await?.incarnation,
            next: (!request.range_end.is_empty()).then_some(request.start_revision),
            delivered: 0,
            has_prev_kv: request.prev_kv,
        }))
    }

    async fn leases(&self) -> Result<Vec<i64>> {
        Ok(self.call().await?.history.leases.keys().copied().collect())
    }

    async fn granted_ttl(&self, id: i64) -> Result<i64> {
        Ok(self.call().await?.history.leases.get(&id).copied().unwrap_or(0))
    }

    async fn snapshot(&self) -> Result<Download> {
        let rows = match self.call().await? {
            world if world.fails_snapshots => return failure("the spool directory is full"),
            world => rows_of(&world.history),
        };
        self.delay(1000).await;
        // The download may well complete from buffers after the member has gone.
        let member = self.clone();
        Ok(Box::pin(async move {
            member.delay(3000).await;
            Ok(Arc::new(rows) as Arc<dyn Database>)
        }))
    }
}

#[async_trait(?Send)]
impl Watch for ModelWatch {
    async fn next(&mut self) -> Result<WatchResponse> {
        let changed = self.member.0.borrow().changed.clone();
        if self.next.is_some() {
            self.member.delay(200).await;
        }
        loop {
            match self.poll() {
                Some(response) => return response,
                None => changed.notified().await,
            }
        }
    }
}

impl ModelWatch {
    fn poll(&mut self) -> Option<Result<WatchResponse>> {
        let world = &mut *self.member.0.borrow_mut();
        if world.partitioned_since.is_some() {
            return None;
        }
        if world.incarnation != self.incarnation {
            return Some(failure("the connection was reset"));
        }
        let (next, mut response) = (self.next?, WatchResponse::default());
        if self.delivered == 0 && next < world.history.compact_revision {
            response.compact_revision = world.history.compact_revision;
            return Some(Ok(response));
        }
        let rest = &world.history.events.get(next as usize - 2)?[self.delivered..];
        response.events = rest[..rest.len().min(20)].to_vec();
        if self.has_prev_kv && next > world.history.compact_revision {
            let before = &world.history.keys[next as usize - 2];
            for event in &mut response.events {
                event.prev_kv = event.kv.as_ref().and_then(|pair| before.get(&pair.key)).cloned();
            }
        }
        response.fragment = response.events.len() < rest.len();
        (self.next, self.delivered) = match response.fragment {
            true => (Some(next), self.delivered + response.events.len()),
            false => (Some(next + 1), 0),
        };
        Some(Ok(response))
    }
}

/// A user's row, or its deletion.
fn user_row(user: u8, password: Option<&[u8]>) -> BucketRow {
    let encode = |password: &[u8]| {
        let user = User {
            name: vec![user].into(),
            password: password.to_vec().into(),
            ..Default::default()
        };
        user.encode_to_vec()
    };
    BucketRow::new(names::AUTH_USERS, vec![user], password.map(encode).unwrap_or_default())
}

fn quota_row(quota: Option<u8>) -> BucketRow {
    BucketRow::new(names::CLUSTER, names::QUOTAS, Vec::from_iter(quota))
}

fn status_rows(auth_revision: u64) -> [BucketRow; 2] {
    let status = BackedUpAuthStatus {
        auth_revision,
        auth_enabled: false,
    };
    crate::format::rows::auth_rows(status)
}

fn account_rows(history: &History) -> impl Iterator<Item = BucketRow> {
    let users = (history.users.iter()).map(|(user, password)| user_row(*user, Some(&[*password])));
    users.chain(status_rows(history.auth_revision))
}

fn change(revision: i64, rows: impl IntoIterator<Item = BucketRow>) -> MetadataChange {
    let row = |BucketRow { bucket, key, value }| MetadataRow { bucket, key, value };
    MetadataChange {
        revision,
        rows: rows.into_iter().map(row).collect(),
        ..Default::default()
    }
}

/// ringd's response to a request for its metadata changes.
fn report(world: &mut World, after: Option<Witness>, wants_state: bool) -> MetadataChangesResponse {
    let history = &mut world.history;
    let is_after = |witness: &&ModelWitness| after.is_some_and(|after| after.request_id == witness.request_id);
    let after = history.witnesses.iter().rfind(is_after).copied();
    let start = after.filter(|after| after.is_continued);
    world.poll_count += 1;
    history.witnesses.push(ModelWitness {
        request_id: world.poll_count,
        operations: history.operations.len(),
        changes: history.changes.len(),
        is_continued: true,
    });
    let logged = |logged: &LoggedChange| {
        let (rows, leases) = match logged.operation {
            Operation::User { user, password } => {
                let user = user_row(user, password.as_ref().map(std::slice::from_ref));
                (
                    [user].into_iter().chain(status_rows(logged.auth_revision)).collect(),
                    Vec::new(),
                )
            }
            Operation::Quota(quota) => (vec![quota_row(quota)], Vec::new()),
            Operation::Lease { id, ttl } => (Vec::new(), vec![ReplicatedLease { id, ttl }]),
            Operation::Put { .. } | Operation::Delete { .. } => unreachable!("only metadata is logged"),
        };
        MetadataChange {
            age_us: logged.instant.elapsed().as_micros() as u64,
            leases,
            ..change(logged.revision, rows)
        }
    };
    let changes = start.map_or(&[][..], |start| &history.changes[start.changes..]);
    MetadataChangesResponse {
        has_witness: after.is_some(),
        is_continued: start.is_some(),
        witness: Some(Witness {
            index: 0,
            request_id: world.poll_count,
        }),
        changes: changes.iter().map(logged).collect(),
        state: (wants_state || start.is_none()).then(|| MetadataChange {
            leases: history
                .leases
                .iter()
                .map(|(&id, &ttl)| ReplicatedLease { id, ttl })
                .collect(),
            ..change(
                history.revision(),
                account_rows(history).chain([quota_row(history.quota)]),
            )
        }),
        auth_revision: history.auth_revision,
        ..Default::default()
    }
}

/// The rows of a database that is compacted at its last revision, which is all that the checks read.
fn rows_of(history: &History) -> Vec<BucketRow> {
    let row = |bucket: &'static [u8], key: &[u8], value: &[u8]| BucketRow {
        bucket: bucket.into(),
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(value),
    };
    let encode = |main, sub| {
        let (bytes, length) = Revision::new(main, sub).to_bytes(false);
        bytes[..length].to_vec()
    };
    let users = account_rows(history);
    let compaction = row(names::META, names::FINISHED_COMPACTION, &encode(history.revision(), 0));
    let state = history.state();
    let mut pairs: Vec<_> = state.keys.values().collect();
    pairs.sort_by_key(|pair| pair.mod_revision);
    let versions =
        ((0..).zip(pairs)).map(|(sub, pair)| row(names::KEY, &encode(pair.mod_revision, sub), &pair.encode_to_vec()));
    let quota = history.quota.map(|quota| quota_row(Some(quota)));
    let leases = history.leases.iter().map(|(&id, &ttl)| {
        let lease = Lease {
            id,
            ttl,
            remaining_ttl: 0,
        };
        row(names::LEASE, &id.to_be_bytes(), &lease.encode_to_vec())
    });
    users
        .chain(quota)
        .chain(leases)
        .chain([compaction])
        .chain(versions)
        .collect()
}

impl Database for Vec<BucketRow> {
    fn rows(&self) -> Result<Rows> {
        Ok(Box::new(self.clone().into_iter().map(Ok)))
    }
}
