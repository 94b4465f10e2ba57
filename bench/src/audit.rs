//! Verifies that every apiserver's watch delivers exactly one matching event per acknowledged write, in revision order.
//!
//! An event may arrive before its write's acknowledgement, so a revision is tracked from whichever comes first until
//! the acknowledgement and all events are in. What remains at the end is a lost event, or an event without a write.

use crate::client::Event;
use crate::resource::{APISERVERS, KubeResourceKind};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;

/// Nanoseconds since the load began.
pub type Nanos = u64;

/// The facts that a write and its events must agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyChangeSummary {
    pub resource: KubeResourceKind,
    pub key_hash: u32,
    /// The length of the value; 0 for a deletion.
    pub value_bytes: u32,
    /// The key's version after the write; `None` if the writer does not know.
    pub version: Option<u64>,
}

impl KeyChangeSummary {
    pub fn of(resource: KubeResourceKind, event: &Event) -> KeyChangeSummary {
        KeyChangeSummary {
            resource,
            key_hash: event.key_hash,
            value_bytes: event.row.value_bytes,
            version: Some(event.row.version),
        }
    }
}

#[derive(Clone, Copy)]
pub struct WriteTimes {
    pub due: Nanos,
    pub submitted: Nanos,
    pub acknowledged: Nanos,
}

impl WriteTimes {
    /// The times of a write whose wait in the load generator is not measured separately.
    pub fn on_time(due: Nanos, acknowledged: Nanos) -> WriteTimes {
        WriteTimes {
            due,
            submitted: due,
            acknowledged,
        }
    }
}

struct UndeliveredRevision {
    change: KeyChangeSummary,
    /// `None` until the write is acknowledged.
    write: Option<WriteTimes>,
    arrivals: SmallVec<Option<Nanos>, APISERVERS>,
    /// The number of watches that have yet to deliver the revision.
    missing: usize,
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

pub struct WatchEventDelivery {
    pub resource: KubeResourceKind,
    pub write: WriteTimes,
    pub arrived: Nanos,
}

pub struct WatchDeliveryVerifier {
    /// Indexed by [`KubeResourceKind`], then by apiserver.
    positions: [Vec<WatchPosition>; 4],
    pending: FxHashMap<i64, UndeliveredRevision>,
    /// By revision, the number of Kubernetes Events that each apiserver saw deleted by a lease expiry, not by a write.
    expiries: BTreeMap<i64, Vec<u32>>,
    /// Failed writes, which may still have taken effect.
    pub unknown_writes: usize,
    /// Verified events; the caller drains them.
    pub deliveries: Vec<WatchEventDelivery>,
}

fn violation(message: String) -> io::Error {
    io::Error::other(format!("watch verification failed: {message}"))
}

impl WatchDeliveryVerifier {
    /// Creates a verifier for watches that start after `revision`.
    pub fn new(revision: i64, apiservers: usize) -> WatchDeliveryVerifier {
        let position = |_| WatchPosition {
            delivered: revision,
            ..WatchPosition::default()
        };
        WatchDeliveryVerifier {
            positions: std::array::from_fn(|_| (0..apiservers).map(position).collect()),
            pending: FxHashMap::default(),
            expiries: BTreeMap::new(),
            unknown_writes: 0,
            deliveries: Vec::new(),
        }
    }

    pub fn delivered(&self, resource: KubeResourceKind, apiserver: usize) -> i64 {
        self.positions[resource as usize][apiserver].delivered
    }

    pub fn acknowledged(&mut self, revision: i64, change: KeyChangeSummary, write: WriteTimes) -> io::Result<()> {
        self.merge(revision, change, |pending| {
            let is_first = pending.write.replace(write).is_none();
            is_first.then_some(0..pending.arrivals.len())
        })
    }

    pub fn received(
        &mut self,
        resource: KubeResourceKind,
        apiserver: usize,
        event: &Event,
        now: Nanos,
    ) -> io::Result<()> {
        let position = &mut self.positions[resource as usize][apiserver];
        let revision = event.row.mod_revision;
        let is_expiry = event.deleted && resource == KubeResourceKind::Events;
        if revision <= position.delivered && !(is_expiry && position.expiring == Some(revision)) {
            let delivered = position.delivered;
            return Err(violation(format!(
                "{resource:?}: revision {revision} arrived after {delivered}"
            )));
        }
        (position.delivered, position.expiring) = (revision, is_expiry.then_some(revision));
        if is_expiry {
            let zeros = || vec![0; self.positions[resource as usize].len()];
            self.expiries.entry(revision).or_insert_with(zeros)[apiserver] += 1;
            return Ok(());
        }
        let change = KeyChangeSummary::of(resource, event);
        if event.deleted != (change.value_bytes == 0) {
            return Err(violation(format!("revision {revision} has the wrong type: {event:?}")));
        }
        self.merge(revision, change, |pending| {
            pending.arrivals[apiserver] = Some(now);
            pending.missing -= 1;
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
        let positions = &self.positions[change.resource as usize];
        let pending = self.pending.entry(revision).or_insert_with(|| UndeliveredRevision {
            change,
            write: None,
            arrivals: std::iter::repeat_n(None, positions.len()).collect(),
            missing: positions.iter().filter(|watch| !watch.was_listed(revision)).count(),
        });
        let mut expected = pending.change;
        if expected.version.is_none() || change.version.is_none() {
            expected.version = change.version;
        }
        if expected != change {
            return Err(violation(format!(
                "revision {revision} is both {expected:?} and {change:?}"
            )));
        }
        let apiservers = update(pending).ok_or_else(|| violation(format!("two writes got revision {revision}")))?;
        let resource = change.resource;
        for apiserver in apiservers {
            if let (Some(write), Some(arrived)) = (pending.write, pending.arrivals[apiserver])
                && write.due >= positions[apiserver].began
            {
                self.deliveries.push(WatchEventDelivery {
                    resource,
                    write,
                    arrived,
                });
            }
        }
        // Without watches, only a revision that stays here can show that a second write got it.
        if pending.write.is_some() && pending.missing == 0 && !positions.is_empty() {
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
        let listed = position.expiring.take().unwrap_or(position.delivered + 1)..=revision;
        self.pending.retain(|at, pending| {
            if pending.change.resource == resource {
                let arrival = &mut pending.arrivals[apiserver];
                pending.missing -= usize::from(listed.contains(at) && arrival.is_none());
                // The new watch repeats the later events, which overtook their acknowledgements.
                pending.missing += usize::from(arrival.take_if(|_| *at > revision).is_some());
            }
            pending.write.is_none() || pending.missing > 0
        });
        position.listed.push(listed);
        (position.delivered, position.began) = (revision, now);
    }

    /// The final check, once no write is in flight. Returns whether all events have arrived; fails if one never can.
    pub fn is_complete(&self) -> io::Result<bool> {
        let mut unacknowledged = 0;
        for (&revision, pending) in &self.pending {
            unacknowledged += usize::from(pending.write.is_none());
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
        Ok((self.pending.values()).all(|pending| pending.write.is_none() || pending.missing == 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::KeyValueMetadata;

    const CHANGE: KeyChangeSummary = KeyChangeSummary {
        resource: KubeResourceKind::Pods,
        key_hash: 7,
        value_bytes: 100,
        version: Some(1),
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
            ..Event::default()
        }
    }

    /// Verifies revisions 11 to 13. Two watches get the correct events before the acknowledgements; one gets `third`.
    fn audit(third: &[Event]) -> io::Result<WatchDeliveryVerifier> {
        let mut audit = WatchDeliveryVerifier::new(10, APISERVERS);
        for revision in 11..=13 {
            audit.received(KubeResourceKind::Pods, 0, &event(revision), 5)?;
            audit.received(KubeResourceKind::Pods, 1, &event(revision), 5)?;
            audit.acknowledged(revision, CHANGE, WriteTimes::on_time(2, 6))?;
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
        let delays = audit
            .deliveries
            .iter()
            .map(|delivery| delivery.arrived - delivery.write.due);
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
    fn wrong_key_type_length_or_version_fails() {
        let good = event(12);
        let mut short = good;
        short.row.value_bytes = 99;
        let mut newer = good;
        newer.row.version = 2;
        for wrong in [
            short,
            newer,
            Event { key_hash: 8, ..good },
            Event { deleted: true, ..good },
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
    fn restarted_watch_repeats_an_event_that_overtook_its_acknowledgement() -> io::Result<()> {
        let mut audit = WatchDeliveryVerifier::new(10, 1);
        audit.received(KubeResourceKind::Pods, 0, &event(11), 3)?;
        audit.relisted(KubeResourceKind::Pods, 0, 10, 0);
        audit.acknowledged(11, CHANGE, WriteTimes::on_time(2, 6))?;
        assert!(!audit.is_complete()?);
        audit.received(KubeResourceKind::Pods, 0, &event(11), 9)?;
        assert!(audit.is_complete()?);
        Ok(())
    }

    #[test]
    fn watches_must_agree_on_expired_events() {
        for (third, is_valid) in [(2, true), (1, false)] {
            let (mut audit, deleted) = (WatchDeliveryVerifier::new(10, APISERVERS), true);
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
