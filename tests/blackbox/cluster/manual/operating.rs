//! The commands of `docs/operating`.

use super::{KEPT, MEMBER, PUT, commands, run, run_page};
use support::confined;

const LONG_TIMEOUTS: &str = "export ETCDCTL_DIAL_TIMEOUT=60s ETCDCTL_COMMAND_TIMEOUT=60s\n";

/// Checks the flags that the page restarts its members with: the preferred member leads, and a plain `member add`
/// ends in a voter.
const AUTOPILOT_ACTS: &str = r#"
until curl -s http://127.0.1.1:2379/metrics | grep '^etcd_server_is_leader 1'; do sleep 1; done
until ringctl member add m7 --peer-urls=http://127.0.1.7:2380; do sleep 1; done
members=$members,m7=http://127.0.1.7:2380 member 7 --initial-cluster-state existing $auto
until ringctl member list | grep 'm7.*voter'; do sleep 1; done
ringctl member remove "$(member_id 7)"
"#;

/// Checks that the read-only replica of the page on clusters serves reads and backups, and refuses writes.
const REPLICA_SERVES: &str = r#"
on_replica() { ETCDCTL_ENDPOINTS=http://127.0.1.5:2379 ringctl "$@"; }
until on_replica endpoint health; do sleep 1; done
ringctl put colour blue
on_replica get colour
on_replica snapshot save replica.db
on_replica put colour red || echo refused
"#;

/// Replaces the promoted standby learner, which still runs, by a new `m2`. Then starts and cancels a downgrade.
const REPLACE_AND_DOWNGRADE: &str = r#"
wait "${pids[2]}"; rm -r /tmp/cluster/m2
ringctl member replace "$(member_id 6)" m2 --peer-urls=http://127.0.1.2:2380 & replacing=$!
until ringctl member list | grep 'unstarted.*127\.0\.1\.2'; do sleep 1; done
members=${members%,*}
member 2 --initial-cluster-state existing $auto
wait $replacing
ringctl downgrade validate 3.6
ringctl downgrade enable 3.6
ringctl downgrade cancel
"#;

#[test]
fn standby_cluster_page_switches_over() {
    let expected = &["The destination is open at revision 2", "is fenced, at revision 2"];
    run_page("docs/operating/standby-cluster.md", &[], &[MEMBER], &[], expected);
}

#[test]
fn comparing_page_lists_the_differences() {
    let expected = &[
        "+value: running",
        "removed \"/jobs/2\"",
        "at revision 5: 0 added, 1 removed, 1 changed",
    ];
    run_page("docs/operating/inspecting.md", &[], &[MEMBER], &[], expected);
}

#[test]
fn assembly_page_bootstraps_and_shrinks_a_cluster() {
    let expected = &["Removed member", "No unlisted member is left"];
    run_page("docs/operating/assembly.md", &[], &[LONG_TIMEOUTS], &[], expected);
}

#[test]
fn cluster_commands_succeed() {
    let page = "docs/operating/clusters.md";
    let script = [
        LONG_TIMEOUTS,
        &commands(page, &["## Start three members"]),
        PUT,
        &commands(page, &["## Add and remove members", "## Restart members"]),
        AUTOPILOT_ACTS,
        &commands(page, &["## Automatic membership"]),
        REPLICA_SERVES,
        &commands(page, &["## Compare members"]),
        REPLACE_AND_DOWNGRADE,
        KEPT,
    ]
    .concat();
    let expected = &[
        "promoted",
        "Leadership transferred",
        "colour\nblue",
        "for learner",
        "has replaced",
        "Downgrade cancel success",
    ];
    confined::in_network_namespace(move || run(&script, expected));
}

#[test]
fn quota_commands_succeed() {
    let expected = &["refused", "100.0%", "deleted"];
    run_page("docs/operating/tenants.md", &[], &[MEMBER], &[], expected);
}

#[test]
fn health_and_tracing_commands_succeed() {
    let page = "docs/operating/monitoring.md";
    let expected = &["[+]linearizable_read ok"];
    run_page(page, &["## Health"], &[MEMBER, PUT], &[KEPT], expected);
    let serves = "until etcdctl endpoint health; do sleep 1; done\n";
    run_page(page, &["## Tracing"], &[], &[serves], &["is healthy"]);
}

#[test]
fn tls_and_user_commands_succeed() {
    run_page("docs/operating/tls.md", &[], &[], &[], &["is healthy", "\nok"]);
    let expected = &["blue", "Authentication Disabled"];
    run_page("docs/operating/users.md", &[], &[MEMBER, PUT], &[KEPT], expected);
}

#[test]
fn restored_snapshot_has_its_keys_and_a_bumped_revision() {
    let page = "docs/operating/backup.md";
    let restart = "kill $member; wait $member\nringd --data-dir restored 2>restored.log &\n";
    let after = &[
        restart,
        KEPT,
        "etcdctl get kept -w json | grep -E '\"revision\":[0-9]{13,14},'\n",
    ];
    let expected = &["REVISION", "\"revision\":"];
    run_page(
        page,
        &["## Snapshots", "## A copy of member/snap/db"],
        &[MEMBER, PUT],
        after,
        expected,
    );
}

#[test]
fn continuous_backup_of_a_compacted_cluster_is_restored() {
    let headings = &["## Start a continuous backup", "## Verify and restore"];
    let backup = commands("docs/operating/backup.md", headings).replace("/var/backups/ringd", "backups");
    let restore = "\
kill $member; wait $member
ringctl snapshot restore moment.db --data-dir moment
ringd --data-dir moment 2>moment.log &
";
    let script = [MEMBER, PUT, PUT, "etcdctl compaction 3\n", &backup, restore, KEPT].concat();
    confined::in_network_namespace(move || run(&script, &["Restored revision 3 "]));
}

#[test]
fn diagnostic_commands_succeed() {
    let page = "docs/operating/diagnostics.md";
    let expected = &["\"largest_keys\"", "LAGGING WATCH", "\"key\":\"/apps/\""];
    run_page(page, &[], &[MEMBER, PUT, LONG_TIMEOUTS], &[], expected);
}
