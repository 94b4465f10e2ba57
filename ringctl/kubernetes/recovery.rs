//! Decides which objects of a namespace are written back.
//!
//! Unlike the revert of a prefix, this deletes nothing, because deleting a key would bypass its object's finalizers.

use super::keys::{Registry, SERVICES};
use super::object::{Metadata, Owner};
use super::stages::{self, ObjectChange, Stage};
use super::stored::StoredValue;
use ringd_backup::KeySelection;
use ringd_backup::revert::{CurrentKeys, KeyChange, Listing};
use ringd_client::Bytes;
use std::collections::{HashMap, HashSet};

/// Objects of these kinds record where something runs or is stored, so an older version would be false. A Job that
/// has completed since would run again.
const LIVE_STATE_KINDS: [&str; 6] = [
    "Endpoints",
    "Job",
    "Lease",
    "PersistentVolumeClaim",
    "Pod",
    "ResourceClaim",
];
/// A running controller has replaced objects of these kinds under other names.
const GENERATED_KINDS: [&str; 2] = ["EndpointSlice", "Pod"];

#[derive(Clone)]
pub struct Namespace {
    pub registry: Registry,
    pub name: String,
}

/// Why an object that differs from its earlier state is not written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Omission {
    OtherUid,
    /// The key exists, and one of its two values is encrypted or malformed.
    UnknownUid,
    OwnersGone,
    /// The same object exists, and is not being deleted.
    Live,
    Regenerated,
    Undecodable,
    /// The key names the namespace, but in none of the known layouts.
    UnknownLayout,
}

pub struct RecoveryPlan {
    pub stages: Vec<Stage>,
    pub omitted: Vec<(Bytes, Omission)>,
}

/// The state of a Namespace that exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum NamespacePhase {
    Active,
    Terminating,
}

impl Omission {
    pub fn describe(self) -> &'static str {
        match self {
            Omission::OtherUid => "an object with another UID has this name",
            Omission::UnknownUid => "it exists, and its UID cannot be read",
            Omission::OwnersGone => "its owners are deleted or replaced",
            Omission::Live => "it exists, and keeps its current state",
            Omission::Regenerated => "its controller is running, and replaces it",
            Omission::Undecodable => "the apiserver may be unable to decode it",
            Omission::UnknownLayout => {
                "it may be another apiserver's object of this namespace; `revert --exact-key` restores it"
            }
        }
    }

    /// Whether the namespace may lack something that the operator expects back.
    pub fn is_loss(self) -> bool {
        !matches!(self, Omission::Live | Omission::Regenerated)
    }
}

impl Namespace {
    pub fn key(&self) -> String {
        self.registry.namespace_key(&self.name)
    }

    /// Whether `key` is the Namespace or one of its objects.
    pub fn contains(&self, key: &[u8]) -> bool {
        let parsed = self.registry.parse(key);
        parsed.is_some_and(|parsed| parsed.namespace == Some(&self.name)) || key == self.key().as_bytes()
    }

    /// Whether `key` has an unknown layout, and the namespace's name as one of its levels.
    fn may_contain(&self, key: &[u8]) -> bool {
        let Some(parsed) = self.registry.parse(key) else {
            return false;
        };
        !self.contains(key) && parsed.name.rsplit('/').skip(1).any(|level| level == self.name)
    }

    /// The Namespace and its objects.
    pub fn keys(&self) -> KeySelection {
        let namespace = self.clone();
        KeySelection::filtered(self.registry.prefix(), move |key| namespace.contains(key))
    }

    /// The keys that a recovery reads: its own, the cluster-scoped objects, and all Services for their addresses.
    pub fn keys_with_context(&self) -> KeySelection {
        let namespace = self.clone();
        KeySelection::filtered(self.registry.prefix(), move |key| {
            namespace.may_contain(key)
                || namespace.registry.parse(key).is_some_and(|parsed| {
                    parsed.namespace.is_none_or(|name| name == namespace.name) || parsed.resource == SERVICES
                })
        })
    }

    /// Returns `None` if the Namespace does not exist.
    pub fn phase(&self, current: &CurrentKeys) -> Option<NamespacePhase> {
        let metadata = Metadata::read(&current.keys.get(self.key().as_bytes())?.value);
        Some(match metadata.and_then(|metadata| metadata.terminating_since) {
            Some(_) => NamespacePhase::Terminating,
            None => NamespacePhase::Active,
        })
    }

    /// Returns an owner of the earlier Namespace if all its owners are deleted or terminating. The garbage collector
    /// would then delete the Namespace again.
    pub fn lost_owner(&self, (earlier, current): (&Listing, &CurrentKeys)) -> Option<Owner> {
        let mut owners = Metadata::read(&earlier.get(self.key().as_bytes())?.value)?.owners;
        let may_exist = |owner: &Owner| {
            let suffix = format!("/{}", owner.name);
            let mut candidates = current.keys.iter().filter(|(key, _)| {
                let is_cluster_scoped = self.registry.parse(key).is_some_and(|key| key.namespace.is_none());
                is_cluster_scoped && key.ends_with(suffix.as_bytes())
            });
            candidates.any(|(_, pair)| match Metadata::read(&pair.value) {
                Some(now) => now.uid == owner.uid && now.terminating_since.is_none(),
                None => matches!(StoredValue::decode(&pair.value), StoredValue::Encrypted(_)),
            })
        };
        if owners.iter().any(may_exist) {
            None
        } else {
            owners.pop()
        }
    }
}

impl RecoveryPlan {
    /// Selects and orders the `changes` that would revert the namespace's keys. `earlier` and `current` have the keys
    /// of [`Namespace::keys_with_context`]. With `rolls_back`, objects that exist get their earlier state too.
    pub fn new(
        namespace: &Namespace,
        changes: Vec<KeyChange>,
        (earlier, current): (&Listing, &CurrentKeys),
        rolls_back: bool,
        is_undecodable: impl Fn(&Bytes) -> bool,
    ) -> RecoveryPlan {
        let (mut objects, mut omitted) = (Vec::new(), Vec::new());
        for change in changes {
            let Some(wanted) = &change.wanted else { continue };
            let metadata = Metadata::read(&wanted.value);
            let existing = current.keys.get(&change.key).map(|pair| Metadata::read(&pair.value));
            match existing.and_then(|existing| refusal(metadata.as_ref(), existing, rolls_back)) {
                Some(omission) => omitted.push((change.key, omission)),
                None if is_undecodable(&change.key) => omitted.push((change.key, Omission::Undecodable)),
                None => objects.push(ObjectChange {
                    change,
                    metadata,
                    has_unknown_owner: false,
                }),
            }
        }
        let existing = uids(current.keys.values().map(|pair| &pair.value));
        if namespace.phase(current) == Some(NamespacePhase::Active) {
            let is_regenerated = |object: &mut ObjectChange| {
                object.metadata.as_ref().is_some_and(|metadata| {
                    let mut controllers = metadata.owners.iter().filter(|owner| owner.is_controller);
                    GENERATED_KINDS.contains(&&*metadata.kind) && controllers.any(|owner| existing.contains(&owner.uid))
                })
            };
            let regenerated = objects.extract_if(.., is_regenerated);
            omitted.extend(regenerated.map(|object| (object.change.key, Omission::Regenerated)));
        }
        let known = uids(earlier.values().map(|stored| &stored.value));
        for object in &mut objects {
            let mut owners = object.metadata.iter().flat_map(|metadata| &metadata.owners);
            object.has_unknown_owner = owners.any(|owner| !known.contains(&owner.uid));
        }
        let written: HashSet<&String> = objects.iter().filter_map(ObjectChange::uid).collect();
        let mut gone = known;
        gone.retain(|uid| !existing.contains(uid) && !written.contains(uid));
        let orphans = remove_orphans(&mut objects, &mut gone);
        omitted.extend(orphans.into_iter().map(|key| (key, Omission::OwnersGone)));
        let missing = earlier
            .keys()
            .filter(|key| namespace.may_contain(key) && !current.keys.contains_key(*key));
        omitted.extend(missing.map(|key| (key.clone(), Omission::UnknownLayout)));
        omitted.sort_by(|a, b| a.0.cmp(&b.0));
        let stages = stages::arrange(objects, namespace.key().as_bytes());
        RecoveryPlan { stages, omitted }
    }

    pub fn count_losses(&self) -> usize {
        self.omitted.iter().filter(|(_, omission)| omission.is_loss()).count()
    }

    /// The writes, in their order.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectChange> {
        self.stages.iter().flatten().flatten()
    }
}

/// Why the object that exists under a key must not be overwritten, if it must not.
fn refusal(wanted: Option<&Metadata>, existing: Option<Metadata>, rolls_back: bool) -> Option<Omission> {
    let Some((wanted, existing)) = wanted.zip(existing) else {
        return Some(Omission::UnknownUid);
    };
    if wanted.uid != existing.uid {
        return Some(Omission::OtherUid);
    }
    let is_managed =
        LIVE_STATE_KINDS.contains(&&*wanted.kind) || existing.owners.iter().any(|owner| owner.is_controller);
    let is_overwritten = existing.terminating_since.is_some() || (rolls_back && !is_managed);
    (!is_overwritten).then_some(Omission::Live)
}

fn uids<'a>(values: impl Iterator<Item = &'a Bytes>) -> HashSet<String> {
    let objects = values.filter_map(|value| Metadata::read(value));
    objects.map(|metadata| metadata.uid).collect()
}

/// Removes the objects that the garbage collector would delete, because the UIDs of all their owners are in `gone`.
/// Adds their UIDs to `gone`, and returns their keys.
pub fn remove_orphans(objects: &mut Vec<ObjectChange>, gone: &mut HashSet<String>) -> Vec<Bytes> {
    let mut dependents: HashMap<&str, Vec<&Metadata>> = HashMap::new();
    for metadata in objects.iter().filter_map(|object| object.metadata.as_ref()) {
        for owner in &metadata.owners {
            dependents.entry(&owner.uid).or_default().push(metadata);
        }
    }
    let mut pending: Vec<&str> = dependents.keys().copied().filter(|uid| gone.contains(*uid)).collect();
    while let Some(uid) = pending.pop() {
        for dependent in dependents.get(uid).into_iter().flatten() {
            if dependent.owners.iter().all(|owner| gone.contains(&owner.uid)) && gone.insert(dependent.uid.clone()) {
                pending.push(&dependent.uid);
            }
        }
    }
    let orphans = objects.extract_if(.., |object| object.uid().is_some_and(|uid| gone.contains(uid)));
    orphans.map(|object| object.change.key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_object_is_rolled_back_only_if_it_is_the_same_and_records_no_live_state() {
        for (kind, uid, rolls_back, expected) in [
            ("ConfigMap", "same", true, None),
            ("ConfigMap", "same", false, Some(Omission::Live)),
            ("ConfigMap", "other", true, Some(Omission::OtherUid)),
            ("Job", "same", true, Some(Omission::Live)),
        ] {
            let [wanted, existing] = ["same", uid].map(|uid| {
                let object = serde_json::json!({"apiVersion": "v1", "kind": kind, "metadata": {"uid": uid}});
                Metadata::read(object.to_string().as_bytes())
            });
            let omission = refusal(wanted.as_ref(), existing, rolls_back);
            assert!(omission == expected, "{kind} {uid} {rolls_back}");
        }
    }
}
