//! The commands of `docs/operating`.

use super::{KEPT, MEMBER, PUT, run_page};

#[test]
fn standby_cluster_page_switches_over() {
    let expected = &["The destination is open at revision 2", "is fenced, at revision 2"];
    run_page("docs/operating/standby-cluster.md", &[], &[MEMBER], &[], expected);
}

#[test]
fn assembly_page_founds_and_shrinks_a_cluster() {
    run_page(
        "docs/operating/assembly.md",
        &[],
        &["export ETCDCTL_DIAL_TIMEOUT=60s ETCDCTL_COMMAND_TIMEOUT=60s\n"],
        &[],
        &["Removed member", "No unlisted member is left"],
    );
}

#[test]
fn cluster_commands_succeed() {
    // Put the key as soon as the cluster is up. The manual page's commands leave a single member at the end.
    let put = "(until ETCDCTL_ENDPOINTS=http://127.0.1.1:2379 etcdctl put kept here; do sleep 1; done) &\n";
    let alone = "export ETCDCTL_ENDPOINTS=http://127.0.1.1:2379\n";
    let counted = "test \"$(etcdctl member list | wc -l)\" = 1\n";
    let expected = &[
        "promoted",
        "Leadership transferred",
        "colour\nblue",
        "for learner",
        "has replaced",
        "Downgrade cancel success",
    ];
    run_page(
        "docs/operating/clusters.md",
        &[],
        &[put],
        &[alone, KEPT, counted],
        expected,
    );
}

#[test]
fn quota_commands_succeed() {
    run_page(
        "docs/operating/tenants.md",
        &[],
        &[MEMBER],
        &[],
        &["refused", "100.0%", "deleted"],
    );
}

#[test]
fn health_alarm_and_tracing_commands_succeed() {
    let page = "docs/operating/monitoring.md";
    let expected = &["[+]linearizable_read ok", "compacted revision"];
    run_page(page, &["## Health", "## Alarms"], &[MEMBER, PUT], &[KEPT], expected);
    let serves = "until etcdctl endpoint health; do sleep 1; done\n";
    run_page(page, &["## Tracing"], &[], &[serves], &["is healthy"]);
}
