//! Unified diffs of stored values: Kubernetes' objects in YAML, and other JSON with one member on each line.

use super::json;
use super::stored;
use similar::TextDiff;
use std::time::Duration;

/// After this time, a diff is completed without looking for the shortest one.
const TIMEOUT: Duration = Duration::from_secs(1);
const MANAGED_FIELDS: &str = "  managedFields:\n";

/// What a diff does with `metadata.managedFields`, which changes with most writes, and is often half of an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ManagedFields {
    /// One comment says whether they have changed.
    Folded,
    Shown,
}

/// `None` stands for a key that does not exist.
pub fn diff(before: Option<&[u8]>, after: Option<&[u8]>, managed_fields: ManagedFields) -> String {
    let [mut old, mut new] = [before, after].map(|value| value.map(render).unwrap_or_default());
    if old == new && before != after {
        return "# only bytes that cannot be shown have changed\n".to_string();
    }
    let mut note = "";
    if managed_fields == ManagedFields::Folded {
        let fields = [&mut old, &mut new].map(fold);
        if fields[0] != fields[1] && before.is_some() && after.is_some() {
            note = "# managedFields have changed, and are folded\n";
        }
    }
    let diff = TextDiff::configure().timeout(TIMEOUT).diff_lines(&old, &new);
    diff.unified_diff().to_string() + note
}

fn render(value: &[u8]) -> String {
    let indented = stored::summary(value).is_none().then(|| json::indent(value));
    indented.flatten().unwrap_or_else(|| stored::render(value).0)
}

/// Takes the entries of `metadata.managedFields` out of an object in YAML, and returns them.
fn fold(yaml: &mut String) -> String {
    let mut kept = String::new();
    let mut folded = String::new();
    let mut is_in_metadata = false;
    let mut is_in_fields = false;
    for line in yaml.split_inclusive('\n') {
        is_in_fields &= line.starts_with("  - ") || line.starts_with("   ") || line == "\n";
        if !line.starts_with([' ', '\n']) {
            is_in_metadata = line == "metadata:\n";
        }
        if is_in_fields {
            folded += line;
        } else if is_in_metadata && line == MANAGED_FIELDS {
            is_in_fields = true;
            kept += "  managedFields: # folded\n";
        } else {
            kept += line;
        }
    }
    *yaml = kept;
    folded
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn object(time: &str, data: &str) -> Vec<u8> {
        let fields = json!([{"manager": "kubectl", "time": time, "fieldsV1": {"f:data": {}}}]);
        let metadata = json!({"managedFields": fields, "name": "a"});
        let data = json!({"managedFields": [data]});
        let object = json!({"apiVersion": "v1", "kind": "A", "data": data, "metadata": metadata, "spec": data});
        object.to_string().into()
    }

    #[test]
    fn only_the_managed_fields_of_the_metadata_are_folded() {
        let changes = |after: &[u8], managed_fields| {
            let diff = diff(Some(&object("monday", "old")), Some(after), managed_fields);
            let lines = diff.lines().filter(|line| line.starts_with(['+', '-', '#']));
            Vec::from_iter(lines).join("|")
        };
        let data = "-  - old|+  - new|-  - old|+  - new";
        let note = "# managedFields have changed, and are folded";
        assert_eq!(changes(&object("monday", "new"), ManagedFields::Folded), data);
        assert_eq!(changes(&object("friday", "old"), ManagedFields::Folded), note);
        let both = changes(&object("friday", "new"), ManagedFields::Folded);
        assert_eq!(both, format!("{data}|{note}"));
        let shown = changes(&object("friday", "old"), ManagedFields::Shown);
        assert_eq!(shown, "-    time: monday|+    time: friday");
        let created = diff(None, Some(&object("monday", "old")), ManagedFields::Folded);
        assert!(created.contains("+  managedFields: # folded\n+  name: a\n") && !created.contains(note));
    }
}
