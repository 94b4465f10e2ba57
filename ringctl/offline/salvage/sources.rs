//! Chooses the state to replay the WAL on: the newest commit, the one before it, or an empty store.

use super::checkpoint::Checkpoint;
use super::file::PageFile;
use super::log::Log;
use super::replay::Replay;
use super::report::Loss;
use super::{losses, trees};
use ringd_storage::pages::raw::RawCommit;
use std::error::Error;

pub(crate) struct Recovery<'f> {
    pub replay: Replay<'f>,
    pub losses: Vec<Loss>,
    /// Describes what the WAL was replayed on.
    pub source: String,
}

impl Recovery<'_> {
    fn weight(&self) -> u64 {
        self.losses.iter().map(Loss::weight).fold(0, u64::saturating_add)
    }
}

/// The recovery that loses least. `commits` are those of `file`, newest first.
pub(super) fn recover<'f>(
    file: &'f PageFile,
    commits: &[RawCommit],
    log: &Log,
    trusts_users: bool,
) -> Result<Recovery<'f>, Box<dyn Error>> {
    let newest = commits.first().map(|commit| &commit.fields);
    let attempt = |commit: &RawCommit, source: String| -> Result<Recovery<'f>, Box<dyn Error>> {
        let mut replay = Replay::new(Checkpoint::read(file, commit, log)?, trusts_users)?;
        if let Some(newest) = newest {
            replay.apply_through(log, newest.applied_index)?;
            let is_exact = replay.doubts.exact_through.is_none();
            if is_exact && replay.state.readable().revision != newest.revision.max(newest.compact_revision).max(1) {
                return Err(format!("the WAL does not lead from {source} to the newest checkpoint").into());
            }
        }
        replay.apply_through(log, log.last_entry().max(log.known_last))?;
        let losses = losses::list(&replay, log);
        Ok(Recovery { replay, losses, source })
    };
    let mut sources = Vec::new();
    for commit in commits {
        let source = format!("the checkpoint at revision {}", commit.fields.revision.max(1));
        sources.push((commit.clone(), source));
    }
    // Without a checkpoint to compare with, only an intact WAL shows that the store was not restored from a backup.
    if log.starts_empty() && (newest.is_some() || !log.is_corrupt) {
        sources.push((RawCommit::default(), "an empty store".to_string()));
    }
    let applied = newest.map_or(0, |newest| newest.applied_index);
    sources.retain(|(commit, _)| log.has_all(commit.fields.applied_index.saturating_add(1), applied));
    if sources.is_empty() {
        let guessed = trees::guess_commit(file).map(|commit| (commit, "the newest pages found"));
        let guessed = guessed.or(log.starts_empty().then(|| (RawCommit::default(), "an empty store")));
        sources.extend(guessed.map(|(commit, source)| (commit, source.to_string())));
    }
    let (mut best, mut failure) = (None::<Recovery<'f>>, None);
    for (commit, source) in sources {
        match attempt(&commit, source) {
            // No other source brings back the end of the WAL.
            Ok(found) if found.losses.len() == usize::from(log.lost_end.is_some()) => return Ok(found),
            Ok(found) if best.as_ref().is_none_or(|best| found.weight() < best.weight()) => best = Some(found),
            Ok(_) => {}
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    let nothing = "nothing can be salvaged: there is no valid page of a page file, and no WAL from the first entry on";
    best.ok_or_else(|| failure.unwrap_or(nothing.into()))
}
