//! `revert --namespace`: brings back a namespace of Kubernetes while its controllers run. `kubernetes::recovery`
//! selects the objects, and `kubernetes::stages` explains their order.

use super::deletion;
use super::past::{Past, read_current};
use super::report::{self, PlanReport, Reporter};
use super::undecodable::{self, DecodingCheck, Doubts};
use ringctl_kubernetes::cluster_scoped;
use ringctl_kubernetes::object::Metadata;
use ringctl_kubernetes::recovery::{Namespace, NamespacePhase, Omission, RecoveryPlan, remove_orphans};
use ringctl_kubernetes::stages::{ObjectChange, Stage};
use ringctl_online::failure::{Failure, Result};
use ringctl_online::{go, terminal};
use ringctl_output::progress::Activity;
use ringd_backup::restore::RestorePoint;
use ringd_backup::revert::{
    CurrentKeys, KeyChange, LeasePolicy, Listing, RevertOutcome, RevertPlan, RevertWriter, SkipReason,
};
use ringd_client::Bytes;
use ringd_client::proto::compare::CompareResult;
use ringd_client::proto::{Compare, DeleteRangeRequest, RangeRequest, TxnRequest};
use ringd_keys::printable;
use std::collections::HashSet;
use std::num::NonZeroU32;
use std::time::Duration;
use tokio::time::sleep;

/// A stopped deletion counts as ended once no key of the namespace has changed for this many stage pauses.
const QUIET_PAUSES: u32 = 3;
/// How often the end of a deletion is checked, and how often the deletion of the Namespace's key is attempted.
const ATTEMPTS_MAX: usize = 20;

pub(crate) struct NamespaceRevert {
    pub namespace: Namespace,
    pub past: Past,
    pub leases: LeasePolicy,
    pub allows_undecodable: bool,
    pub stage_pause: Duration,
    pub rate: NonZeroU32,
    pub reporter: Reporter,
}

/// The state to go back to.
struct Earlier {
    revision: i64,
    keys: Listing,
    doubts: Doubts,
    /// Whether the operator chose the moment, and so wants the objects that exist to go back too.
    rolls_back: bool,
}

struct Plan {
    current: CurrentKeys,
    recovery: RecoveryPlan,
    skipped: Vec<(Bytes, SkipReason)>,
}

/// The results of the stages written so far.
#[derive(Default)]
struct Progress {
    outcome: RevertOutcome,
    /// The objects that were written, and must still exist afterwards.
    written: Vec<ObjectChange>,
    /// The UIDs of the objects that could not be created.
    gone: HashSet<String>,
    orphans: Vec<Bytes>,
}

impl NamespaceRevert {
    pub(super) async fn run(mut self) -> Result {
        let rolls_back = !matches!(self.past.point, RestorePoint::Latest);
        let mut notes = Vec::new();
        if !rolls_back {
            notes = deletion::select_moment(&mut self.past, &self.namespace).await?;
        }
        let earlier = self.read_earlier(rolls_back).await?;
        let mut plan = self.plan(&earlier).await?;
        notes.extend(self.notes(&plan, &earlier));
        if !self.propose(&plan, earlier.revision, notes).await? {
            let losses = describe_losses(plan.recovery.count_losses());
            return report::conclude(losses.filter(|_| !self.reporter.is_dry_run).as_slice());
        }
        if self.namespace.phase(&plan.current) == Some(NamespacePhase::Terminating) {
            let stopped = async {
                self.stop_deletion(&earlier).await?;
                self.plan(&earlier).await
            };
            let interrupted = |failure| Failure::error(report::interruption(failure, earlier.revision));
            plan = stopped.await.map_err(interrupted)?;
        }
        self.apply(plan, earlier.revision).await
    }

    async fn read_earlier(&self, rolls_back: bool) -> Result<Earlier> {
        let (revision, keys) = self.past.read(&self.namespace.keys_with_context()).await?;
        let (name, key) = (&self.namespace.name, self.namespace.key());
        let problem = match keys.get(key.as_bytes()).map(|stored| Metadata::read(&stored.value)) {
            None => format!("did not exist at revision {revision}: there was no key {key}"),
            Some(Some(metadata)) if metadata.terminating_since.is_some() => format!(
                "was already being deleted at revision {revision}; without --to-revision and --to-time, revert finds \
                 the last moment before that"
            ),
            Some(_) => {
                return Ok(Earlier {
                    doubts: self.find_doubts(&keys, revision).await?,
                    revision,
                    keys,
                    rolls_back,
                });
            }
        };
        Err(Failure::error(format!("namespace {name} {problem}")))
    }

    /// Checks the objects that still exist too, because a deletion in progress may yet remove them.
    async fn find_doubts(&self, earlier: &Listing, revision: i64) -> Result<Doubts> {
        if self.allows_undecodable {
            return Ok(Doubts::new());
        }
        let check = DecodingCheck {
            past: &self.past,
            registry: &self.namespace.registry,
            reverted: &self.namespace.keys(),
            read: &self.namespace.keys_with_context(),
            earlier,
            revision,
            expects_objects: true,
        };
        check
            .run(earlier.keys().filter(|key| self.namespace.contains(key)).collect())
            .await
    }

    async fn plan(&self, earlier: &Earlier) -> Result<Plan> {
        let (client, namespace) = (&self.past.client, &self.namespace);
        let current = read_current(client, &namespace.keys_with_context()).await?;
        let _progress = Activity::timed("planning");
        let states = (&earlier.keys, &current);
        if namespace.phase(&current) != Some(NamespacePhase::Active)
            && let Some(owner) = namespace.lost_owner(states)
        {
            return Err(Failure::error(format!(
                "Kubernetes would delete namespace {} again, because its owner, {} {}, is deleted; first restore that \
                 with --exact-key",
                namespace.name,
                printable(owner.kind.as_bytes()),
                go::quote(&owner.name),
            )));
        }
        let RevertPlan { changes, mut skipped } =
            RevertPlan::new(client, &namespace.keys(), states, self.leases).await?;
        skipped.retain(|(key, _)| earlier.keys.contains_key(key));
        let recovery = RecoveryPlan::new(namespace, changes, states, earlier.rolls_back, |key| {
            earlier.doubts.contains_key(key)
        });
        if recovery
            .omitted
            .contains(&(namespace.key().into(), Omission::Undecodable))
        {
            let notes = undecodable::notes(earlier.doubts.values()).join(". ");
            return Err(Failure::error(format!(
                "the Namespace itself cannot be restored. {notes}"
            )));
        }
        if recovery
            .omitted
            .contains(&(namespace.key().into(), Omission::UnknownUid))
        {
            self.check_not_terminating(earlier.revision).await?;
        }
        let is_replaced = recovery.omitted.contains(&(namespace.key().into(), Omission::OtherUid));
        if is_replaced && namespace.phase(&current) == Some(NamespacePhase::Terminating) {
            return Err(self.replaced());
        }
        Ok(Plan {
            current,
            recovery,
            skipped,
        })
    }

    /// Fails if the Namespace is unreadable, and may have been given a `deletionTimestamp` since its creation.
    async fn check_not_terminating(&self, revision: i64) -> Result {
        let (name, key) = (&self.namespace.name, self.namespace.key());
        let now = self.past.client.get(RangeRequest::key(&key)).await?.kvs.pop();
        if now.is_none_or(|pair| pair.version == 1 || Metadata::read(&pair.value).is_some()) {
            return Ok(());
        }
        let command = self.past.command.of_key(key.as_bytes(), revision, false);
        Err(Failure::error(format!(
            "namespace {name} is encrypted or malformed and has changed, so it may be terminating, and Kubernetes \
             would delete its objects again; nothing was written. Repeat this once the namespace is gone, or after \
             `{}`",
            command.unwrap_or_default()
        )))
    }

    fn replaced(&self) -> Failure {
        let name = &self.namespace.name;
        Failure::error(format!(
            "another namespace {name} is being deleted; wait until it is gone"
        ))
    }

    fn notes(&self, plan: &Plan, earlier: &Earlier) -> Vec<String> {
        let affected = cluster_scoped::affected(&self.namespace, &plan.recovery, (&earlier.keys, &plan.current));
        let affected = affected
            .iter()
            .map(|(key, note)| format!("check  {}: {note}", go::quote(key)));
        let mut notes: Vec<String> = affected.collect();
        let doubted = plan
            .recovery
            .omitted
            .iter()
            .filter(|(_, omission)| *omission == Omission::Undecodable);
        notes.extend(undecodable::notes(
            doubted.filter_map(|(key, _)| earlier.doubts.get(key)),
        ));
        // In a long plan, the lines of these objects are not shown.
        if let count @ 1.. = plan.recovery.count_losses() {
            notes.push(format!("Objects that cannot be restored: {count}"));
        }
        let mut unreadable = plan.recovery.objects().filter(|object| object.metadata.is_none());
        let is_data = |object: &ObjectChange| {
            let key = self.namespace.registry.parse(&object.change.key);
            key.is_some_and(|key| ["configmaps", "secrets"].contains(&key.resource))
        };
        if !unreadable.all(is_data) {
            notes.push("The owners of encrypted objects are unknown; stop kube-controller-manager first".into());
        }
        let has_dependents = (plan.recovery.objects().filter_map(|object| object.metadata.as_ref()))
            .any(|metadata| !metadata.owners.is_empty());
        notes.extend(
            match self.namespace.phase(&plan.current) {
                Some(NamespacePhase::Terminating) => Some(
                    "The deletion is in progress. It will be stopped, and what it deletes until then is restored too",
                ),
                Some(NamespacePhase::Active) if has_dependents => Some(
                    "The namespace exists, so running controllers may replace dependents such as Pods with new ones",
                ),
                _ => None,
            }
            .map(str::to_string),
        );
        notes
    }

    async fn propose(&self, plan: &Plan, earlier_revision: i64, notes: Vec<String>) -> Result<bool> {
        let omitted = plan.recovery.omitted.iter();
        let shown = PlanReport {
            subject: format!("namespace {}", self.namespace.name),
            current_revision: plan.current.revision,
            earlier_revision,
            changes: plan.recovery.objects().map(|object| &object.change).collect(),
            omitted: omitted.map(|(key, omission)| (key, omission.describe())).collect(),
            skipped: &plan.skipped,
            notes,
            doubts_origin: self.past.doubts_origin.get(),
        };
        self.reporter.propose(&shown).await
    }

    /// Deletes the key of a terminating Namespace, without which the namespace controller starts no further pass over
    /// its objects, and waits for the end of the current pass.
    async fn stop_deletion(&self, earlier: &Earlier) -> Result {
        terminal::write_line("Stopping the deletion")?;
        self.delete_namespace_key(earlier).await?;
        let (client, keys) = (&self.past.client, self.namespace.keys());
        let mut before = read_current(client, &keys).await?;
        for _ in 0..ATTEMPTS_MAX {
            sleep(self.stage_pause.saturating_mul(QUIET_PAUSES)).await;
            let after = read_current(client, &keys).await?;
            if after.keys == before.keys {
                return Ok(());
            }
            before = after;
        }
        Err(Failure::error("the namespace's objects are still being deleted"))
    }

    async fn delete_namespace_key(&self, earlier: &Earlier) -> Result {
        let (client, key) = (&self.past.client, self.namespace.key());
        let wanted = earlier
            .keys
            .get(key.as_bytes())
            .and_then(|stored| Metadata::read(&stored.value));
        // The namespace controller updates the key's status meanwhile.
        for _ in 0..ATTEMPTS_MAX {
            let Some(pair) = client.get(RangeRequest::key(&key)).await?.kvs.pop() else {
                return Ok(());
            };
            match Metadata::read(&pair.value).zip(wanted.as_ref()) {
                Some((now, _)) if now.terminating_since.is_none() => return Ok(()),
                Some((now, wanted)) if now.uid == wanted.uid => {}
                _ => return Err(self.replaced()),
            }
            let is_unchanged = Compare::mod_revision(&key, CompareResult::Equal, pair.mod_revision);
            let request = TxnRequest::new().when(is_unchanged).then(DeleteRangeRequest::key(&key));
            if client.txn(request).await?.succeeded {
                return Ok(());
            }
        }
        Err(Failure::error(format!("{key} keeps changing")))
    }

    async fn apply(&self, plan: Plan, revision: i64) -> Result {
        let (planned, planned_at) = (plan.recovery.objects().count(), plan.current.revision);
        let mut progress = Progress::default();
        let result = self.write_stages(plan.recovery.stages, planned_at, &mut progress).await;
        let orphans = progress.orphans.iter().map(|key| (key.clone(), Omission::OwnersGone));
        let mut losses: Vec<_> = plan.recovery.omitted.into_iter().chain(orphans).collect();
        losses.retain(|(_, omission)| omission.is_loss());
        for (key, omission) in &losses {
            terminal::write_line(format!("skip   {}: {}", go::quote(key), omission.describe()))?;
        }
        let deleted = result.as_deref().unwrap_or_default();
        for key in deleted {
            terminal::write_line(format!("lost   {}: it was deleted again", go::quote(key)))?;
        }
        let mut problems = report::print_outcome(&progress.outcome, planned, planned_at)?;
        problems.extend(describe_losses(losses.len()));
        if let count @ 1.. = deleted.len() {
            problems.push(format!("objects that were deleted again: {count}"));
        }
        problems.extend(result.err().map(|failure| report::interruption(failure, revision)));
        report::conclude(&problems)
    }

    /// Returns the keys of the objects that were written, but are gone one pause after the last stage.
    async fn write_stages(&self, stages: Vec<Stage>, planned_at: i64, progress: &mut Progress) -> Result<Vec<Bytes>> {
        let (client, keys, count) = (&self.past.client, self.namespace.keys(), stages.len());
        let mut writer = RevertWriter::open(client, &keys, planned_at, self.rate).await?;
        for (number, stage) in (1..).zip(stages) {
            let size: usize = stage.iter().map(Vec::len).sum();
            terminal::write_line(format!("Stage {number} of {count}, keys: {size}"))?;
            let bar = Activity::fraction("writing");
            let mut before = 0;
            for group in stage {
                let length = group.len() as u64;
                progress
                    .write(&mut writer, group, &|done, _| bar.report(before + done, size as u64))
                    .await?;
                before += length;
            }
            drop(bar);
            sleep(self.stage_pause).await;
        }
        let current = read_current(client, &keys).await?;
        let is_deleted = |object: &&ObjectChange| {
            let now = current
                .keys
                .get(&object.change.key)
                .map(|pair| Metadata::read(&pair.value));
            match (&object.metadata, now) {
                (Some(wanted), _) if wanted.terminating_since.is_some() => false,
                (Some(wanted), Some(Some(now))) => now.uid != wanted.uid || now.terminating_since.is_some(),
                (_, now) => now.is_none(),
            }
        };
        let deleted = progress.written.iter().filter(is_deleted);
        Ok(deleted.map(|object| object.change.key.clone()).collect())
    }
}

impl Progress {
    async fn write(
        &mut self,
        writer: &mut RevertWriter<'_>,
        mut group: Vec<ObjectChange>,
        report: &dyn Fn(u64, u64),
    ) -> Result {
        self.orphans.extend(remove_orphans(&mut group, &mut self.gone));
        let changes: Vec<KeyChange> = group.iter().map(|object| object.change.clone()).collect();
        writer.write(&changes, &mut self.outcome, report).await?;
        let rejected = self.outcome.rejected.iter().map(|(key, _)| key);
        let failed: HashSet<&Bytes> = self.outcome.conflicts.iter().chain(rejected).collect();
        for object in group {
            if !failed.contains(&object.change.key) {
                self.written.push(object);
            } else if object.change.mod_revision == 0 {
                self.gone.extend(object.uid().cloned());
            }
        }
        Ok(())
    }
}

fn describe_losses(count: usize) -> Option<String> {
    (count > 0).then(|| format!("objects that were not restored: {count}"))
}
