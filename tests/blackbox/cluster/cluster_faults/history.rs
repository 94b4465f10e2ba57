//! A linearizability checker for the clients' requests and responses.
//!
//! Every write has a unique value and creates one revision, and the store's whole history is read at the end. The order
//! therefore needs no search: a write is linearized at its revision, and a read right after the revision in its
//! response. It remains to check that each response matches the state at that point, that no write was lost, and that
//! no operation is ordered before one that completed before it was invoked. This takes linear time, and also shows that
//! no client sees a revision decrease.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

/// One revision of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionChanges {
    pub key: String,
    /// The value written; empty for a deletion.
    pub value: String,
}

/// A client's request.
#[derive(Clone, Debug)]
pub enum Request {
    /// Writes a unique value. If `expected` is set, the key's mod revision must equal it.
    Write {
        key: String,
        value: String,
        expected: Option<i64>,
    },
    /// Reads all keys with a prefix.
    Read { prefix: String },
}

/// The response to a request.
#[derive(Clone, Debug)]
pub enum Response {
    Written,
    /// The write's mod revision compare failed.
    Refused,
    /// The keys found, with their mod revisions.
    Found(Vec<(String, i64)>),
}

#[derive(Clone, Debug)]
struct RecordedOperation {
    request: Request,
    /// The highest revision in any response received before this request was sent.
    floor: i64,
    /// The revision in the response's header, and the response.
    response: Option<(i64, Response)>,
}

/// All operations of all clients.
#[derive(Default)]
pub struct OperationHistory {
    operations: RefCell<Vec<RecordedOperation>>,
    highest: Cell<i64>,
}

/// Counts of the operations in a checked client history.
#[derive(Debug, Default)]
pub struct OperationCounts {
    pub acknowledged: u64,
    pub refused: u64,
    pub reads: u64,
    /// The number of writes that got no response, as (applied, not applied).
    pub unknown: (u64, u64),
}

impl OperationHistory {
    /// Records that a request is sent now. Returns the number to pass to `complete`.
    pub fn invoke(&self, request: Request) -> usize {
        let mut operations = self.operations.borrow_mut();
        operations.push(RecordedOperation {
            request,
            floor: self.highest.get(),
            response: None,
        });
        operations.len() - 1
    }

    /// Records the response to request `number`, which has just arrived.
    pub fn complete(&self, number: usize, revision: i64, response: Response) {
        self.highest.set(self.highest.get().max(revision));
        self.operations.borrow_mut()[number].response = Some((revision, response));
    }

    /// Checks all operations against the store's history, whose first record has revision 2.
    pub fn check(&self, records: &[RevisionChanges]) -> Result<OperationCounts, String> {
        let store = IndexedRevisionHistory::new(records)?;
        let mut summary = OperationCounts::default();
        for operation in self.operations.borrow().iter() {
            let point = store
                .point(operation)
                .map_err(|reason| format!("{reason}: {operation:?}"))?;
            let writes = point.is_some_and(|point| point.writes);
            match (&operation.request, &operation.response) {
                (_, Some((_, Response::Written))) => summary.acknowledged += 1,
                (_, Some((_, Response::Refused))) => summary.refused += 1,
                (_, Some((_, Response::Found(_)))) => summary.reads += 1,
                (Request::Write { .. }, None) if writes => summary.unknown.0 += 1,
                (Request::Write { .. }, None) => summary.unknown.1 += 1,
                (Request::Read { .. }, None) => {}
            }
            let Some(point) = point else { continue };
            // Only a read may be linearized at a revision that a client had already seen.
            if point.revision < operation.floor + i64::from(point.writes) {
                return Err(format!(
                    "revision {} is ordered too early for {}, which was known before: {operation:?}",
                    point.revision, operation.floor
                ));
            }
        }
        Ok(summary)
    }
}

/// The linearization point of an operation.
#[derive(Clone, Copy)]
struct LinearizationPoint {
    revision: i64,
    writes: bool,
}

/// The store's history, indexed by value and by key.
struct IndexedRevisionHistory<'a> {
    records: &'a [RevisionChanges],
    values: BTreeMap<&'a str, i64>,
    keys: BTreeMap<&'a str, Vec<i64>>,
}

impl<'a> IndexedRevisionHistory<'a> {
    fn new(records: &'a [RevisionChanges]) -> Result<Self, String> {
        let (mut values, mut keys) = (BTreeMap::new(), BTreeMap::<&str, Vec<i64>>::new());
        for (record, revision) in records.iter().zip(2..) {
            keys.entry(&record.key).or_default().push(revision);
            if record.value.is_empty() {
                continue;
            }
            if let Some(before) = values.insert(&*record.value, revision) {
                return Err(format!("{record:?} was written twice, at {before} and {revision}"));
            }
        }
        Ok(Self { records, values, keys })
    }

    fn record(&self, revision: i64) -> Option<&RevisionChanges> {
        let at = usize::try_from(revision - 2).ok()?;
        self.records.get(at)
    }

    /// The mod revision of `key` as of `revision`, if the key exists then.
    fn mod_revision(&self, key: &str, revision: i64) -> Option<i64> {
        let written = self.keys.get(key)?;
        let last = written[..written.partition_point(|at| *at <= revision)]
            .last()
            .copied()?;
        self.record(last)
            .filter(|record| !record.value.is_empty())
            .map(|_| last)
    }

    /// The linearization point of an operation; `None` if it had neither a response nor an effect.
    fn point(&self, operation: &RecordedOperation) -> Result<Option<LinearizationPoint>, String> {
        let (revision, response) = match (&operation.request, &operation.response) {
            (Request::Write { value, .. }, None) => {
                let revision = self.values.get(&**value);
                return Ok(revision.map(|revision| LinearizationPoint {
                    revision: *revision,
                    writes: true,
                }));
            }
            (Request::Read { .. }, None) => return Ok(None),
            (_, Some((revision, response))) => (*revision, response),
        };
        match (&operation.request, response) {
            (Request::Write { key, value, expected }, Response::Written) => {
                let record = self.record(revision);
                if !record.is_some_and(|record| record.key == *key && record.value == *value) {
                    return Err(format!("lost write: revision {revision} is {record:?}"));
                }
                let before = self.mod_revision(key, revision - 1).unwrap_or(0);
                if expected.is_some_and(|expected| expected != before) {
                    return Err(format!("written though the key was last written at {before}"));
                }
            }
            (Request::Write { key, value, expected }, Response::Refused) => {
                let found = self.mod_revision(key, revision).unwrap_or(0);
                if *expected == Some(found) || self.values.contains_key(&**value) {
                    return Err(format!("refused though the key was last written at {found}"));
                }
            }
            (Request::Read { prefix }, Response::Found(found)) => {
                let expected = self.range(prefix, revision);
                if expected != *found {
                    return Err(format!("at revision {revision} there was {expected:?}"));
                }
            }
            _ => return Err("the response does not match the request".to_string()),
        }
        let writes = matches!(response, Response::Written);
        Ok(Some(LinearizationPoint { revision, writes }))
    }

    fn range(&self, prefix: &str, revision: i64) -> Vec<(String, i64)> {
        let keys = self.keys.range(prefix..).take_while(|(key, _)| key.starts_with(prefix));
        let mod_revision = keys.filter_map(|(key, _)| Some((key.to_string(), self.mod_revision(key, revision)?)));
        mod_revision.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(value: &str, expected: Option<i64>) -> Request {
        Request::Write {
            key: "a".to_string(),
            value: value.to_string(),
            expected,
        }
    }

    fn read() -> Request {
        let prefix = "a".to_string();
        Request::Read { prefix }
    }

    fn found(revision: i64) -> Response {
        Response::Found(vec![("a".to_string(), revision)])
    }

    fn store(values: &[&str]) -> Vec<RevisionChanges> {
        let record = |value: &&str| RevisionChanges {
            key: "a".to_string(),
            value: value.to_string(),
        };
        values.iter().map(record).collect()
    }

    /// A history of sequential operations.
    fn history(operations: &[(Request, Option<(i64, Response)>)]) -> OperationHistory {
        let history = OperationHistory::default();
        for (request, response) in operations {
            let number = history.invoke(request.clone());
            if let Some((revision, response)) = response {
                history.complete(number, *revision, response.clone());
            }
        }
        history
    }

    #[test]
    fn linearizable_history_is_accepted() {
        let operations = [
            (write("x", None), Some((2, Response::Written))),
            (write("never", None), None),
            (write("late", None), None),
            (read(), Some((2, found(2)))),
            (write("y", Some(2)), Some((3, Response::Written))),
            (write("no", Some(2)), Some((3, Response::Refused))),
            (read(), Some((4, found(4)))),
        ];
        let summary = history(&operations)
            .check(&store(&["x", "y", "late"]))
            .expect("an order");
        assert_eq!((summary.acknowledged, summary.refused, summary.reads), (2, 1, 2));
        assert_eq!(summary.unknown, (1, 1));
    }

    #[test]
    fn non_linearizable_histories_are_rejected() {
        let refused = |operations: &[(Request, Option<(i64, Response)>)], values: &[&str], reason: &str| {
            let error = history(operations).check(&store(values)).expect_err(reason);
            assert!(error.contains(reason), "{error}, not {reason}");
        };
        let (x, y) = (write("x", None), write("y", None));
        let written = |revision| Some((revision, Response::Written));
        let both = [(x.clone(), written(2)), (y.clone(), written(3))];
        refused(&both, &["x"], "lost");
        refused(&both, &["y", "x"], "lost");
        refused(&both, &["x", "y", "x"], "twice");
        let stale = [&both[..], &[(read(), Some((2, found(2))))]].concat();
        refused(&stale, &["x", "y"], "which was known before");
        let wrong = [&both[..], &[(read(), Some((3, found(2))))]].concat();
        refused(&wrong, &["x", "y"], "there was");
        // An invalid history: a read returned the value before its write was sent.
        let early = [(read(), Some((2, found(2)))), (x.clone(), None)];
        refused(&early, &["x"], "which was known before");
        let swapped = [(x.clone(), written(2)), (write("y", Some(7)), written(3))];
        refused(&swapped, &["x", "y"], "written though");
        let unswapped = [(x, written(2)), (write("y", Some(2)), Some((2, Response::Refused)))];
        refused(&unswapped, &["x"], "refused though");
    }
}
