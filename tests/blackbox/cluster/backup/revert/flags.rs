//! ringctl's own commands drop no flag silently, and etcdctl's commands keep doing so.

use super::*;

/// Each command line with its exit code, and a part of its standard error. `FILE` is a snapshot and `URL` a backup.
/// ringctl's unit tests have the other refusals.
const CASES: &[(&str, i32, &str)] = &[
    (
        "revert --prefix=/a --to-revision=2 --password=secret",
        0,
        "--password has no effect",
    ),
    ("revert --prefix=/a --namespace=a", 128, "cannot be combined"),
    ("history /a --timeline=1", 128, "--timeline needs --from"),
    ("history /a -w fields", 4, "prints only"),
    ("history /a --from=URL --user=ann:secret", 0, "--user has no effect"),
    ("backup list URL --user=ann:secret", 0, "the cluster is not contacted"),
    ("usage --dial-timeout=50s --dial-timeout=60s", 0, "the last one applies"),
    (
        "revert --prefix=/a --to-revision=2 --stage-pause=1s",
        0,
        "--stage-pause has no effect",
    ),
    (
        "usage --quota-backend-bytes=1000",
        0,
        "--quota-backend-bytes has no effect",
    ),
    (
        "backup list URL --s3-endpoint=http://127.0.0.1:1",
        0,
        "the backup is a directory",
    ),
    ("backup run URL -w json --retention=week", 128, "invalid --retention"),
    ("dump-db FILE -w table", 4, "does not support --write-out=table"),
    ("import --data-dir=URL --data-dir=FILE", 128, "more than once"),
];

#[test]
fn flag_without_effect_is_refused_or_reported() {
    let server = Server::subject(&[]);
    put(&server, "/a", "1");
    let backup = BackupFixture::of(&server, &[]);
    let file = backup.path("snapshot").display().to_string();
    printed(&server, &format!("snapshot save {file}"));
    let attempt = |line: &str| run(&server, &line.replace("URL", &backup.url).replace("FILE", &file));
    let mut wrong = Vec::new();
    for (line, code, text) in CASES {
        let result = attempt(line);
        if result.code != Some(*code) || !result.error.contains(text) || result.error.contains("secret") {
            wrong.push(format!("{line}: {result:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    for line in [
        "revert --prefix=/a --to-revision=2 --to-revision=2 --hex=false",
        "get /a --limit=1 --limit=2 --password=unused",
        "hashkv FILE --rev=1 --rev=2",
    ] {
        assert_eq!(assert_succeeds(attempt(line)).error, "", "{line}");
    }
}
