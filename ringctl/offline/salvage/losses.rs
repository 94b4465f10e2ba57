//! Lists what a replayed state lacks, or may have wrong.

use super::doubts::KeyDoubt;
use super::log::Log;
use super::replay::{REGRANTED_TTL_S, Replay, is_visible};
use super::report::{Loss, LossKind};
use ringd_state_machine::mvcc::index::NEWEST;
use ringd_storage::pages::TreeId;
use std::collections::BTreeSet;

const UNKNOWN_KEYS: &str = "their keys are unknown: any key without a later write may be missing, have an older \
                            value, or be back after its deletion";

pub(super) fn list(replay: &Replay<'_>, log: &Log) -> Vec<Loss> {
    let mut losses = Vec::new();
    let cause = if replay.checkpoint.is_guessed {
        "both meta pages are corrupt, so these records may be incomplete"
    } else {
        "records of these revisions are corrupt"
    };
    for gap in &replay.checkpoint.gaps {
        let span = gap.start().unsigned_abs()..=gap.end().unsigned_abs();
        losses.push(Loss::of_span(
            LossKind::Revisions,
            span,
            format!("{cause}; {UNKNOWN_KEYS}"),
        ));
    }
    for span in &replay.missing {
        let reason = format!("these WAL entries are lost; {UNKNOWN_KEYS}");
        losses.push(Loss::of_span(LossKind::Entries, span.clone(), reason));
    }
    if let Some(cause) = &log.lost_end {
        let reason = format!("{cause}, so later WAL entries may be lost; {UNKNOWN_KEYS}");
        losses.push(Loss::of_end(replay.state.applied_index().saturating_add(1), reason));
    }
    for tree in &replay.checkpoint.incomplete {
        let (name, reason) = match tree {
            TreeId::Leases => (
                "leases",
                "leases may be missing; those that have keys are granted again",
            ),
            TreeId::Users => ("users", "users may be missing; their names are unknown"),
            TreeId::Roles => ("roles", "roles may be missing; their users lack those permissions"),
            TreeId::Alarms => ("alarms", "alarms may be missing"),
            _ => (
                "metadata",
                "quotas may be missing, and authentication may be on although it was off",
            ),
        };
        losses.push(Loss::of_key(LossKind::Table, name.as_bytes(), reason));
    }
    let regranted = replay.doubts.regranted.iter();
    for lease in regranted.filter(|lease| replay.state.lessor().contains(**lease)) {
        let reason = format!("granted again for {REGRANTED_TTL_S} s, because keys use it");
        losses.push(Loss::of_key(LossKind::Lease, format!("{lease:x}").as_bytes(), reason));
    }
    list_keys(replay, &mut losses);
    losses
}

fn list_keys(replay: &Replay<'_>, losses: &mut Vec<Loss>) {
    let (state, mut omitted) = (&replay.state, BTreeSet::new());
    let compacted = state.readable().compact_revision;
    for (revision, lost) in &replay.checkpoint.lost {
        let reason = format!("its value of revision {} is corrupt", revision.main);
        if !is_visible(state, &lost.key, *revision, NEWEST) {
            if revision.main > compacted || is_visible(state, &lost.key, *revision, compacted) {
                losses.push(Loss::of_key(LossKind::History, &lost.key, reason));
            }
        } else if lost.probable.is_none() {
            omitted.insert(&lost.key);
            losses.push(Loss::of_key(LossKind::Key, &lost.key, reason));
        }
    }
    for (key, doubt) in replay.doubts.keys.iter().filter(|(key, _)| !omitted.contains(key)) {
        let reason = match doubt {
            KeyDoubt::Corrected => "one bit was corrected in its value, which is too long to be sure of that".into(),
            KeyDoubt::Applied(index) => format!("the outcome of WAL entry {index} depends on something that is lost"),
            KeyDoubt::Skipped(index) => format!("WAL entry {index} needs a lost value, and was not applied"),
        };
        losses.push(Loss::of_key(LossKind::Uncertain, key, reason));
    }
}
