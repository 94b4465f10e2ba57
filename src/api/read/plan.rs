//! Plans how a response with records is produced: that of a range, a read-only transaction or a write.
//!
//! Each first tries to encode its response whole, from memory. [`plan`] takes the result and returns the next step,
//! which is repeated until the response is buffered or streamed:
//!
//! | step | runs in | why it exists |
//! |---|---|---|
//! | reply | the same loop iteration | a small response needs no task |
//! | load a page, and try again | a task, at foreground priority | a small response must not queue behind long reads |
//! | scan the rest, and try again | a long task | measuring and then streaming a medium list takes 50 % longer |
//! | stream | a long task | its memory is bounded at any size, and it reports unreadable records |

use crate::limits::{API_DIRECT_ROWS, API_PART_BYTES, API_WHOLE_ROWS};
use ringd_storage::pages::{PageAddress, RecordId};

/// A page that has to be loaded, to read the record with this id.
pub(super) struct MissingPage {
    pub address: PageAddress,
    pub id: RecordId,
}

/// Why a response could not be encoded whole. The plan passes a `Page` on without looking at it.
pub(super) enum Obstacle<Page = MissingPage> {
    /// A small page is not in memory.
    Miss(Page),
    /// The range is too long to be scanned without a task. `rows_max` bounds its key-values, unless it reads an old
    /// revision, at which only a scan can count them.
    Unscanned { rows_max: Option<u64> },
    /// The response, a page of it or the work for it is too large, or a record is unreadable.
    TooLarge,
}

impl<Page> Obstacle<Page> {
    /// This obstacle in a response with `rows` key-values. Every retry after a page load looks all of them up again,
    /// which pays only for a few.
    pub(super) fn among(self, rows: usize) -> Obstacle<Page> {
        match self {
            Obstacle::Miss(_) if rows > API_DIRECT_ROWS => Obstacle::TooLarge,
            obstacle => obstacle,
        }
    }
}

/// The next step towards a response.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Plan<Response, Page = MissingPage> {
    /// Send this response at once.
    Reply(Response),
    /// Load this page, and try again.
    Load(Page),
    /// Scan the whole range without yielding, and try again.
    Scan,
    /// Measure the response, and then encode it under flow control.
    Stream,
}

/// The step after an `attempt` to encode a response whole. The call may load `loads_left` more pages, and `has_memory`
/// tells whether it may buffer a response of some length.
#[inline]
pub(super) fn plan<Response: AsRef<[u8]>, Page>(
    attempt: Result<Response, Obstacle<Page>>,
    loads_left: usize,
    has_memory: impl FnOnce(usize) -> bool,
) -> Plan<Response, Page> {
    match attempt {
        Ok(response) => {
            let length = response.as_ref().len();
            if length <= API_PART_BYTES && has_memory(length) {
                Plan::Reply(response)
            } else {
                Plan::Stream
            }
        }
        Err(Obstacle::Miss(page)) if loads_left > 0 => Plan::Load(page),
        Err(Obstacle::Unscanned { rows_max: Some(rows) }) if rows <= API_WHOLE_ROWS => Plan::Scan,
        Err(Obstacle::Miss(_) | Obstacle::Unscanned { .. } | Obstacle::TooLarge) => Plan::Stream,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_follows_from_the_attempt_the_loads_and_the_memory() {
        use Obstacle::{Miss, TooLarge};
        use Plan::{Load, Reply, Scan, Stream};
        const ANY: usize = usize::MAX;
        let bytes = |length: usize| vec![0; length];
        let unscanned = |rows_max| Err(Obstacle::Unscanned { rows_max });
        // The attempt, the loads that are left, the bytes that may be buffered, and the plan.
        let table = [
            (Ok(bytes(100)), 0, 100, Reply(bytes(100))),
            (Ok(bytes(100)), 1, 99, Stream),
            (Ok(bytes(API_PART_BYTES)), 1, ANY, Reply(bytes(API_PART_BYTES))),
            (Ok(bytes(API_PART_BYTES + 1)), 1, ANY, Stream),
            (Err(Miss(7)), 1, 0, Load(7)),
            (Err(Miss(7)), 0, ANY, Stream),
            (Err(Miss(7).among(API_DIRECT_ROWS)), 1, ANY, Load(7)),
            (Err(Miss(7).among(API_DIRECT_ROWS + 1)), 1, ANY, Stream),
            (unscanned(Some(0)), 0, ANY, Scan),
            (unscanned(Some(API_WHOLE_ROWS)), 1, ANY, Scan),
            (unscanned(Some(API_WHOLE_ROWS + 1)), 1, ANY, Stream),
            (unscanned(None), 1, ANY, Stream),
            (Err(TooLarge), 1, ANY, Stream),
        ];
        for (row, (attempt, loads_left, memory, expected)) in table.into_iter().enumerate() {
            let planned = plan(attempt, loads_left, |length| length <= memory);
            assert!(planned == expected, "row {row}");
        }
    }
}
