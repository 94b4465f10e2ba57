//! Checks that each watch gets every version of its key, once and in order.

use super::model::{Model, expect_equal};
use ringd_proto::etcdserverpb::WatchResponse;
use std::io;

struct Cursor {
    key: usize,
    /// The last version that has arrived, or that precedes the watch.
    version: usize,
    is_created: bool,
}

#[derive(Default)]
pub struct WatchCursors(Vec<Cursor>);

impl WatchCursors {
    /// Returns the new watch's ID.
    pub fn add(&mut self, key: usize, version: usize) -> i64 {
        self.0.push(Cursor {
            key,
            version,
            is_created: false,
        });
        self.0.len() as i64
    }

    /// The number of events and confirmations that have yet to arrive.
    pub fn missing(&self, model: &Model) -> usize {
        let events = |cursor: &Cursor| model.versions(cursor.key).len().saturating_sub(cursor.version);
        self.0
            .iter()
            .map(|cursor| events(cursor) + usize::from(!cursor.is_created))
            .sum()
    }

    /// Returns how many of the missing ones the response has.
    pub fn advance(&mut self, model: &Model, response: WatchResponse) -> io::Result<usize> {
        expect_equal(
            "cancellation",
            response.canceled.then_some(&response.cancel_reason),
            None,
        )?;
        let cursor = self.0.get_mut((response.watch_id as usize).wrapping_sub(1));
        let cursor = cursor.ok_or_else(|| io::Error::other(format!("unknown watch {}", response.watch_id)))?;
        expect_equal("`created`", response.created, !cursor.is_created)?;
        cursor.is_created = true;
        let arrived = response.events.len() + usize::from(response.created);
        for event in response.events {
            cursor.version += 1;
            model.check(&event.kv.unwrap_or_default(), cursor.key, cursor.version)?;
        }
        Ok(arrived)
    }
}
