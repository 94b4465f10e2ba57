//! The prefixes that get a watch: Kubernetes' resources, and the nearest equivalent for other keys.

use super::limits::RESOURCES_MAX;
use ringctl_kubernetes::keys::Registry;
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct Resources(BTreeSet<Vec<u8>>);

impl Resources {
    pub(super) fn add(&mut self, key: &[u8]) {
        let prefix = prefix_of(key);
        if self.0.len() <= RESOURCES_MAX && !self.0.contains(prefix) {
            self.0.insert(prefix.to_vec());
        }
    }

    /// Prefixes that cover every added key exactly once.
    pub(super) fn into_prefixes(self) -> Vec<Vec<u8>> {
        if self.0.len() > RESOURCES_MAX {
            return vec![Vec::new()];
        }
        let mut prefixes = Vec::from_iter(self.0);
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        prefixes
    }
}

fn prefix_of(key: &[u8]) -> &[u8] {
    // The first level is the apiserver's `--etcd-prefix`, which OpenShift changes.
    let slash = key.iter().skip(1).position(|byte| *byte == b'/');
    let level = slash.map_or(0, |slash| slash + 2);
    let registry = str::from_utf8(&key[..level]).ok().map(Registry::new);
    match registry.and_then(|registry| registry.parse(key)) {
        Some(object) if level > 0 => &key[..level + object.resource.len() + 1],
        _ if level > 0 && !key.starts_with(b"/") => &key[..level],
        // One more byte keeps a key such as /registry/health from covering all resources.
        _ => {
            &key[..key
                .len()
                .min(level + 1 + usize::from(key.starts_with(b"/") && level == 0))]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefixes(keys: impl IntoIterator<Item = String>) -> Vec<String> {
        let mut resources = Resources::default();
        keys.into_iter().for_each(|key| resources.add(key.as_bytes()));
        let texts = resources.into_prefixes().into_iter().map(String::from_utf8);
        texts.map(Result::unwrap).collect()
    }

    #[test]
    fn each_key_has_one_prefix() {
        let keys = "/registry/pods/a/b /registry/pods/c/d /registry/health /registry/x.io/ys/a \
                    /kubernetes.io/secrets/a/b compact_rev_key service/a/leader key1 k/x /flat";
        let found = prefixes(keys.split_whitespace().map(str::to_string));
        let expected = "/f /kubernetes.io/secrets/ /registry/h /registry/pods/ /registry/x.io/ys/ c k service/";
        assert_eq!(found.join(" "), expected);
        assert_eq!(prefixes(["/".to_string(), "/a/".to_string()]), ["/"]);
    }

    #[test]
    fn too_many_resources_get_one_watch() {
        assert_eq!(prefixes((0..=RESOURCES_MAX).map(|number| format!("{number}/a"))), [""]);
    }
}
