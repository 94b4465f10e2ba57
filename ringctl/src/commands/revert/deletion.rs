//! Finds the moment at which the deletion of a namespace began: the put that gave it a `deletionTimestamp`.

use super::past::Past;
use ringctl_kubernetes::object::Metadata;
use ringctl_kubernetes::recovery::Namespace;
use ringctl_online::failure::{Failure, Result};
use ringctl_output::progress::Activity;
use ringctl_output::stderr_line;
use ringctl_source::Source;
use ringd_backup::history::{HistoryEntry, HistoryExtent, HistorySummary};
use ringd_backup::restore::RestorePoint;
use ringd_backup::{KeySelection, Timestamp};
use ringd_client::Client;
use std::ops::ControlFlow;

/// The deletions in the history of a Namespace's key.
#[derive(Default)]
struct Deletions {
    /// The revision and time at which each began, oldest first.
    starts: Vec<(i64, Option<Timestamp>)>,
    is_active: bool,
    is_unreadable: bool,
}

impl Deletions {
    fn visit(&mut self, entry: HistoryEntry<'_>) -> ControlFlow<()> {
        let metadata = entry.value.map(Metadata::read);
        self.is_unreadable |= matches!(metadata, Some(None));
        let is_active = metadata
            .flatten()
            .is_some_and(|metadata| metadata.terminating_since.is_none());
        if std::mem::replace(&mut self.is_active, is_active) && !is_active {
            self.starts.push((entry.revision, entry.time));
        }
        ControlFlow::Continue(())
    }
}

/// Sets `past` to the revision before the namespace's last deletion began, and returns notes that explain the choice.
/// A file from before the deletion stays at its last revision.
pub(super) async fn select_moment(past: &mut Past, namespace: &Namespace) -> Result<Vec<String>> {
    let (deletions, summary) = read_deletions(past, &KeySelection::key(namespace.key())).await?;
    for warning in &summary.warnings {
        stderr_line!("Warning: {warning}");
    }
    let name = &namespace.name;
    if let Source::File(file) = &past.source
        && (deletions.is_active || deletions.is_unreadable || deletions.starts.is_empty())
    {
        return Ok(vec![format!("Using the file's last revision, {}", file.revision)]);
    }
    let unknown = |cause: &str| Failure::error(format!("cannot tell when namespace {name} was deleted: {cause}"));
    if deletions.is_unreadable {
        return Err(unknown(
            "its value cannot be read; use --to-revision, which `history` helps to find",
        ));
    }
    let Some((&(revision, time), earlier)) = deletions.starts.split_last() else {
        return Err(unknown(&explain_absence(&deletions, &summary, namespace)));
    };
    if let Some(gap) = summary.gaps.iter().find(|gap| gap.last_revision >= revision) {
        return Err(unknown(&format!("{}; use --to-revision", gap.cause)));
    }
    if matches!(past.source, Source::Backup(_)) && is_deleted_again(&past.client, namespace, &deletions).await? {
        return Err(unknown(
            "the backup ends before its last deletion; wait for the next flush, leave out --from, or use --to-revision",
        ));
    }
    past.point = RestorePoint::Revision(revision - 1);
    if let Source::Backup(backup) = &mut past.source {
        backup.timeline = summary.timeline;
    }
    let time = time.map(|time| format!(", {time}")).unwrap_or_default();
    let mut notes = vec![format!(
        "The deletion of namespace {name} began at revision {revision}{time}"
    )];
    for (revision, _) in earlier {
        notes.push(format!(
            "An earlier deletion is undone by --to-revision {}",
            revision - 1
        ));
    }
    Ok(notes)
}

/// Whether the cluster shows a later deletion than the last one in a backup, which lags behind or has stopped.
async fn is_deleted_again(client: &Client, namespace: &Namespace, in_backup: &Deletions) -> Result<bool> {
    let (key, mut in_cluster) = (KeySelection::key(namespace.key()), Deletions::default());
    let visit = &mut |entry: HistoryEntry<'_>| in_cluster.visit(entry);
    let cluster = Source::Cluster(client.clone());
    cluster
        .read_history(&key, RestorePoint::Latest, HistoryExtent::All, visit)
        .await?;
    let last = |deletions: &Deletions| deletions.starts.last().map(|(revision, _)| *revision);
    Ok((in_backup.is_active && !in_cluster.is_active) || last(&in_cluster) > last(in_backup))
}

async fn read_deletions(past: &Past, key: &KeySelection) -> Result<(Deletions, HistorySummary)> {
    let is_backup = matches!(past.source, Source::Backup(_));
    // The other sources show their own progress.
    let _progress = is_backup.then(|| Activity::timed("searching for the deletion"));
    let read = async |extent| -> Result<_> {
        let mut deletions = Deletions::default();
        let visit = &mut |entry: HistoryEntry<'_>| deletions.visit(entry);
        let summary = past
            .source
            .read_history(key, RestorePoint::Latest, extent, visit)
            .await?;
        Ok((deletions, summary))
    };
    // The deletion is usually recent, and the whole backup can take long to read.
    match read(HistoryExtent::SinceLastFullBackup).await? {
        (deletions, _) if deletions.starts.is_empty() && is_backup => read(HistoryExtent::All).await,
        found => Ok(found),
    }
}

fn explain_absence(deletions: &Deletions, summary: &HistorySummary, namespace: &Namespace) -> String {
    let key = namespace.key();
    match (&summary.timeline, summary.gaps.last()) {
        (_, Some(gap)) => gap.cause.clone(),
        (Some(_), _) if deletions.is_active => {
            let remedy = "wait for the next flush, leave out --from, or use --to-revision or --to-time";
            format!("it exists at the end of the backup; {remedy}")
        }
        (None, _) if deletions.is_active => "it exists; to go back anyway, use --to-revision or --to-time".to_string(),
        (Some(timeline), _) => format!("timeline {timeline} has no version of {key} from before a deletion"),
        (None, _) if summary.compact_revision > 0 => format!(
            "the cluster is compacted at revision {}, and has no version of {key} from before a deletion; revert from \
             a backup with --from URL",
            summary.compact_revision
        ),
        (None, _) => format!("the cluster has no version of {key} from before a deletion"),
    }
}
