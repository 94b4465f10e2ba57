//! ringctl's own commands drop no flag silently, and etcdctl's commands keep doing so.

use super::*;

/// Each command line with its exit code, and a part of its standard error. `FILE` is a snapshot and `URL` a backup.
const CASES: &[(&str, i32, &str)] = &[
    (
        "revert --prefix=/a --to-revision=2 --timeline=1",
        128,
        "--timeline needs --from",
    ),
    (
        "revert --prefix=/a --to-revision=2 --identity=FILE",
        128,
        "--identity needs --from",
    ),
    (
        "revert --prefix=/a --to-revision=2 --s3-platform-credentials",
        128,
        "needs a backup at an s3",
    ),
    (
        "revert --prefix=/a --to-revision=1 --to-revision=2",
        128,
        "--to-revision is given more than once",
    ),
    (
        "revert --prefix=/a --to-revision=2 --stage-pause=1s",
        128,
        "needs --namespace",
    ),
    (
        "revert --prefix=/a --to-revision=2 -w json",
        4,
        "does not support --write-out=json",
    ),
    ("revert --prefix=/a --to-revision=2 -w yaml", 4, "needs --dry-run"),
    ("revert --prefix=/a --to-revision=2 --hex", 4, "--hex"),
    (
        "revert --prefix=/a --to-revision=2 --password=secret",
        0,
        "--password has no effect",
    ),
    ("revert --prefix=/a --namespace=a", 128, "cannot be combined"),
    ("revert -n a -n b", 128, "--namespace is given more than once"),
    ("revert -n a,b", 128, "invalid --namespace"),
    ("revert -n a --stage-pause=-1s", 128, "must be positive"),
    ("backup restore URL --output=FILE.1 -w table", 4, "does not support"),
    ("history /a --timeline=1", 128, "--timeline needs --from"),
    ("history /a -w fields", 4, "prints only"),
    ("history /a --from=URL --user=ann:secret", 0, "--user has no effect"),
    (
        "backup list URL --s3-platform-credentials",
        128,
        "needs a backup at an s3",
    ),
    ("backup list URL --user=ann:secret", 0, "the cluster is not contacted"),
    (
        "backup restore URL --output=FILE.1 --output=FILE.2",
        128,
        "more than once",
    ),
    ("backup run URL --retention=week -w json", 4, "does not support"),
    ("usage --quota-backend-bytes=1000", 128, "needs --data-dir or --file"),
    ("usage --depth=1 --depth=2", 128, "more than once"),
    ("usage --dial-timeout=50s --dial-timeout=60s", 0, "the last one applies"),
    ("top --once --limit=1 -w json", 4, "--limit"),
    (
        "member replace 1 new --peer-urls=http://127.0.0.1:1 --peer-urls=http://127.0.0.1:2",
        128,
        "more than once",
    ),
    (
        "dump-db FILE --bucket=key --bucket=lease",
        128,
        "--bucket is given more than once",
    ),
    ("dump-db FILE -w table", 4, "does not support --write-out=table"),
    ("verify --data-dir=URL -w json", 4, "does not support --write-out=json"),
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
