//! List workloads: single calls, and paginated lists.

use super::{CallCountingMode, FreeCallSlot, Workload};
use crate::client::ScannedResponse;
use crate::load::template::{Call, ListOptions, RequestTemplate};
use std::time::Instant;

/// Repeatedly lists all keys, or a randomly chosen partition of them.
pub struct ListWorkload {
    pub templates: Vec<RequestTemplate>,
    pub keys: u64,
    /// Keys per listed partition of the key space; 0 to list all keys.
    pub part: u64,
}

impl Workload for ListWorkload {
    fn templates(&self) -> &[RequestTemplate] {
        &self.templates
    }

    fn next(&mut self, turn: FreeCallSlot) -> Option<Call> {
        let parts = self.keys.checked_div(self.part).unwrap_or(1).max(1);
        let key = turn.random % parts * self.part;
        Some(Call { key, ..Call::default() })
    }
}

/// Callers that repeatedly page through all keys, at the revision of their first page. A list counts as one operation.
pub struct PagedListWorkload {
    templates: [RequestTemplate; 2],
    keys: u64,
    page: u64,
    /// When each slot's list was due; `None` between lists.
    began: Vec<Option<Instant>>,
    follow_up: Option<(usize, Call)>,
}

const PAGE: usize = 0;
/// The index of the request template for the last page of a list, which may be shorter.
const LAST_PAGE: usize = 1;

impl PagedListWorkload {
    pub fn new(slots: usize, keys: u64, list: ListOptions) -> Self {
        let page = if list.limit == 0 { keys } else { list.limit.min(keys) };
        let list = ListOptions { has_end: true, ..list };
        Self {
            templates: [
                RequestTemplate::list(list, page),
                RequestTemplate::list(list, (keys - 1) % page + 1),
            ],
            keys,
            page,
            began: vec![None; slots],
            follow_up: None,
        }
    }

    fn page(&self, key: u64, revision: i64) -> Call {
        Call {
            template: if key + self.page < self.keys { PAGE } else { LAST_PAGE },
            key,
            end: self.keys,
            number: revision,
        }
    }
}

impl Workload for PagedListWorkload {
    fn templates(&self) -> &[RequestTemplate] {
        &self.templates
    }

    fn next(&mut self, turn: FreeCallSlot) -> Option<Call> {
        if self.began[turn.slot].is_some() {
            return None;
        }
        self.began[turn.slot] = Some(turn.due);
        Some(self.page(0, 0))
    }

    fn done(&mut self, slot: usize, call: &Call, reply: &ScannedResponse) -> CallCountingMode {
        if call.template == LAST_PAGE {
            return CallCountingMode::Since(self.began[slot].take().expect("the list has begun"));
        }
        let revision = if call.number == 0 { reply.revision } else { call.number };
        self.follow_up = Some((slot, self.page(call.key + self.page, revision)));
        CallCountingMode::Step
    }

    fn next_follow_up(&mut self) -> Option<(usize, Call)> {
        self.follow_up.take()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{reply, turn};
    use super::*;

    #[test]
    fn list_keeps_its_first_revision_and_completes_with_its_last_page() {
        let list = ListOptions {
            limit: 4,
            ..ListOptions::default()
        };
        let mut lists = PagedListWorkload::new(2, 10, list);
        let due = turn(1, 0);
        let mut call = lists.next(due).unwrap();
        assert_eq!((call.template, call.key, call.end, call.number), (PAGE, 0, 10, 0));
        assert!(lists.next(due).is_none(), "its list is in flight");
        for (revision, expected) in [(70, (PAGE, 4, 70)), (71, (LAST_PAGE, 8, 70))] {
            assert_eq!(lists.done(1, &call, &reply(revision)), CallCountingMode::Step);
            call = lists.next_follow_up().unwrap().1;
            assert_eq!((call.template, call.key, call.number), expected);
        }
        assert_eq!(lists.done(1, &call, &reply(72)), CallCountingMode::Since(due.due));
        assert_eq!(lists.next(due).unwrap().number, 0);
    }

    #[test]
    fn list_of_one_page_uses_the_last_page_template() {
        let mut lists = PagedListWorkload::new(1, 10, ListOptions::default());
        let call = lists.next(turn(0, 0)).unwrap();
        assert_eq!((call.template, call.key, call.end), (LAST_PAGE, 0, 10));
        assert!(matches!(lists.done(0, &call, &reply(5)), CallCountingMode::Since(_)));
    }
}
