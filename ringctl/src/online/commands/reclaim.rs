//! `reclaim`: deletes a prefix and discards the history, so that its space is free.
//!
//! A compaction keeps the tombstones of its own revision, which for small values take as much space as the keys did. A
//! full store refuses the put that would advance the revision, so one key is deleted in a revision of its own.

use super::kv::prefix_range;
use crate::online::failure::{Failure, Result};
use crate::online::invocation::Invocation;
use crate::online::{go, terminal};
use ringd_client::Reason;
use ringd_client::proto::{CompactionRequest, DeleteRangeRequest, RangeRequest};

#[derive(clap::Args)]
pub struct Reclaim {
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl Reclaim {
    pub async fn run(&self, invocation: &Invocation) -> Result {
        let prefix = match &invocation.operands.values[..] {
            [prefix] if !prefix.is_empty() => prefix,
            _ => {
                return Err(Failure::bad_arguments(
                    "reclaim takes one prefix, which must not be empty",
                ));
            }
        };
        let (client, _) = invocation.connect_without_default_timeout().await?;
        let (start, end) = prefix_range(prefix);
        let read = RangeRequest {
            limit: 1,
            keys_only: true,
            ..RangeRequest::range(&start, &end)
        };
        let found = client.call(read).await?;
        let Some(first) = found.kvs.first() else {
            return Err(Failure::error(format!(
                "no key begins with {}; `compaction latest` discards only the history",
                go::quote(prefix)
            )));
        };
        if !self.yes {
            let (count, prefix) = (found.count, go::quote(prefix));
            terminal::confirm(&format!(
                "Delete {count} keys under {prefix}, and the history of all keys?"
            ))
            .await?;
        }
        let after_first = [&first.key[..], b"\0"].concat();
        let most = client.call(DeleteRangeRequest::range(after_first, &end)).await?;
        let last = client.call(DeleteRangeRequest::range(&start, &end)).await?;
        let revision = last.revision();
        match client
            .call(CompactionRequest {
                revision,
                physical: true,
            })
            .await
        {
            Err(error) if error.reason() != Some(Reason::Compacted) => return Err(error.into()),
            _ => {}
        }
        let count = most.deleted + last.deleted;
        terminal::write_line(format!("Deleted {count} keys, and compacted revision {revision}"))
    }
}
