//! The identity and the owners of a stored object.

use super::stored::StoredValue;
use serde_json::Value;

pub struct Metadata {
    pub kind: String,
    pub uid: String,
    /// The `deletionTimestamp`. The apiserver sets it with a put, and deletes the key once the finalizers have run.
    pub terminating_since: Option<String>,
    pub owners: Vec<Owner>,
}

pub struct Owner {
    pub uid: String,
    pub is_controller: bool,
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

/// The items of a list; none if the value is something else.
pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
