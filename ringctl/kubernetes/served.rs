//! Converts the objects that the apiserver stores in a version that it no longer serves, so that kubectl accepts them.

use super::limits::VALUE_BYTES_MAX;
use serde_json::{Map, Value, json};

/// The fields that `v1beta1` has once for all versions of a CustomResourceDefinition, with their names in `v1`.
const SHARED_FIELDS: [(&str, &str); 4] = [
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
    ("subresources", "subresources"),
    ("validation", "schema"),
];
/// The fields of a CustomResourceDefinition's `conversion` that `v1` has in `webhook`.
const WEBHOOK_FIELDS: [(&str, &str); 2] = [
    ("conversionReviewVersions", "conversionReviewVersions"),
    ("webhookClientConfig", "clientConfig"),
];

/// Whether [`convert`] can apply to an object of this API version.
pub(super) fn may_convert(api_version: &str) -> bool {
    api_version.ends_with(".k8s.io/v1beta1")
}

/// Returns the stored API version if the object was converted.
pub(super) fn convert(object: &mut Value) -> Option<String> {
    let stored = object["apiVersion"].as_str()?.to_string();
    match (stored.as_str(), object["kind"].as_str()?) {
        ("apiextensions.k8s.io/v1beta1", "CustomResourceDefinition") if fits_converted(&object["spec"]) => {
            convert_definition(object.get_mut("spec")?.as_object_mut()?);
        }
        ("apiregistration.k8s.io/v1beta1", "APIService") => {}
        _ => return None,
    }
    object["apiVersion"] = stored.replace("v1beta1", "v1").into();
    Some(stored)
}

/// Each version gets a copy of the shared fields, so a value that no apiserver wrote could grow quadratically.
fn fits_converted(spec: &Value) -> bool {
    let shared_bytes: usize = SHARED_FIELDS
        .iter()
        .map(|(name, _)| name.len() + spec[name].to_string().len())
        .sum();
    shared_bytes.saturating_mul(spec["versions"].as_array().map_or(0, Vec::len)) <= VALUE_BYTES_MAX
}

fn convert_definition(spec: &mut Map<String, Value>) {
    if let Some(name) = spec.remove("version") {
        let only = json!([{"name": name, "served": true, "storage": true}]);
        spec.entry("versions").or_insert(only);
    }
    let shared = take_renamed(spec, &SHARED_FIELDS);
    for version in objects_in(spec, "versions") {
        version.extend(shared.clone());
        for column in objects_in(version, "additionalPrinterColumns") {
            let path = take_renamed(column, &[("JSONPath", "jsonPath")]);
            column.extend(path);
        }
    }
    if let Some(conversion) = spec.get_mut("conversion").and_then(Value::as_object_mut) {
        let webhook = take_renamed(conversion, &WEBHOOK_FIELDS);
        if !webhook.is_empty() {
            conversion.insert("webhook".to_string(), webhook.into());
        }
    }
}

/// Removes the fields with the old names, and returns them under the new ones.
fn take_renamed(object: &mut Map<String, Value>, names: &[(&str, &str)]) -> Map<String, Value> {
    let take = |(old, new): &(&str, &str)| Some((new.to_string(), object.remove(*old)?));
    names.iter().filter_map(take).collect()
}

fn objects_in<'a>(object: &'a mut Map<String, Value>, list: &str) -> Vec<&'a mut Map<String, Value>> {
    let items = object.get_mut(list).and_then(Value::as_array_mut);
    items.into_iter().flatten().filter_map(Value::as_object_mut).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definition_that_would_grow_too_large_stays_as_stored() {
        for (versions, is_converted) in [(10, true), (1000, false)] {
            let spec = json!({"validation": "x".repeat(100_000), "versions": vec![json!({}); versions]});
            let version = "apiextensions.k8s.io/v1beta1";
            let mut object = json!({"apiVersion": version, "kind": "CustomResourceDefinition", "spec": spec});
            assert_eq!(convert(&mut object).is_some(), is_converted);
        }
    }
}
