//! Finds what lies outside a namespace but matters to its recovery. None of it is written.

use super::encoding::Encoding;
use super::keys::SERVICES;
use super::object::{Metadata, items};
use super::recovery::{Namespace, NamespacePhase, RecoveryPlan};
use super::stored::StoredValue;
use ringd_backup::revert::{CurrentKeys, Listing};
use ringd_client::Bytes;
use ringd_keys::printable;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap, HashSet};

/// Returns a note for each affected key. `earlier` and `current` have the keys of [`Namespace::keys_with_context`].
pub fn affected(
    namespace: &Namespace,
    plan: &RecoveryPlan,
    (earlier, current): (&Listing, &CurrentKeys),
) -> BTreeMap<Bytes, String> {
    let mut notes = address_conflicts(namespace, plan, current);
    let is_terminating = namespace.phase(current) == Some(NamespacePhase::Terminating);
    let written: HashSet<&String> = plan.objects().filter_map(|object| object.uid()).collect();
    let resources = plan
        .objects()
        .filter_map(|object| namespace.registry.parse(&object.change.key));
    let definitions: HashSet<String> = resources
        .filter_map(|key| namespace.registry.definition_key(key.resource))
        .collect();
    for (key, stored) in earlier {
        let is_cluster_scoped = namespace.registry.parse(key).is_some_and(|key| key.namespace.is_none());
        let now = current.keys.get(key).map(|pair| &pair.value);
        if !is_cluster_scoped || namespace.contains(key) {
            continue;
        }
        if now.is_none() && str::from_utf8(key).is_ok_and(|key| definitions.contains(key)) {
            let note = "was deleted; its custom objects are not served until it exists again";
            notes.insert(key.clone(), note.to_string());
        } else if let Some(object) = decode(&stored.value) {
            let is_owned = Metadata::of(&object)
                .is_some_and(|metadata| metadata.owners.iter().any(|owner| written.contains(&owner.uid)));
            let note = match now {
                _ if is_bound_volume(&object, &namespace.name) => Some(describe_volume(&object, now)),
                // The apiserver allocates a restored Service's addresses again.
                _ if object["kind"] == "IPAddress" => None,
                _ if stores_elsewhere(namespace, &object, earlier) => {
                    Some("an aggregated apiserver; objects that it stores elsewhere are not restored".to_string())
                }
                Some(_) if is_owned && is_terminating => {
                    Some("may be deleted with its owner when the deletion is stopped".to_string())
                }
                None if is_owned => Some("was deleted with its owner".to_string()),
                None if refers_to(&object, &namespace.name) => Some("refers to the namespace, and was deleted".into()),
                _ => None,
            };
            notes.extend(note.map(|note| (key.clone(), note)));
        } else if now != Some(&stored.value) && Encoding::of(&stored.value) != Encoding::Foreign {
            let is_volume = namespace
                .registry
                .parse(key)
                .is_some_and(|key| key.resource == "persistentvolumes");
            if now.is_none() || is_volume {
                let note = "cannot be read, and was changed or deleted; it may belong to the namespace";
                notes.insert(key.clone(), note.to_string());
            }
        }
    }
    for object in plan.objects().filter(|object| object.metadata.is_none()) {
        let note = match namespace.registry.parse(&object.change.key).map(|key| key.resource) {
            Some(SERVICES) => "cannot be read; another Service may have its addresses now",
            Some("namespaces") => {
                "cannot be read; Kubernetes deletes it again if it was terminating or its owner is gone"
            }
            _ => continue,
        };
        notes.insert(object.change.key.clone(), note.to_string());
    }
    notes
}

/// Whether `object` registers an aggregated apiserver of which no key is known. Those for metrics store nothing.
fn stores_elsewhere(namespace: &Namespace, object: &Value, earlier: &Listing) -> bool {
    let group = text(&object["spec"]["group"]);
    let prefix = format!("{}{group}/", namespace.registry.prefix());
    let is_aggregated = object["kind"] == "APIService" && !object["spec"]["service"].is_null();
    is_aggregated && !group.ends_with("metrics.k8s.io") && !earlier.keys().any(|key| key.starts_with(prefix.as_bytes()))
}

fn decode(value: &[u8]) -> Option<Value> {
    StoredValue::decode(value).into_object()
}

fn text(value: &Value) -> String {
    printable(value.as_str().unwrap_or_default().as_bytes())
}

fn is_bound_volume(object: &Value, namespace: &str) -> bool {
    object["kind"] == "PersistentVolume" && object["spec"]["claimRef"]["namespace"] == namespace
}

fn describe_volume(earlier: &Value, now: Option<&Bytes>) -> String {
    let claim = &earlier["spec"]["claimRef"];
    let state = match now.and_then(|value| decode(value)) {
        Some(now) if now["metadata"]["uid"] == earlier["metadata"]["uid"] => {
            let is_released = now["status"]["phase"] != "Bound";
            let is_reclaimed = is_released && now["spec"]["persistentVolumeReclaimPolicy"] != "Retain";
            if now["spec"]["claimRef"]["uid"] != claim["uid"] {
                "is no longer reserved for it"
            } else if is_reclaimed || !now["metadata"]["deletionTimestamp"].is_null() {
                "is being deleted, perhaps with its data"
            } else {
                "is still reserved for it"
            }
        }
        _ => "was deleted, perhaps with its data",
    };
    format!("the volume of claim {} {state}", text(&claim["name"]))
}

/// Whether any field called `namespace` has this value, as in a binding's subjects or a webhook's service.
fn refers_to(value: &Value, namespace: &str) -> bool {
    match value {
        Value::Object(fields) => {
            value["namespace"] == namespace || fields.values().any(|field| refers_to(field, namespace))
        }
        other => items(other).iter().any(|item| refers_to(item, namespace)),
    }
}

/// Finds the Services that were given a cluster IP or node port of a Service that is to be restored.
fn address_conflicts(namespace: &Namespace, plan: &RecoveryPlan, current: &CurrentKeys) -> BTreeMap<Bytes, String> {
    let is_service = |key: &Bytes| {
        namespace
            .registry
            .parse(key)
            .is_some_and(|key| key.resource == SERVICES)
    };
    let mut wanted: HashMap<String, &Bytes> = HashMap::new();
    for change in plan.objects().map(|object| &object.change) {
        if let Some(stored) = change.wanted.as_ref().filter(|_| is_service(&change.key)) {
            wanted.extend(
                addresses(&stored.value)
                    .into_iter()
                    .map(|address| (address, &change.key)),
            );
        }
    }
    let mut notes = BTreeMap::new();
    for (key, pair) in current.keys.iter().filter(|(key, _)| is_service(key)) {
        for address in addresses(&pair.value) {
            if let Some(restored) = wanted.get(&address).filter(|restored| **restored != key) {
                let note = format!("now has the {address} of {}; recreate one of them", printable(restored));
                notes.insert(key.clone(), note);
            }
        }
    }
    notes
}

fn addresses(service: &[u8]) -> Vec<String> {
    let service = decode(service).unwrap_or_default();
    let spec = &service["spec"];
    let ips = items(&spec["clusterIPs"]).iter().filter(|ip| **ip != "None");
    let ports = items(&spec["ports"]).iter().map(|port| &port["nodePort"]);
    let ports = ports.chain([&spec["healthCheckNodePort"]]).filter_map(Value::as_i64);
    let ports = ports.filter(|port| *port != 0).map(|port| format!("node port {port}"));
    ips.map(|ip| format!("cluster IP {}", text(ip))).chain(ports).collect()
}
