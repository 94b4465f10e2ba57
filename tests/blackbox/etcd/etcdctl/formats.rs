//! Every command that prints a response, in every output format, with and without `--hex`.

use ringd_proto::etcdserverpb as pb;

use super::comparison::{CLIS, CliComparison, prepare, run};
use super::{CommandOutput, mask_after};
use support::etcd;
use support::server::Server;

/// etcdctl's output format flags. `--hex` affects only the first three formats.
const FORMATS: [&str; 8] = [
    "-w simple",
    "-w json",
    "-w fields",
    "-w protobuf",
    "-w table",
    "-w simple --hex",
    "-w json --hex",
    "-w fields --hex",
];
const LEASE: i64 = 0x77;
/// The ID of the only member of every test server.
const MEMBER: &str = "8e9e05c52164694d";

/// Adds a flag before the command, because the arguments after `--` are operands.
fn compare_in(comparison: &mut CliComparison, format: &str, lines: &[&str]) {
    for line in lines {
        comparison.line(&format!("{format} {line}"));
    }
}

#[test]
fn key_value_commands_match_in_every_format() {
    let mut comparison = CliComparison::start(&[]);
    for format in FORMATS {
        compare_in(
            &mut comparison,
            format,
            &[
                "put a ''",
                "put b% \"\\\t<é\u{301}>%\u{200b}\u{e0001}\u{7f} --prev-kv",
                "put b% second --prev-kv",
                "get '' --prefix --limit 1",
                "get a c",
                "del b --from-key --prev-kv",
                "get missing",
            ],
        );
        let transaction = "mod(\"a\") > \"0\"\n\nput t 1\nget a\ndel missing\n\nget t\n\n";
        assert_eq!(
            comparison.with_input(&format!("{format} txn"), transaction).code != Some(0),
            format == "-w table"
        );
        comparison.with_input(&format!("{format} txn"), "mod(\"a\") = \"0\"\n\n\n\n");
        // The watch runs the command `false` for each event, and so exits after its first response.
        compare_in(
            &mut comparison,
            format,
            &["watch --rev 2 --prefix '' --prev-kv -- false"],
        );
    }
    comparison.line("compaction 5");
    for format in FORMATS {
        assert!(
            comparison
                .line(&format!("{format} watch --rev 2 a"))
                .error
                .contains("compacted")
        );
    }
}

#[test]
fn lease_commands_match_in_every_format() {
    let mut comparison = CliComparison::start(&[]);
    for format in FORMATS {
        compare_in(&mut comparison, format, &["lease list"]);
        for server in &comparison.servers {
            let _: pb::LeaseGrantResponse =
                server.call(etcd::LEASE_GRANT, &pb::LeaseGrantRequest { ttl: 900, id: LEASE });
        }
        let lines = [
            "put k% v --lease 77",
            "get k%",
            "lease list",
            "lease keep-alive --once 77",
        ];
        compare_in(&mut comparison, format, &lines);
        for line in ["lease timetolive 77 --keys", "lease timetolive 77"] {
            let outputs = comparison
                .outputs(&format!("{format} {line}"), "")
                .map(|output| CommandOutput {
                    out: mask_after(&output.out, "\"TTL\" : ", |character| character.is_ascii_digit()),
                    ..output
                });
            comparison.compare(line, outputs);
        }
        let revoked = comparison.outputs(&format!("{format} lease revoke 77"), "");
        match format {
            // etcdctl fails to encode this response.
            "-w protobuf" => assert_eq!(revoked.map(|output| output.code), [Some(0), Some(4)]),
            _ => drop(comparison.compare(format, revoked)),
        }
        let lines = ["lease timetolive -- -77", "lease keep-alive 77"];
        compare_in(&mut comparison, format, &lines);
        let mut outputs = comparison.outputs(&format!("{format} lease grant 900"), "");
        for (output, server) in outputs.iter_mut().zip(&comparison.servers) {
            let list: pb::LeaseLeasesResponse = server.call(etcd::LEASE_LEASES, &pb::LeaseLeasesRequest {});
            let id = list.leases[0].id;
            output.out = output
                .out
                .replace(&format!("{id:016x}"), "HEX")
                .replace(&id.to_string(), "DECIMAL");
            let _: pb::LeaseRevokeResponse = server.call(etcd::LEASE_REVOKE, &pb::LeaseRevokeRequest { id });
        }
        comparison.compare("lease grant", outputs);
    }
}

#[test]
fn auth_commands_match_in_every_format() {
    let mut comparison = CliComparison::start(&[]);
    for format in &FORMATS[..5] {
        let lines = [
            "user add <u>:secret",
            "user passwd <u> --interactive=false",
            "role add r&",
            "role grant-permission r& readwrite a% --prefix",
            "role grant-permission r& READ '' --from-key",
            "user grant-role <u> r&",
            "user get <u>",
            "user get <u> --detail",
            "user list",
            "role get r&",
            "role list",
            "auth status",
            "role revoke-permission r& a% --prefix",
            "user revoke-role <u> r&",
            "role delete r&",
            "user delete <u>",
        ];
        compare_in(&mut comparison, format, &lines);
    }
}

/// The ID of the learner.
fn learner(server: &Server) -> u64 {
    let request = pb::MemberListRequest { linearizable: true };
    let list: pb::MemberListResponse = server.call(etcd::MEMBER_LIST, &request);
    list.members
        .iter()
        .find(|member| member.is_learner)
        .expect("a learner")
        .id
}

/// Adds a learner on both servers. Its ID depends on the current second, so this repeats until the IDs are equal.
fn add_learner(comparison: &mut CliComparison, format: &str, port: u16) -> u64 {
    for attempt in 1..=100 {
        // Vary the peer URLs: the member ID depends on them too, and a removed member's ID cannot be reused.
        let urls = format!("http://127.0.1.{attempt}:{port},http://127.0.0.1:1");
        let line = format!("{format} member add new --learner --peer-urls {urls}");
        let outputs = comparison.outputs(&line, "");
        let ids = comparison.servers.each_ref().map(learner);
        if ids[0] == ids[1] {
            comparison.compare(&line, outputs);
            return ids[0];
        }
        for (server, id) in comparison.servers.iter().zip(ids) {
            prepare(server, &format!("member remove {id:x}"));
        }
    }
    panic!("the two servers never added a member in the same second");
}

#[test]
fn member_commands_match_in_every_format() {
    let mut comparison = CliComparison::start(&[]);
    for (port, format) in (3..).zip(FORMATS) {
        let id = add_learner(&mut comparison, format, port);
        let lines = [
            "member list".to_string(),
            format!("member update {id:x} --peer-urls http://127.0.0.1:{port}"),
            format!("member remove {id:x}"),
            format!("move-leader {MEMBER}"),
        ];
        compare_in(&mut comparison, format, &lines.each_ref().map(String::as_str));
    }
}

/// Compares a report that contains the endpoint, sizes and indexes, on one server while those values are stable.
fn compare_on_one_server(comparison: &mut CliComparison, line: &str) {
    let endpoint = comparison.servers[0].address();
    loop {
        let before = run(CLIS[1], &endpoint, line, "");
        let outputs = CLIS.map(|cli| run(cli, &endpoint, line, ""));
        if outputs[1] == before {
            comparison.compare(line, outputs);
            return;
        }
    }
}

/// Removes the times from a health table, and the padding that depends on them.
fn without_times(output: CommandOutput) -> CommandOutput {
    let is_kept = |word: &&str| !(word.ends_with('s') && word.starts_with(|first: char| first.is_ascii_digit()));
    let words: Vec<&str> = output
        .out
        .split([' ', '─'])
        .filter(|word| !word.is_empty())
        .filter(is_kept)
        .collect();
    CommandOutput {
        out: words.join(" "),
        ..output
    }
}

#[test]
fn maintenance_commands_match_in_every_format() {
    let mut comparison = CliComparison::start(&[]);
    comparison.lines(&["put a 1", "put a 2", "compaction 2", "defrag"]);
    let alarm = etcd::raise_alarm(u64::from_str_radix(MEMBER, 16).expect("an ID"), pb::AlarmType::Nospace);
    for format in FORMATS {
        let health = |comparison: &mut CliComparison| {
            let line = format!("{format} endpoint health");
            let outputs = comparison.outputs(&line, "");
            comparison.compare(
                &line,
                if format == "-w table" {
                    outputs.map(without_times)
                } else {
                    outputs
                },
            )
        };
        health(&mut comparison);
        for server in &comparison.servers {
            let _: pb::AlarmResponse = server.call(etcd::ALARM, &alarm);
        }
        assert_ne!(health(&mut comparison).code, Some(0));
        compare_on_one_server(&mut comparison, &format!("{format} endpoint status"));
        compare_on_one_server(&mut comparison, &format!("{format} endpoint hashkv --rev 3"));
        let lines = ["alarm list", "alarm disarm", "alarm disarm", "downgrade validate 3.6"];
        compare_in(&mut comparison, format, &lines);
    }
    assert_eq!(comparison.line("downgrade enable 3.6").code, Some(0));
    // The response has the cluster version, which the downgrade lowers in the background.
    let canceled = comparison.outputs("downgrade cancel", "").map(|output| CommandOutput {
        out: output.out.replace("3.6", "3.7"),
        ..output
    });
    assert_eq!(comparison.compare("downgrade cancel", canceled).code, Some(0));
}
