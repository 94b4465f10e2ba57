//! No kind of revert writes what today's apiserver may be unable to decode, unless the operator insists.

use super::*;

const DEFINITION: &str = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
const WIDGET: &str = "example.com/widgets/shop/one";
const OLD_KEY: &str = "k8s:enc:aescbc:v1:old:a";

/// A key below `/registry/`, with its earlier and its current value. An empty one is absent.
type Neighbour<'a> = (&'a str, &'a str, &'a str);

fn set(server: &Server, path: &str, value: &str) {
    if value.is_empty() {
        remove(server, path);
    } else {
        put(server, &format!("/registry/{path}"), value);
    }
}

fn versioned(api_version: &str) -> String {
    json!({"apiVersion": api_version, "kind": "Widget", "metadata": {"uid": "w"}}).to_string()
}

fn definition(stored_versions: &[&str]) -> String {
    let mut definition = object("CustomResourceDefinition", "d", None);
    definition["status"] = json!({"storedVersions": stored_versions});
    definition.to_string()
}

/// Deletes a namespace with one object, and changes the neighbours. Expects reverts of the key and of the namespace to
/// skip the object for `cause`, or without one to restore it.
#[track_caller]
fn check(server: &Server, (path, value): (&str, &str), neighbours: &[Neighbour], cause: Option<&str>) {
    delete(server, "/");
    neighbours.iter().for_each(|(path, then, _)| set(server, path, then));
    set(server, path, value);
    let goal = store(server, NAMESPACE, &object("Namespace", "n", None));
    remove(server, NAMESPACE);
    for (path, _, now) in neighbours.iter().filter(|(_, then, now)| then != now) {
        set(server, path, now);
    }
    for line in [
        REVERT,
        &format!("revert --exact-key /registry/{path} --to-revision {goal} --yes"),
    ] {
        remove(server, path);
        let mut result = run(server, line);
        if let Some(cause) = cause {
            assert!(
                find(server, path).is_none() && find(server, NAMESPACE).is_some(),
                "{result:?}"
            );
            assert_contains(&result.out, &[path, cause, "--allow-undecodable"]);
            assert_fails(result, &["not restored: 1"]);
            result = run(server, &format!("{line} --allow-undecodable"));
        }
        assert_succeeds(result);
        assert!(find(server, path).is_some());
    }
}

/// The unit tests of `kubernetes::encoding` weigh the other kinds of evidence.
#[test]
fn value_is_restored_only_with_evidence_of_its_key_and_version() {
    let server = Server::subject(&[]);
    for (then, now, cause) in [
        (OLD_KEY, OLD_KEY, None),
        (OLD_KEY, "", Some("no current value uses")),
        ("k8s\0\x0a", "", Some("ringctl can read")),
    ] {
        // Each resource has its own providers, so the ConfigMap proves nothing.
        let neighbours = [("secrets/other/a", then, now), ("configmaps/other/a", then, then)];
        check(&server, (ENCRYPTED, then), &neighbours, cause);
    }
    for (versions, cause) in [(&["v1", "v2"][..], None), (&["v2"], Some("status.storedVersions"))] {
        let changed = (DEFINITION, &*definition(&["v1"]), &*definition(versions));
        check(&server, (WIDGET, &versioned("example.com/v1")), &[changed], cause);
    }
}

#[test]
fn definition_goes_back_only_together_with_its_newer_objects() {
    let server = Server::subject(&[]);
    for version in ["v1", "v2"] {
        set(&server, DEFINITION, &definition(&[version]));
        set(&server, WIDGET, &versioned(&format!("example.com/{version}")));
    }
    let alone = run(
        &server,
        &format!("revert --exact-key /registry/{DEFINITION} --to-revision 3 --yes"),
    );
    assert_contains(&alone.out, &["may lack the version of current objects"]);
    assert_fails(alone, &["not restored: 1"]);
    let together = printed(&server, "revert --prefix /registry/ --to-revision 3 --yes");
    assert_contains(&together, &["Reverted 2 of 2"]);
}

#[test]
fn object_outside_the_registry_needs_its_etcd_prefix() {
    let server = Server::subject(&[]);
    put(&server, "/tenant/secrets/other/a", OLD_KEY);
    put(&server, "/tenant/secrets/shop/a", OLD_KEY);
    delete(&server, "/tenant/secrets/shop/");
    let line = "revert --prefix /tenant/ --to-revision 3 --yes";
    assert_contains(&run(&server, line).out, &["--etcd-prefix", "Nothing to change"]);
    assert_contains(
        &printed(&server, &format!("{line} --etcd-prefix /tenant")),
        &["Reverted 1 of 1"],
    );
}
