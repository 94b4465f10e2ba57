//! A printed command changes only the cluster that it was printed for, and a confirmation names its cluster.

use super::*;
use crate::backup::harness::{assert_fails, put};
use ringd_client::proto::{AlarmRequest, AlarmType, RangeRequest, StatusRequest, alarm_request::AlarmAction};
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::wait;

/// Revision 2 has the value `old`.
fn with_history(server: Server) -> Server {
    put(&server, "/app/key", "old");
    put(&server, "/app/key", "new");
    server
}

fn value(server: &Server) -> String {
    String::from_utf8_lossy(&call(server, RangeRequest::key("/app/key")).kvs[0].value).into_owned()
}

fn restore_command(ui: Command) -> String {
    let response = Ui::start(ui).api("value?key=/app/key&revision=2");
    let command = response["revert"].as_str();
    command.unwrap_or_else(|| panic!("{response}")).to_string()
}

fn cluster_id(server: &Server) -> String {
    format!("{:x}", call(server, StatusRequest {}).header.unwrap().cluster_id)
}

#[test]
fn restore_command_ignores_the_variables_of_another_cluster() {
    // These two have the same cluster ID.
    let [staging, production] = [(); 2].map(|()| with_history(Server::subject(&[])));
    let scratch = support::TestDirectory::create().unwrap();
    let snapshot = save(&staging, scratch.path());
    let flag = format!("ui --endpoints={}", staging.address());
    for ui in [
        command(&production, &flag),
        command(&staging, "ui"),
        command(&production, &format!("{flag} --from={snapshot}")),
    ] {
        let mut shell = paste(&restore_command(ui), "y");
        shell.envs([
            ("ETCDCTL_ENDPOINTS", &*production.address()),
            ("ETCDCTL_CACERT", "/production/ca.crt"),
            ("ETCDCTL_USER", "root"),
        ]);
        let pasted = assert_succeeds(output(&mut shell));
        assert_eq!([value(&staging), value(&production)], ["old", "new"]);
        let question = format!("Cluster {} at {} on ", cluster_id(&staging), staging.address());
        assert!(pasted.out.contains(&question) && pasted.error.is_empty(), "{pasted:?}");
        put(&staging, "/app/key", "new");
    }
}

#[test]
fn restore_command_is_refused_by_another_cluster_and_on_another_machine() {
    let [staging, production] = [Program::Ringd, Program::Reference].map(|it| with_history(sole_member(it, &[])));
    let line = restore_command(command(&staging, "ui"));
    // This is what the same address amounts to after a tunnel has been moved.
    let moved = line.replace(&staging.address(), &production.address());
    let ids = [cluster_id(&staging), cluster_id(&production)];
    assert_fails(
        output(&mut paste(&moved, "y")),
        &[&ids[0], &ids[1], "nothing was changed"],
    );
    let (start, _host) = line.rsplit_once('@').expect("a local endpoint names its machine");
    let elsewhere = format!("{start}@another-machine");
    assert_fails(
        output(&mut paste(&elsewhere, "y")),
        &["another-machine", "nothing was changed"],
    );
    let deletion = format!("del /app/key --expect-cluster={}", ids[0]);
    assert_fails(run(&production, &deletion), &[&ids[1]]);
    assert_fails(run(&production, "del /app/key --expect-cluster="), &["invalid"]);
    assert_eq!([value(&staging), value(&production)], ["new", "new"]);
}

#[test]
fn restore_command_has_the_certificates_and_the_user_but_no_password() {
    let authority = CertificateAuthority::new("ca");
    let files = TlsFiles::of(&authority, &authority.certify("root"));
    let server = Server::subject(&as_args(&files.for_clients()));
    let variables = [
        ("ETCDCTL_CACERT", "ca.crt"),
        ("ETCDCTL_CERT", "server.crt"),
        ("ETCDCTL_KEY", "server.key"),
    ];
    let with_tls = |line: &str| {
        let mut command = command(&server, line);
        command.envs(variables).current_dir(files.path(""));
        command
    };
    for line in [
        "put /app/key old",
        "put /app/key new",
        "user add root:hunter2",
        "auth enable",
    ] {
        assert_succeeds(output(&mut with_tls(line)));
    }
    let mut ui = with_tls("ui");
    ui.env("ETCDCTL_USER", "root:hunter2");
    let line = restore_command(ui);
    assert!(!line.contains("hunter2"), "{line}");
    let mut same_shell = paste(&line, "y");
    same_shell.envs(variables).env("ETCDCTL_USER", "root:hunter2");
    for (mut shell, prompts) in [(same_shell, 0), (paste(&line, "hunter2\ny"), 1)] {
        let pasted = assert_succeeds(output(&mut shell));
        assert_eq!(pasted.out.matches("Password:").count(), prompts, "{pasted:?}");
        assert!(pasted.out.contains("Reverted 1 of 1"), "{pasted:?}");
        assert_succeeds(output(&mut with_tls("put /app/key new")));
    }
}

#[test]
fn commands_of_a_cure_and_of_a_hint_change_only_the_examined_cluster() {
    let [staging, production] = [(); 2].map(|()| with_history(sole_member(Program::Ringd, &[])));
    let alarm = |server: &Server, action: AlarmAction| {
        let request = AlarmRequest {
            action: action.into(),
            member_id: 0x123,
            alarm: AlarmType::Nospace.into(),
        };
        call(server, request).alarms.len()
    };
    let in_production = |line: &str| output(paste(line, "").env("ETCDCTL_ENDPOINTS", production.address()));
    let on_staging = |line: &str| run(&production, &format!("{line} --endpoints={}", staging.address()));

    let hint = on_staging("check perf --prefix=/app/").error;
    let line = hint.split('\'').nth(1).unwrap_or_else(|| panic!("{hint}"));
    assert_eq!(assert_succeeds(in_production(line)).out, "1\n");
    assert_eq!(value(&production), "new");

    for server in [&staging, &production] {
        alarm(server, AlarmAction::Activate);
    }
    let report = wait::until("the finding", || {
        let report = on_staging("doctor --duration=200ms").out;
        report.contains("alarm disarm").then_some(report)
    });
    assert!(!report.contains("`ringctl alarm"), "{report}");
    let lines = report
        .lines()
        .skip_while(|line| !line.trim().starts_with("ringctl alarm disarm"));
    let lines = Vec::from_iter(lines);
    let last = lines.iter().position(|line| !line.ends_with('\\')).expect("a command");
    assert_succeeds(in_production(&lines[..=last].join("\n")));
    assert_eq!([&staging, &production].map(|it| alarm(it, AlarmAction::Get)), [0, 1]);
}

#[test]
fn confirmations_and_dry_runs_name_the_cluster() {
    let server = with_history(Server::subject(&[]));
    let name = format!("Cluster {} at {}", cluster_id(&server), server.address());
    for line in ["reclaim /app/", "revert --prefix=/app/ --to-revision=2"] {
        let refused = run(&server, line);
        assert!(refused.out.contains(&name) && refused.code == Some(1), "{refused:?}");
    }
    let dry_run = assert_succeeds(run(&server, "revert --prefix=/app/ --to-revision=2 --dry-run"));
    assert!(dry_run.error.contains(&name), "{dry_run:?}");
    assert_eq!(value(&server), "new");
}
