//! The page's overview: its sentence on health, its advice, and what it costs a cluster.

use super::browser::Browser;
use super::*;
use crate::backup::harness::put;
use ringd_client::proto::DeleteRangeRequest;
use support::ports::ReservedPort;
use support::wait;

/// These checks depend on the machine's load and disk, and would colour the sentence.
const STEADY_CHECKS: &str = "--skip=cpu-latency,disk-latency,peer-latency,disk-space,memory,clocks,elections";

fn assert_no_pass(browser: &mut Browser) {
    let shown = browser.text("main");
    assert!(
        !shown.contains("No findings") && !shown.contains("is healthy"),
        "{shown}"
    );
    let passed = browser.evaluate("document.querySelector('.finding.passed')?.textContent ?? ''");
    assert!(!passed.to_string().contains("quorum"), "{passed}");
}

#[test]
fn page_shows_no_stale_pass_when_members_die() {
    let Some(mut browser) = Browser::start() else { return };
    let mut cluster = Cluster::of_three(Program::Ringd);
    let endpoints = format!("--endpoints={}", cluster.members[0].address());
    let ui = Ui::start(ringctl(&["ui", &endpoints, STEADY_CHECKS]));
    browser.open(&ui.url);
    browser.expect(".health .passed", &["all 3 members serve, and 1 may fail"]);
    browser.expect(".findings", &["No findings"]);
    assert!(!browser.text("main").contains("Features"));
    browser.evaluate("document.querySelector('details').open = true");
    browser.expect("details", &["Features", "quorum"]);

    // A selection must not keep a judgement.
    browser.evaluate("getSelection().selectAllChildren(document.querySelector('.findings'))");
    cluster.members[2].kill();
    browser.expect(
        ".health .warning",
        &["three does not respond", "no other voter may fail"],
    );
    assert_no_pass(&mut browser);
    cluster.members[2].restart();
    browser.expect(".findings", &["No findings"]);

    cluster.members[1].kill();
    cluster.members[2].kill();
    for part in ["members", "findings"] {
        let response = ui.api(&format!("overview?part={part}")).to_string();
        assert!(
            !response.contains("is healthy") && !response.contains("No findings"),
            "{response}"
        );
    }
    browser.open("about:blank");
    browser.open(&ui.url);
    wait::until("the finding", || {
        assert_no_pass(&mut browser);
        browser.text(".findings").contains("The cluster has no quorum")
    });
    browser.expect(".health .critical", &["no quorum", "2 of its 3 members"]);
    cluster.members[0].kill();
    // A failed examination can show the same words before the next cluster probe does.
    browser.expect(".health .critical", &["cannot be reached"]);
    browser.expect(".cause", &["refused"]);
    assert!(!browser.text("main").contains("Findings"));
    assert_eq!(browser.problems, [""; 0]);
}

#[test]
fn cards_follow_the_leader_and_keep_the_selection() {
    let Some(mut browser) = Browser::start() else { return };
    let cluster = Cluster::of_three(Program::Ringd);
    let ui = Ui::start(command(&cluster.members[0], "ui"));
    let id = |member| format!("{:x}", support::block_on(cluster.id(member)));
    let await_leader = |browser: &mut Browser, member| {
        wait::until("the leader's card", || {
            support::block_on(cluster.transfer_leadership(member));
            let cards = browser.text(".members");
            let script = "[...document.querySelectorAll('.member')].map((card) => card.innerText)
                .filter((text) => /Role\\s+leader/.test(text))";
            let leaders = browser.evaluate(script);
            let is_shown = leaders[0].to_string().contains(&id(member)) && leaders[1].is_null();
            is_shown.then_some(()).ok_or(cards)
        });
    };
    browser.open(&ui.url);
    await_leader(&mut browser, 0);
    let cell = format!(
        "[...document.querySelectorAll('.member dd')].find((dd) => dd.innerText.endsWith('{}'))",
        id(0)
    );
    browser.evaluate(&format!("getSelection().selectAllChildren({cell})"));
    await_leader(&mut browser, 1);
    let selected = browser.evaluate("getSelection().getRangeAt(0).toString()");
    assert!(selected.as_str().unwrap().ends_with(&id(0)), "{selected}");
}

fn sum(server: &Server, series: &str) -> f64 {
    let metrics = server.metrics();
    let lines = metrics.lines().filter(|line| line.starts_with(series));
    let values = Vec::from_iter(lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()));
    assert!(!values.is_empty(), "{series}");
    values.iter().sum()
}

#[test]
fn page_reads_no_value_of_an_etcd_until_it_is_asked_to() {
    const VALUE_BYTES: usize = 1 << 20;
    let Some(mut browser) = Browser::start() else { return };
    let server = sole_member(Program::Reference, &[]);
    put(&server, "/small", "value");
    call(&server, DeleteRangeRequest::key("/small"));
    put(&server, "/large/key", vec![1; VALUE_BYTES]);
    let ui = Ui::start(command(&server, "ui"));
    for (view, texts) in [
        ("keys?prefix=/large/", &["1 key"][..]),
        ("space?prefix=/large/", &["Read the values"]),
        ("search?text=key", &["1 of 1 key"]),
        ("changes?since=2", &["1 created, 0 changed, 1 deleted"]),
        ("history?key=/small", &["Revision 3"]),
        ("overview", &["checks passed", "Watch the writes", "Read the values"]),
    ] {
        browser.open(&format!("{}#/{view}", ui.url));
        browser.expect("main", texts);
    }
    let sent = || sum(&server, "etcd_network_client_grpc_sent_bytes_total");
    let calls = |method| sum(&server, &format!("grpc_server_started_total{{grpc_method=\"{method}\""));
    assert!(sent() < VALUE_BYTES as f64);
    assert_eq!(["Watch", "Hash", "HashKV", "Snapshot"].map(calls), [0.0; 4]);
    browser.click(".space", "Read the values");
    browser.expect(".space", &["/large/", "1 key"]);
    assert!(sent() > VALUE_BYTES as f64);
}

/// Waits until the findings have all of `present`, and none of `absent`.
#[track_caller]
fn await_findings(ui: &Ui, present: &[&str], absent: &[&str]) {
    wait::until("the findings", || {
        let html = ui.api("overview?part=findings").to_string();
        let has = |text: &&str| html.contains(text);
        (present.iter().all(has) && !absent.iter().any(has))
            .then_some(())
            .ok_or(html)
    });
}

#[test]
fn flags_that_the_page_advises_take_effect() {
    let port = ReservedPort::reserve();
    let url = format!("http://127.0.0.1:{}", port.number());
    let mut cluster = Cluster::unstarted(&[Program::Ringd], &[&format!("--listen-client-http-urls={url}")]);
    cluster.bootstrap();
    let start = |server, flags: &str| Ui::start(command(server, format!("ui {flags}").trim()));
    let server = &cluster.members[0];
    await_findings(&start(server, ""), &["--metrics-urls"], &[]);
    let ui = start(server, &format!("--metrics-urls={url} --skip=role"));
    await_findings(&ui, &["checks passed", "2 skipped"], &["--metrics-urls"]);

    // The flag counts only for a member that has none on its command line, unlike a prepared one.
    let members = vec![Server::prepare(Program::Reference, &[])];
    let mut alone = Cluster { members };
    alone.bootstrap();
    alone.wait();
    let etcd = &alone.members[0];
    put(etcd, "/key", "");
    // No disk syncs within a tenth of a microsecond.
    let ui = start(etcd, "--election-timeout=1us");
    await_findings(&ui, &["docs/runbooks/slow-disk.md"], &[]);
}
