//! Tells from two versions of a Kubernetes object which field manager wrote the later one.
//!
//! The apiserver gives the fields that a write changes to its manager, in `metadata.managedFields`. The times in that
//! list are whole seconds, so they alone cannot tell a busy manager from one that responds to it.

use super::stored::StoredValue;
use ringd_keys::{printable, truncated};
use serde_json::Value;
use std::cmp::Reverse;

/// The apiserver admits no longer name of a manager, a resource or a group.
const NAME_BYTES_MAX: usize = 253;
/// Only this many of an object's latest managers are compared.
const MANAGERS_MAX: usize = 16;
/// A longer list is not searched for its changed items, because that takes quadratic time.
const ITEMS_MAX: usize = 256;
/// The resources that are stored under another name than the API's.
const STORED_NAMES: [(&str, &str); 4] = [
    ("controllers", "replicationcontrollers"),
    ("ingress", "ingresses"),
    ("minions", "nodes"),
    ("specs", "services"),
];

/// A field manager, and the resource that it wrote. All names are printable.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Writer {
    pub manager: String,
    /// Empty for the core group.
    pub api_group: String,
    /// The plural name and any subresource, as in `pods/status`.
    pub resource: String,
}

impl Writer {
    /// `before` is `None` for a creation. Returns `None` if the values are encrypted, or do not name the writer.
    pub fn of(key: &[u8], before: Option<&[u8]>, after: &[u8]) -> Option<Writer> {
        let new = StoredValue::decode(after).into_object()?;
        let old = before.map_or(Some(Value::Null), |value| StoredValue::decode(value).into_object())?;
        let mut entries = Vec::from_iter(managed_fields(&new));
        entries.sort_by_key(|entry| Reverse(entry["time"].as_str()));
        entries.truncate(MANAGERS_MAX);
        // A write that only removes fields owns no change, and an object of an unknown type has no fields to compare.
        let is_renewed = |entry: &&&Value| {
            let is_same = |earlier: &Value| ["manager", "time"].iter().all(|name| earlier[name] == entry[name]);
            !managed_fields(&old).iter().any(is_same)
        };
        let owner = entries.iter().find(|entry| owns_change(&entry["fieldsV1"], &old, &new));
        let entry = owner.or_else(|| entries.iter().find(is_renewed))?;
        let mut resource = plural(key, &new)?.to_string();
        if let Some(subresource) = entry["subresource"].as_str().filter(|name| !name.is_empty()) {
            resource.extend(["/", subresource]);
        }
        let api_group = entry["apiVersion"].as_str()?.split_once('/').unwrap_or_default().0;
        let text = |name: &str| printable(truncated(name.as_bytes(), NAME_BYTES_MAX));
        Some(Writer {
            manager: text(entry["manager"].as_str()?),
            api_group: text(api_group),
            resource: text(&resource),
        })
    }
}

fn managed_fields(object: &Value) -> &[Value] {
    object["metadata"]["managedFields"]
        .as_array()
        .map_or(&[], Vec::as_slice)
}

/// The resource of an object. It is read from the key's end, so the apiserver's `--etcd-prefix` does not matter.
fn plural<'a>(key: &'a [u8], object: &Value) -> Option<&'a str> {
    let namespace = object["metadata"]["namespace"].as_str().unwrap_or_default();
    let levels_below = if namespace.is_empty() { 1 } else { 2 };
    let stored = str::from_utf8(key).ok()?.rsplit('/').nth(levels_below)?;
    let is_built_in = matches!(object["apiVersion"].as_str()?, "v1" | "networking.k8s.io/v1");
    let renamed = STORED_NAMES.iter().find(|(name, _)| is_built_in && *name == stored);
    Some(renamed.map_or(stored, |(_, plural)| plural))
}

/// Whether the set `fields`, in the format FieldsV1, has a member that differs between `old` and `new`.
fn owns_change(fields: &Value, old: &Value, new: &Value) -> bool {
    let mut members = fields.as_object().into_iter().flatten();
    members.any(|(step, below)| {
        let Some([old, new]) = follow(step, [old, new]) else {
            return step == "." && old.is_null();
        };
        let is_leaf = below.as_object().is_some_and(serde_json::Map::is_empty);
        old != new && (is_leaf || owns_change(below, old, new))
    })
}

/// The part of each parent that a step of a path selects: a field, or an item by its keys or by its value.
fn follow<'a>(step: &str, parents: [&'a Value; 2]) -> Option<[&'a Value; 2]> {
    let (kind, selector) = step.split_once(':')?;
    if kind == "f" {
        return Some(parents.map(|parent| &parent[selector]));
    }
    let selector: Value = serde_json::from_str(selector).ok()?;
    let is_selected = |item: &&Value| match (kind, selector.as_object()) {
        ("k", Some(keys)) => keys.iter().all(|(name, value)| item[name] == *value),
        _ => **item == selector,
    };
    let [old, new] = parents.map(|parent| parent.as_array().map_or(&[][..], Vec::as_slice));
    let select = |items: &'a [Value]| items.iter().find(is_selected).unwrap_or(&Value::Null);
    (old.len().max(new.len()) <= ITEMS_MAX).then(|| [select(old), select(new)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A Deployment whose three managers last wrote in the same second.
    fn deployment() -> Value {
        let entry = |manager, subresource, fields| {
            json!({
                "manager": manager, "subresource": subresource, "fieldsV1": fields,
                "apiVersion": "apps/v1", "time": "2026-01-02T15:04:05Z",
            })
        };
        let image =
            |name: &str| json!({"f:containers": {format!(r#"k:{{"name":"{name}"}}"#): {".": {}, "f:image": {}}}});
        let finalizer = json!({"f:finalizers": {r#"v:"mesh""#: {}}});
        let managers = [
            entry("helm", "", json!({"f:spec": image("web")})),
            entry("mesh", "", json!({"f:spec": image("proxy"), "f:metadata": finalizer})),
            entry(
                "kube-controller-manager",
                "status",
                json!({"f:status": {"f:replicas": {}}}),
            ),
        ];
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"namespace": "shop", "finalizers": ["mesh"], "managedFields": managers},
            "spec": {"paused": true, "containers": [{"name": "web", "image": "a"}, {"name": "proxy", "image": "b"}]},
            "status": {"replicas": 1},
        })
    }

    #[test]
    fn writer_is_the_owner_of_the_change_or_else_the_renewed_entry() {
        for (changed, expected) in [
            ("/spec/containers/0/image", Some("helm apps deployments")),
            ("/spec/containers/1/image", Some("mesh apps deployments")),
            ("/metadata/finalizers/0", Some("mesh apps deployments")),
            (
                "/status/replicas",
                Some("kube-controller-manager apps deployments/status"),
            ),
            ("/metadata/managedFields/1/time", Some("mesh apps deployments")),
            ("/spec/paused", None),
        ] {
            let mut old = deployment();
            *old.pointer_mut(changed).unwrap() = "earlier".into();
            let [old, new] = [old, deployment()].map(|object| object.to_string().into_bytes());
            let writer = Writer::of(b"/kubernetes.io/deployments/shop/web", Some(&old), &new);
            let text = writer.map(|writer| [writer.manager, writer.api_group, writer.resource].join(" "));
            assert_eq!(text.as_deref(), expected, "{changed}");
        }
    }

    #[test]
    fn resource_has_the_name_that_the_api_uses() {
        for (key, api_version, namespace, expected) in [
            ("/registry/minions/n", "v1", "", "nodes"),
            ("/registry/services/specs/a/b", "v1", "a", "services"),
            ("/registry/services/endpoints/a/b", "v1", "a", "endpoints"),
            ("/registry/ingress/a/b", "networking.k8s.io/v1", "a", "ingresses"),
            ("/registry/example.com/minions/a/b", "example.com/v1", "a", "minions"),
        ] {
            let object = json!({"apiVersion": api_version, "metadata": {"namespace": namespace}});
            assert_eq!(plural(key.as_bytes(), &object), Some(expected));
        }
    }
}
