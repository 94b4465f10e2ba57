//! `revert --namespace` on objects that the tests write. `tests/k8s/recovery` has the runs with real controllers.

mod undecodable;

use super::*;
use serde_json::{Value, json};
use support::wait;

const NAMESPACE: &str = "namespaces/shop";
const REVERT: &str = "revert --namespace shop --stage-pause 1ms --yes";
const ENCRYPTED: &str = "secrets/shop/password";
/// A Secret of another namespace, which shows that the apiserver still has the key.
const WITNESS: &str = "/registry/secrets/kube-system/token=k8s:enc:aescbc:v1:key:witness";
/// The key below `/registry/`, the kind and the owner's UID of each object. Its own UID is its key.
const OBJECTS: [(&str, &str, Option<&str>); 9] = [
    (NAMESPACE, "Namespace", None),
    ("deployments/shop/web", "Deployment", None),
    ("replicasets/shop/web-1", "ReplicaSet", Some("deployments/shop/web")),
    ("pods/shop/web-1-a", "Pod", Some("replicasets/shop/web-1")),
    ("services/specs/shop/web", "Service", None),
    (
        "endpointslices/shop/web-a",
        "EndpointSlice",
        Some("services/specs/shop/web"),
    ),
    ("example.com/widgets/shop/one", "Widget", None),
    ("configmaps/shop/settings", "ConfigMap", None),
    ("limitranges/shop/default", "LimitRange", Some(NAMESPACE)),
];

fn object(kind: &str, uid: &str, owner: Option<&str>) -> Value {
    let owners = Vec::from_iter(owner.map(|uid| json!({"uid": uid, "controller": true})));
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"uid": uid, "ownerReferences": owners}})
}

fn store(server: &Server, path: &str, object: &Value) -> i64 {
    put(server, &format!("/registry/{path}"), object.to_string())
}

fn remove(server: &Server, path: &str) {
    call(server, DeleteRangeRequest::key(format!("/registry/{path}")));
}

fn find(server: &Server, path: &str) -> Option<(i64, Value)> {
    let pair = (listing(server, 0).into_iter()).find(|pair| pair.key == format!("/registry/{path}"))?;
    Some((
        pair.mod_revision,
        serde_json::from_slice(&pair.value).unwrap_or_default(),
    ))
}

/// Creates the namespace, and returns the last revision.
fn create(server: &Server) -> i64 {
    let (key, value) = WITNESS.split_once('=').unwrap();
    put(server, key, value);
    for (path, kind, owner) in OBJECTS {
        store(server, path, &object(kind, path, owner));
    }
    put(
        server,
        &format!("/registry/{ENCRYPTED}"),
        "k8s:enc:aescbc:v1:key:ciphertext",
    )
}

fn mark_terminating(server: &Server, path: &str) -> i64 {
    let (_, mut object) = find(server, path).unwrap();
    object["metadata"]["deletionTimestamp"] = "2026-01-31T09:30:00Z".into();
    store(server, path, &object)
}

/// Deletes the namespace as Kubernetes does, and returns the revision at which that began.
fn delete_namespace(server: &Server) -> i64 {
    let began = mark_terminating(server, NAMESPACE);
    OBJECTS[1..].iter().for_each(|(path, ..)| remove(server, path));
    remove(server, ENCRYPTED);
    mark_terminating(server, NAMESPACE);
    remove(server, NAMESPACE);
    began
}

#[test]
fn owners_precede_dependents_and_the_namespace_follows_them() {
    for program in [Program::Ringd, Program::Reference] {
        let server = Server::start(program, &[]);
        let neighbours = [
            "namespaces/shop2",
            "pods/shop2/a",
            "example.com/shop/name",
            "example.com/shop/other/name",
        ];
        neighbours
            .iter()
            .for_each(|path| _ = store(&server, path, &object("Other", path, None)));
        create(&server);
        let mut expected = contents(&server);
        let began = delete_namespace(&server);
        neighbours.iter().for_each(|path| remove(&server, path));
        expected.retain(|pair| !pair.contains("Other"));

        assert_contains(&printed(&server, REVERT), &[&format!("began at revision {began}\n")]);
        assert_eq!(contents(&server), expected);
        let order = [
            OBJECTS[1].0,
            OBJECTS[2].0,
            OBJECTS[3].0,
            ENCRYPTED,
            NAMESPACE,
            OBJECTS[8].0,
        ];
        let revisions = order.map(|path| find(&server, path).unwrap().0);
        assert!(revisions.is_sorted_by(|a, b| a < b), "{revisions:?}");
        let slice = find(&server, "endpointslices/shop/web-a").unwrap().0;
        assert_eq!(slice.abs_diff(revisions[2]), 1);
        assert_contains(&printed(&server, REVERT), &["Nothing to change"]);
    }
}

#[test]
fn other_uid_is_kept_and_the_old_dependents_stay_deleted() {
    let server = Server::subject(&[]);
    create(&server);
    delete_namespace(&server);
    for (path, kind) in [("deployments/shop/web", "Deployment"), ("pods/shop/newer", "Pod")] {
        store(&server, path, &object(kind, &format!("new {kind}"), None));
    }
    put(
        &server,
        &format!("/registry/{ENCRYPTED}"),
        "k8s:enc:aescbc:v1:key:other",
    );
    let newer = contents(&server);

    let result = run(&server, REVERT);
    assert_contains(
        &result.out,
        &["web\": an object with another UID", "web-1-a\": its owners are deleted"],
    );
    assert_contains(&result.out, &["Objects that cannot be restored: 4\nReverting"]);
    assert_fails(result, &["not restored: 4"]);
    assert!(newer.iter().all(|pair| contents(&server).contains(pair)));
    assert_eq!((find(&server, OBJECTS[2].0), find(&server, OBJECTS[3].0)), (None, None));
    assert!(find(&server, NAMESPACE).is_some());
}

#[test]
fn owner_that_appears_after_the_plan_is_kept_and_gets_no_old_dependents() {
    let server = Server::subject(&[]);
    create(&server);
    delete_namespace(&server);
    let command = prepared(&server, "revert -n shop --stage-pause=1ms");
    let newer = object("Deployment", "newer", None);
    let result = confirm_after(command, || _ = store(&server, OBJECTS[1].0, &newer));
    assert_fails(result, &["written after revision", "not restored: 2"]);
    assert_eq!(find(&server, OBJECTS[1].0).unwrap().1, newer);
    assert_eq!((find(&server, OBJECTS[2].0), find(&server, OBJECTS[3].0)), (None, None));
}

#[test]
fn deletion_in_progress_is_stopped_and_undone() {
    let server = Server::subject(&[]);
    create(&server);
    store(&server, "clusterroles/r", &object("ClusterRole", "r", Some(NAMESPACE)));
    let expected = contents(&server);
    mark_terminating(&server, NAMESPACE);
    let plan = printed(&server, &format!("{REVERT} --dry-run"));
    assert_contains(&plan, &["is in progress", "clusterroles/r\": may be deleted"]);
    mark_terminating(&server, "example.com/widgets/shop/one");
    let command = prepared(&server, "revert -n shop --stage-pause=1ms");
    assert_succeeds(confirm_after(command, || remove(&server, "pods/shop/web-1-a")));
    assert_eq!(contents(&server), expected);
    assert!(find(&server, "pods/shop/web-1-a").unwrap().0 < find(&server, NAMESPACE).unwrap().0);
}

#[test]
fn existing_namespace_goes_back_only_to_an_explicit_moment() {
    let server = Server::subject(&[]);
    let goal = create(&server);
    for path in ["configmaps/shop/settings", "endpointslices/shop/web-a"] {
        let (_, mut changed) = find(&server, path).unwrap();
        changed["data"] = "changed".into();
        store(&server, path, &changed);
    }
    OBJECTS[1..4].iter().for_each(|(path, ..)| remove(&server, path));
    assert_fails(run(&server, REVERT), &["it exists", "--to-revision"]);

    printed(&server, &format!("{REVERT} --to-revision {goal}"));
    let found = |path| find(&server, path).unwrap();
    assert_eq!(found("configmaps/shop/settings").1["data"], Value::Null);
    assert_eq!(found("endpointslices/shop/web-a").1["data"], "changed");
    let [deployment, replica_set, pod] = [1, 2, 3].map(|index| found(OBJECTS[index].0).0);
    assert!(deployment.abs_diff(replica_set) == 1 && deployment.max(replica_set) < pod);

    remove(&server, OBJECTS[3].0);
    assert_contains(
        &printed(&server, &format!("{REVERT} --to-revision {goal}")),
        &["Nothing to change"],
    );
}

#[test]
fn affected_objects_outside_the_namespace_are_named_but_not_written() {
    let server = Server::subject(&[]);
    create(&server);
    let with = |kind, uid, spec: Value| {
        let mut object = object(kind, uid, None);
        object["spec"] = spec;
        object
    };
    let definition = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
    let claim = json!({"claimRef": {"namespace": "shop", "name": "data"}});
    let service = |uid| with("Service", uid, json!({"clusterIPs": ["10.0.0.7"]}));
    let outside = [
        ("persistentvolumes/v", with("PersistentVolume", "v", claim)),
        ("clusterroles/owned", object("ClusterRole", "r", Some(NAMESPACE))),
        ("clusterroles/unrelated", object("ClusterRole", "u", None)),
        (definition, object("CustomResourceDefinition", "d", None)),
    ];
    outside
        .iter()
        .for_each(|(path, object)| _ = store(&server, path, object));
    store(&server, OBJECTS[4].0, &service(OBJECTS[4].0));
    delete_namespace(&server);
    outside.iter().for_each(|(path, _)| remove(&server, path));
    store(&server, "services/specs/other/taker", &service("taker"));

    let report = printed(&server, REVERT);
    let notes = [
        "volumes/v\": the volume of claim data was deleted",
        "owned\": was deleted with its owner",
        "example.com\": was deleted; its custom objects",
        "taker\": now has the cluster IP 10.0.0.7",
    ];
    assert_contains(&report, &notes);
    assert!(!report.contains("unrelated") && outside.iter().all(|(path, _)| find(&server, path).is_none()));
}

#[test]
fn compacted_deletion_is_found_in_a_backup_before_its_last_full_backup() {
    let server = Server::subject(&[]);
    let backup = BackupFixture::of(&server, &["--full-interval=1s"]);
    create(&server);
    let expected = contents(&server);
    let began = delete_namespace(&server);
    assert_fails(
        run(&server, &format!("{REVERT} --to-revision {began}")),
        &["already being deleted"],
    );
    assert_fails(run(&server, &format!("{REVERT} --to-revision 1")), &["did not exist"]);
    assert_contains(
        &printed(&server, "history /registry/namespaces/shop"),
        &["Namespace, terminating"],
    );
    let last = put(&server, "/z", "");
    backup.wait_for_revision(last);
    server.compact(last);
    delete(&server, "/z");
    backup.wait_for_metric("full_backups_total", backup.metric("full_backups_total") + 2.0);

    assert_fails(run(&server, REVERT), &["compacted", "--from URL"]);
    printed(&server, &format!("{REVERT} --from {}", backup.url));
    assert_eq!(contents(&server), expected);
}

#[test]
fn objects_that_own_each_other_are_restored_under_another_etcd_prefix() {
    let server = Server::subject(&[]);
    for (path, kind, owner) in [
        (NAMESPACE, "Namespace", None),
        ("configmaps/shop/a", "ConfigMap", Some("configmaps/shop/b")),
        ("configmaps/shop/b", "ConfigMap", Some("configmaps/shop/a")),
        ("configmaps/shop/c", "ConfigMap", Some("configmaps/shop/c")),
    ] {
        put(
            &server,
            &format!("/kubernetes.io/{path}"),
            object(kind, path, owner).to_string(),
        );
    }
    let expected = contents(&server);
    delete(&server, "/");
    assert_fails(run(&server, REVERT), &["/registry/namespaces/shop"]);
    printed(&server, &format!("{REVERT} --etcd-prefix kubernetes.io/"));
    assert_eq!(contents(&server), expected);
}

#[test]
fn backup_that_ends_before_the_last_deletion_does_not_undo_an_earlier_one() {
    // The backup ends before or after the namespace was created again.
    for has_second_namespace in [false, true] {
        let server = Server::subject(&[]);
        let mut backup = BackupFixture::of(&server, &[]);
        create(&server);
        delete_namespace(&server);
        let recreate = || store(&server, NAMESPACE, &object("Namespace", "second", None));
        if has_second_namespace {
            recreate();
        }
        backup.wait_for_revision(put(&server, "/z", ""));
        backup.stop();
        recreate();
        mark_terminating(&server, NAMESPACE);
        remove(&server, NAMESPACE);
        if has_second_namespace {
            server.compact(put(&server, "/z", ""));
        }
        let result = run(&server, &format!("{REVERT} --from {}", backup.url));
        assert_fails(result, &["ends before its last deletion"]);
        assert_eq!(contents(&server), [WITNESS, "/z="]);
    }
}

#[test]
fn namespace_whose_owner_is_deleted_waits_for_that_owner() {
    const TENANT: &str = "example.com/tenants/team";
    // A deletion in the foreground removes the owner last, and one in the background first.
    for is_foreground in [false, true] {
        let server = Server::subject(&[]);
        create(&server);
        let mut owned = object("Namespace", NAMESPACE, None);
        owned["metadata"]["ownerReferences"] = json!([{"kind": "Tenant", "name": "team", "uid": TENANT}]);
        store(&server, NAMESPACE, &owned);
        let goal = store(&server, TENANT, &object("Tenant", TENANT, None));
        let expected = contents(&server);
        if !is_foreground {
            remove(&server, TENANT);
        }
        delete_namespace(&server);
        remove(&server, TENANT);

        assert_fails(run(&server, REVERT), &["its owner, Tenant \"team\", is deleted"]);
        assert_eq!(contents(&server), [WITNESS]);
        printed(
            &server,
            &format!("revert --exact-key /registry/{TENANT} --to-revision {goal} --yes"),
        );
        printed(&server, REVERT);
        assert_eq!(contents(&server), expected);
    }
}

#[test]
fn second_run_after_an_interruption_writes_endpoint_slices_with_their_pods() {
    let server = Server::subject(&[]);
    create(&server);
    let expected = contents(&server);
    delete_namespace(&server);
    let mut command = prepared(&server, "revert -n shop -y --stage-pause=1h");
    let mut first = command.stdout(Stdio::null()).spawn().unwrap();
    wait::until("the first stage", || find(&server, "services/specs/shop/web"));
    first.kill().unwrap();
    first.wait().unwrap();

    printed(&server, REVERT);
    assert_eq!(contents(&server), expected);
    let [pod, slice] = [3, 5].map(|index| find(&server, OBJECTS[index].0).unwrap().0);
    assert_eq!(pod.abs_diff(slice), 1);
}

#[test]
fn endpoint_slice_is_written_after_its_pods() {
    let server = Server::subject(&[]);
    create(&server);
    let pods = Vec::from_iter((0..19).map(|number| format!("pods/shop/web-1-{number}")));
    for path in &pods {
        store(&server, path, &object("Pod", path, Some(OBJECTS[2].0)));
    }
    delete_namespace(&server);
    pods.iter().for_each(|path| remove(&server, path));

    printed(&server, REVERT);
    let slice = find(&server, OBJECTS[5].0).unwrap().0;
    assert!(pods.iter().all(|path| find(&server, path).unwrap().0 < slice));
}

#[test]
fn objects_of_aggregated_apiservers_are_restored_or_reported() {
    let server = Server::subject(&[]);
    create(&server);
    let paths = [
        "wardle.io/wardle.io/flunders/shop/a",
        "wardle.io/wardle.io/flunders/other/a",
        "wardle.io/wardle.io/shop/cluster-scoped",
        "sample/sample.io/things/shop/a",
    ];
    for path in paths {
        store(&server, path, &object("Flunder", path, None));
    }
    let mut service = object("APIService", "service", None);
    service["spec"] = json!({"group": "far.io", "service": {"name": "far"}});
    store(&server, "apiregistration.k8s.io/apiservices/v1.far.io", &service);
    put(&server, "/registry/persistentvolumes/v", "k8s:enc:aescbc:v1:key:volume");
    delete_namespace(&server);
    paths.iter().for_each(|path| remove(&server, path));
    remove(&server, "persistentvolumes/v");

    let result = run(&server, REVERT);
    assert_eq!(
        paths.map(|path| find(&server, path).is_some()),
        [true, false, false, false]
    );
    let notes = [
        "things/shop/a\": it may be another",
        "far.io\": an aggregated",
        "volumes/v\": cannot be read",
    ];
    assert_contains(&result.out, &notes);
    assert_fails(result, &["not restored: 1"]);
}

#[test]
fn nothing_is_written_while_an_encrypted_namespace_may_be_terminating() {
    let server = Server::subject(&[]);
    let key = format!("/registry/{NAMESPACE}");
    put(&server, "/registry/namespaces/other", "k8s:enc:aescbc:v1:key:witness");
    put(&server, &key, "k8s:enc:aescbc:v1:key:active");
    let goal = store(&server, OBJECTS[7].0, &object("ConfigMap", "c", None));
    put(&server, &key, "k8s:enc:aescbc:v1:key:terminating");
    remove(&server, OBJECTS[7].0);
    let (line, before) = (format!("{REVERT} --to-revision {goal}"), listing(&server, 0));
    assert_fails(run(&server, &line), &["may be terminating", "nothing was written"]);
    assert_eq!(listing(&server, 0), before);

    // A Namespace that has only been created again cannot be terminating.
    remove(&server, NAMESPACE);
    put(&server, &key, "k8s:enc:aescbc:v1:key:new");
    run(&server, &line);
    assert!(find(&server, OBJECTS[7].0).is_some());
    remove(&server, OBJECTS[7].0);
    remove(&server, NAMESPACE);
    assert!(printed(&server, &line).contains("Reverted 2 of 2"));
}
