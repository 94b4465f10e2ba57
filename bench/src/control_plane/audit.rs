//! Verifies that every apiserver's watch delivers exactly one matching event per acknowledged write, in revision order.
//!
//! An event may arrive before its write's acknowledgement, so a revision is tracked from whichever comes first until
//! the acknowledgement and all events are in. What remains at the end is a lost event, or an event without a write.

use super::resource::KubeResourceKind;
use super::{APISERVERS, Nanos};
use crate::objects::client::CounterMap;
use crate::objects::scan::Event;
use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;

/// The facts that a write and its events must agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyChangeSummary {
    pub resource: KubeResourceKind,
    pub key_hash: u32,
    /// The length of the value; 0 for a deletion.
    pub value_bytes: u32,
    /// The `mod_revision` before the write; 0 for a creation.
    pub previous_revision: i64,
}

struct UndeliveredRevision {
    change: KeyChangeSummary,
    /// When the write was scheduled to be sent; `None` until it is acknowledged.
    due: Option<Nanos>,
    arrivals: [Option<Nanos>; APISERVERS],
}

#[derive(Default)]
struct WatchPosition {
    /// The revision up to which the watch has delivered everything.
    delivered: i64,
    /// The revision of the last event, if more events of that revision may follow.
    expiring: Option<i64>,
    /// Revisions that the apiserver got from a list instead of from its watch.
    listed: Vec<RangeInclusive<i64>>,
    /// Events of writes that were due before the watch began have no meaningful delay.
    began: Nanos,
}

impl WatchPosition {
    fn was_listed(&self, revision: i64) -> bool {
        self.listed.iter().any(|range| range.contains(&revision))
    }
}

/// The delivery of a watch event: its write was scheduled for `due`, and the event arrived at `arrived`.
pub struct WatchEventDelivery {
    pub resource: KubeResourceKind,
    pub due: Nanos,
    pub arrived: Nanos,
}

pub struct WatchDeliveryVerifier {
    /// Indexed by [`KubeResourceKind`], then by apiserver.
    positions: [[WatchPosition; APISERVERS]; 4],
    pending: CounterMap<i64, UndeliveredRevision>,
    /// By revision, the number of Kubernetes Events that each apiserver saw deleted by a lease expiry, not by a write.
    expiries: BTreeMap<i64, [u32; APISERVERS]>,
    /// Events up to this revision may lack their `prev_kv`, because a compaction may have removed it.
    pub compacted: i64,
    /// Failed writes, which may still have taken effect.
    pub unknown_writes: usize,
    /// Verified events; the caller drains them.
    pub deliveries: Vec<WatchEventDelivery>,
}

fn violation(message: String) -> io::Error {
    io::Error::other(format!("watch verification failed: {message}"))
}

impl UndeliveredRevision {
    fn is_settled(&self, revision: i64, positions: &[[WatchPosition; APISERVERS]; 4]) -> bool {
        let mut watches = self.arrivals.iter().zip(&positions[self.change.resource as usize]);
        self.due.is_some() && watches.all(|(arrival, position)| arrival.is_some() || position.was_listed(revision))
    }
}

impl WatchDeliveryVerifier {
    /// Creates a verifier for watches that start after `revision`.
    pub fn new(revision: i64) -> WatchDeliveryVerifier {
        let position = |_| WatchPosition {
            delivered: revision,
            ..WatchPosition::default()
        };
        WatchDeliveryVerifier {
            positions: std::array::from_fn(|_| std::array::from_fn(position)),
            pending: CounterMap::default(),
            expiries: BTreeMap::new(),
            compacted: 0,
            unknown_writes: 0,
            deliveries: Vec::new(),
        }
    }

    pub fn delivered(&self, resource: KubeResourceKind, apiserver: usize) -> i64 {
        self.positions[resource as usize][apiserver].delivered
    }

    pub fn acknowledged(&mut self, revision: i64, change: KeyChangeSummary, due: Nanos) -> io::Result<()> {
        self.merge(revision, change, |pending| {
            let is_first = pending.due.replace(due).is_none();
            is_first.then_some(0..APISERVERS)
        })
    }

    pub fn received(
        &mut self,
        resource: KubeResourceKind,
        apiserver: usize,
        event: &Event,
        now: Nanos,
    ) -> io::Result<()> {
        let (position, revision) = (
            &mut self.positions[resource as usize][apiserver],
            event.row.mod_revision,
        );
        let is_expiry = event.deleted && resource == KubeResourceKind::Events;
        if revision <= position.delivered && !(is_expiry && position.expiring == Some(revision)) {
            let delivered = position.delivered;
            return Err(violation(format!(
                "{resource:?}: revision {revision} arrived after {delivered}"
            )));
        }
        (position.delivered, position.expiring) = (revision, is_expiry.then_some(revision));
        if is_expiry {
            self.expiries.entry(revision).or_default()[apiserver] += 1;
            return Ok(());
        }
        let change = KeyChangeSummary {
            resource,
            key_hash: event.key_hash,
            value_bytes: event.row.value_bytes,
            // A prev_kv without its value counts as missing.
            previous_revision: if event.previous.value_bytes > 0 {
                event.previous.mod_revision
            } else {
                0
            },
        };
        if event.deleted != (change.value_bytes == 0) {
            return Err(violation(format!("revision {revision} has the wrong type: {event:?}")));
        }
        self.merge(revision, change, |pending| {
            pending.arrivals[apiserver] = Some(now);
            Some(apiserver..apiserver + 1)
        })
    }

    /// Records a write's acknowledgement or watch event under its revision. `update` returns the apiservers whose
    /// delivery of that revision may now be complete, or `None` for a duplicate.
    fn merge(
        &mut self,
        revision: i64,
        change: KeyChangeSummary,
        update: impl FnOnce(&mut UndeliveredRevision) -> Option<std::ops::Range<usize>>,
    ) -> io::Result<()> {
        let pending = self.pending.entry(revision).or_insert(UndeliveredRevision {
            change,
            due: None,
            arrivals: [None; APISERVERS],
        });
        let mut expected = pending.change;
        if revision <= self.compacted {
            expected.previous_revision = change.previous_revision;
        }
        if expected != change {
            return Err(violation(format!(
                "revision {revision} is both {expected:?} and {change:?}"
            )));
        }
        let apiservers = update(pending).ok_or_else(|| violation(format!("two writes got revision {revision}")))?;
        let resource = change.resource;
        for apiserver in apiservers {
            if let (Some(due), Some(arrived)) = (pending.due, pending.arrivals[apiserver])
                && due >= self.positions[resource as usize][apiserver].began
            {
                self.deliveries.push(WatchEventDelivery { resource, due, arrived });
            }
        }
        if pending.is_settled(revision, &self.positions) {
            self.pending.remove(&revision);
        }
        Ok(())
    }

    /// Records a progress notification, after which no event up to `revision` may arrive.
    pub fn progressed(&mut self, resource: KubeResourceKind, apiserver: usize, revision: i64) {
        let position = &mut self.positions[resource as usize][apiserver];
        position.delivered = position.delivered.max(revision);
    }

    /// Records that an apiserver has listed the resource at `revision`, and watches from the next revision.
    pub fn relisted(&mut self, resource: KubeResourceKind, apiserver: usize, revision: i64, now: Nanos) {
        let position = &mut self.positions[resource as usize][apiserver];
        // The previous watch may have delivered only some of a lease expiry's delete events.
        position
            .listed
            .push(position.expiring.take().unwrap_or(position.delivered + 1)..=revision);
        (position.delivered, position.began) = (revision, now);
        self.pending
            .retain(|revision, pending| !pending.is_settled(*revision, &self.positions));
    }

    /// The final check, once no write is in flight. Returns whether all events have arrived; fails if one never can.
    pub fn is_complete(&self) -> io::Result<bool> {
        let mut unacknowledged = 0;
        for (&revision, pending) in &self.pending {
            unacknowledged += usize::from(pending.due.is_none());
            if unacknowledged > self.unknown_writes {
                return Err(violation(format!(
                    "no write has revision {revision}: {:?}",
                    pending.change
                )));
            }
            let positions = &self.positions[pending.change.resource as usize];
            for (apiserver, position) in positions.iter().enumerate() {
                let is_missing = pending.arrivals[apiserver].is_none() && !position.was_listed(revision);
                if is_missing && position.delivered >= revision {
                    let change = pending.change;
                    return Err(violation(format!(
                        "apiserver {apiserver} lost revision {revision}: {change:?}"
                    )));
                }
            }
        }
        for (&revision, counts) in &self.expiries {
            for (count, position) in counts.iter().zip(&self.positions[KubeResourceKind::Events as usize]) {
                if position.delivered > revision && !position.was_listed(revision) && counts.iter().any(|n| n > count) {
                    return Err(violation(format!(
                        "the watches saw {counts:?} Events expire at revision {revision}"
                    )));
                }
            }
        }
        Ok(self.pending.len() == unacknowledged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::scan::KeyValueMetadata;

    const CHANGE: KeyChangeSummary = KeyChangeSummary {
        resource: KubeResourceKind::Pods,
        key_hash: 7,
        value_bytes: 100,
        previous_revision: 3,
    };

    fn event(revision: i64) -> Event {
        let row = |mod_revision| KeyValueMetadata {
            mod_revision,
            version: 1,
            value_bytes: 100,
        };
        Event {
            key_hash: 7,
            row: row(revision),
            previous: row(3),
            deleted: false,
        }
    }

    /// Verifies revisions 11 to 13. Two watches get the correct events before the acknowledgements; one gets `third`.
    fn audit(third: &[Event]) -> io::Result<WatchDeliveryVerifier> {
        let mut audit = WatchDeliveryVerifier::new(10);
        for revision in 11..=13 {
            audit.received(KubeResourceKind::Pods, 0, &event(revision), 5)?;
            audit.received(KubeResourceKind::Pods, 1, &event(revision), 5)?;
            audit.acknowledged(revision, CHANGE, 2)?;
        }
        third
            .iter()
            .try_for_each(|event| audit.received(KubeResourceKind::Pods, 2, event, 9))?;
        Ok(audit)
    }

    fn verdict(third: &[Event]) -> Option<bool> {
        audit(third).and_then(|audit| audit.is_complete()).ok()
    }

    #[test]
    fn correct_watches_complete_and_yield_one_delay_per_event() {
        let audit = audit(&[11, 12, 13].map(event)).unwrap();
        assert!(audit.is_complete().unwrap() && audit.pending.is_empty());
        let delays = audit.deliveries.iter().map(|delivery| delivery.arrived - delivery.due);
        assert_eq!(Vec::from_iter(delays), [3, 3, 3, 3, 3, 3, 7, 7, 7]);
        assert_eq!(verdict(&[11, 12].map(event)), Some(false));
    }

    #[test]
    fn lost_repeated_reordered_and_invented_events_fail() {
        for revisions in [&[11, 13][..], &[11, 12, 12, 13], &[11, 13, 12], &[11, 12, 13, 14]] {
            assert_eq!(
                verdict(&Vec::from_iter(revisions.iter().copied().map(event))),
                None,
                "{revisions:?}"
            );
        }
    }

    #[test]
    fn wrong_key_type_or_previous_value_fails() {
        let (good, previous) = (event(12), KeyValueMetadata::default());
        for wrong in [
            Event { key_hash: 8, ..good },
            Event { deleted: true, ..good },
            Event { previous, ..good },
        ] {
            assert_eq!(verdict(&[event(11), wrong, event(13)]), None, "{wrong:?}");
        }
    }

    #[test]
    fn progress_notification_ahead_of_an_event_fails() {
        let mut audit = audit(&[11, 12].map(event)).unwrap();
        audit.progressed(KubeResourceKind::Pods, 2, 13);
        assert!(audit.is_complete().is_err() && audit.received(KubeResourceKind::Pods, 2, &event(13), 9).is_err());
    }

    #[test]
    fn relist_excuses_only_the_revisions_after_the_old_watch() {
        for (received, is_valid) in [(11, true), (12, false)] {
            let mut audit = audit(&[event(received)]).unwrap();
            audit.relisted(KubeResourceKind::Pods, 2, 13, 20);
            assert_eq!(audit.is_complete().ok(), is_valid.then_some(true));
        }
    }

    #[test]
    fn watches_must_agree_on_expired_events() {
        for (third, is_valid) in [(2, true), (1, false)] {
            let (mut audit, deleted) = (WatchDeliveryVerifier::new(10), true);
            for (apiserver, count) in [2, 2, third].into_iter().enumerate() {
                for _ in 0..count {
                    audit
                        .received(KubeResourceKind::Events, apiserver, &Event { deleted, ..event(11) }, 0)
                        .unwrap();
                }
                audit.progressed(KubeResourceKind::Events, apiserver, 12);
            }
            assert_eq!(audit.is_complete().is_ok(), is_valid);
        }
    }
}
