//! The commands of `docs/reference`, and its generated pages.

use super::{KEPT, MEMBER, PUT, run, run_page};
use support::confined;

#[test]
fn generated_pages_match_the_programs() {
    let script = concat!(
        "RINGD_BINARY=$(command -v ringd) RINGCTL_BINARY=$(command -v ringctl) '",
        env!("CARGO_MANIFEST_DIR"),
        "/../../scripts/reference' --check"
    );
    confined::in_network_namespace(move || run(script, &["up to date"]));
}

#[test]
fn offline_ringctl_commands_succeed() {
    let backup = "etcdctl snapshot save backup.db\nkill $member; wait $member\n";
    let headings = &["## Restore", "## Inspect files"];
    let expected = &[
        "will continue at a higher revision",
        "one/member/wal: sound",
        "put\tkept\there",
    ];
    run_page(
        "docs/reference/ringctl.md",
        headings,
        &[MEMBER, PUT, backup],
        &[KEPT],
        expected,
    );
}

#[test]
fn online_ringctl_commands_succeed() {
    let expected = &["SUCCESS", "holding /locks/report/"];
    run_page(
        "docs/reference/ringctl.md",
        &["## Online commands"],
        &[MEMBER],
        &[],
        expected,
    );
}

#[test]
fn configuration_and_json_commands_succeed() {
    run_page(
        "docs/reference/configuration.md",
        &[],
        &[],
        &[PUT, KEPT],
        &["is healthy"],
    );
    let expected = &["\"created\":true", "\"events\""];
    run_page("docs/reference/json.md", &[], &[MEMBER, PUT], &[KEPT], expected);
}
