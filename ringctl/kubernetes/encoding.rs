//! Decides whether today's apiserver can decode an earlier value.
//!
//! One value that it cannot decode fails every list of that resource, and keeps a restarted apiserver from becoming
//! ready. Its configuration is not in the store, so the evidence is indirect: it can decode what is stored now. A
//! current value of the same resource and encoding is called a witness. The name of an encryption key can be reused for
//! another secret, so an encrypted witness must also have been there, byte for byte, at the earlier moment.

use super::keys::Registry;
use super::object::items;
use super::stored::{StoredValue, kms_key_id};
use ringd_backup::revert::Listing;
use ringd_client::Bytes;
use ringd_client::proto::KeyValue;
use ringd_keys::printable;
use serde_json::Value;
use std::collections::BTreeMap;

/// What an apiserver must be configured for to decode a value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Encoding {
    Plain {
        api_version: String,
        kind: String,
    },
    /// Describes the provider and the key.
    Encrypted(String),
    Malformed,
    /// Not a value of Kubernetes.
    Foreign,
}

/// The oldest current value of each encoding, among the values of one resource.
#[derive(Default)]
pub struct Witnesses(BTreeMap<Encoding, KeyValue>);

/// The facts about one resource and one encoding of its earlier values.
pub struct Case<'a> {
    pub registry: &'a Registry,
    pub resource: &'a str,
    pub encoding: &'a Encoding,
    pub witnesses: &'a Witnesses,
}

fn text(value: &Value) -> String {
    printable(value.as_str().unwrap_or_default().as_bytes())
}

impl Encoding {
    pub fn of(value: &[u8]) -> Encoding {
        match StoredValue::decode(value) {
            StoredValue::Object(object) | StoredValue::UnknownType(object) => Encoding::Plain {
                api_version: text(&object["apiVersion"]),
                kind: text(&object["kind"]),
            },
            StoredValue::Encrypted(how) => Encoding::Encrypted(match kms_key_id(value) {
                Some(id) => format!("{how}, key ID {id}"),
                None => how,
            }),
            StoredValue::Malformed => Encoding::Malformed,
            StoredValue::Other => Encoding::Foreign,
        }
    }

    pub fn is_encrypted(&self) -> bool {
        matches!(self, Encoding::Encrypted(_))
    }

    fn api_version(&self) -> Option<&str> {
        match self {
            Encoding::Plain { api_version, .. } => Some(api_version),
            _ => None,
        }
    }

    /// Whether a CustomResourceDefinition has this kind, and this version among its `storedVersions`.
    fn is_stored_under(&self, definition: &Value) -> bool {
        let Encoding::Plain { api_version, kind } = self else {
            return false;
        };
        let version = api_version.rsplit('/').next().unwrap_or_default();
        let has_kind = definition["spec"]["names"]["kind"]
            .as_str()
            .is_none_or(|defined| defined == kind);
        has_kind && stored_versions(definition).iter().any(|stored| *stored == version)
    }
}

fn stored_versions(definition: &Value) -> &[Value] {
    items(&definition["status"]["storedVersions"])
}

/// Whether all objects that the definition `old` allowed in the store can be decoded under `new`.
fn covers(new: &Value, old: &Value) -> bool {
    let has_versions = stored_versions(old)
        .iter()
        .all(|version| stored_versions(new).contains(version));
    has_versions && new["spec"]["names"]["kind"] == old["spec"]["names"]["kind"]
}

impl Witnesses {
    pub fn add(&mut self, pair: &KeyValue) {
        let encoding = Encoding::of(&pair.value);
        if self
            .0
            .get(&encoding)
            .is_none_or(|oldest| pair.mod_revision < oldest.mod_revision)
        {
            // A `Bytes` slice would keep the whole response in memory.
            let copy = KeyValue {
                key: Bytes::copy_from_slice(&pair.key),
                value: Bytes::copy_from_slice(&pair.value),
                mod_revision: pair.mod_revision,
                ..KeyValue::default()
            };
            self.0.insert(encoding, copy);
        }
    }

    /// Whether no further value can be a better witness for an encoding at `revision`.
    pub fn suffice_for(&self, encoding: &Encoding, revision: i64) -> bool {
        let is_old_enough = |oldest: &KeyValue| !encoding.is_encrypted() || oldest.mod_revision <= revision;
        self.0.get(encoding).is_some_and(is_old_enough)
    }

    /// Whether these custom objects can be decoded once the definition `wanted` replaces `current`.
    pub fn fit_definition(&self, wanted: &Value, current: Option<&Value>) -> bool {
        let is_covered = current.is_some_and(|current| covers(wanted, current));
        is_covered || self.0.keys().all(|encoding| encoding.is_stored_under(wanted))
    }
}

impl Case<'_> {
    fn witness(&self) -> Option<&KeyValue> {
        self.witnesses.0.get(self.encoding)
    }

    fn api_service_key(&self) -> Option<String> {
        self.encoding
            .api_version()
            .map(|version| self.registry.api_service_key(version))
    }

    /// A key that exists in every cluster. If even it is encrypted, all resources probably are.
    fn system_namespace_key(&self) -> String {
        self.registry.namespace_key("kube-system")
    }

    /// The keys that [`Self::doubt`] looks up in the current state.
    pub fn current_keys(&self) -> Vec<Bytes> {
        let definition = self.registry.definition_key(self.resource);
        let keys = [definition, self.api_service_key(), Some(self.system_namespace_key())];
        keys.into_iter().flatten().map(Bytes::from).collect()
    }

    /// The keys that [`Self::doubt`] needs of the earlier state.
    pub fn earlier_keys(&self) -> Vec<Bytes> {
        let mut keys = self.current_keys();
        match self.witness() {
            Some(witness) if self.encoding.is_encrypted() => keys.push(witness.key.clone()),
            Some(_) => keys.clear(),
            None => {}
        }
        keys
    }

    /// Why the apiserver may be unable to decode the values; `None` if it can.
    pub fn doubt(&self, earlier: &Listing, current: &Listing) -> Option<String> {
        (self.encryption_doubt(earlier, current)).or_else(|| self.version_doubt(earlier, current))
    }

    fn encryption_doubt(&self, earlier: &Listing, current: &Listing) -> Option<String> {
        match (self.encoding, self.witness()) {
            (Encoding::Malformed | Encoding::Foreign, _) => Some("not objects that ringctl can read".to_string()),
            (Encoding::Encrypted(how), None) => Some(format!("encrypted with {how}, which no current value uses")),
            (Encoding::Encrypted(how), Some(witness)) => {
                let is_unchanged = earlier
                    .get(&witness.key)
                    .is_some_and(|then| then.value == witness.value);
                let cause = "all current values were written later, perhaps with another key of that name";
                (!is_unchanged).then(|| format!("encrypted with {how}; {cause}"))
            }
            (Encoding::Plain { .. }, _) => {
                let is_encrypted_now = if self.witnesses.0.is_empty() {
                    let key = self.system_namespace_key();
                    let is_encrypted = |state: &Listing| {
                        state
                            .get(key.as_bytes())
                            .is_some_and(|stored| Encoding::of(&stored.value).is_encrypted())
                    };
                    is_encrypted(current) && !is_encrypted(earlier)
                } else {
                    self.witnesses.0.keys().all(Encoding::is_encrypted)
                };
                is_encrypted_now.then(|| "not encrypted, unlike all current values".to_string())
            }
        }
    }

    fn version_doubt(&self, earlier: &Listing, current: &Listing) -> Option<String> {
        let find = |key: Option<String>| {
            [earlier, current].map(|state| state.get(key.as_ref()?.as_bytes()).map(|stored| &stored.value))
        };
        match find(self.registry.definition_key(self.resource)) {
            [then, Some(now)] => return self.definition_doubt(then, now),
            // Without its definition, nothing reads a custom object.
            [Some(_), None] => return None,
            [None, None] => {}
        }
        let api_version = self.encoding.api_version()?;
        let [was_served, is_served] = find(self.api_service_key()).map(|service| service.is_some());
        let in_use: Vec<&str> = self.witnesses.0.keys().filter_map(Encoding::api_version).collect();
        let is_dropped = !is_served && !in_use.contains(&api_version) && (was_served || !in_use.is_empty());
        is_dropped.then(|| format!("stored as {api_version}, which is no longer served or stored"))
    }

    fn definition_doubt(&self, then: Option<&Bytes>, now: &Bytes) -> Option<String> {
        let decode = |value: &Bytes| StoredValue::decode(value).into_object();
        let is_proven = match (self.encoding, decode(now)) {
            (Encoding::Plain { api_version, kind }, Some(now)) => {
                let cause = "which is not among the status.storedVersions of its CustomResourceDefinition";
                return (!self.encoding.is_stored_under(&now))
                    .then(|| format!("stored as {api_version} {kind}, {cause}"));
            }
            (_, Some(now)) => then.and_then(decode).is_some_and(|then| covers(&now, &then)),
            (encoding, None) => then == Some(now) || !encoding.is_encrypted() && self.witness().is_some(),
        };
        let cause = "encryption hides whether the changed CustomResourceDefinition still has their version";
        (!is_proven).then(|| cause.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_backup::revert::ValueWithLease;
    use serde_json::json;

    const OLD_KEY: &str = "k8s:enc:aescbc:v1:old:a";
    const V1: &str = r#"{"apiVersion": "example.com/v1", "kind": "Widget"}"#;
    const V2: &str = r#"{"apiVersion": "example.com/v2", "kind": "Widget"}"#;

    /// Expects a doubt about `value` for `cause`. Each neighbour is a key with its earlier and its current value, of
    /// which an empty one is absent.
    #[track_caller]
    fn check(resource: &str, value: &str, neighbours: &[[&str; 3]], cause: Option<&str>) {
        let [mut earlier, mut current] = [1, 2].map(|moment| {
            let present = neighbours.iter().filter(|row| !row[moment].is_empty());
            Listing::from_iter(present.map(|row| {
                let value = row[moment].to_string().into();
                (format!("/{}", row[0]).into(), ValueWithLease { value, lease: 0 })
            }))
        });
        let mut witnesses = Witnesses::default();
        for (key, stored) in current
            .iter()
            .filter(|(key, _)| key[1..].starts_with(resource.as_bytes()))
        {
            witnesses.add(&KeyValue {
                key: key.clone(),
                value: stored.value.clone(),
                ..KeyValue::default()
            });
        }
        let case = Case {
            registry: &Registry::new("/"),
            resource,
            encoding: &Encoding::of(value.as_bytes()),
            witnesses: &witnesses,
        };
        earlier.retain(|key, _| case.earlier_keys().contains(key));
        current.retain(|key, _| case.current_keys().contains(key));
        match (case.doubt(&earlier, &current), cause) {
            (Some(doubt), Some(cause)) => assert!(doubt.contains(cause), "{neighbours:?}: {doubt}"),
            (doubt, cause) => assert_eq!(doubt.as_deref(), cause, "{neighbours:?}"),
        }
    }

    #[test]
    fn value_needs_evidence_of_its_encryption_key() {
        let [kms_1, kms_2] = [1, 2].map(|id| format!("k8s:enc:kms:v2:vault:\x0a\x01x\x12\x01{id}"));
        for (then, now, cause) in [
            (
                OLD_KEY,
                "k8s:enc:aescbc:v1:new:a",
                Some("key old, which no current value uses"),
            ),
            (OLD_KEY, "k8s:enc:aesgcm:v1:old:a", Some("no current value uses")),
            (OLD_KEY, "k8s:enc:aescbc:v1:old:b", Some("another key of that name")),
            (OLD_KEY, V1, Some("no current value uses")),
            (V1, OLD_KEY, Some("not encrypted")),
            (&kms_1, &kms_1, None),
            (&kms_1, &kms_2, Some("key ID 1, which no")),
        ] {
            check("secrets", then, &[["secrets/other/a", then, now]], cause);
        }
    }

    #[test]
    fn object_needs_a_version_that_is_still_stored() {
        let [first, both, second] = [&["v1"][..], &["v1", "v2"], &["v2"]].map(|versions| {
            json!({"apiVersion": "v1", "kind": "CustomResourceDefinition", "status": {"storedVersions": versions}})
                .to_string()
        });
        let widgets = "example.com/widgets";
        let definition = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
        let witness = ["example.com/widgets/other/one", OLD_KEY, OLD_KEY];
        let hidden = Some("encryption hides");
        check(widgets, V1, &[[definition, &first, OLD_KEY]], hidden);
        check(widgets, OLD_KEY, &[witness, [definition, &first, &both]], None);
        check(widgets, OLD_KEY, &[witness, [definition, &both, &second]], hidden);

        let service = "apiregistration.k8s.io/apiservices/v1.example.com";
        let migrated = ["claims/other/a", V1, V2];
        check("claims", V1, &[migrated, [service, "{}", "{}"]], None);
        check("claims", V1, &[migrated], Some("no longer served"));
        check("claims", V1, &[[service, "{}", ""]], Some("no longer served"));
    }
}
