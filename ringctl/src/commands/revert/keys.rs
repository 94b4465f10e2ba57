//! `revert --prefix` and `--exact-key`: makes the selected keys equal to an earlier state.

use super::past::{Past, read_current};
use super::report::{self, PlanReport, Reporter};
use super::undecodable::{self, DecodingCheck, Doubts};
use ringctl_kubernetes::keys::Registry;
use ringctl_kubernetes::object::Metadata;
use ringctl_kubernetes::recovery::Omission;
use ringctl_online::failure::{Failure, Result};
use ringctl_online::go;
use ringctl_output::progress::Activity;
use ringd_backup::KeySelection;
use ringd_backup::revert::{CurrentKeys, KeyChange, LeasePolicy, Listing, RevertOutcome, RevertPlan, RevertWriter};
use ringd_config::input::prefix_list;
use std::ffi::OsString;
use std::num::NonZeroU32;
use std::os::unix::ffi::OsStrExt;

/// With `checked`, objects that the apiserver of that registry may be unable to decode are left out.
pub(super) async fn run(
    past: &Past,
    (prefixes, keys): (&[OsString], &[OsString]),
    leases: LeasePolicy,
    checked: Option<Registry>,
    rate: NonZeroU32,
    reporter: Reporter,
) -> Result {
    let parts = || {
        let prefixes = prefixes
            .iter()
            .map(|text| (text, KeySelection::prefix(text.as_bytes())));
        let keys = keys.iter().map(|text| (text, KeySelection::key(text.as_bytes())));
        prefixes
            .chain(keys)
            .map(|(text, part)| (go::quote(text.as_bytes()), part))
    };
    let selection: KeySelection = parts().map(|(_, part)| part).collect();
    let (revision, earlier) = past.read(&selection).await?;
    let current = read_current(&past.client, &selection).await?;
    check_spelling(past, prefixes, (&earlier, &current)).await?;
    let mut notes = check_matches(parts(), (&earlier, &current), revision)?;
    let progress = Activity::timed("planning");
    let mut plan = RevertPlan::new(&past.client, &selection, (&earlier, &current), leases).await?;
    let mut objects = (plan.changes.iter()).filter_map(|change| Metadata::read(&change.wanted.as_ref()?.value));
    if objects.any(|object| !object.owners.is_empty()) {
        let note = "Kubernetes' controllers can delete or replace these objects; --namespace takes them into account";
        notes.push(note.to_string());
    }
    drop(progress);
    let mut doubts = Doubts::new();
    if let Some(registry) = &checked {
        let check = DecodingCheck {
            past,
            registry,
            reverted: &selection,
            read: &selection,
            earlier: &earlier,
            revision,
            expects_objects: false,
        };
        doubts = check
            .run(plan.changes.iter().map(|change| &change.key).collect())
            .await?;
    }
    plan.changes.retain(|change| !doubts.contains_key(&change.key));
    notes.extend(undecodable::notes(doubts.values()));
    let shown = PlanReport {
        subject: parts().map(|(name, _)| name).collect::<Vec<_>>().join(", "),
        current_revision: current.revision,
        earlier_revision: revision,
        changes: plan.changes.iter().collect(),
        skipped: &plan.skipped,
        notes,
        doubts_origin: past.doubts_origin.get(),
        omitted: doubts
            .keys()
            .map(|key| (key, Omission::Undecodable.describe()))
            .collect(),
    };
    let mut problems = Vec::new();
    if reporter.propose(&shown).await? {
        let revisions = (revision, current.revision);
        problems = write(past, &selection, &plan.into_writes(&current), revisions, rate).await?;
    }
    if !doubts.is_empty() && !reporter.is_dry_run {
        problems.push(format!("objects that were not restored: {}", doubts.len()));
    }
    report::conclude(&problems)
}

fn has_match(part: &KeySelection, (earlier, current): (&Listing, &CurrentKeys)) -> bool {
    earlier.keys().chain(current.keys.keys()).any(|key| part.contains(key))
}

/// Refuses a prefix without keys if it is a list, or lacks only its leading slash.
async fn check_spelling(past: &Past, prefixes: &[OsString], states: (&Listing, &CurrentKeys)) -> Result {
    for text in prefixes.iter().filter_map(|prefix| prefix.to_str()) {
        if has_match(&KeySelection::prefix(text), states) {
            continue;
        }
        let refuse = |remedy: &str| Failure::error(format!("no key matches {}; {remedy}", go::quote(text.as_bytes())));
        if prefix_list(text) != [text] {
            return Err(refuse("give each prefix its own --prefix, without separators"));
        }
        if !text.starts_with('/') {
            let rooted = KeySelection::prefix(format!("/{text}"));
            let (_, earlier, _) = past.read_without_warnings(&rooted).await?;
            let current = read_current(&past.client, &rooted).await?;
            if has_match(&rooted, (&earlier, &current)) {
                return Err(refuse("add the leading /"));
            }
        }
    }
    Ok(())
}

/// Returns a note for each named part of the selection that matches no key.
fn check_matches(
    parts: impl Iterator<Item = (String, KeySelection)>,
    (earlier, current): (&Listing, &CurrentKeys),
    revision: i64,
) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    for (name, part) in parts {
        if !has_match(&part, (earlier, current)) {
            let note = format!("key matches {name}, at revision {revision} or now");
            // An empty prefix is ordinary, but a key or pattern that matches nothing is mistyped.
            if !part.is_plain_prefix() {
                return Err(Failure::error(format!("no {note}")));
            }
            notes.push(format!("No {note}"));
        }
    }
    Ok(notes)
}

/// Returns the problems.
async fn write(
    past: &Past,
    selection: &KeySelection,
    changes: &[KeyChange],
    (revision, planned_at): (i64, i64),
    rate: NonZeroU32,
) -> Result<Vec<String>> {
    let mut outcome = RevertOutcome::default();
    let written = async {
        let mut writer = RevertWriter::open(&past.client, selection, planned_at, rate).await?;
        let progress = Activity::fraction("writing");
        writer
            .write(changes, &mut outcome, &|done, total| progress.report(done, total))
            .await
    };
    let failure = written.await.err();
    let mut problems = report::print_outcome(&outcome, changes.len(), planned_at)?;
    problems.extend(failure.map(|error| report::interruption(error.into(), revision)));
    Ok(problems)
}
