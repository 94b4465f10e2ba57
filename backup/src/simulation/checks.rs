//! Compares what a backup restores, keeps and reports with the model's record.

use super::world::{Keys, State, Users, World};
use crate::catalog::{BackupTimeline, Extent, listing};
use crate::format::name::timeline_number;
use crate::format::rows::MetadataRows;
use crate::restore::leases::LeaseTable;
use crate::restore::plan::RestorePlan;
use crate::restore::replay::{ReplayedBackupItem, replay};
use crate::restore::{RestorePoint, Scope, SourceBackup, StaleUsers};
use crate::{BackupTarget, Error, Result, Timestamp};
use prost::Message;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use ringd_client::proto::{KeyValue, User};
use ringd_state_machine::state::backend::names;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

pub(super) const RETENTION: Duration = Duration::from_secs(100);
pub(super) const TIMELINE_RETENTION: Duration = Duration::from_secs(250);
/// A poll in flight can end this long after a partition has begun.
const POLL_LAG: Duration = Duration::from_secs(3);
/// The backup notices a clock step within this time, and counts it to both clock periods.
const STEP_LAG: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    /// A restored revision has keys and metadata that the cluster had together, and a refused one is in a listed gap.
    Revision,
    /// A time that was backed up within the retention period gives its state, unless the clock made it ambiguous.
    Time,
    /// The last state of an ended timeline is kept.
    EndedTimeline,
    /// A restore after a break says so.
    Break,
    /// Everything up to the moment of the age metric can be restored.
    Age,
    /// Without faults the backup catches up, keeps its timeline, and removes what has expired.
    Liveness,
    /// On ringd, each revision restores with exactly the metadata that the cluster last had with it.
    Exact,
    /// A proof fails only if the target is damaged.
    Proof,
    /// At most one cluster accepts the writes of a key.
    OneWriter,
    /// The cluster that accepts a write has all acknowledged ones.
    Writes,
    /// A lock is not granted while another client's lease on it is valid.
    Lock,
    /// A watch that moves to the open cluster gets each event once.
    Watch,
    /// The open cluster accepts the current password, and no token of an earlier one.
    Token,
}

#[derive(Debug)]
pub(crate) struct Violation {
    pub check: Check,
    #[expect(dead_code, reason = "it is printed")]
    detail: String,
}

pub(super) fn ensure(is_met: bool, check: Check, detail: impl FnOnce() -> String) -> Result<(), Violation> {
    is_met.then_some(()).ok_or_else(|| Violation {
        check,
        detail: detail(),
    })
}

/// A state that the backup had confirmed while the wall clock showed `time`.
pub(crate) struct Sample {
    pub instant: Instant,
    pub time: Timestamp,
    pub state: State,
}

/// The target at one instant. Reading it never waits, so the world does not change meanwhile.
pub(crate) struct Inspection {
    target: BackupTarget,
    pub timelines: Vec<BackupTimeline>,
}

/// For each timeline that has held data, the last instant at which it was seen to be the newest.
#[derive(Default)]
pub(crate) struct SeenTimelines(BTreeMap<String, Instant>);

fn summary(restored: &Result<(State, Vec<String>)>) -> String {
    match restored {
        Ok((state, _)) => format!(
            "revision {} with {:?}",
            state.revision,
            (&state.users, &state.leases, state.quota)
        ),
        Err(error) => error.to_string(),
    }
}

/// etcd's leases are polled, so only a sample compares them.
fn is_same(world: &World, restored: &State, real: &State) -> bool {
    let has_same_leases = restored.leases == real.leases || !world.is_ringd;
    restored.revision == real.revision
        && restored.users == real.users
        && restored.quota == real.quota
        && has_same_leases
        && restored.keys == real.keys
}

impl Inspection {
    pub(super) async fn of(target: BackupTarget) -> Inspection {
        let timelines = listing::load_back_to(&target, Extent::All, |_| false).await.unwrap();
        Inspection { target, timelines }
    }

    fn restorable(&self) -> impl DoubleEndedIterator<Item = &BackupTimeline> {
        self.timelines.iter().filter(|timeline| !timeline.fulls.is_empty())
    }

    /// The restored state, and the warnings.
    pub(super) async fn restore(
        &self,
        timeline: Option<&BackupTimeline>,
        point: RestorePoint,
        stale_users: StaleUsers,
    ) -> Result<(State, Vec<String>)> {
        let source = SourceBackup {
            target: self.target.clone(),
            identities: Default::default(),
            timeline: timeline.map(|timeline| timeline.id.clone()),
        };
        let read = async |plan: &RestorePlan| {
            let mut leases = LeaseTable::default();
            let mut keys = Keys::new();
            let mut rows = MetadataRows::default();
            let visit = |item: ReplayedBackupItem<'_>| {
                item.update_rows(&mut rows);
                leases.visit(&item);
                if let ReplayedBackupItem::Version(version) = item {
                    let pair = KeyValue::decode(version.stored).unwrap();
                    keys.remove(&pair.key);
                    keys.extend((!version.is_tombstone).then(|| (pair.key.clone(), pair)));
                }
                Ok(())
            };
            replay(&source, plan, &|_| {}, visit).await?;
            let users = rows.rows().filter(|row| row.bucket == names::AUTH_USERS);
            let password = |value| User::decode(value).unwrap().password[0];
            let users = Users::from_iter(users.map(|row| (row.key[0], password(row.value))));
            Ok(State {
                revision: plan.summary.revision,
                keys: keys.into(),
                users,
                leases: leases.finish().0.iter().map(|lease| (lease.id, lease.ttl)).collect(),
                quota: rows.get(names::CLUSTER, names::QUOTAS).map(|value| value[0]),
            })
        };
        let (outcome, state) = source.with_plan(point, Scope::All(stale_users), read).await?;
        Ok((state, outcome.warnings))
    }

    /// Restores one revision, or all of them, and the latest moment.
    pub(super) async fn check_revisions(&self, world: &World, random: Option<&mut StdRng>) -> Result<(), Violation> {
        let mut moments = Vec::new();
        for timeline in self.restorable() {
            let revisions = timeline.fulls[0].name.revision..=timeline.end().revision;
            moments.extend(revisions.map(|revision| (timeline, RestorePoint::Revision(revision))));
        }
        if let Some(random) = random {
            moments = moments.choose(random).into_iter().copied().collect();
        }
        moments.extend(
            self.restorable()
                .next_back()
                .map(|timeline| (timeline, RestorePoint::Latest)),
        );
        for (timeline, point) in moments {
            let restored = self.restore(Some(timeline), point, StaleUsers::Refuse).await;
            let is_valid = match (&restored, point) {
                (Ok((state, _)), RestorePoint::Revision(revision)) if state.revision != revision => false,
                (Ok((state, _)), _) => world.states.iter().any(|(_, real)| is_same(world, state, real)),
                (Err(Error::NotWhole(_)), RestorePoint::Revision(revision)) => {
                    let is_unpolled = timeline.spans().pop().is_some_and(|span| revision > span.last.revision);
                    is_unpolled || timeline.gaps().iter().any(|gap| gap.lacks_metadata_of(revision))
                }
                (Err(error), _) => matches!(error, Error::NotWhole(_)) && !world.is_ringd,
            };
            ensure(is_valid, Check::Revision, || {
                format!("{point} gave {}", summary(&restored))
            })?;
        }
        Ok(())
    }

    /// Restores an instant of a world whose clock has not stepped. It may be refused, but must not give another state.
    pub(super) async fn check_instant(&self, world: &World, instant: Instant, lag: Duration) -> Result<(), Violation> {
        let time = world.wall_clock().minus(instant.elapsed());
        let restored = self.restore(None, RestorePoint::Time(time), StaleUsers::Refuse).await;
        let mut near = world
            .lifetimes()
            .filter(|(start, end, _)| *start <= instant && *end + lag >= instant);
        let is_valid = match &restored {
            Ok((state, _)) => near.any(|(.., real)| is_same(world, state, real)),
            Err(error) => matches!(error, Error::NotRestorable(_) | Error::NotWhole(_)),
        };
        ensure(is_valid, Check::Time, || format!("{time} gave {}", summary(&restored)))
    }

    /// For a ringd that has had one history, and has lost none of its changes.
    pub(super) async fn check_every_revision(&self, world: &World) -> Result<(), Violation> {
        let first = self.timelines[0].fulls[0].name.revision;
        for revision in first..=world.history.revision() {
            let expected = world.states.iter().rfind(|(_, state)| state.revision == revision);
            let restored = (self.restore(None, RestorePoint::Revision(revision), StaleUsers::Refuse)).await;
            let is_exact = restored.as_ref().ok().map(|(state, _)| state) == expected.map(|(_, state)| state);
            ensure(is_exact, Check::Exact, || {
                format!("revision {revision} gave {}", summary(&restored))
            })?;
        }
        Ok(())
    }

    /// `is_caught_up` says that the backup reaches the present.
    pub(super) async fn check_time(&self, world: &World, sample: &Sample, is_caught_up: bool) -> Result<(), Violation> {
        let restored = self.restore(None, RestorePoint::Time(sample.time), StaleUsers::Refuse);
        let restored = restored.await;
        let is_valid = match &restored {
            Ok((state, _)) => *state == sample.state,
            Err(error) => {
                let is_ambiguous = ["is ambiguous", "several timelines"].map(|text| error.to_string().contains(text));
                is_ambiguous.contains(&true) && may_be_ambiguous(world, sample, is_caught_up)
            }
        };
        ensure(is_valid, Check::Time, || {
            let (time, revision) = (sample.time, sample.state.revision);
            format!("{time} had revision {revision}, but gave {}", summary(&restored))
        })
    }

    pub(super) fn check_ended_timelines(&self, seen: &mut SeenTimelines) -> Result<(), Violation> {
        let newest = self.timelines.last();
        if let Some(newest) = newest.filter(|newest| !newest.fulls.is_empty() && newest.end().revision > 1) {
            seen.0.insert(newest.id.clone(), Instant::now());
        }
        for (id, _) in seen.0.iter().filter(|(_, seen)| seen.elapsed() < TIMELINE_RETENTION) {
            let timeline = self.timelines.iter().find(|timeline| timeline.id == *id);
            let last = timeline.and_then(|timeline| timeline.spans().pop());
            ensure(
                last.is_some_and(|span| span.gap.is_none()),
                Check::EndedTimeline,
                || format!("timeline {:?} has lost its last state", timeline_number(id)),
            )?;
        }
        Ok(())
    }

    pub(super) async fn check_break(&self) -> Result<(), Violation> {
        if self.restorable().count() < 2 {
            return Ok(());
        }
        let said = match self.restore(None, RestorePoint::Latest, StaleUsers::Warn).await {
            Ok((_, warnings)) => warnings.concat(),
            Err(error) => error.to_string(),
        };
        ensure(said.contains("the history broke"), Check::Break, || said)
    }

    /// Checks that the backup has keys and users that the cluster had at or after `restorable_at`.
    pub(super) async fn check_age(&self, world: &World, restorable_at: Instant) -> Result<(), Violation> {
        let was_reachable = world
            .partitioned_since
            .is_none_or(|since| restorable_at <= since + POLL_LAG);
        let restored = self.restore(self.restorable().next_back(), RestorePoint::Latest, StaleUsers::Warn);
        let restored = restored.await;
        // A full backup counts from the arrival of its first bytes.
        let since = || (world.lifetimes()).filter(|(_, end, _)| *end + Duration::from_secs(1) >= restorable_at);
        let is_recent = restored.as_ref().is_ok_and(|(state, _)| {
            since().any(|(.., other)| other.keys == state.keys) && since().any(|(.., other)| other.users == state.users)
        });
        ensure(was_reachable && is_recent, Check::Age, || {
            let age = restorable_at.elapsed();
            format!("the age is {age:?}, but the backup ends with {}", summary(&restored))
        })
    }
}

/// Whether the clock showed the sample's time at another instant too, or has been set back to before it.
fn may_be_ambiguous(world: &World, sample: &Sample, is_caught_up: bool) -> bool {
    let steps = &world.clock_steps;
    let ends = steps[1..].iter().map(|(instant, _)| *instant).chain([Instant::now()]);
    let is_passed = is_caught_up && world.wall_clock().since(sample.time) > STEP_LAG;
    steps.iter().zip(ends).any(|((start, first), end)| {
        let shown = first.minus(STEP_LAG)..=first.plus(end - *start + STEP_LAG);
        let is_set_back = *start > sample.instant && *shown.start() < sample.time && !is_passed;
        !(*start..=end).contains(&sample.instant) && shown.contains(&sample.time) || is_set_back
    })
}
