//! `ringctl ui`, in a browser and as an HTTP server.

use super::browser::Browser;
use super::*;
use crate::backup::encryption::{RECIPIENT, SAMPLE};
use crate::backup::harness::{BackupFixture, grant, put, put_leased};
use ringd_client::proto::{DeleteRangeRequest, RangeRequest};
use serde_json::json;
use std::net::TcpStream;

const MARKUP: &str = "<img src=x onerror=alert(1)>";
/// A key with everything that a page, a URL or a shell could take for syntax, and how it is shown.
const ODD_KEY: &[u8] = b"/odd/<img src=x onerror=alert(1)>/\xff\xfe 'a' \"$(b)\" #&+%41\\x41\n7";
const ODD_NAME: &str = r#"\xff\xfe 'a' "$(b)" #&+%41\\x41\x0a7"#;
const SECRET: &str = "/registry/secrets/shop/password";

/// Returns the last revision.
fn fill(server: &Server) -> i64 {
    call(
        server,
        PutRequest::new(ODD_KEY, format!("<script>alert(1)</script>{MARKUP}")),
    );
    call(server, PutRequest::new(ODD_KEY, b"\xff\x00binary"));
    for replicas in 1..=12 {
        put(server, "/app/config", json!({"replicas": replicas}).to_string());
    }
    put(server, "/app/gone", "last words");
    call(server, DeleteRangeRequest::key("/app/gone"));
    for password in ["b2xk", "aHVudGVyMg=="] {
        put(
            server,
            SECRET,
            json!({"apiVersion": "v1", "kind": "Secret", "data": {"key": password}}).to_string(),
        );
    }
    put_all(
        server,
        (0..250).map(|number| (format!("/many/{number:03}").into_bytes(), Vec::new())),
    );
    grant(server, 0xabc, 3600);
    put_leased(server, "/app/lock", "held", 0xabc)
}

fn browse_values(browser: &mut Browser, ui: &Ui, lease: &str) {
    browser.open(&format!("{}#/value?key={SECRET}", ui.url));
    browser.expect("main", &["may be a secret"]);
    browser.click("main", "History");
    browser.expect("main", &["may show a secret"]);
    for request in ["value?format=hex&", "value?", "history?"] {
        let response = ui.api(&format!("{request}key={SECRET}")).to_string();
        assert!(response.contains("\"size\"") && !response.contains("\"text") && !response.contains("aHVu"));
    }
    browser.click("main", "Show them");
    browser.expect("main:focus", &["-  key: b2xk", "+  key: aHVudGVyMg=="]);
    browser.click(".version", "Hide");
    browser.expect("main", &["may show a secret"]);
    assert!(!browser.text("main").contains("aHVu"));
    browser.click("main", "Show them");
    browser.click(".tabs", "Value");
    browser.expect(".code.yaml", &["kind: Secret"]);
    browser.click("main", "JSON");
    browser.expect(".code.json", &["\"kind\": \"Secret\""]);
    browser.call("Page.reload", json!({}));
    browser.expect("main", &["may be a secret"]);

    browser.open(&format!("{}#/value?key=/app/lock", ui.url));
    browser.expect("main", &["0000000000000abc", lease]);
    browser.click("main", "Show it");
    browser.expect("main", &["held"]);
    browser.open(&format!("{}#/history?key=/app/config", ui.url));
    browser.click("main", "Show them");
    browser.expect("main", &["-  \"replicas\": 11\n+  \"replicas\": 12"]);
    browser.click("main", "Show older versions");
    browser.expect("main", &["version 1 "]);
    browser.open(&format!("{}#/value?key=/app/gone", ui.url));
    browser.expect("main", &["This key does not exist"]);
    browser.click("main", "history");
    browser.expect(
        "main",
        &["delete", "Revision 17", "--exact-key=/app/gone --to-revision=16"],
    );
    browser.click(".version", "Value");
    browser.click("main", "Show it");
    browser.expect("main", &["As of revision 16", "last words"]);
}

fn page_through_keys(browser: &mut Browser) {
    browser.expect(".keys table", &["099"]);
    for last in ["199", "249"] {
        browser.expect("main footer", &["Show more"]);
        browser.evaluate("document.querySelector('main footer button').focus()");
        browser.press("Enter");
        browser.expect(".keys table", &[last]);
    }
    browser.expect("main footer:focus", &["250 keys"]);
    browser.click("#tree", "Show more");
    browser.expect("#tree [title='/many/199']", &["199"]);
}

/// Goes through every view that all sources have, and runs the command that restores the odd key. `lease` is
/// what the source says about the lease of a key.
fn browse(browser: &mut Browser, ui: &Ui, server: &Server, lease: &str) {
    browser.open(&ui.url);
    browser.await_space("/many/");
    browser.expect("main", &["Space by prefix", &format!("/odd/{MARKUP}/")]);
    browser.click(":is(.space, .stored)", "/many/");
    browser.expect(".view.space", &["/many/"]);
    browser.click(".tabs", "Keys");
    page_through_keys(browser);
    browser.open(&format!("{}#/keys?prefix=/nothing/", ui.url));
    browser.expect("main", &["This prefix is empty"]);

    browser.click("header", "Keys");
    browser.expect("h1", &["All keys"]);
    "/ONERROR".split_inclusive(|_| true).for_each(|key| browser.press(key));
    browser.press("Enter");
    browser.expect("main", &[ODD_NAME, "1 of 254 keys"]);
    browse_values(browser, ui, lease);

    // By keyboard alone, on a fresh page: /app/, /many/, /odd/, its only prefix, and that one's key.
    browser.open("about:blank");
    browser.open(&format!("{}#/keys", ui.url));
    browser.expect("#tree", &["/odd/"]);
    ["/", "ArrowDown", "ArrowDown", "ArrowDown", "ArrowRight"]
        .iter()
        .for_each(|key| browser.press(key));
    browser.expect("#tree [aria-level='3']:is(a)", &[r"\xff\xfe"]);
    ["ArrowDown", "ArrowDown", "Enter"]
        .iter()
        .for_each(|key| browser.press(key));
    browser.click("main", "Show it");
    browser.expect("main", &[ODD_NAME, "ff 00 62 69"]);
    browser.click("main", "History");
    browser.expect("main", &["<script>alert(1)</script>", "--to-revision=2"]);
    assert_eq!(
        browser.evaluate("document.querySelectorAll('img, body script').length"),
        0
    );
    browser.evaluate("getSelection().selectAllChildren(document.querySelector('.version:last-child .revert code'))");
    let revert = browser
        .evaluate("getSelection().toString()")
        .as_str()
        .unwrap()
        .to_string();
    assert_succeeds(output(&mut paste(&revert, "y")));
    assert!(
        call(server, RangeRequest::key(ODD_KEY)).kvs[0]
            .value
            .ends_with(MARKUP.as_bytes())
    );

    let background = "getComputedStyle(document.body).backgroundColor";
    assert_eq!(browser.evaluate(background), "rgb(245, 246, 248)");
    browser.click("header", "Dark theme");
    assert_eq!(browser.evaluate(background), "rgb(19, 22, 28)");
    assert_eq!(browser.problems, [""; 0]);
    let is_own = |url: &String| url.starts_with(&ui.url) || url.starts_with("data:");
    assert!(browser.requests.iter().all(is_own), "{:?}", browser.requests);
}

fn page_shows_a_live_cluster(program: Program, busiest: &str) {
    let Some(mut browser) = Browser::start() else { return };
    let mut server = sole_member(program, &[]);
    fill(&server);
    let mut ui = Ui::start(command(&server, "ui"));
    browse(&mut browser, &ui, &server, "3600 s");

    browser.click("header", "Overview");
    browser.expect("main", &["healthy", "checks passed", "Databases"]);
    if program != Program::Ringd {
        browser.click(".load", "Watch the writes");
    }
    let drawn = "[...document.querySelectorAll('.charts figure')].every((chart) => chart.querySelector('circle'))";
    support::wait::until("the charts", || {
        put(&server, "/busy/key", "value");
        let load = browser.text(".load");
        (load.contains(busiest) && load.contains("/busy/") && browser.evaluate(drawn) == true)
            .then_some(())
            .ok_or(load)
    });
    browser.open(&format!("{}#/live?prefix=/app/", ui.url));
    browser.expect("main", &["Waiting for a change"]);
    put(&server, "/elsewhere", "value");
    put(&server, &format!("/app/{MARKUP}"), "value");
    call(&server, DeleteRangeRequest::key("/app/config"));
    browser.expect("main", &["2 changes", MARKUP, "create", "delete"]);

    server.kill();
    browser.click("header", "Overview");
    browser.expect("main", &["The cluster cannot be reached"]);
    server.restart();
    browser.expect("main", &["checks passed"]);
    ui.process.0.kill().unwrap();
    browser.expect("main", &["ringctl ui has stopped"]);
    assert_eq!(browser.problems, [""; 0]);
}

#[test]
fn page_shows_ringd() {
    page_shows_a_live_cluster(Program::Ringd, "127.0.0.1");
}

#[test]
fn page_shows_etcd() {
    page_shows_a_live_cluster(Program::Reference, "Writes by prefix");
}

#[test]
fn page_shows_a_snapshot() {
    let Some(mut browser) = Browser::start() else { return };
    let server = Server::reference(&[]);
    let last = fill(&server);
    let scratch = tempfile::Builder::new().prefix("it's a ").tempdir().unwrap();
    let snapshot = scratch.path().join("snapshot.db");
    assert_succeeds(output(command(&server, "snapshot save").arg(&snapshot)));
    server.compact(last);
    let ui = Ui::start(ringctl(&[
        "ui",
        "--from",
        snapshot.to_str().unwrap(),
        "--endpoints",
        &server.address(),
    ]));
    browse(&mut browser, &ui, &server, "3600 s");
    browser.expect("header", &[&format!("revision {last}")]);
}

#[test]
fn page_shows_an_encrypted_continuous_backup() {
    let Some(mut browser) = Browser::start() else { return };
    let server = Server::subject(&[]);
    let mut backup = BackupFixture::of(&server, &["--recipient", RECIPIENT]);
    let last = fill(&server);
    backup.wait_for_revision(last);
    // The backup keeps the history that the cluster compacts.
    server.compact(last);
    let line = format!("ui --from={} --identity={SAMPLE}/identity.txt", backup.url);
    browse(&mut browser, &Ui::start(command(&server, &line)), &server, "abc\n");
    browser.expect("header", &[&format!("revision {last}")]);
    backup.stop();
}

#[test]
fn nothing_overlaps_or_overflows_on_a_phone() {
    const FAULTS: &str = "{
        const boxes = [...document.querySelectorAll('header nav a, #source > *, #theme')]
            .map((element) => [element.textContent, element.getBoundingClientRect()]);
        const overlap = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
        const covered = boxes.filter(([, box]) => boxes.some(([, other]) => other !== box && overlap(box, other)));
        const wide = [...document.querySelectorAll('html, header, main')]
            .filter((element) => element.scrollWidth > element.clientWidth);
        [...covered.map(([text]) => text), ...wide.map((element) => element.tagName)] }";
    let Some(mut browser) = Browser::start() else { return };
    let server = sole_member(Program::Ringd, &[]);
    fill(&server);
    let scratch = support::TestDirectory::create().unwrap();
    let snapshot = save(&server, scratch.path());
    let phone = json!({"width": 375, "height": 667, "deviceScaleFactor": 1, "mobile": false});
    browser.call("Emulation.setDeviceMetricsOverride", phone);
    for line in ["ui", &format!("ui --from={snapshot}")] {
        let ui = Ui::start(command(&server, line));
        for (view, text) in [
            ("overview", "Space by prefix"),
            ("keys", "254 keys"),
            ("space", "Largest keys"),
            ("changes?since=2", "created"),
            ("history?key=/app/config", "Show older versions"),
        ] {
            browser.open(&format!("{}#/{view}", ui.url));
            browser.expect("main", &[text]);
            assert_eq!(browser.evaluate(FAULTS), json!([]), "{line}: {view}");
        }
    }
}

#[test]
fn page_says_that_access_is_denied_and_that_the_cluster_is_gone() {
    let Some(mut browser) = Browser::start() else { return };
    let mut server = sole_member(Program::Ringd, &[]);
    fill(&server);
    restrict(&server);
    let ui = Ui::start(command(&server, "ui --user=app:hunter2"));
    for view in [
        "keys",
        "search?text=a",
        "space",
        "changes?since=2",
        "live",
        "value?key=/many/001",
        "history?key=/many/001",
    ] {
        browser.open("about:blank");
        browser.open(&format!("{}#/{view}", ui.url));
        browser.expect("main", &["Access denied", "permission denied"]);
    }
    browser.open(&format!("{}#/history?key=/app/config", ui.url));
    browser.expect("#tree", &["config", "lock", "Access denied"]);
    browser.expect(".revert", &["--user=app"]);
    assert!(!browser.text("body").contains("hunter2"));
    let space = ui.api("overview?part=space").to_string();
    assert!(
        space.contains("needs the role root") && !space.contains("/many/"),
        "{space}"
    );

    server.kill();
    let ui = Ui::start(ringctl(&[
        "ui",
        "--command-timeout=200ms",
        "--endpoints",
        &server.address(),
    ]));
    for view in ["keys", "changes", "live", "value?key=/app/config"] {
        browser.open("about:blank");
        browser.open(&format!("{}#/{view}", ui.url));
        browser.expect("main", &["The cluster cannot be reached", "refused"]);
    }
}

#[test]
fn requests_need_the_token_the_own_host_and_the_own_origin() {
    let server = Server::subject(&[]);
    put(&server, "/key", "value");
    let ui = Ui::start(command(&server, "ui"));
    let Ui { address, token, .. } = &ui;
    assert!(token.len() == 32 && *token != Ui::start(command(&server, "ui")).token);
    let (host, port) = address.split_once(':').unwrap();
    assert!(host == "127.0.0.1" && TcpStream::connect(format!("127.0.0.2:{port}")).is_err());
    let own = format!("/{token}/api/value?key=/key&reveal=1");
    for (method, target, fields, status) in [
        ("GET", &*own, format!("Host: {address}"), 200),
        (
            "GET",
            &own,
            "Host: localhost:1\r\nOrigin: http://localhost:1".to_string(),
            200,
        ),
        ("GET", "/", format!("Host: {address}"), 403),
        ("GET", "/api/value?key=/key", format!("Host: {address}"), 403),
        (
            "GET",
            &format!("/{}/app.js", &token[1..]),
            format!("Host: {address}"),
            403,
        ),
        (
            "GET",
            &format!("/{}/app.js", "0".repeat(32)),
            format!("Host: {address}"),
            403,
        ),
        ("GET", &own, format!("Host: localhost.example.com:{port}"), 403),
        ("GET", &own, "Accept: */*".to_string(), 403),
        (
            "GET",
            &own,
            format!("Host: {address}\r\nOrigin: http://127.0.0.1:1"),
            403,
        ),
        ("GET", &own, format!("Host: {address}\r\nOrigin: null"), 403),
        ("POST", &own, format!("Host: {address}"), 405),
        ("GET", &format!("{own}&revision=-1"), format!("Host: {address}"), 400),
    ] {
        let request = format!("{method} {target} HTTP/1.1\r\n{fields}\r\nConnection: close\r\n\r\n");
        let response = http::send_raw(address, method, request.as_bytes());
        assert_eq!(
            (response.status, response.body.contains("\"value\"")),
            (status, status == 200),
            "{request}"
        );
    }
}

#[test]
fn no_value_is_sent_unasked_whatever_its_key_and_its_kind() {
    let server = Server::subject(&[]);
    let ui = Ui::start(command(&server, "ui"));
    let config_map = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"db": "hunter2"}}).to_string();
    for (key, value) in [
        ("/copy", "k8s\0\n\x0c\n\x02v1\x12\x06Secret\x12\x40hunter2"),
        (
            "/ci/credentials",
            r#"{"apiVersion":"v1","kind":"Config","users":[{"user":{"token":"hunter2"}}]}"#,
        ),
        ("/registry/configmaps/shop/db-password", &config_map),
        ("/app/dsn", "postgres://app:hunter2@db"),
    ] {
        let since = put(&server, key, "old");
        put(&server, key, value);
        for request in [
            "value?format=text&",
            "value?format=hex&",
            "history?",
            &format!("change?since={since}&"),
        ] {
            let response = ui.api(&format!("{request}key={key}"));
            let text = response.to_string();
            assert!(
                !text.contains("hunter") && !text.contains("\"text\"") && !text.contains("\"diff\""),
                "{text}"
            );
            assert!(response["error"].is_null(), "{text}");
        }
    }
    assert!(ui.api("value?key=/app/dsn&reveal=1").to_string().contains("hunter2"));
}

#[test]
fn keys_and_changes_fail_without_a_quorum() {
    let mut cluster = Cluster::start(&[Program::Ringd; 2]);
    put(&cluster.members[0], "/key", "old");
    let mut ui = command(&cluster.members[0], "ui");
    ui.env("ETCDCTL_COMMAND_TIMEOUT", "1s");
    let ui = Ui::start(ui);
    support::wait::until("the page lists the key", || ui.api("list").to_string().contains("/key"));
    cluster.members[1].kill();
    for request in [
        "list",
        "search?text=key",
        "value?key=/key&reveal=1",
        "history?key=/key",
        "space",
        "baselines",
        "changes?since=1",
        "change?since=1&key=/key",
    ] {
        assert_eq!(ui.api(request)["error"], "unreachable", "{request}");
    }
}

#[test]
fn large_values_come_in_parts_and_commands_name_revisions_that_can_be_read() {
    let server = Server::subject(&[]);
    let mut backup = BackupFixture::of(&server, &[]);
    let text = "größe\n".repeat(50_000);
    put(&server, "/key", &text);
    let compacted = put(&server, "/other", "");
    backup.wait_for_revision(put(&server, "/key", "new"));
    backup.stop();
    server.compact(compacted);
    let live = Ui::start(command(&server, "ui"));
    let stored = Ui::start(command(&server, &format!("ui --from={}", backup.url)));
    for (ui, revision) in [(live, 3), (stored, 2)] {
        let versions = &ui.api("history?key=/key&reveal=1")["versions"];
        assert_eq!(
            (&versions[0]["is_cut"], versions[0]["time"].is_string()),
            (&json!(true), revision == 2)
        );
        let revert = versions[1]["revert"].as_str().unwrap();
        assert!(revert.contains(&format!("--to-revision={revision}")), "{revert}");
        assert_succeeds(output(&mut paste(&format!("{revert} --dry-run"), "")));
        let (mut parts, mut offset) = (Vec::new(), json!(0));
        while !offset.is_null() {
            let content = &ui.api(&format!("value?key=/key&revision={revision}&offset={offset}&reveal=1"))["content"];
            parts.push(content["text"].as_str().unwrap().to_string());
            offset = content["next"].clone();
        }
        assert!(parts.len() == 4 && parts.concat() == text);
    }
}
