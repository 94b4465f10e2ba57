//! `reclaim`: deletes a prefix and discards the history, so that its space is free.
//!
//! A compaction keeps the tombstones of its own revision, which for small values take as much space as the keys did. A
//! full store refuses the put that would advance the revision, so one key is deleted in a revision of its own.

use super::kv::prefix_range;
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::permissions::{ROOT_ADVICE, is_denied};
use ringctl_online::{go, terminal};
use ringd_client::proto::{CompactionRequest, DeleteRangeRequest, RangeRequest, TxnRequest};
use ringd_client::{Bytes, Client, Error, Reason};

#[derive(clap::Args)]
pub(crate) struct Reclaim {
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl Reclaim {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let prefix = match &invocation.operands.values[..] {
            [prefix] if !prefix.is_empty() => prefix,
            _ => {
                return Err(Failure::bad_arguments(
                    "reclaim takes one prefix, which must not be empty",
                ));
            }
        };
        let (client, _) = invocation.connect_without_default_timeout().await?;
        let prefix = &ringctl_source::prefix_to_delete(prefix, &client).await?;
        let (start, end) = prefix_range(prefix);
        // The other calls may take long, but a cluster that serves nothing must not hold the command for ever.
        let brief = client.with_timeout(invocation.globals.command_timeout);
        brief.call(RangeRequest::key(&start)).await?;
        let (mut first, count) = survey(&client, prefix).await?;
        if !self.yes {
            let question = format!(
                "Delete {count} keys under {}, and the history of all keys?",
                go::quote(prefix)
            );
            invocation.target(&client).await?.confirm(&question).await?;
            // The keys or the permissions may have gone while the question was open.
            (first, _) = survey(&client, prefix).await?;
        }
        let after_first = [&first[..], b"\0"].concat();
        let most = client.call(DeleteRangeRequest::range(after_first, &end)).await?;
        let last = client.call(DeleteRangeRequest::range(&start, &end)).await?;
        let revision = last.revision();
        let count = most.deleted + last.deleted;
        let physical = true;
        if let Err(error) = client.call(CompactionRequest { revision, physical }).await
            && error.reason() != Some(Reason::Compacted)
        {
            let cause = Failure::from(error).message;
            return Err(Failure::error(format!(
                "deleted {count} keys, but failed to compact: {cause}; finish with `compaction {revision}`"
            )));
        }
        terminal::write_line(format!("Deleted {count} keys, and compacted revision {revision}"))
    }
}

/// Returns the first key under `prefix` and the number of keys. Fails if there is none, or a permission is missing.
async fn survey(client: &Client, prefix: &Bytes) -> Result<(Bytes, i64)> {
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
    check_permissions(client, DeleteRangeRequest::range(&start, &end)).await?;
    Ok((first.key.clone(), found.count))
}

/// Makes the command's calls in forms that have no effect. Which of them need the role `root` depends on the server.
async fn check_permissions(client: &Client, deletion: DeleteRangeRequest) -> Result {
    let refusal = |action: &str, error: Error| {
        let advice = if is_denied(&error) {
            format!("; {ROOT_ADVICE}")
        } else {
            String::new()
        };
        let cause = Failure::from(error).message;
        Failure::error(format!("cannot {action}, so nothing was deleted: {cause}{advice}"))
    };
    // Permissions are checked for both branches. A full etcd 3.5 refuses all transactions, but no deletions.
    if let Err(error) = client.call(TxnRequest::new().otherwise(deletion)).await
        && error.reason() != Some(Reason::NoSpace)
    {
        return Err(refusal("delete all these keys", error));
    }
    let future = CompactionRequest {
        revision: i64::MAX,
        physical: false,
    };
    match client.call(future).await {
        Err(error) if error.reason() != Some(Reason::FutureRevision) => Err(refusal("compact", error)),
        _ => Ok(()),
    }
}
