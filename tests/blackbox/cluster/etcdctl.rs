//! etcdctl prints the same for a ringd cluster as for an etcd cluster: status, member lists and every error. So does
//! ringctl in its place.
//!
//! Addresses, IDs, raft terms and indexes, sizes and durations are masked. Lines are sorted before the comparison,
//! since members are listed by ID and the IDs differ.

use std::{collections::BTreeMap, thread, time::Duration};

use crate::names::resolver::{DnsAnswer, with_resolver};
use support::{
    block_on,
    cli::{CliProgram, mask_after},
    cluster::{Cluster, CommandOutput},
    server::{Program, Server},
};

/// Longer than a member must be connected before the strict reconfiguration check counts it as active.
const CONNECTED: Duration = Duration::from_secs(7);
/// JSON fields whose values differ between the clusters.
const MASKED_FIELDS: [&str; 6] = [
    "\"raft_term\":",
    "\"raftTerm\":",
    "\"raftIndex\":",
    "\"raftAppliedIndex\":",
    "\"dbSize\":",
    "\"dbSizeInUse\":",
];

/// The first member is the leader.
const LEADER: &[usize] = &[0];
const FOLLOWER: &[usize] = &[1];

/// A cluster, and the names that replace its IDs in the compared output.
struct ClusterWithIdAliases {
    cluster: Cluster,
    cli: CliProgram,
    ids: BTreeMap<String, String>,
}

impl ClusterWithIdAliases {
    fn start((cli, program): (CliProgram, Program)) -> Self {
        let cluster = Cluster::of_three(program);
        let mut ids = BTreeMap::new();
        block_on(async {
            cluster.transfer_leadership(0).await;
            for member in 0..3 {
                let name = cluster.members[member].name().to_string();
                ids.insert(name, format!("{:x}", cluster.id(member).await));
            }
            let status = cluster.status(0).await.and_then(|status| status.header);
            ids.insert(
                "cluster".to_string(),
                format!("{:x}", status.expect("a header").cluster_id),
            );
        });
        Self { cluster, cli, ids }
    }

    /// Runs etcdctl. In the arguments, `{name}` stands for that member's ID and `{url of name}` for its peer URL.
    fn run(&mut self, members: &[usize], arguments: &[&str]) -> CommandOutput {
        let mut arguments: Vec<String> = arguments.iter().map(|argument| argument.to_string()).collect();
        for argument in &mut arguments {
            for (name, id) in &self.ids {
                *argument = argument.replace(&format!("{{{name}}}"), id);
            }
            for member in &self.cluster.members {
                let url = format!("http://{}", member.peer_address());
                *argument = argument.replace(&format!("{{url of {}}}", member.name()), &url);
            }
        }
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let printed = self.cluster.run_cli(self.cli, members, &arguments);
        if let ["member", "add", name, ..] = arguments[..]
            && let Some(id) = printed
                .out
                .strip_prefix("Member")
                .and_then(|rest| rest.split_whitespace().next())
        {
            self.ids.insert(name.to_string(), id.to_string());
        }
        CommandOutput {
            out: self.mask(&printed.out),
            error: self.mask(&printed.error),
            code: printed.code,
        }
    }

    fn mask(&self, text: &str) -> String {
        let mut masked = text.to_string();
        for member in &self.cluster.members {
            masked = masked
                .replace(&member.address(), &format!("CLIENT_{}", member.name()))
                .replace(&member.peer_address(), &format!("PEER_{}", member.name()));
        }
        for (name, id) in &self.ids {
            let number = u64::from_str_radix(id, 16).expect("an id");
            masked = masked
                .replace(id, &format!("ID_{name}"))
                .replace(&number.to_string(), &format!("ID_{name}"));
        }
        for name in MASKED_FIELDS {
            masked = mask_after(&masked, name, |character| character.is_ascii_digit());
        }
        masked = mask_after(&masked, "took = ", |character| !character.is_whitespace());
        masked = mask_after(&masked, "]. took ", |character| !character.is_whitespace());
        // etcdctl pads short IDs with spaces in some places.
        while masked.contains("  ") {
            masked = masked.replace("  ", " ");
        }
        let mut lines: Vec<String> = masked.lines().map(sort_members).collect();
        lines.sort();
        lines.join("\n")
    }
}

/// Sorts the members in an `ETCD_INITIAL_CLUSTER` line.
fn sort_members(line: &str) -> String {
    match line.split_once("=\"") {
        Some(("ETCD_INITIAL_CLUSTER", list)) => {
            let mut members: Vec<&str> = list.trim_end_matches('"').split(',').collect();
            members.sort_unstable();
            members.join(",")
        }
        _ => line.to_string(),
    }
}

const STEPS: &[(&[usize], &[&str])] = &[
    (LEADER, &["put", "a", "1"]),
    (FOLLOWER, &["put", "b", "2"]),
    (LEADER, &["endpoint", "status", "-w", "json"]),
    (FOLLOWER, &["endpoint", "status", "-w", "json"]),
    (&[], &["endpoint", "health"]),
    (&[], &["endpoint", "hashkv"]),
    (FOLLOWER, &["endpoint", "health", "--cluster"]),
    (FOLLOWER, &["endpoint", "hashkv", "--cluster"]),
    (FOLLOWER, &["defrag", "--cluster"]),
    (LEADER, &["member", "list"]),
    (FOLLOWER, &["member", "list", "--consistency=s"]),
    // Requests that the cluster rejects.
    (LEADER, &["member", "add", "four", "--peer-urls=127.0.0.1:1"]),
    (LEADER, &["member", "add", "four", "--peer-urls=http://127.0.0.1"]),
    (
        LEADER,
        &["member", "add", "four", "--peer-urls=http://127.0.0.1:1/path"],
    ),
    (LEADER, &["member", "add", "four", "--peer-urls={url of one}"]),
    (
        FOLLOWER,
        &["member", "add", "four", "--learner", "--peer-urls={url of two}"],
    ),
    (LEADER, &["member", "remove", "1234"]),
    (FOLLOWER, &["member", "remove", "1234"]),
    (LEADER, &["member", "remove", "0"]),
    (FOLLOWER, &["member", "remove", "0"]),
    (LEADER, &["member", "update", "0", "--peer-urls=http://127.0.0.1:1"]),
    (LEADER, &["member", "update", "1234", "--peer-urls=http://127.0.0.1:1"]),
    (
        FOLLOWER,
        &["member", "update", "1234", "--peer-urls=http://127.0.0.1:1"],
    ),
    (LEADER, &["member", "update", "{two}", "--peer-urls={url of three}"]),
    (LEADER, &["member", "promote", "1234"]),
    (FOLLOWER, &["member", "promote", "1234"]),
    (LEADER, &["member", "promote", "{two}"]),
    (FOLLOWER, &["member", "promote", "{two}"]),
    (FOLLOWER, &["member", "promote", "{three}"]),
    (LEADER, &["move-leader", "1234"]),
    (FOLLOWER, &["move-leader", "{two}"]),
    (LEADER, &["move-leader", "{one}"]),
    // Add a voter that is never started.
    (FOLLOWER, &["member", "add", "four", "--peer-urls=http://127.0.0.1:1"]),
    (LEADER, &["member", "add", "five", "--peer-urls=http://127.0.0.1:2"]),
    (LEADER, &["member", "promote", "{four}"]),
    (
        FOLLOWER,
        &["member", "update", "{four}", "--peer-urls=http://127.0.0.1:3"],
    ),
    (LEADER, &["member", "list"]),
    (LEADER, &["member", "remove", "{four}"]),
    (LEADER, &["member", "remove", "{four}"]),
    (
        LEADER,
        &["member", "update", "{four}", "--peer-urls=http://127.0.0.1:4"],
    ),
    (LEADER, &["member", "promote", "{four}"]),
    // Add a learner that is never started.
    (
        FOLLOWER,
        &["member", "add", "six", "--learner", "--peer-urls=http://127.0.0.1:5"],
    ),
    (
        LEADER,
        &["member", "add", "seven", "--learner", "--peer-urls=http://127.0.0.1:6"],
    ),
    (LEADER, &["member", "list"]),
    (LEADER, &["member", "promote", "{six}"]),
    (FOLLOWER, &["member", "promote", "{six}"]),
    (LEADER, &["move-leader", "{six}"]),
    (FOLLOWER, &["member", "remove", "{six}"]),
    (FOLLOWER, &["member", "list"]),
    (&[], &["move-leader", "{two}"]),
    (&[], &["endpoint", "hashkv"]),
];

#[test]
fn etcdctl_and_ringctl_output_matches_etcd() {
    let mut reference = ClusterWithIdAliases::start((CliProgram::Etcdctl, Program::Reference));
    let mut subjects =
        [CliProgram::Etcdctl, CliProgram::Ringctl].map(|cli| ClusterWithIdAliases::start((cli, Program::subject())));
    thread::sleep(CONNECTED);
    let mut differences = Vec::new();
    for (members, arguments) in STEPS {
        let theirs = reference.run(members, arguments);
        for subject in &mut subjects {
            let (cli, ours) = (subject.cli, subject.run(members, arguments));
            if ours != theirs {
                differences.push(format!(
                    "{cli:?} {members:?} {arguments:?}:\n ours   {ours:?}\n theirs {theirs:?}"
                ));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn ringctl_discovers_endpoints_like_etcdctl() {
    with_resolver(|resolver| {
        let server = Server::subject(&[]);
        let address = server.address();
        let port = address.rsplit(':').next().and_then(|port| port.parse().ok());
        let service = DnsAnswer::Service("member.example.test", port.expect("a port"));
        resolver.set("_etcd-client._tcp.example.test", service.clone());
        resolver.set("_etcd-client-blue._tcp.other.test", service);
        resolver.set("member.example.test", DnsAnswer::Addresses(&["127.0.0.1"]));
        // The network namespace is empty, so nothing listens at the fallback endpoint.
        let run = |cli: CliProgram, line: &str| {
            let mut command = cli.command();
            command.args(["--endpoints=127.0.0.1:1", "--command-timeout=60s"]);
            let output = command.args(line.split(' ')).output().expect("the client runs");
            let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            (output.status.code(), text)
        };
        for (line, code, expected) in [
            ("-d example.test put key value", 0, "OK\n"),
            (
                "--discovery-srv=other.test --discovery-srv-name=blue get key",
                0,
                "key\nvalue\n",
            ),
            (
                "-d other.test get key",
                1,
                "Error: dns lookup errors: lookup _etcd-client-ssl._tcp.other.test",
            ),
            (
                "-d example.test --insecure-discovery=false --command-timeout=100ms get key",
                1,
                "ignoring discovered insecure endpoint \"http://member.example.test.:",
            ),
        ] {
            for cli in [CliProgram::Etcdctl, CliProgram::Ringctl] {
                let (status, text) = run(cli, line);
                assert!(
                    status == Some(code) && text.starts_with(expected),
                    "{cli:?} {line}: {status:?} {text}"
                );
            }
        }
    });
}
