//! The page's view of changes, and its diffs.

use super::browser::Browser;
use super::*;
use crate::backup::harness::{assert_fails, contents, grant, put, put_leased};
use ringd_client::proto::{DeleteRangeRequest, RangeRequest};
use serde_json::json;
use std::collections::BTreeMap;

/// The kind of each change by its key, from all pages.
fn all_changes(ui: &Ui, query: &str) -> BTreeMap<String, String> {
    let mut changes = BTreeMap::new();
    let mut from = Some(String::new());
    while let Some(position) = from {
        let page = ui.api(&format!("changes?{query}&from={}", position.replace('\\', "%5C")));
        let entries = page["entries"].as_array().unwrap_or_else(|| panic!("{page}"));
        assert!(entries.len() <= 100);
        for entry in entries {
            let [name, kind] = ["name", "kind"].map(|field| entry[field].as_str().unwrap().to_string());
            assert_eq!(changes.insert(name, kind), None, "{entry}");
        }
        from = page["next"].as_str().map(str::to_string);
    }
    changes
}

/// Changes keys at the edges of pages and of the prefix, and returns what the page must list.
fn churn(server: &Server) -> BTreeMap<String, String> {
    let key = |number: usize| format!("/a/{number:04}");
    let mut expected = BTreeMap::new();
    call(server, DeleteRangeRequest::range(key(400), key(1100)));
    expected.extend((400..1100).step_by(2).map(|number| (key(number), "delete".to_string())));
    let written = Vec::from_iter((0..2600).step_by(7));
    put_all(server, written.iter().map(|number| (key(*number).into(), "new".into())));
    for number in written {
        let kind = if number % 2 == 0 { "update" } else { "create" };
        expected.insert(key(number), kind.to_string());
    }
    for other in ["/a", "/a0", "/a/brief"] {
        put(server, other, "");
    }
    call(server, DeleteRangeRequest::key("/a/brief"));
    expected
}

#[test]
fn changes_are_complete_across_pages_for_every_pair_of_sources() {
    for program in [Program::Ringd, Program::Reference] {
        let server = Server::start(program, &[]);
        let keys = (0..2600).step_by(2).map(|number| format!("/a/{number:04}"));
        put_all(&server, keys.map(|key| (key.into(), "old".into())));
        let since = put(&server, "/a/kept", "");
        let scratch = [(); 2].map(|()| support::TestDirectory::create().unwrap());
        let earlier = save(&server, scratch[0].path());
        let expected = churn(&server);
        let later = save(&server, scratch[1].path());
        for from in [String::new(), format!(" --from={later}")] {
            let ui = Ui::start(command(&server, &format!("ui --against={earlier}{from}")));
            for baseline in [format!("since={since}"), "against=1".to_string()] {
                let found = all_changes(&ui, &format!("prefix=/a/&{baseline}"));
                assert!(found == expected, "{program:?} {baseline}{from}: {found:?}");
                let deleted = all_changes(&ui, &format!("prefix=/a/&{baseline}&kind=delete"));
                assert!(deleted.iter().eq(expected.iter().filter(|(_, kind)| *kind == "delete")));
            }
        }
    }
}

#[test]
fn level_of_a_comparison_has_each_name_of_both_states_once() {
    for program in [Program::Ringd, Program::Reference] {
        let server = Server::start(program, &[]);
        // The large prefixes exceed a page, and the small ones a response.
        let keys = |name: &str, count| {
            Vec::from_iter((0..count).map(|number| (format!("/a/{name}/{number}").into_bytes(), Vec::new())))
        };
        let small = (0..230).flat_map(|number| keys(&format!("n{number:03}"), 1));
        put_all(&server, small.chain(keys("gone", 1200)).chain(keys("kept", 1200)));
        let since = put(&server, "/a/key", "");
        let scratch = [(); 2].map(|()| support::TestDirectory::create().unwrap());
        let earlier = save(&server, scratch[0].path());
        put_all(&server, keys("created", 1200));
        for prefix in ["/a/gone/", "/a/key", "/a/n1"] {
            call(&server, DeleteRangeRequest::prefix(prefix));
        }
        let later = save(&server, scratch[1].path());
        let large = [("created/", 1200), ("gone/", 0), ("kept/", 1200)];
        let mut expected = Vec::from_iter(large.map(|(name, keys)| json!([format!("/a/{name}"), keys, keys == 0])));
        expected.push(json!(["/a/key", null, true]));
        for number in 0..230 {
            let is_deleted = (100..200).contains(&number);
            expected.push(json!([format!("/a/n{number:03}/"), u8::from(!is_deleted), is_deleted]));
        }
        for source in [String::new(), format!(" --from={later}")] {
            let ui = Ui::start(command(&server, &format!("ui --against={earlier}{source}")));
            for baseline in [format!("since={since}"), "against=1".to_string()] {
                let mut found = Vec::new();
                let mut next = json!("/a/");
                while let Some(from) = next.as_str() {
                    let page = ui.api(&format!(
                        "list?prefix=/a/&{baseline}&from={}",
                        from.replace('\\', "%5C")
                    ));
                    let entries = page["entries"].as_array().unwrap_or_else(|| panic!("{page}"));
                    found.extend(
                        entries
                            .iter()
                            .map(|entry| json!([entry["name"], entry["keys"], entry["is_deleted"]])),
                    );
                    next = page["next"].clone();
                }
                assert_eq!(found, expected, "{program:?} {baseline}{source}");
            }
        }
    }
}

fn object(time: &str, replicas: u32) -> String {
    let metadata = json!({"name": "web", "managedFields": [{"manager": "kubectl", "time": time}]});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": {"replicas": replicas}})
        .to_string()
}

/// Opens the diff in the row of `name`, and returns the selector of its place.
fn open_diff(browser: &mut Browser, name: &str) -> String {
    let row = format!("tr:has(a[href$='{name}'])");
    browser.click(&row, "Diff");
    format!("{row} + tr")
}

#[test]
fn page_lists_changes_and_its_commands_undo_them() {
    let Some(mut browser) = Browser::start() else { return };
    let server = Server::subject(&[]);
    put(&server, "/s*/web", object("monday", 1));
    put(&server, "/s*/gone", "last words");
    put(&server, "/s*/password", "hunter1");
    let since = put(&server, "/shop/other", "old");
    let scratch = support::TestDirectory::create().unwrap();
    let snapshot = save(&server, scratch.path());
    put(&server, "/s*/web", object("friday", 2));
    put(&server, "/s*/password", "hunter2");
    put(&server, "/shop/other", "new");
    call(&server, DeleteRangeRequest::key("/s*/gone"));
    grant(&server, 7, 3600);
    let last = put_leased(&server, "/s*/<img src=x>", "held", 7);
    let ui = Ui::start(command(&server, &format!("ui --against={snapshot}")));

    browser.open(&format!("{}#/keys?prefix=/s*/", ui.url));
    browser.click(".tabs", "Changes");
    browser.expect("main", &["Choose an earlier state", &format!("revisions 1 to {last}")]);
    browser.evaluate("document.querySelector('#since').focus()");
    browser.press(&since.to_string());
    browser.press("Enter");
    browser.expect(
        "main",
        &["1 created, 2 changed, 1 deleted since revision 5", "<img src=x>"],
    );
    let place = open_diff(&mut browser, "web");
    browser.click(&place, "Show them");
    browser.expect(&place, &["-  replicas: 1\n+  replicas: 2", "are folded"]);
    assert!(!browser.text(&place).contains("friday"));
    browser.click(&place, "Show managedFields");
    browser.expect(&place, &["+    time: friday"]);
    let place = open_diff(&mut browser, "password");
    browser.expect(&place, &["may show a secret"]);
    assert!(!ui.api("change?key=/s*/password&since=5").to_string().contains("hunter"));
    browser.click(&place, "Show them");
    browser.expect(&place, &["Restore", "+value: hunter2"]);
    browser.click(&place, "Hide");
    browser.expect(&place, &["may show a secret"]);
    let place = open_diff(&mut browser, "x%3E");
    browser.click(&place, "Show them");
    browser.expect(&place, &["Delete the key", "+value: held"]);
    assert_succeeds(output(&mut paste(&browser.text(&format!("{place} .revert code")), "y")));
    assert_eq!(call(&server, RangeRequest::prefix("/s*/<")).count, 0);
    browser.expect("#tree", &["src=x>"]);
    browser.click("main", "Compare");
    browser.expect("main", &["0 created, 2 changed, 1 deleted since revision 5"]);
    support::wait::until("the tree is read again", || {
        let tree = browser.text("#tree");
        (tree.contains("web") && !tree.contains("src=x>"))
            .then_some(())
            .ok_or(tree)
    });

    server.compact(last);
    browser.call("Page.reload", json!({}));
    browser.expect("main", &["Revision 5 is compacted", &format!("revisions {last} to")]);
    browser.click("main", "Against snapshot.db");
    browser.expect(
        "main",
        &["0 created, 2 changed, 1 deleted since snapshot.db, revision 5"],
    );
    let all = browser.text(".summary .revert code");
    assert_succeeds(output(&mut paste(&format!("{all} --allow-undecodable"), "y")));
    let restored = contents(&server).join(" ");
    for text in ["last words", "hunter1", "monday", "new"] {
        assert!(restored.contains(text), "{restored}");
    }
    browser.open(&format!("{}#/changes?since={}", ui.url, put(&server, "/x", "")));
    browser.expect("main", &["Nothing has changed"]);
    let before = put(&server, "/y", "");
    put(&server, "/zero\0byte", "");
    browser.open(&format!("{}#/changes?since={before}", ui.url));
    browser.expect("main", &["1 created"]);
    let place = open_diff(&mut browser, "byte");
    browser.expect(&place, &["No command line can hold the zero byte"]);
    browser.open(&format!("{}#/changes?since=99999999999999999999", ui.url));
    browser.expect("main", &["is in the future"]);
    assert_eq!(browser.evaluate("document.querySelectorAll('img').length"), 0);
    assert_eq!(browser.problems, [""; 0]);
}

#[test]
fn deleted_prefix_is_chosen_and_restored_alone_after_a_compaction() {
    let Some(mut browser) = Browser::start() else { return };
    let server = Server::subject(&[]);
    put(&server, "/ns/gone/key", "last words");
    put(&server, "/ns/gone/other", "");
    let scratch = support::TestDirectory::create().unwrap();
    let snapshot = save(&server, scratch.path());
    call(&server, DeleteRangeRequest::prefix("/ns/gone/"));
    put_all(
        &server,
        (0..183).map(|number| (format!("/ns/busy/{number}").into(), Vec::new())),
    );
    server.compact(put(&server, "/elsewhere", ""));
    let ui = Ui::start(command(&server, &format!("ui --against={snapshot}")));

    browser.open(&format!("{}#/history?key=/ns/gone/key", ui.url));
    browser.expect(".version", &["Revision 2", "from snapshot.db", "--from="]);
    browser.click(".version", "Value");
    browser.click("main", "Show it");
    browser.expect("main", &["As of snapshot.db", "last words"]);

    browser.open("about:blank");
    browser.open(&format!("{}#/changes?prefix=/ns/&against=1", ui.url));
    browser.expect(".summary", &["deletes all created keys"]);
    browser.click(".kinds", "deleted");
    browser.expect(
        ".summary",
        &["183 created, 0 changed, 2 deleted", "deletes 183 created keys"],
    );
    assert!(!browser.text("main table").contains("busy"));
    browser.click("main table", "gone/key");
    browser.click("main", "Show it");
    browser.expect("main", &["As of snapshot.db", "last words"]);
    let of_key = browser.text(".revert code");
    assert_succeeds(output(&mut paste(&format!("{of_key} --dry-run"), "")));

    browser.evaluate("history.back()");
    browser.expect("#tree [title='/ns/gone/']", &["deleted"]);
    browser.click("#tree", "gone/deleted");
    browser.expect(".summary", &["0 created, 0 changed, 2 deleted", "Restore all"]);
    assert_succeeds(output(&mut paste(&browser.text(".summary code"), "y")));
    assert_eq!(call(&server, RangeRequest::prefix("/ns/")).count, 185);
    browser.click("main", "Against snapshot.db");
    browser.expect(
        "main",
        &["0 created, 2 changed, 0 deleted", "No change is of this kind"],
    );
    browser.expect("#tree [title='/ns/gone/'] small", &["2"]);
    browser.click("#tree", "busy/183");
    browser.expect(".summary", &["Delete all"]);
    assert_eq!(browser.problems, [""; 0]);
}

#[test]
fn diff_of_one_long_line_shows_the_change() {
    let server = Server::subject(&[]);
    let filler = "x".repeat(100_000);
    let since = put(&server, "/key", format!("{filler}before{filler}"));
    put(&server, "/key", format!("{filler}after{filler}"));
    let ui = Ui::start(command(&server, "ui"));
    let in_history = ui.api("history?key=/key&reveal=1")["versions"][0].take();
    for change in [in_history, ui.api(&format!("change?key=/key&since={since}&reveal=1"))] {
        let diff = change["diff"].as_str().unwrap();
        assert!(
            diff.contains("xbeforex") && diff.contains("xafterx") && change["is_cut"] == true,
            "{diff}"
        );
    }
}

#[test]
fn history_folds_managed_fields_only_on_request() {
    let server = Server::subject(&[]);
    put(&server, "/web", object("monday", 1));
    put(&server, "/web", object("friday", 2));
    for (flags, is_shown) in [("", true), (" --fold-managed-fields", false), (" -w json", true)] {
        let text = printed(&server, &format!("history /web --diff{flags}"));
        assert!(text.contains("+  replicas: 2"), "{text}");
        assert_eq!(text.contains("+    time: friday"), is_shown, "{text}");
    }
    assert_fails(run(&server, "history /web --fold-managed-fields"), &["needs --diff"]);
}

#[test]
fn last_deletion_is_found_despite_small_transactions_and_a_compaction() {
    for program in [Program::Ringd, Program::Reference, Program::Etcd351] {
        let server = Server::start(program, &["--max-txn-ops=5"]);
        let mut deletions = Vec::new();
        for pause in [7, 13] {
            put(&server, "/key", "value");
            deletions.push(call(&server, DeleteRangeRequest::key("/key")).revision());
            (0..pause).for_each(|_| _ = put(&server, "/other", ""));
        }
        let ui = Ui::start(command(&server, "ui"));
        let first = |query: &str| {
            let page = ui.api(&format!("history?{query}"));
            (page["versions"][0]["revision"].clone(), page["end"].clone())
        };
        let deletion = |position: usize| (json!(deletions[position].to_string()), json!("created"));
        assert_eq!(first("key=/key"), deletion(1));
        assert_eq!(first(&format!("key=/key&revision={}", deletions[1] - 2)), deletion(0));
        assert_eq!(first("key=/never"), (Value::Null, json!("first")));
        server.compact(deletions[1] - 1);
        assert_eq!(first("key=/key").0, deletion(1).0);
        assert_eq!(first("key=/never"), (Value::Null, json!("compacted")));
    }
}
