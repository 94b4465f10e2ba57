//! Runs Python, Node.js and Lua clients against the server under test, each through a script or its own test suite.

use std::process::Command;
use support::server::{Program, Server, tool};

/// Starts a server that advertises its listen address: Patroni fetches the member list and uses those URLs.
fn start() -> Server {
    let mut server = Server::prepare(Program::subject(), &["--unsafe-no-fsync", "--bcrypt-cost=4"]);
    let name = String::from("one");
    let members = format!("{name}={}", server.peer_url());
    server.set_initial_cluster(name, members, false);
    server.restart();
    server
}

/// Runs `program` for two minutes at most and returns what it printed, which a failing test shows.
fn run(program: &str, arguments: &[&str], environment: &[(&str, &str)]) -> String {
    let output = Command::new("timeout")
        .args(["120", program])
        .args(arguments)
        .envs(environment.iter().copied())
        .output()
        .expect("run timeout");
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed).into_owned();
    assert!(output.status.success(), "{program}: {}\n{printed}", output.status);
    printed
}

fn script(path: &str) -> String {
    format!("{}/../clients/{path}", env!("CARGO_MANIFEST_DIR"))
}

fn installed(path: &str) -> String {
    tool(path).to_str().expect("a path in UTF-8").to_string()
}

#[test]
fn etcd3gw_passes_its_own_tests() {
    let server = start();
    let address = server.address();
    let (_, port) = address.rsplit_once(':').expect("a port");
    let tests = ["etcd3gw.tests.test_client", "etcd3gw.tests.test_etcd3gw"];
    let printed = run(
        "python3",
        &["-m", "unittest", "--buffer", tests[0], tests[1]],
        &[
            ("PYTHONPATH", &installed("python-clients")),
            ("TOOZ_TEST_HTTP_URL", &format!("http://{address}")),
            ("TOOZ_TEST_ETCD_PORT", port),
        ],
    );
    // Without a server they are skipped, which counts as passed.
    assert!(
        printed.contains("Ran 39 tests") && printed.ends_with("\nOK\n"),
        "{printed}"
    );
}

#[test]
fn patroni_elects_a_leader() {
    let server = start();
    run(
        "python3",
        &[&script("python/patroni_members.py"), &server.address()],
        &[("PYTHONPATH", &installed("python-clients"))],
    );
}

#[test]
fn luajit_compares_and_resumes_by_a_raised_revision() {
    let has_lua = Command::new("luajit").args(["-l", "cjson", "-e", ""]).output();
    if !has_lua.is_ok_and(|output| output.status.success()) {
        return support::skipped("LuaJIT and lua-cjson");
    }
    let mut server = start();
    server.set_overrides(&["--force-new-cluster".to_string()]);
    server.restart_cleanly();
    run("luajit", &[&script("lua/revisions.lua"), &server.address()], &[]);
}

#[test]
fn etcd3_for_node_works() {
    let server = start();
    // The client sometimes leaves a connection open, which would keep the process for another 30 s.
    run(
        "node",
        &["--test-force-exit", &script("node/etcd3.js"), &server.address()],
        &[("NODE_PATH", &installed("node-clients/node_modules"))],
    );
}
