//! The commands of `docs/runbooks`. For each page, a script in `incidents/` causes the incident,
//! runs the page's blocks, and checks the outcome. `incidents/harness.sh` describes what the scripts can use.

use super::{blocks, run};
use support::{clock, confined};

/// A shell function for each block of a runbook, named like `lost-member/commands-2`. Its paths lead into the directory
/// of the current machine.
fn functions(name: &str) -> String {
    let page = format!("docs/runbooks/{name}.md");
    let mut functions = Vec::new();
    for section in ["Check", "Commands", "Verification"] {
        let heading = format!("## {section}");
        for (index, block) in blocks(&page, &[heading.as_str()]).iter().enumerate() {
            let body = block
                .replace("/var/lib/ringd", "$machine/data")
                .replace("/etc/", "$machine/etc/");
            functions.push(format!(
                "{name}/{}-{}() {{\n{body}}}\n",
                section.to_lowercase(),
                index + 1
            ));
        }
    }
    assert_eq!(
        functions.len(),
        blocks(&page, &[]).len(),
        "{page} has a block in another section"
    );
    functions.concat()
}

fn rehearse(name: &str) {
    rehearse_after("", name, name);
}

fn rehearse_after(prelude: &str, name: &str, incident: &str) {
    let incidents = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster/manual/incidents");
    let functions = functions(name);
    let script =
        format!("{prelude}{functions}page={name}\n. '{incidents}/harness.sh'\n. '{incidents}/{incident}.sh'\nfinish\n");
    confined::in_network_namespace(move || run(&script, &["the incident is over"]));
}

#[test]
fn member_with_an_unmounted_wal_returns() {
    rehearse("member-down");
}

#[test]
fn lost_member_is_replaced() {
    rehearse("lost-member");
}

#[test]
fn survivor_of_a_lost_quorum_continues_alone() {
    rehearse("lost-quorum");
}

#[test]
fn static_members_move_to_new_addresses_and_lose_nothing() {
    rehearse_after("state=new\n", "new-addresses", "new-addresses");
}

#[test]
fn self_assembling_members_move_to_new_addresses_and_lose_nothing() {
    rehearse_after("state=auto\n", "new-addresses", "new-addresses");
}

#[test]
fn member_that_missed_a_restore_joins_the_restored_cluster() {
    rehearse("outdated-member");
}

#[test]
fn longer_timeout_ends_frequent_elections() {
    rehearse("frequent-elections");
}

#[test]
fn wal_moves_off_a_slow_disk() {
    rehearse("slow-disk");
}

#[test]
fn flow_schema_is_printed_and_rate_limit_is_set_and_raised() {
    rehearse("overload");
}

#[test]
fn leadership_moves_off_a_slow_member() {
    rehearse("slow-writes");
}

#[test]
fn differing_setting_is_aligned() {
    rehearse("settings-differ");
}

#[test]
fn full_database_takes_writes_again() {
    rehearse("database-full");
}

#[test]
fn full_disk_takes_writes_again() {
    rehearse("disk-full");
}

#[test]
fn full_prefix_takes_writes_again() {
    rehearse("prefix-full");
}

#[test]
fn full_index_takes_writes_again() {
    rehearse("memory-low");
}

#[test]
fn corrupt_member_is_replaced() {
    rehearse("corrupt-member");
}

#[test]
fn corrupt_majority_is_salvaged_and_restored() {
    rehearse_after(&functions("restore-cluster"), "salvage", "corrupt-majority");
}

#[test]
fn single_member_with_a_corrupt_or_lost_wal_is_salvaged() {
    rehearse_after(&functions("restore-cluster"), "salvage", "salvage");
}

#[test]
fn deleted_keys_return() {
    rehearse("deleted-keys");
}

#[test]
fn deleted_namespace_returns() {
    rehearse("deleted-namespace");
}

#[test]
fn cluster_with_a_history_is_restored() {
    rehearse("restore-cluster");
}

#[test]
fn stale_backup_catches_up() {
    rehearse("backup-stale");
}

#[test]
fn lagging_standby_catches_up_or_is_rebuilt() {
    rehearse("standby-lag");
}

#[test]
fn standby_of_a_lost_site_is_promoted() {
    rehearse("lost-site");
}

#[test]
fn fenced_source_is_reopened() {
    rehearse("fenced");
}

#[test]
fn expiring_certificate_is_replaced() {
    rehearse("certificate-expiry");
}

#[test]
fn open_client_port_gets_authentication() {
    rehearse("open-port");
}

#[test]
fn skewed_clock_is_set() {
    let directory = support::TestDirectory::create().expect("a directory");
    let [(_, library), (_, offset)] = clock::environment(directory.path());
    rehearse_after(
        &format!("clock_library='{library}' clock_offset='{offset}'\n"),
        "clock-skew",
        "clock-skew",
    );
}
