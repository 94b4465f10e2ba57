//! Checks watch events against acknowledged writes, and measures their delay.

use super::scan::Event;
use crate::load::series::histogram;
use hdrhistogram::Histogram;
use std::collections::VecDeque;
use std::io;
use std::time::Instant;

/// An acknowledged update of a pod.
#[derive(Clone, Copy)]
pub struct AcknowledgedWrite {
    /// The event that every watch must receive for this write.
    pub event: Event,
    pub submitted: Instant,
    pub acknowledged: Instant,
    pub measured: bool,
}

#[derive(Default)]
struct WatchProgress {
    start_revision: i64,
    /// The revision of the last event received.
    received: i64,
    checked_count: usize,
    /// Watch events that arrived before their write's acknowledgement, and all later events of the watch.
    unchecked: VecDeque<(Event, Instant)>,
}

pub struct WatchEventVerifier {
    first_revision: i64,
    /// The acknowledged writes, indexed by revision from `first_revision` on. Node heartbeats leave gaps.
    writes: Vec<Option<AcknowledgedWrite>>,
    watches: Vec<WatchProgress>,
    pub since_submission: Histogram<u64>,
    pub since_acknowledgement: Histogram<u64>,
}

impl WatchEventVerifier {
    pub fn new(first_revision: i64, watches: usize) -> io::Result<WatchEventVerifier> {
        let mut audit = WatchEventVerifier {
            first_revision,
            writes: Vec::new(),
            watches: (0..watches).map(|_| WatchProgress::default()).collect(),
            since_submission: histogram()?,
            since_acknowledgement: histogram()?,
        };
        (0..watches).for_each(|watch| audit.restart(watch, first_revision));
        Ok(audit)
    }

    /// From now on `watch` must deliver the writes from `start_revision` on.
    pub fn restart(&mut self, watch: usize, start_revision: i64) {
        self.watches[watch] = WatchProgress {
            start_revision,
            received: start_revision - 1,
            ..WatchProgress::default()
        };
    }

    pub fn acknowledged(&mut self, write: AcknowledgedWrite) -> io::Result<()> {
        let revision = write.event.row.mod_revision;
        let index = usize::try_from(revision - self.first_revision).ok();
        // The bound keeps an implausibly large revision from exhausting memory.
        let index = index.filter(|index| *index < self.writes.len() + (1 << 24));
        let index =
            index.ok_or_else(|| io::Error::other(format!("a write got the implausible revision {revision}")))?;
        if index >= self.writes.len() {
            self.writes.resize(index + 1, None);
        }
        match self.writes[index].replace(write) {
            Some(_) => Err(io::Error::other(format!("two writes got revision {revision}"))),
            None => Ok(()),
        }
    }

    pub fn received(&mut self, watch: usize, event: Event, arrived: Instant) -> io::Result<()> {
        let (state, revision) = (&mut self.watches[watch], event.row.mod_revision);
        if revision <= state.received {
            let message = format!("watch {watch} received revision {revision} after {}", state.received);
            return Err(io::Error::other(message));
        }
        state.received = revision;
        state.unchecked.push_back((event, arrived));
        Ok(())
    }

    /// Checks the events whose writes have been acknowledged.
    pub fn check(&mut self) -> io::Result<()> {
        for (index, watch) in self.watches.iter_mut().enumerate() {
            while let Some(&(event, arrived)) = watch.unchecked.front()
                && let Some(Some(write)) = self.writes.get((event.row.mod_revision - self.first_revision) as usize)
            {
                if event != write.event {
                    let message = format!("watch {index} received {event:?}, expected {:?}", write.event);
                    return Err(io::Error::other(message));
                }
                if write.measured {
                    let delay = |since| arrived.saturating_duration_since(since).as_nanos() as u64;
                    self.since_submission.saturating_record(delay(write.submitted));
                    self.since_acknowledgement.saturating_record(delay(write.acknowledged));
                }
                watch.checked_count += 1;
                watch.unchecked.pop_front();
            }
        }
        Ok(())
    }

    /// Whether every watch has reached the last write; an error if one skipped or invented an event on the way.
    /// No write may be in flight.
    pub fn is_complete(&mut self) -> io::Result<bool> {
        self.check()?;
        let last = self.first_revision + self.writes.len() as i64 - 1;
        if self.watches.iter().any(|watch| watch.received < last) {
            return Ok(false);
        }
        for (index, watch) in self.watches.iter().enumerate() {
            if let Some((event, _)) = watch.unchecked.front() {
                return Err(io::Error::other(format!(
                    "watch {index} received {event:?}, which no write caused"
                )));
            }
            let skipped = (watch.start_revision - self.first_revision) as usize;
            let expected = self.writes.iter().skip(skipped).flatten().count();
            if watch.checked_count != expected {
                let message = format!("watch {index} received {} of {expected} events", watch.checked_count);
                return Err(io::Error::other(message));
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::super::scan::KeyValueMetadata;
    use super::*;
    use std::time::Duration;

    fn event(mod_revision: i64) -> Event {
        let row = |mod_revision| KeyValueMetadata {
            mod_revision,
            version: 1,
            value_bytes: 100,
        };
        Event {
            key_hash: 1,
            row: row(mod_revision),
            previous: row(1),
            deleted: false,
        }
    }

    /// Audits `events`, which all arrive before the writes 10, 12 and 13 are acknowledged.
    fn audit(events: &[Event]) -> io::Result<(bool, WatchEventVerifier)> {
        let (mut audit, start) = (WatchEventVerifier::new(10, 1)?, Instant::now());
        for event in events {
            audit.received(0, *event, start + Duration::from_millis(5))?;
            audit.check()?;
        }
        for revision in [12, 10, 13] {
            audit.acknowledged(AcknowledgedWrite {
                event: event(revision),
                submitted: start,
                acknowledged: start + Duration::from_millis(6),
                measured: revision > 10,
            })?;
        }
        Ok((audit.is_complete()?, audit))
    }

    #[test]
    fn events_that_overtake_their_acknowledgement_are_timed() {
        let (complete, audit) = audit(&[10, 12, 13].map(event)).unwrap();
        assert!(complete);
        assert_eq!(
            (audit.since_submission.len(), audit.since_acknowledgement.max()),
            (2, 0)
        );
        assert!(
            audit
                .since_submission
                .equivalent(audit.since_submission.max(), 5_000_000)
        );
    }

    #[test]
    fn lagging_watch_is_incomplete() {
        assert!(!audit(&[10, 12].map(event)).unwrap().0);
    }

    #[test]
    fn lost_repeated_reordered_and_invented_events_are_errors() {
        for revisions in [&[10, 13][..], &[10, 12, 12, 13], &[12, 10, 13], &[10, 11, 12, 13]] {
            let events: Vec<_> = revisions.iter().copied().map(event).collect();
            assert!(audit(&events).is_err(), "{revisions:?}");
        }
    }

    #[test]
    fn missing_or_short_previous_value_is_an_error() {
        let short = KeyValueMetadata {
            value_bytes: 99,
            ..event(12).previous
        };
        for previous in [KeyValueMetadata::default(), short] {
            assert!(audit(&[event(10), Event { previous, ..event(12) }, event(13)]).is_err());
        }
    }
}
