//! `make-mirror`: copies a prefix to another cluster at one revision, then replays every later revision.

use super::kv::{check_exclusive, prefix_range};
use futures_util::{StreamExt, TryStreamExt, stream};
use ringctl_online::connect::{Connector, Credentials, DestinationTlsFlags};
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::program::Program;
use ringctl_online::terminal;
use ringd_client::proto::event::EventType;
use ringd_client::proto::request_op::Request;
use ringd_client::proto::{
    DeleteRangeRequest, Event, KeyValue, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use ringd_client::{Bytes, Client, Reason};
use std::cell::Cell;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

/// Keys per read of the initial copy.
const PAGE_SIZE: u32 = 1000;
/// The bounds on the transactions of the initial copy that are in flight. They share the destination's syncs.
const COPY_CALLS_MAX: usize = 256;
const COPY_BYTES_MAX: usize = 4 << 20;
/// Small keys share a transaction within these bounds, because a call costs more than their puts.
const BATCH_KEYS_MAX: usize = 16;
const BATCH_BYTES_MAX: usize = 16 << 10;
/// How often the number of mirrored writes is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

#[derive(clap::Args)]
pub(crate) struct MakeMirror {
    /// Mirror only the keys with this prefix
    #[arg(long, default_value = "")]
    prefix: OsString,
    /// Skip the initial copy, and replay the changes from this revision
    #[arg(long, default_value = "0")]
    rev: i64,
    /// Maximum operations per transaction at the destination
    #[arg(long, default_value = "128")]
    max_txn_ops: u64,
    /// Replace --prefix by this prefix in the destination cluster's keys
    #[arg(long, default_value = "")]
    dest_prefix: OsString,
    /// Remove --prefix from the destination cluster's keys
    #[arg(long)]
    no_dest_prefix: bool,
    #[command(flatten)]
    dest_tls: DestinationTlsFlags,
    /// Like --user, for the destination cluster
    #[arg(long, default_value = "")]
    dest_user: String,
    /// Like --password, for the destination cluster
    #[arg(long, default_value = "")]
    dest_password: String,
}

struct Mirror {
    source: Client,
    destination: Client,
    prefix: Bytes,
    destination_prefix: Bytes,
    operations_max: usize,
    /// Whether the initial copy gives each key its own revision, in key order, as etcdctl does.
    keeps_order: bool,
    /// The most keys in a transaction of the initial copy. It falls when the destination refuses that many.
    batch_keys: Cell<usize>,
    writes: Cell<usize>,
}

impl MakeMirror {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let [endpoint] = invocation
            .operands
            .exactly("make-mirror takes one destination argument")?;
        let has_destination_prefix = !self.dest_prefix.is_empty();
        check_exclusive(
            ("dest-prefix", has_destination_prefix),
            ("no-dest-prefix", self.no_dest_prefix),
        )?;
        let destination = Connector {
            globals: invocation.globals.clone(),
            endpoints: vec![endpoint],
            tls: self.dest_tls.flags(),
            credentials: Credentials::from_flags(&self.dest_user, &self.dest_password, "Destination Password: ")?,
        };
        let destination_prefix = match has_destination_prefix || self.no_dest_prefix {
            true => &self.dest_prefix,
            false => &self.prefix,
        };
        let mirror = Mirror {
            destination: destination.connect().await?.with_timeout(None),
            source: invocation.connect_without_timeout().await?.0,
            prefix: self.prefix.clone().into_vec().into(),
            destination_prefix: destination_prefix.clone().into_vec().into(),
            operations_max: usize::try_from(self.max_txn_ops)
                .ok()
                .filter(|max| *max > 0)
                .unwrap_or(usize::MAX),
            keeps_order: invocation.program == Program::Etcdctl,
            batch_keys: Cell::new(BATCH_KEYS_MAX),
            writes: Cell::new(0),
        };
        tokio::select! {
            result = mirror.run(self.rev) => result,
            result = mirror.report() => result,
        }
    }
}

impl Mirror {
    async fn run(&self, first_revision: i64) -> Result {
        let (key, range_end) = prefix_range(&self.prefix);
        let start_revision = match first_revision {
            ..=1 => self.copy(RangeRequest::range(key.clone(), range_end.clone())).await? + 1,
            revision => revision,
        };
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..WatchCreateRequest::default()
        };
        let mut watcher = self.source.watch(request).await?;
        while let Some(response) = watcher.next().await {
            let revision_of = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
            for revision in response?.events.chunk_by(|a, b| revision_of(a) == revision_of(b)) {
                for events in revision.chunks(self.operations_max) {
                    self.replay(events).await?;
                }
            }
        }
        Err(Failure::error("watch is canceled by the server"))
    }

    /// Copies the current keys, and returns their revision.
    async fn copy(&self, range: RangeRequest) -> Result<i64> {
        let mut pages = self.source.get_pages(range, PAGE_SIZE);
        let mut revision = None;
        while let Some(page) = pages.next().await.transpose()? {
            revision.get_or_insert(page.header.unwrap_or_default().revision);
            let largest = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).max();
            let largest = largest.unwrap_or(1).max(1);
            let (keys, calls) = if self.keeps_order {
                (1, 1)
            } else {
                let keys = (BATCH_BYTES_MAX / largest).clamp(1, BATCH_KEYS_MAX.min(self.operations_max));
                (keys, (COPY_BYTES_MAX / (keys * largest)).clamp(1, COPY_CALLS_MAX))
            };
            let batches = stream::iter(page.kvs.chunks(keys)).map(|batch| self.copy_batch(batch));
            batches.buffer_unordered(calls).try_collect::<()>().await?;
        }
        revision.ok_or_else(|| Failure::error("the source returned no response to the initial read"))
    }

    /// Splits the batch if the destination's `--max-txn-ops` is lower, which no call reveals.
    async fn copy_batch(&self, mut rest: &[KeyValue]) -> Result {
        while !rest.is_empty() {
            let (batch, later) = rest.split_at(rest.len().min(self.batch_keys.get()));
            match self.write(batch.iter().map(|kv| self.put(kv))).await {
                Ok(()) => rest = later,
                Err(error) if batch.len() > 1 && error.reason() == Some(Reason::TooManyOperations) => {
                    self.batch_keys.update(|keys| keys.min(batch.len() / 2));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    async fn replay(&self, events: &[Event]) -> Result {
        let operation = |event: &Event| {
            let kv = event.kv.as_ref()?;
            Some(match event.r#type() {
                EventType::Put => self.put(kv),
                EventType::Delete => Request::RequestDeleteRange(DeleteRangeRequest::key(self.rename(&kv.key))),
            })
        };
        Ok(self.write(events.iter().filter_map(operation)).await?)
    }

    fn put(&self, kv: &KeyValue) -> Request {
        Request::RequestPut(PutRequest::new(self.rename(&kv.key), kv.value.clone()))
    }

    /// Makes one revision in the destination cluster.
    async fn write(&self, operations: impl Iterator<Item = Request>) -> std::result::Result<(), ringd_client::Error> {
        let success = Vec::from_iter(operations.map(|request| RequestOp { request: Some(request) }));
        let count = success.len();
        let request = TxnRequest {
            success,
            ..TxnRequest::default()
        };
        self.destination.call(request).await?;
        self.writes.update(|writes| writes + count);
        Ok(())
    }

    fn rename(&self, key: &[u8]) -> Bytes {
        let suffix = key.strip_prefix(&self.prefix[..]).unwrap_or(key);
        [&self.destination_prefix[..], suffix].concat().into()
    }

    async fn report(&self) -> Result {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            terminal::write_line(self.writes.get().to_string())?;
        }
    }
}
