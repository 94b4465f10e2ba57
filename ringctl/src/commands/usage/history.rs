//! The history of a pattern's keys on a running ringd.
//!
//! A member sums by plain prefixes, and goes through its whole store for each call. So it is asked once, for the tree
//! below the pattern's head, and the matching branches of that tree are added up here.

use ringctl_source::overlaps;
use ringd_client::Bytes;
use ringd_config::input::PrefixPattern;
use ringd_keys::prefixes;
use ringd_proto::ringdpb::{PrefixUsage, UsageResponse};
use std::collections::BTreeMap;

pub(super) const BOUND_NOTE: &str = "\nFigures with > are lower bounds: the member sums only whole levels, \
    and only so\nmany. End the pattern with /, lower --depth, or use --from with a snapshot.\n";

/// Combines the `live` keys that match `text` with the member's `sums` for its head.
pub(super) fn add(live: UsageResponse, sums: UsageResponse, text: &[u8]) -> UsageResponse {
    let pattern = PrefixPattern::new(text);
    let head = pattern.head();
    let mut rows = BTreeMap::new();
    row(&mut rows, head);
    let mut branch: Option<&Bytes> = None;
    for usage in sums.prefixes.iter().filter(|usage| pattern.matches(&usage.prefix)) {
        rows.insert(usage.prefix.clone(), usage.clone());
        if branch.is_some_and(|branch| usage.prefix.starts_with(branch)) {
            continue;
        }
        branch = Some(&usage.prefix);
        let ancestors = prefixes(&usage.prefix, head.len(), b'/').filter(|prefix| prefix.len() < usage.prefix.len());
        for ancestor in ancestors.chain([head]) {
            let sum = row(&mut rows, ancestor);
            sum.history_records += usage.history_records;
            sum.history_bytes += usage.history_bytes;
            sum.stored_bytes += usage.stored_bytes;
        }
    }
    let mut is_incomplete = sums.prefixes.iter().any(|usage| usage.partial) || hides_matches(&sums.prefixes, text);
    for usage in &live.prefixes {
        let sum = rows.entry(usage.prefix.clone()).or_insert_with(|| {
            is_incomplete = true;
            PrefixUsage {
                partial: true,
                ..usage.clone()
            }
        });
        sum.keys = usage.keys;
        sum.live_bytes = usage.live_bytes;
        sum.partial |= usage.partial;
    }
    for sum in rows.values_mut().filter(|sum| !pattern.matches(&sum.prefix)) {
        sum.partial |= is_incomplete;
    }
    UsageResponse {
        prefixes: rows.into_values().collect(),
        largest: live.largest,
        most_rewritten: live.most_rewritten,
        ..sums
    }
}

fn row<'a>(rows: &'a mut BTreeMap<Bytes, PrefixUsage>, prefix: &[u8]) -> &'a mut PrefixUsage {
    let prefix = Bytes::copy_from_slice(prefix);
    rows.entry(prefix.clone()).or_insert(PrefixUsage {
        prefix,
        ..PrefixUsage::default()
    })
}

/// Whether the pattern ends within a level that has keys of its own, which are summed with those that do not match.
fn hides_matches(sums: &[PrefixUsage], text: &[u8]) -> bool {
    let pattern = PrefixPattern::new(text);
    let depth = |prefix: &[u8]| prefix.iter().filter(|byte| **byte == b'/').count();
    sums.iter().enumerate().any(|(position, level)| {
        let prefix = &level.prefix;
        if depth(prefix) != depth(text) || pattern.matches(prefix) || !overlaps(text, prefix, |_| false) {
            return false;
        }
        let below = sums[position + 1..]
            .iter()
            .take_while(|usage| usage.prefix.starts_with(prefix));
        let children = below.filter(|usage| depth(&usage.prefix) == depth(prefix) + 1);
        level.stored_bytes > children.map(|usage| usage.stored_bytes).sum()
    })
}
