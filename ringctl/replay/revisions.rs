//! Makes each compare of revisions give its captured result.
//!
//! Writes that are in flight together can take their revisions in another order than in the capture. A run therefore
//! has the same revisions, assigned to other writes. Equality survives a one-to-one mapping, but order does not.

use ringd_client::proto::compare::{CompareResult, TargetUnion};
use ringd_client::proto::request_op::Request;
use ringd_client::proto::{Compare, TxnRequest};

/// No key has this revision.
const NEVER: i64 = i64::MAX;
const UNKNOWN: i16 = i16::MIN;

fn revision_of(compare: &mut Compare) -> Option<&mut i64> {
    match &mut compare.target_union {
        Some(TargetUnion::ModRevision(revision) | TargetUnion::CreateRevision(revision)) => Some(revision),
        _ => None,
    }
}

/// Replaces the bound of a `<` or `>` among the revisions after `first` by one that gives the captured result of its
/// transaction. The server still reads the same keys for it.
pub(super) fn settle_order(compare: &mut Compare, first: i64, has_succeeded: bool) {
    let (always, never) = match compare.result() {
        CompareResult::Less => (NEVER, -1),
        CompareResult::Greater => (-1, NEVER),
        CompareResult::Equal | CompareResult::NotEqual => return,
    };
    if let Some(revision) = revision_of(compare).filter(|revision| **revision > first) {
        *revision = if has_succeeded { always } else { never };
    }
}

/// The revisions of a run, by those of the capture.
pub(super) struct RevisionMap {
    /// The revision of the first snapshot, up to which the two are equal.
    first: i64,
    /// A write moves by less than the window, so two bytes hold the difference.
    shifts: Vec<i16>,
}

impl RevisionMap {
    pub(super) fn new(first: i64) -> RevisionMap {
        RevisionMap {
            first,
            shifts: Vec::new(),
        }
    }

    /// Returns false if no reordering explains the revision.
    pub(super) fn insert(&mut self, captured: i64, replayed: i64) -> bool {
        let (Some(position), Ok(shift)) = (self.position(captured), i16::try_from(replayed - captured)) else {
            return false;
        };
        self.shifts.resize(self.shifts.len().max(position + 1), UNKNOWN);
        self.shifts[position] = shift;
        true
    }

    fn position(&self, captured: i64) -> Option<usize> {
        usize::try_from(captured.checked_sub(self.first + 1)?).ok()
    }

    /// A transaction is sent after the writes of the keys that it compares. So a revision that is still unknown is not
    /// theirs.
    fn get(&self, captured: i64) -> i64 {
        match self.position(captured).map(|position| self.shifts.get(position)) {
            None => captured,
            Some(None | Some(&UNKNOWN)) => NEVER,
            Some(Some(shift)) => captured + i64::from(*shift),
        }
    }

    /// Maps the revisions in each `=` and `!=`.
    pub(super) fn apply_to(&self, txn: &mut TxnRequest) {
        for compare in &mut txn.compare {
            if matches!(compare.result(), CompareResult::Equal | CompareResult::NotEqual)
                && let Some(revision) = revision_of(compare)
            {
                *revision = self.get(*revision);
            }
        }
        for operation in txn.success.iter_mut().chain(&mut txn.failure) {
            if let Some(Request::RequestTxn(nested)) = &mut operation.request {
                self.apply_to(nested);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(result: CompareResult, revision: i64) -> Compare {
        Compare {
            result: result as i32,
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Compare::default()
        }
    }

    #[test]
    fn equalities_are_mapped_at_any_depth() {
        let mut map = RevisionMap::new(10);
        assert!(map.insert(11, 13) && map.insert(13, 11));
        assert!(!map.insert(10, 10) && !map.insert(14, 100_000));
        for (captured, replayed) in [
            (i64::MIN, i64::MIN),
            (0, 0),
            (10, 10),
            (11, 13),
            (12, NEVER),
            (13, 11),
            (99, NEVER),
        ] {
            let txn = |revision| {
                let inner = TxnRequest {
                    compare: vec![
                        compare(CompareResult::NotEqual, revision),
                        compare(CompareResult::Less, 11),
                    ],
                    ..TxnRequest::default()
                };
                TxnRequest {
                    compare: vec![compare(CompareResult::Equal, revision)],
                    ..TxnRequest::new().otherwise(inner)
                }
            };
            let mut mapped = txn(captured);
            map.apply_to(&mut mapped);
            assert_eq!(mapped, txn(replayed));
        }
    }

    #[test]
    fn order_among_new_revisions_is_settled_by_the_captured_result() {
        use CompareResult::{Equal, Greater, Less};
        for (result, revision, has_succeeded, expected) in [
            (Less, 11, true, NEVER),
            (Less, 11, false, -1),
            (Greater, 11, true, -1),
            (Greater, 11, false, NEVER),
            (Greater, 0, false, 0),
            (Equal, 11, true, 11),
        ] {
            let mut settled = compare(result, revision);
            settle_order(&mut settled, 10, has_succeeded);
            assert_eq!(settled, compare(result, expected));
        }
    }
}
