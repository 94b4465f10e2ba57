//! What a help text offers works.

use super::*;
use serde_json::Value;
use support::server::Program;

#[test]
fn version_is_also_a_flag() {
    let expected = assert_succeeds(offline("version")).out;
    for flag in ["--version", "-V"] {
        assert_eq!(assert_succeeds(offline(flag)).out, expected);
    }
}

/// Each command line lacks an operand or names a missing file, so that only its parsing can succeed.
#[test]
fn commands_have_the_formats_that_their_help_lists_and_no_others() {
    let directory = support::TestDirectory::create().unwrap();
    let missing = directory.path().join("missing").display().to_string();
    for line in [
        "import --data-dir=X",
        "export --etcd-version=3.7 --data-dir=X",
        "verify --data-dir=X",
        "recover --data-dir=X",
        "dump-logs --data-dir=X",
        "set-aside --data-dir=X",
        "move-wal --data-dir=X --to=X",
        "dump-db X",
        "salvage X X",
        "hashkv X",
        "snapshot status X",
        "backup list X",
        "history key --from=X",
        "quota delete",
        "reclaim",
    ] {
        let line = line.replace('X', &missing);
        let help = assert_succeeds(offline(&format!("{line} --help"))).out;
        let listed = help
            .lines()
            .find_map(|line| Some(line.split_once("Output formats: ")?.1));
        let listed = Vec::from_iter(listed.expect(&help).split(", "));
        // Where the text is a table, that is another name for it.
        for format in ["simple", "json", "fields", "yaml"] {
            let result = offline(&format!("{line} -w {format}"));
            assert_eq!(
                result.code != Some(4),
                listed.contains(&format),
                "{line}: {format}: {result:?}"
            );
        }
    }
}

#[test]
fn import_and_export_print_json() {
    let mut server = Server::start(Program::Reference, &[]);
    put(&server, "key", "value");
    server.stop();
    let run = |command: &str| -> Value {
        let line = format!("{command} -w json --data-dir={}", server.data_directory().display());
        serde_json::from_str(&assert_succeeds(offline(&line)).out).unwrap()
    };
    let forecast = run("import --dry-run");
    assert!(
        forecast["outcome"] == "convertible" && forecast["keys"] == 1,
        "{forecast}"
    );
    for command in ["import", "export --etcd-version=3.7"] {
        let done = run(command);
        assert!(done["outcome"] == "converted" && done["revision"] == 2, "{done}");
        assert_eq!(done["member_id"], forecast["member_id"]);
        assert_eq!(run(command)["outcome"], "unchanged");
    }
}
