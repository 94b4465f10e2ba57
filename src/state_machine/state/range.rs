//! Evaluates a range request on the index, producing the revision and metadata of each key-value.
//!
//! Reads run it on a pinned state of the index, and apply on the writer's own copy. The work is done in bounded steps,
//! each of which seeks again in the index that it is given. Values are fetched afterwards, by revision. Only a sort by
//! value needs them to select the key-values.

use crate::limits::RANGE_TOP_ROWS_MAX;
use crate::mvcc::index::{KeyIndexReader, KeyVersionMetadata};
use crate::mvcc::revision::Revision;
use crate::state::error::StateError;
use crate::state::validate::{has_default_order, has_revision_filter};
use bytes::Bytes;
use ringd_proto::etcdserverpb::{
    RangeRequest,
    range_request::{SortOrder, SortTarget},
};
use ringd_proto::interval::RangeEnd;
use std::cmp::Ordering;
use std::ops::ControlFlow;

/// The revisions between which the store can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadableRevisions {
    /// The newest revision.
    pub revision: i64,
    /// The compact revision, itself readable; -1 before the first compaction.
    pub compact_revision: i64,
}

impl ReadableRevisions {
    /// The revision at which to read for a requested revision; 0 and below mean the newest.
    pub fn resolve(self, wanted: i64) -> Result<i64, StateError> {
        if wanted > self.revision {
            return Err(StateError::FutureRevision);
        }
        let at_main = if wanted <= 0 { self.revision } else { wanted };
        if at_main < self.compact_revision {
            return Err(StateError::Compacted);
        }
        Ok(at_main)
    }
}

/// One key of a range result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeResultKey {
    /// The revision of the key-value; `main` is the mod revision.
    pub revision: Revision,
    /// Main revision of the key's creation.
    pub create_revision: i64,
    /// 1 for the first version since the key's creation.
    pub version: i64,
    /// The key; set only if the response is built from the index alone, without reading the stored key-value.
    pub key: Option<Box<[u8]>>,
}

impl RangeResultKey {
    /// The memory that it occupies, including its key.
    pub fn size(&self) -> usize {
        size_of::<RangeResultKey>() + self.key.as_ref().map_or(0, |key| key.len())
    }
}

/// Which fields of a key-value the response includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseFieldSelection {
    /// All fields of the key-value.
    Record,
    /// All fields of the key-value except the value.
    WithoutValue,
    /// Key, create revision, mod revision and version. The key index has them all, so no stored key-value is read.
    FromIndex,
}

/// The result of a range request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeQueryResult {
    /// The revision in the response header.
    pub revision: i64,
    /// The key-values, sorted and limited as requested.
    pub rows: Vec<RangeResultKey>,
    /// Whether the limit cut key-values off.
    pub more: bool,
    /// The number of keys in the range, regardless of filters and limit.
    pub count: i64,
    pub projection: ResponseFieldSelection,
}

/// A range request that is being evaluated on the index, in steps of bounded work.
#[derive(Clone, Debug, PartialEq)]
pub struct RangeEvaluator {
    request: RangeRequest,
    at_main: i64,
    /// Stop collecting after this many key-values: one more than the limit, to detect `more`.
    stop_after: usize,
    projection: ResponseFieldSelection,
    next: RangeEvaluationPhase,
    /// Key-values found so far, including those that `take_rows` removed.
    found: usize,
    /// The number of keys in the range, if an earlier page of the list has revealed it.
    known_count: Option<i64>,
    /// The first key that is only counted, and the number of keys before it.
    counted_from: Option<(Bytes, i64)>,
    result: RangeQueryResult,
}

/// The number of keys that follow a page of a list. At an old revision, counting them has to visit most of them.
#[derive(Clone, Debug)]
pub struct RangeRemainder {
    start: Bytes,
    range_end: Bytes,
    at_main: i64,
    count: i64,
}

impl RangeRemainder {
    /// The bytes of the keys that this remainder holds.
    pub fn bytes(&self) -> usize {
        self.start.len() + self.range_end.len()
    }
}

#[derive(Clone, Debug, PartialEq)]
enum RangeEvaluationPhase {
    /// Collect key-values from this key on.
    Rows(Bytes),
    /// All key-values to return are collected; only count the keys from this one on.
    Count(Bytes),
    Done,
}

impl RangeEvaluator {
    /// Prepares a range on a store that can be read between the revisions of `readable`.
    pub fn new(request: &RangeRequest, readable: ReadableRevisions) -> Result<RangeEvaluator, StateError> {
        let at_main = readable.resolve(request.revision)?;
        Ok(RangeEvaluator::resolved(request, readable.revision, at_main))
    }

    /// Prepares a range at a revision that was already validated, as in `outcome::RangeOutcome::Deferred`.
    pub fn resolved(request: &RangeRequest, header_revision: i64, at_main: i64) -> RangeEvaluator {
        let limited = request.limit > 0 && has_default_order(request) && !has_revision_filter(request);
        let limit = usize::try_from(request.limit).unwrap_or(usize::MAX);
        let projection = match (request.keys_only, request.sort_target == SortTarget::Value as i32) {
            (false, _) => ResponseFieldSelection::Record,
            (true, true) => ResponseFieldSelection::WithoutValue,
            (true, false) => ResponseFieldSelection::FromIndex,
        };
        let start = request.key.clone();
        RangeEvaluator {
            at_main,
            stop_after: if limited { limit.saturating_add(1) } else { usize::MAX },
            projection,
            next: if request.count_only {
                RangeEvaluationPhase::Count(start)
            } else {
                RangeEvaluationPhase::Rows(start)
            },
            found: 0,
            known_count: None,
            counted_from: None,
            result: RangeQueryResult {
                revision: header_revision,
                rows: Vec::new(),
                more: false,
                count: 0,
                projection,
            },
            request: request.clone(),
        }
    }

    /// An upper bound on the key-values that the range would return now. `at_main` is the newest revision.
    pub fn rows_at_most(request: &RangeRequest, keys: &impl KeyIndexReader, at_main: i64) -> u64 {
        if request.count_only {
            return 0;
        }
        let run = RangeEvaluator::resolved(request, at_main, at_main);
        let end = RangeEnd::from_request(&request.range_end);
        let (mut counted, mut resume) = keys.count(&request.key, end, at_main);
        while let Some(key) = resume.filter(|_| counted < run.stop_after as u64) {
            let more = keys.count(&key, RangeEnd::from_request(&request.range_end), at_main);
            (counted, resume) = (counted + more.0, more.1);
        }
        counted.min(run.stop_after as u64)
    }

    /// A copy of this range evaluation, reset to its start, that does not keep the request's receive buffer alive.
    pub fn restarted(&self) -> RangeEvaluator {
        let request = RangeRequest {
            key: Bytes::copy_from_slice(&self.request.key),
            range_end: Bytes::copy_from_slice(&self.request.range_end),
            ..self.request.clone()
        };
        RangeEvaluator::resolved(&request, self.result.revision, self.at_main)
    }

    /// Scans a bounded number of keys. Returns true when the range request is complete.
    pub fn step(&mut self, keys: &impl KeyIndexReader) -> bool {
        self.step_within(keys, usize::MAX)
    }

    /// Scans a bounded number of keys, collecting at most `rows_max`. Returns true when the range request is complete.
    pub fn step_within(&mut self, keys: &impl KeyIndexReader, rows_max: usize) -> bool {
        match std::mem::replace(&mut self.next, RangeEvaluationPhase::Done) {
            RangeEvaluationPhase::Rows(start) => self.collect(keys, &start, rows_max),
            RangeEvaluationPhase::Count(start) => {
                let end = RangeEnd::from_request(&self.request.range_end);
                let (counted, resume) = keys.count(&start, end, self.at_main);
                self.result.count += counted as i64;
                if let Some(key) = resume {
                    self.next = RangeEvaluationPhase::Count(key.into());
                }
            }
            RangeEvaluationPhase::Done => {}
        }
        matches!(self.next, RangeEvaluationPhase::Done)
    }

    fn collect(&mut self, keys: &impl KeyIndexReader, start: &[u8], rows_max: usize) {
        let end = RangeEnd::from_request(&self.request.range_end);
        let top_rows = self.top_rows().unwrap_or(usize::MAX);
        let RangeQueryResult { rows, count, .. } = &mut self.result;
        let request = &self.request;
        let before = rows.len();
        let stop_at = before.saturating_add(rows_max.min(self.stop_after - self.found));
        let with_key = self.projection == ResponseFieldSelection::FromIndex;
        let mut last = None;
        let resume = keys.range(start, end, self.at_main, &mut |key, meta| {
            *count += 1;
            if matches_filters(request, &meta) {
                self.found += 1;
                let mut row = RangeResultKey {
                    revision: meta.revision,
                    create_revision: meta.create_revision,
                    version: meta.version,
                    key: None,
                };
                if rows.len() == top_rows {
                    let (last_key, at) = *last.get_or_insert_with(|| last_in_response(request, rows));
                    if sort_key(request, rows.len(), &row, [0; 8]) >= last_key {
                        return ControlFlow::Continue(());
                    }
                    rows.remove(at);
                    last = None;
                }
                row.key = with_key.then(|| key.into());
                rows.push(row);
            }
            if rows.len() < stop_at {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        if let Some(key) = resume {
            let key = Bytes::from(key);
            if self.found < self.stop_after {
                self.next = RangeEvaluationPhase::Rows(key);
                return;
            }
            self.counted_from = Some((key.clone(), self.result.count));
            match self.known_count {
                Some(count) => self.result.count = count,
                None => self.next = RangeEvaluationPhase::Count(key),
            }
        }
    }

    /// The keys beyond the limit, which were only counted. Call it after `step` has returned true.
    pub fn remainder(&self) -> Option<RangeRemainder> {
        let (start, before) = self.counted_from.clone()?;
        Some(RangeRemainder {
            start,
            range_end: self.request.range_end.clone(),
            at_main: self.at_main,
            count: self.result.count - before,
        })
    }

    /// Takes the count from `remainder` if this range is the next page of its list, and returns whether it is.
    pub fn continue_list(&mut self, remainder: &RangeRemainder, keys: &impl KeyIndexReader) -> bool {
        let start = &self.request.key;
        let range_end = &self.request.range_end;
        if (self.at_main, range_end) != (remainder.at_main, &remainder.range_end) || *start >= remainder.start {
            return false;
        }
        // The previous page has looked at one key more than it returned.
        let mut before = 0;
        let resume = keys.range(start, RangeEnd::Before(&remainder.start), self.at_main, &mut |_, _| {
            before += 1;
            if before > 1 {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        self.known_count = resume.is_none().then_some(before + remainder.count);
        self.known_count.is_some()
    }

    /// Whether [`Self::continue_list`] has found this range to be the next page of a list.
    pub fn is_later_page(&self) -> bool {
        self.known_count.is_some()
    }

    /// A copy for reading ahead. A client that has asked for a second page probably wants all, so the copy of a later
    /// page has no limit.
    pub fn with_later_pages(&self) -> RangeEvaluator {
        let mut ahead = self.clone();
        if self.is_later_page() {
            ahead.request.limit = 0;
            ahead.stop_after = usize::MAX;
            if let Some((key, _)) = ahead.counted_from.take() {
                ahead.next = RangeEvaluationPhase::Rows(key);
            }
        }
        ahead
    }

    /// Whether further steps may find key-values of the response.
    pub fn has_rows_left(&self) -> bool {
        let is_full = self.is_in_key_order() && self.limit().is_some_and(|limit| self.found >= limit);
        matches!(self.next, RangeEvaluationPhase::Rows(_)) && !is_full
    }

    /// Keys counted so far.
    pub fn counted(&self) -> usize {
        self.result.count as usize
    }

    /// The keys that were looked at one by one, unlike those that the index has only counted.
    pub(super) fn visited(&self) -> usize {
        match &self.counted_from {
            _ if self.request.count_only => 0,
            Some((_, before)) => *before as usize,
            None => self.counted(),
        }
    }

    /// The number of key-values found so far, including those that were taken or dropped.
    pub fn found(&self) -> usize {
        self.found
    }

    /// The limit of a sorted range that holds no more key-values than that, like the reads of a lock's waiters.
    pub fn top_rows(&self) -> Option<usize> {
        let is_selective = || self.stop_after == usize::MAX && !self.is_in_key_order() && !self.needs_values();
        self.limit()
            .filter(|&limit| limit <= RANGE_TOP_ROWS_MAX && is_selective())
    }

    /// The key-values found so far and not yet taken.
    pub fn rows(&self) -> &[RangeResultKey] {
        &self.result.rows
    }

    /// Takes the key-values found so far, up to the limit, so that they can be streamed. The response must be [in key
    /// order](Self::is_in_key_order).
    pub fn take_rows(&mut self) -> Vec<RangeResultKey> {
        debug_assert!(self.is_in_key_order());
        let beyond = self.found.saturating_sub(self.limit().unwrap_or(usize::MAX));
        let mut rows = std::mem::take(&mut self.result.rows);
        rows.truncate(rows.len().saturating_sub(beyond));
        rows
    }

    /// Takes the key-values found so far, regardless of the limit, for a caller that sorts them by
    /// [`RangeEvaluator::sort_key`].
    pub fn take_unsorted_rows(&mut self) -> Vec<RangeResultKey> {
        std::mem::take(&mut self.result.rows)
    }

    /// A number that ascends in response order, for the key-value at `position` in key order. A sort by value
    /// takes it from the big-endian `value_code`.
    pub fn sort_key(&self, position: usize, row: &RangeResultKey, value_code: [u8; 8]) -> u64 {
        sort_key(&self.request, position, row, value_code)
    }

    pub fn is_descending(&self) -> bool {
        self.request.sort_order == SortOrder::Descend as i32
    }

    /// Whether the response lists key-values in the order in which they are found.
    pub fn is_in_key_order(&self) -> bool {
        let by_key = !matches!(
            SortTarget::try_from(self.request.sort_target),
            Ok(SortTarget::Value | SortTarget::Version | SortTarget::Create | SortTarget::Mod)
        );
        self.request.count_only || (by_key && !self.is_descending())
    }

    pub fn projection(&self) -> ResponseFieldSelection {
        self.projection
    }

    /// The request's limit, if it has one.
    pub fn limit(&self) -> Option<usize> {
        usize::try_from(self.request.limit).ok().filter(|limit| *limit > 0)
    }

    /// The revision of the response's header.
    pub fn header_revision(&self) -> i64 {
        self.result.revision
    }

    /// The revision at which the range reads.
    pub fn at_main(&self) -> i64 {
        self.at_main
    }

    /// Whether the key-values are sorted by value, so that `finish` needs the records of [`RangeEvaluator::rows`].
    pub fn needs_values(&self) -> bool {
        !self.request.count_only && self.request.sort_target == SortTarget::Value as i32
    }

    /// Sorts the key-values and applies the limit, after `step` has returned true. `value` returns the value of a
    /// key-value by its position in [`RangeEvaluator::rows`], and is only called if [`RangeEvaluator::needs_values`].
    pub fn finish<'v>(mut self, value: impl Fn(usize) -> &'v [u8]) -> RangeQueryResult {
        self.sort(value);
        if let Some(limit) = self.limit().filter(|limit| self.found > *limit) {
            self.result.rows.truncate(limit);
            self.result.more = true;
        }
        self.result
    }

    /// Key-values that tie stay in key order, in both sort directions. etcd's sort does the same for up to twelve
    /// key-values or if all key-values tie, and otherwise guarantees no order.
    fn sort<'v>(&mut self, value: impl Fn(usize) -> &'v [u8]) {
        let descend = self.is_descending();
        let directed = |ascending: Ordering| if descend { ascending.reverse() } else { ascending };
        let rows = &mut self.result.rows;
        match SortTarget::try_from(self.request.sort_target) {
            Ok(SortTarget::Value) => {
                let mut order: Vec<usize> = (0..rows.len()).collect();
                order.sort_by(|&left, &right| directed(value(left).cmp(value(right))));
                let mut unsorted: Vec<_> = std::mem::take(rows).into_iter().map(Some).collect();
                rows.extend(order.into_iter().filter_map(|position| unsorted[position].take()));
            }
            Ok(SortTarget::Version) => rows.sort_by(|left, right| directed(left.version.cmp(&right.version))),
            Ok(SortTarget::Create) => {
                rows.sort_by(|left, right| directed(left.create_revision.cmp(&right.create_revision)))
            }
            Ok(SortTarget::Mod) => rows.sort_by(|left, right| directed(left.revision.main.cmp(&right.revision.main))),
            // The index returns key-values in ascending key order.
            Ok(SortTarget::Key) | Err(_) if descend => rows.reverse(),
            Ok(SortTarget::Key) | Err(_) => {}
        }
    }
}

#[inline]
fn sort_key(request: &RangeRequest, position: usize, row: &RangeResultKey, value_code: [u8; 8]) -> u64 {
    let ascending = match SortTarget::try_from(request.sort_target) {
        Ok(SortTarget::Value) => u64::from_be_bytes(value_code),
        Ok(SortTarget::Version) => row.version as u64,
        Ok(SortTarget::Create) => row.create_revision as u64,
        Ok(SortTarget::Mod) => row.revision.main as u64,
        Ok(SortTarget::Key) | Err(_) => position as u64,
    };
    if request.sort_order == SortOrder::Descend as i32 {
        !ascending
    } else {
        ascending
    }
}

/// The sort key and the position of the key-value that the response would have last. `rows` are in key order.
fn last_in_response(request: &RangeRequest, rows: &[RangeResultKey]) -> (u64, usize) {
    let keyed = |(at, row)| (sort_key(request, at, row, [0; 8]), at);
    rows.iter().enumerate().map(keyed).max().unwrap_or_default()
}

fn matches_filters(request: &RangeRequest, meta: &KeyVersionMetadata) -> bool {
    let modified = meta.revision.main;
    let created = meta.create_revision;
    (request.max_mod_revision == 0 || modified <= request.max_mod_revision)
        && (request.min_mod_revision == 0 || modified >= request.min_mod_revision)
        && (request.max_create_revision == 0 || created <= request.max_create_revision)
        && (request.min_create_revision == 0 || created >= request.min_create_revision)
}
