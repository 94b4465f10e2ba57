//! The page's sizes: the overview's chart, and the view of one prefix.

use super::browser::Browser;
use super::*;
use crate::backup::harness::{BackupFixture, put};
use ringd_proto::etcdserverpb::AlarmType;
use serde_json::json;
use support::{etcd, incompressible};

/// The namespace with the fewest keys is the largest. Each pod's key has 25 bytes.
fn fill(server: &Server) -> i64 {
    let pods = (0..30).map(|number| (format!("/registry/pods/busy/pod{number:02}").into(), vec![b'x'; 75]));
    put_all(server, pods);
    put(server, "/registry/health", [b'x'; 84]);
    put(server, "/registry/pods/shop/small", [b'x'; 975]);
    put(server, "/registry/pods/shop/large", [b'x'; 4975]);
    put(server, "/registry/pods/shop/large", vec![b'x'; 49_975])
}

/// Goes from the overview down to a namespace and its largest key.
fn descend(browser: &mut Browser, ui: &Ui, has_history: bool) {
    browser.open(&ui.url);
    browser.await_space("/registry/pods/");
    browser.expect(":is(.space, .stored)", &["/registry/ without its sub-prefixes"]);
    assert_eq!(browser.text("main").matches("/registry/pods/ without").count(), 0);
    browser.click(":is(.space, .stored)", "/registry/");
    if !has_history {
        browser.click(".view.space", "Read the values");
    }
    browser.expect(
        "main",
        &["54 kB in 33 keys", "pods/\n\t32\t54 kB", "Keys at this level\t1\t100 B"],
    );
    browser.click("main table", "pods/");
    let history = if has_history { "\t5.0 kB" } else { "" };
    browser.expect("main tbody tr", &[&format!("shop/\n\t2\t51 kB{history}")]);
    browser.expect("main tbody tr + tr", &["busy/\n\t30\t3.0 kB"]);
    browser.click("main table", "shop/");
    browser.expect("main table + table", &["Largest keys", "\t2\t50 kB", "\t1\t1.0 kB"]);
    browser.expect("h1", &["shop/"]);
    browser.click("main table + table tr:first-child", "large");
    browser.expect(".facts", &["50 kB"]);
    assert_eq!(browser.problems, [""; 0]);
}

#[test]
fn sizes_lead_to_the_largest_key_of_a_namespace_in_every_source() {
    let Some(mut browser) = Browser::start() else { return };
    let server = sole_member(Program::Ringd, &[]);
    let mut backup = BackupFixture::of(&server, &[]);
    backup.wait_for_revision(fill(&server));
    backup.stop();
    let snapshot = save(&server, backup.scratch.path());
    for line in [
        "ui",
        &format!("ui --from={snapshot}"),
        &format!("ui --from={}", backup.url),
    ] {
        descend(&mut browser, &Ui::start(command(&server, line)), true);
    }
    let etcd = sole_member(Program::Reference, &[]);
    fill(&etcd);
    descend(&mut browser, &Ui::start(command(&etcd, "ui")), false);
}

#[test]
fn rows_add_up_to_the_total_although_not_all_prefixes_are_listed() {
    let server = Server::subject(&[]);
    put_all(
        &server,
        (0..150).map(|size| (format!("/a/{size:03}/k").into(), vec![0; size])),
    );
    put(&server, "/b", "elsewhere");
    let space = Ui::start(command(&server, "ui")).api("space?prefix=/a/");
    let listed = space["prefixes"].as_array().unwrap();
    assert_eq!((listed.len(), &listed[0]["name"]), (100, &json!("/a/149/")));
    assert_eq!(
        (&space["other"]["keys"], &space["has_more_prefixes"]),
        (&json!(50), &json!(true))
    );
    let rows = listed.iter().chain([&space["other"]]);
    let sum: u64 = rows.map(|row| row["live"].as_u64().unwrap()).sum();
    assert!(space["total"]["live"] == sum && sum == 150 * 8 + 149 * 75, "{space}");
}

#[test]
fn space_is_measured_again_after_a_reload_and_after_an_alarm() {
    let Some(mut browser) = Browser::start() else { return };
    for program in [Program::Ringd, Program::Reference] {
        let server = sole_member(program, &[]);
        put(&server, "/first/key", "");
        let ui = Ui::start(command(&server, "ui"));
        browser.open(&ui.url);
        browser.await_space("/first/");
        put(&server, "/second/key", "");
        browser.open("about:blank");
        browser.open(&ui.url);
        browser.await_space("/second/");

        server.put("/flood/key", incompressible(0, 500_000));
        // In the name of another member, because ringd disarms its own alarm while it has space.
        server.call::<()>(etcd::ALARM, &etcd::raise_alarm(7, AlarmType::Nospace));
        browser.expect("main", &["NOSPACE"]);
        browser.await_space("/flood/");
    }
}
