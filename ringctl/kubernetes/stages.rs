//! Orders the writes that bring back a namespace, so that they are safe while the controllers run.
//!
//! Two things can go wrong, because each controller learns of each resource through a watch of its own:
//!
//! * The garbage collector remembers the UIDs of deleted owners until it restarts. If it sees a Pod before its
//!   ReplicaSet, it examines the ReplicaSet, finds the Deployment's UID in that memory, and deletes both. It examines
//!   nothing if it has seen each owner first. So dependents are written in a later stage than their owners, and a pause
//!   separates the stages.
//! * A controller that sees an owner without its dependents creates new ones. The apiserver refuses to create or update
//!   objects in a namespace that does not exist, so the Namespace is written last.
//!
//! If the namespace exists, nothing holds the controllers back. An owner is then written together with its direct
//! dependents, which is safe because the collector only examines an owner that has no owner itself.

use super::object::Metadata;
use ringd_backup::revert::KeyChange;
use std::collections::{BTreeMap, HashMap, HashSet};

/// A write of an object.
pub struct ObjectChange {
    pub change: KeyChange,
    /// `None` if the value is encrypted or malformed.
    pub metadata: Option<Metadata>,
    /// Whether an owner was not found. It may be among the values that cannot be read.
    pub(crate) has_unknown_owner: bool,
}

impl ObjectChange {
    pub fn uid(&self) -> Option<&String> {
        self.metadata.as_ref().map(|metadata| &metadata.uid)
    }
}

/// Groups of writes. No group shares a burst of writes with another, so that a small group appears at once.
pub type Stage = Vec<Vec<ObjectChange>>;

/// The parts of a recovery, in their order. Each has one stage for each level of ownership.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Owners,
    /// Dependents that own nothing. They share a stage, in which EndpointSlices follow their Pods.
    Leaves,
    /// Values whose owners cannot be read, and so may be any of the above.
    Unreadable,
    Namespace,
}

#[derive(Clone, Copy)]
struct Position {
    phase: Phase,
    level: usize,
    /// The index of the object at the top of this one's chain of owners.
    root: usize,
}

/// Arranges `objects` in stages. `namespace_key` is the key of their Namespace.
pub(super) fn arrange(objects: Vec<ObjectChange>, namespace_key: &[u8]) -> Vec<Stage> {
    let namespace = objects.iter().position(|object| object.change.key == namespace_key);
    let namespace = namespace.filter(|index| objects[*index].change.mod_revision == 0);
    let dependents = dependents(&objects);
    let positions = positions(&objects, &dependents, namespace);
    let mut stages: BTreeMap<(Phase, usize), BTreeMap<Option<usize>, Vec<ObjectChange>>> = BTreeMap::new();
    for (index, (object, Position { phase, level, root })) in objects.into_iter().zip(positions).enumerate() {
        // After an interrupted recovery the owner exists already, and its dependent is at level 0.
        let is_owned = (object.metadata.as_ref()).is_some_and(|metadata| !metadata.owners.is_empty());
        let (stage, group) = match phase {
            Phase::Owners if namespace.is_none() && level <= 1 => {
                ((phase, 0), Some(root).filter(|root| !dependents[*root].is_empty()))
            }
            Phase::Owners if is_owned && dependents[index].is_empty() => ((Phase::Leaves, 0), None),
            _ => ((phase, level), None),
        };
        let group = stages.entry(stage).or_default().entry(group).or_default();
        group.push(object);
    }
    let mut stages: Vec<Stage> = stages
        .into_values()
        .map(|stage| stage.into_values().collect())
        .collect();
    for group in stages.iter_mut().flatten() {
        group.sort_by_key(order_within_group);
    }
    stages
}

/// A large group takes time, so its owner goes first. So do ServiceAccounts, because the token controller deletes a
/// Secret whose ServiceAccount is missing. EndpointSlices go last, because their controller deletes one without Pods.
fn order_within_group(object: &ObjectChange) -> (bool, bool, bool) {
    object.metadata.as_ref().map_or((true, true, false), |metadata| {
        (
            !metadata.owners.is_empty(),
            metadata.kind != "ServiceAccount",
            metadata.kind == "EndpointSlice",
        )
    })
}

/// The indexes of each object's direct dependents.
fn dependents(objects: &[ObjectChange]) -> Vec<Vec<usize>> {
    let readable =
        || (objects.iter().enumerate()).filter_map(|(index, object)| Some((index, object.metadata.as_ref()?)));
    let by_uid: HashMap<&str, usize> = readable().map(|(index, metadata)| (&*metadata.uid, index)).collect();
    let mut dependents = vec![Vec::new(); objects.len()];
    for (index, metadata) in readable() {
        let owners: HashSet<&usize> = metadata
            .owners
            .iter()
            .filter_map(|owner| by_uid.get(&*owner.uid))
            .collect();
        for owner in owners {
            dependents[*owner].push(index);
        }
    }
    dependents
}

/// Places each object after all its owners. Objects that own each other are placed by their other owners.
fn positions(objects: &[ObjectChange], dependents: &[Vec<usize>], namespace: Option<usize>) -> Vec<Position> {
    let initial = |(root, object): (usize, &ObjectChange)| {
        let (phase, level) = match object.metadata {
            _ if Some(root) == namespace => (Phase::Namespace, 0),
            None => (Phase::Unreadable, 0),
            Some(_) if object.has_unknown_owner => (Phase::Unreadable, 1),
            Some(_) => (Phase::Owners, 0),
        };
        Position { phase, level, root }
    };
    let mut positions: Vec<Position> = objects.iter().enumerate().map(initial).collect();
    let mut unplaced_owners = vec![0_usize; objects.len()];
    for dependent in dependents.iter().flatten() {
        unplaced_owners[*dependent] += 1;
    }
    let mut ready: Vec<usize> = (0..objects.len())
        .filter(|index| unplaced_owners[*index] == 0)
        .collect();
    while let Some(owner) = ready.pop() {
        let Position { phase, level, root } = positions[owner];
        for &dependent in &dependents[owner] {
            let position = &mut positions[dependent];
            if (phase, level) >= (position.phase, position.level) {
                let level = level + 1;
                *position = Position { phase, level, root };
            }
            unplaced_owners[dependent] -= 1;
            if unplaced_owners[dependent] == 0 {
                ready.push(dependent);
            }
        }
    }
    positions
}
