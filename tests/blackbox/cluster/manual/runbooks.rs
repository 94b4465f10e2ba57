//! The commands of `docs/runbooks`.

use super::{KEPT, MEMBER, PUT, commands, run, run_page};
use crate::support::confined;

#[test]
fn continuous_backup_commands_restore_a_deleted_prefix() {
    let page = "docs/operating/backup.md";
    let recipe = commands(page, &["## Somebody deleted a prefix ten minutes ago"]);
    assert!(recipe.lines().count() <= 3 && recipe.contains("\"11m ago\""));
    let accident = "\
before=$(date -u +%Y-%m-%dT%H:%M:%S.%6NZ)
etcdctl del --prefix /app/
until ringctl backup list /var/backups/ringd | grep ' to 3 '; do sleep 1; done
ringctl() { command ringctl \"$@\" <<<y; }
";
    let script = [
        MEMBER,
        "etcdctl put /app/config precious\n",
        &commands(page, &["## Start a backup"]),
        accident,
        &recipe.replace("11m ago", "$before"),
        "test \"$(etcdctl get /app/config --print-value-only)\" = precious\n",
        &commands(page, &["## Restore the whole store"]),
    ];
    let script = script.concat().replace("/var/backups/ringd", "backups");
    confined::in_network_namespace(move || run(&script, &["Reverted 1 of 1 keys", "Restored revision 2 "]));
}

#[test]
fn full_database_recipe_and_diagnostic_commands_succeed() {
    let (page, recipe) = ("docs/operating/diagnostics.md", &["## The database is full"]);
    assert!(commands(page, recipe).lines().count() <= 3);
    let member = MEMBER.replace("--data-dir", "--quota-backend-bytes=8000000 --data-dir");
    let fill = "for n in $(seq 99); do head -c 500000 /dev/urandom | etcdctl put /registry/events/$n || break; done\n";
    let writable = "until head -c 500000 /dev/urandom | etcdctl put again; do sleep 1; done\n";
    let expected = &[
        "database space exceeded",
        "    /registry/events/ ",
        "compacted revision",
    ];
    run_page(page, recipe, &[&member, PUT, fill], &[writable, KEPT], expected);
    let others = &["## Status", "## Usage by prefix", "## Live load", "## Audit log"];
    let expected = &["\"largest_keys\"", "LAGGING WATCH", "\"key\":\"/apps/\""];
    let patience = "export ETCDCTL_COMMAND_TIMEOUT=60s\n";
    run_page(page, others, &[MEMBER, PUT, patience], &[], expected);
}
