//! The identity and the owners of a stored object.

use super::stored::StoredValue;
use chrono::{DateTime, Utc};
use serde_json::Value;

pub struct Metadata {
    pub kind: String,
    pub uid: String,
    /// The `deletionTimestamp`. The apiserver sets it with a put, and deletes the key once the finalizers have run.
    pub terminating_since: Option<String>,
    pub owners: Vec<Owner>,
}

pub struct Owner {
    pub kind: String,
    pub name: String,
    pub(crate) uid: String,
    pub(crate) is_controller: bool,
}

impl Metadata {
    /// Returns `None` for a value that is encrypted, or is not an object.
    pub fn read(value: &[u8]) -> Option<Metadata> {
        Metadata::of(&StoredValue::decode(value).into_object()?)
    }

    pub fn of(object: &Value) -> Option<Metadata> {
        let text = |value: &Value| value.as_str().map(str::to_string);
        let metadata = &object["metadata"];
        let owners = items(&metadata["ownerReferences"]).iter().filter_map(|owner| {
            Some(Owner {
                kind: text(&owner["kind"]).unwrap_or_default(),
                name: text(&owner["name"]).unwrap_or_default(),
                uid: text(&owner["uid"])?,
                is_controller: owner["controller"] == true,
            })
        });
        Some(Metadata {
            kind: text(&object["kind"])?,
            uid: text(&metadata["uid"])?,
            terminating_since: text(&metadata["deletionTimestamp"]),
            owners: owners.collect(),
        })
    }
}

/// The latest time in an object's metadata. This version was written then or later, since not every write records one.
pub fn last_recorded_time(object: &Value) -> Option<DateTime<Utc>> {
    let metadata = &object["metadata"];
    // With a grace period, the deletion's timestamp is in the future.
    let has_grace = metadata["deletionGracePeriodSeconds"].as_i64().unwrap_or(0) != 0;
    let deletion = (!has_grace).then_some(&metadata["deletionTimestamp"]);
    let updates = items(&metadata["managedFields"]).iter().map(|entry| &entry["time"]);
    let times = updates.chain([&metadata["creationTimestamp"]]).chain(deletion);
    times.filter_map(|time| time.as_str()?.parse().ok()).max()
}

/// The items of a list; none if the value is something else.
pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
