//! The commands of `docs/reference`.

use super::{KEPT, MEMBER, PUT, commands, run_page};

#[test]
fn backup_commands_succeed() {
    let restored = "export ETCDCTL_ENDPOINTS=http://127.0.0.1:3379\n";
    let page = "docs/operating/monitoring.md";
    run_page(page, &["## Backups"], &[MEMBER, PUT], &[restored, KEPT], &["REVISION"]);
    let backup = "etcdctl snapshot save backup.db\nkill $member; wait $member\n";
    let expected = &["revision 1000000002", "one/member/wal: sound", "put\tkept\there"];
    let offline = &[
        "## Restore a backup",
        "## Restore a page file",
        "## Inspect a backup",
        "## Compare histories",
        "## Verify a directory",
        "## Defragment a directory",
        "## Dump the contents",
    ];
    run_page(
        "docs/reference/ringctl.md",
        offline,
        &[MEMBER, PUT, backup],
        &[KEPT],
        expected,
    );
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
fn configuration_tls_user_and_json_commands_succeed() {
    run_page(
        "docs/reference/configuration.md",
        &[],
        &[],
        &[PUT, KEPT],
        &["is healthy"],
    );
    run_page("docs/operating/tls.md", &[], &[], &[], &["is healthy", "\nok"]);
    run_page(
        "docs/operating/users.md",
        &[],
        &[MEMBER, PUT],
        &[KEPT],
        &["blue", "Authentication Disabled"],
    );
    run_page(
        "docs/reference/json.md",
        &[],
        &[MEMBER, PUT],
        &[KEPT],
        &["\"created\":true", "\"events\""],
    );
}
