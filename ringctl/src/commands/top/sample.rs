//! Reads a sample of the writes of a measurement from a member's history.
//!
//! The sample is read after the measurement, with ordinary watches. So a write costs nothing more, the member checks
//! the caller's permissions, and the watches are not part of the measured load. All writes are read if they are few.
//! Otherwise the revisions are divided into equal parts, and the start of each part stands for all of it.

use ringctl_online::failure::{Failure, Result};
use ringd_client::proto::watch_request::RequestUnion;
use ringd_client::proto::{Event, WatchCreateRequest, WatchRequest, WatchResponse};
use ringd_client::{Client, Method};
use std::ops::Range;

const WATCH: Method = Method::read("/etcdserverpb.Watch/Watch").local();
/// The most watches of one sample.
const PARTS: i64 = 8;
/// A watch ends with the revision, or the fragment of a large revision, that exceeds this size.
const PART_BYTES: usize = 1 << 20;

/// Consecutive events, each of which stands for `weight` writes.
pub(super) struct Part {
    pub events: Vec<Event>,
    pub weight: f64,
}

/// How well a sample describes all writes, from best to worst.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Accuracy {
    #[default]
    Exact,
    /// Some writes stand for others.
    Sampled,
    /// Some writes are missing, and none stand for them.
    Incomplete,
}

impl Accuracy {
    pub(super) fn name(self) -> &'static str {
        match self {
            Accuracy::Exact => "exact",
            Accuracy::Sampled => "sampled",
            Accuracy::Incomplete => "incomplete",
        }
    }
}

#[derive(Default)]
pub(super) struct Sample {
    pub parts: Vec<Part>,
    pub accuracy: Accuracy,
}

impl Sample {
    /// Reads the sample of `revisions`. If this fails or is canceled, the parts that were read remain.
    pub(super) async fn read(&mut self, client: &Client, revisions: Range<i64>) -> Result {
        let part_length = revisions.end.saturating_sub(revisions.start) / PARTS + 1;
        let mut next = revisions.start;
        for part in 1..=PARTS {
            if next >= revisions.end {
                break;
            }
            let (events, reached) = self.watch(client, next..revisions.end).await?;
            let part_end = revisions.start.saturating_add(part_length.saturating_mul(part));
            let end = reached.max(part_end.min(revisions.end));
            if reached < end {
                self.accuracy = self.accuracy.max(Accuracy::Sampled);
            }
            self.parts.push(Part {
                events,
                weight: (end - next) as f64 / (reached - next).max(1) as f64,
            });
            next = end;
        }
        Ok(())
    }

    /// Returns the first events of `revisions`, and the revision after them.
    ///
    /// The client's own watcher would join all fragments, and the deletion of a prefix can be as large as the store.
    async fn watch(&mut self, client: &Client, revisions: Range<i64>) -> Result<(Vec<Event>, i64)> {
        let create = WatchCreateRequest::prefix("").with_start_revision(revisions.start);
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create.with_prev_kv().with_fragment())),
        };
        let (_sender, mut responses) = client.bidi_stream::<_, WatchResponse>(WATCH, &request).await?;
        let mut events = Vec::new();
        let mut bytes = 0;
        let mut reached = revisions.start;
        while let Some(response) = responses.next().await.transpose()? {
            if response.compact_revision != 0 {
                self.accuracy = Accuracy::Incomplete;
                return Ok((events, response.compact_revision.clamp(reached, revisions.end)));
            }
            if response.canceled {
                return Err(Failure::error(response.cancel_reason));
            }
            for event in response.events {
                let revision = event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
                if revision >= revisions.end || revision >= reached && bytes >= PART_BYTES {
                    return Ok((events, revision.min(revisions.end)));
                }
                reached = reached.max(revision + 1);
                bytes += size_of::<Event>() + prost::Message::encoded_len(&event);
                events.push(event);
            }
            if bytes >= PART_BYTES || reached == revisions.end && !response.fragment {
                if response.fragment {
                    self.accuracy = Accuracy::Incomplete;
                }
                return Ok((events, reached));
            }
        }
        Err(Failure::error("the member ended the watch"))
    }
}
