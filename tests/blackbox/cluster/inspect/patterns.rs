//! `*` in a prefix means the same in all of ringctl's own commands.

use super::*;
use crate::backup::harness::{assert_fails, contents, put};
use serde_json::Value;
use support::server::Program;

const KEYS: [&str; 6] = [
    "/registry/example.com/widgets/team/w",
    "/registry/pods/team-2/a",
    "/registry/pods/team/a",
    "/registry/pods/team/b/1",
    "/registry/secrets/team/s",
    "/star/a*b/key",
];

/// The numbers of keys that each command finds for a prefix.
fn counts(server: &Server, source: &str, prefix: &str) -> [u64; 4] {
    let parse = |line: String| serde_json::from_str::<Value>(&run(server, &format!("{line} -w json")).out).unwrap();
    let from = if source == "cluster" {
        String::new()
    } else {
        format!(" --from={source}")
    };
    let listed = parse(format!("ls {prefix}{from}"));
    let listed = listed
        .as_array()
        .unwrap()
        .iter()
        .map(|row| row["keys"].as_u64().unwrap_or(1));
    let history = parse(format!("history --prefix {prefix}{from}"));
    let diff = parse(format!("diff {source}@1 {source} --prefix={prefix}"));
    [
        listed.sum(),
        parse(format!("usage {prefix}{from}"))["prefixes"][0]["keys"]
            .as_u64()
            .unwrap(),
        history.as_array().unwrap().len() as u64,
        diff["added"].as_u64().unwrap(),
    ]
}

#[test]
fn ls_usage_history_and_diff_select_the_same_keys() {
    for program in [Program::Ringd, Program::Reference] {
        let server = Server::start(program, &[]);
        // One match has more keys than a page.
        let many = (0..600).map(|number| format!("/registry/events/team/{number}"));
        let keys = many.chain(KEYS.map(String::from));
        put_all(&server, keys.map(|key| (key.into_bytes(), b"v".to_vec())));
        let scratch = support::TestDirectory::create().unwrap();
        for source in ["cluster", &save(&server, scratch.path())] {
            for (prefix, count) in [
                ("/registry/*/team/", 603),
                ("/registry/*/te", 604),
                ("/registry/*/*/team/", 1),
                ("/registry/pods/*", 3),
                (r"/star/a\*b/", 1),
                ("/registry/*/nobody/", 0),
            ] {
                assert_eq!(counts(&server, source, prefix), [count; 4], "{prefix} in {source}");
            }
        }
        let level = "    KEYS  NAME\n       -  /registry/pods/team/a\n       1  /registry/pods/team/b/\n";
        assert_eq!(printed(&server, "ls /registry/p*/team/"), level);
        let usage = printed(&server, "usage /registry/p*/team/ --depth=1");
        let rows = ["\n/registry/p*/team/ ", " /registry/pods/team/b/ "];
        assert!(
            rows.iter().all(|row| usage.contains(row)) && !usage.contains("team-2"),
            "{usage}"
        );
        // etcdctl's commands keep etcd's meaning.
        assert_eq!(printed(&server, "get /registry/*/team/ --prefix"), "");
    }
}

#[test]
fn script_that_names_keys_with_a_star_still_gets_only_those() {
    let server = Server::subject(&[]);
    for key in ["/dns/*/a", "/dns/*/b", "/dns/www/a", "/dns/x*/a"] {
        put(&server, key, "v");
    }
    let scratch = support::TestDirectory::create().unwrap();
    for source in ["cluster", &save(&server, scratch.path())] {
        assert_eq!(counts(&server, source, "/dns/*/"), [2, 2, 4, 4]);
        assert_eq!(counts(&server, source, "/dns/**/"), [4; 4]);
        assert_eq!(counts(&server, source, r"/dns/\*/"), [2; 4]);
    }
    assert!(run(&server, "ls /dns/*/").error.contains("is taken literally"));
    assert!(printed(&server, "reclaim /dns/*/ --yes").starts_with("Deleted 2 keys"));
    for prefix in ["/dns/*/", "/dns/*"] {
        assert_fails(run(&server, &format!("reclaim {prefix} --yes")), &["takes no wildcard"]);
    }
    printed(&server, r"reclaim /dns/x\*/ --yes");
    assert_eq!(contents(&server), ["/dns/www/a=v"]);
}

#[test]
fn usage_of_a_pattern_has_the_history_on_a_running_ringd_as_in_its_snapshot() {
    let server = Server::start(Program::Ringd, &[]);
    for key in KEYS
        .iter()
        .chain(&KEYS)
        .chain(&["/registry/gone/team/a", "/registry/nodes/test"])
    {
        put(&server, key, "value");
    }
    printed(&server, "del /registry/gone/team/a");
    let scratch = support::TestDirectory::create().unwrap();
    let snapshot = save(&server, scratch.path());
    let rows = |line: String| {
        let mut usage: Value = serde_json::from_str(&printed(&server, &format!("{line} -w json"))).unwrap();
        for row in usage["prefixes"].as_array_mut().unwrap() {
            row["quota_share"].take();
        }
        usage["prefixes"].take()
    };
    for pattern in [
        "/registry/*/team/",
        "/registry/p*/te",
        "/*/*/team/ --depth=0",
        "/registry/*/nobody/",
    ] {
        let expected = rows(format!("usage {pattern} --from={snapshot}"));
        assert_eq!(rows(format!("usage {pattern}")), expected, "{pattern}");
    }
    assert_eq!(rows("usage /registry/*/team/".into())[0]["history_records"], 5);
    // The member sums the matching key `test` with its whole level.
    let within_a_level = &rows("usage /registry/*/te".into())[0];
    assert!(
        within_a_level["partial"] == true && within_a_level["keys"] == 5,
        "{within_a_level}"
    );
}

#[test]
fn quota_list_and_usage_show_only_the_quotas_of_a_pattern() {
    let server = Server::start(Program::Ringd, &[]);
    for prefix in ["/registry/*/*/", "/registry/pods/team-2/", "/registry/secrets/"] {
        printed(&server, &format!("quota set {prefix} --keys=10"));
    }
    for key in KEYS {
        put(&server, key, "value");
    }
    let listed = |line: &str, field: &str| {
        let response: Value = serde_json::from_str(&printed(&server, &format!("{line} -w json"))).unwrap();
        let quotas = response[field].as_array().unwrap().iter();
        let matches = quotas.flat_map(|quota| quota["fullest"].as_array().unwrap());
        Vec::from_iter(matches.map(|usage| usage["prefix"].as_str().unwrap().to_string()))
    };
    let expected = ["/registry/pods/team/", "/registry/secrets/team/", "/registry/secrets/"];
    assert_eq!(listed("quota list /registry/*/team/", "quotas"), expected);
    assert_eq!(listed("usage /registry/*/team/", "prefix_quotas"), expected);
    let fullest = listed("quota list /registry/*/team/ --limit=1", "quotas");
    assert_eq!(fullest, [expected[0], expected[2]]);
    assert!(!printed(&server, "quota list /registry/*/team/").contains("team-2"));
}
