//! `ui` and `revert` on each kind of target: they work, or name the cause and change nothing.

use super::browser::Browser;
use super::*;
use crate::backup::harness::{BackupFixture, assert_fails, put};
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::wait;

const REVERT: &str = "revert --prefix=/app/ --to-revision=2 --yes";

fn fill(server: &Server) -> i64 {
    put(server, "/app/key", "old");
    put(server, "/app/key", "new")
}

/// With a timeout that a test can wait for.
fn impatient(server: &Server, line: &str) -> Command {
    let mut command = command(server, line);
    command.env("ETCDCTL_COMMAND_TIMEOUT", "2s");
    command
}

#[track_caller]
fn await_response(ui: &Ui, request: &str, text: &str) {
    wait::until(&format!("{request} has {text}"), || {
        let response = ui.api(request).to_string();
        response.contains(text).then_some(()).ok_or(response)
    });
}

#[track_caller]
fn await_refusal(server: &Server, text: &str) {
    wait::until(&format!("revert names {text}"), || {
        let refused = output(&mut impatient(server, REVERT));
        assert!(refused.code != Some(0) && refused.out.is_empty(), "{refused:?}");
        refused.error.contains(text).then_some(()).ok_or(refused)
    });
}

#[test]
fn each_program_is_shown_and_reverted_within_a_user_s_permissions() {
    for program in [Program::Ringd, Program::Reference, Program::Etcd36, Program::Etcd351] {
        let server = sole_member(program, &["--bcrypt-cost=4"]);
        let mut backup = BackupFixture::of(&server, &[]);
        backup.wait_for_revision(fill(&server));
        backup.stop();
        await_response(
            &Ui::start(command(&server, "ui")),
            "overview?part=members",
            "is healthy",
        );
        restrict(&server);

        for (user, cause) in [
            ("", "user name is empty"),
            (" --user=app:wrong", "authentication failed"),
        ] {
            let response = Ui::start(command(&server, &format!("ui{user}"))).api("changes?prefix=/app/&since=2");
            let is_named = response["error"] == "denied" && response.to_string().contains(cause);
            assert!(is_named, "{program:?}: {response}");
            assert_fails(run(&server, &format!("{REVERT}{user}")), &[cause]);
        }
        let all = "revert --prefix=/ --to-revision=2 --yes --user=app:hunter2";
        assert_fails(run(&server, all), &["permission denied"]);
        for from in [String::new(), format!(" --from={}", backup.url)] {
            let ui = Ui::start(command(&server, &format!("ui --user=app:hunter2{from}")));
            assert_eq!(ui.api("baselines?prefix=/app/")["oldest"], "1", "{program:?}{from}");
            let changes = ui.api("changes?prefix=/app/&since=2");
            assert_eq!(changes["entries"][0]["kind"], "update", "{program:?}: {changes}");
            let pasted = output(&mut paste(changes["revert"].as_str().unwrap(), "hunter2\ny"));
            assert!(pasted.out.contains("Reverted 1 of 1"), "{program:?}: {pasted:?}");
            printed(&server, "put /app/key new --user=root:root");
        }
    }
}

#[test]
fn page_works_with_client_certificates_and_a_login() {
    let Some(mut browser) = Browser::start() else { return };
    let authority = CertificateAuthority::new("ca");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    for program in [Program::Ringd, Program::Reference] {
        let flags = [files.for_clients(), vec!["--bcrypt-cost=4".to_string()]].concat();
        let mut server = Server::prepare(program, &as_args(&flags));
        server.set_initial_cluster("one", format!("one={}", server.peer_url()), false);
        server.spawn().unwrap();
        server.wait_until_healthy().unwrap();
        let with_tls = |line: &str| {
            let mut command = command(
                &server,
                &format!("{line} --cacert=ca.crt --cert=server.crt --key=server.key"),
            );
            command.current_dir(files.path(""));
            command
        };
        let writes = ["put /app/key old", "put /app/key new", "put /private/key hidden"];
        for line in writes.into_iter().chain(RESTRICTION) {
            assert_succeeds(output(&mut with_tls(line)));
        }

        let ui = Ui::start(with_tls("ui --user=root:root"));
        browser.open(&ui.url);
        browser.expect(".members", &[&server.address(), "leader"]);
        browser.await_space("/private/");
        browser.expect(".findings", &["passed"]);

        let ui = Ui::start(with_tls("ui --user=app:hunter2"));
        browser.open(&format!("{}#/space", ui.url));
        browser.expect("main", &["Access denied"]);
        browser.open(&format!("{}#/space?prefix=/app/", ui.url));
        browser.click("main", "Read the values");
        browser.expect("main", &["11 B in 1 key"]);
        browser.open(&format!("{}#/changes?prefix=/app/&since=2", ui.url));
        browser.expect(".summary", &["1 changed", "--cacert=", "--user=app"]);
        let restore = browser.text(".summary code");
        browser.click(".tabs", "Live");
        browser.expect("main", &["Waiting for a change"]);
        assert_succeeds(output(&mut paste(&restore, "hunter2\ny")));
        browser.click("main table", "key");
        browser.click("main", "Show them");
        browser.expect(".version", &["-value: new\n+value: old"]);
        let page = browser.text("body");
        assert!(!page.contains("hunter2") && !page.contains("private"), "{page}");
        assert_eq!(browser.problems, [""; 0]);
    }
}

#[test]
fn missing_tls_flags_are_named_with_the_certificates_of_this_machine() {
    let Some(mut browser) = Browser::start() else { return };
    let authority = CertificateAuthority::new("ca");
    let files = TlsFiles::of(&authority, &authority.certify("server"));
    let pki = files.path("etc/kubernetes/pki");
    std::fs::create_dir_all(pki.join("etcd")).unwrap();
    std::fs::copy(files.path("ca.crt"), pki.join("etcd/ca.crt")).unwrap();
    for extension in ["crt", "key"] {
        let client = pki.join("apiserver-etcd-client").with_extension(extension);
        std::fs::copy(files.path("server").with_extension(extension), client).unwrap();
    }
    let server = Server::reference(&as_args(&files.for_clients()));
    let mut ui = impatient(&server, "ui");
    ui.env("RINGCTL_HOST_ROOT", files.path(""));
    let ui = Ui::start(ui);
    let last_flag = format!("--key={}", pki.join("apiserver-etcd-client.key").display());
    for view in ["overview", "keys", "changes"] {
        browser.open("about:blank");
        browser.open(&format!("{}#/{view}", ui.url));
        browser.expect(
            "main",
            &["needs other TLS flags", "the server uses TLS", "--cacert=", &last_flag],
        );
    }
    await_refusal(&server, "the server uses TLS");
}

#[test]
fn member_without_a_cluster_or_a_quorum_is_named() {
    let mut cluster = Cluster::unstarted(&[Program::Ringd; 2], &[]);
    cluster.configure_initial_cluster();
    cluster.members[0].spawn().unwrap();
    let ui = Ui::start(impatient(&cluster.members[0], "ui"));
    for request in ["overview?part=members", "list"] {
        await_response(&ui, request, "leader");
    }
    await_refusal(&cluster.members[0], "leader");

    cluster.members[1].spawn().unwrap();
    cluster.wait();
    fill(&cluster.members[0]);
    cluster.members[1].kill();
    await_response(&ui, "overview?part=members", "no quorum");
    await_refusal(&cluster.members[0], "leader");
}

#[test]
fn mistyped_path_is_named_before_anything_starts() {
    let server = Server::subject(&[]);
    fill(&server);
    let scratch = support::TestDirectory::create().unwrap();
    let path = scratch.path().join("snapshto.db").display().to_string();
    for line in ["ui --from", "ui --against", "ui --cacert", &format!("{REVERT} --from")] {
        let refused = run(&server, &format!("{line}={path}"));
        assert_eq!(refused.out, "");
        assert_fails(refused, &[&path, "o such file"]);
    }
    let folder = scratch.path().display().to_string();
    for line in ["ui --from", "ui --against", &format!("{REVERT} --from")] {
        assert_fails(run(&server, &format!("{line}={folder}")), &[&folder]);
    }
    assert_eq!(std::fs::read_dir(scratch.path()).unwrap().count(), 0);
    assert_eq!(printed(&server, "get /app/key --print-value-only"), "new\n");
}
