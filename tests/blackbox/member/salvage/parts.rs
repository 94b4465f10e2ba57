//! What each corrupt part of a member's files costs.

use super::store::{
    INCOMPLETE, LEASE, NEW_PASSWORD, PAGE, Store, find, nodes, number, pod, read_all, salvage, secret, secret_value,
    segment,
};
use crate::compression::object;
use crate::data_directory::contents;
use crate::ringctl::{command, etcdutl, ringctl, text};
use std::fs;
use support::exited::ProcessOutput;

const RECORDS: u8 = 0;
const LEASES: u8 = 1;
const USERS: u8 = 2;
const ROLES: u8 = 3;
const MEMBERS: u8 = 4;
const METADATA: u8 = 6;
const DICTIONARIES: u8 = 7;
/// The offset in a meta page of the free list's page number.
const FREE_LIST: usize = 72;

/// A change to the page file and the WAL.
type Change = fn(&mut [u8], &mut [u8]);

fn zero_nodes(pages: &mut [u8], tree: u8, level: u8) {
    for offset in nodes(pages, tree, level) {
        pages[offset..offset + PAGE].fill(0);
    }
}

fn newer_meta(pages: &[u8]) -> usize {
    usize::from(number(pages, PAGE + 8) > number(pages, 8)) * PAGE
}

fn zero_free_list(pages: &mut [u8]) {
    let offset = number(pages, newer_meta(pages) + FREE_LIST) * PAGE;
    assert_ne!(offset, 0);
    pages[offset..offset + 512].fill(0xff);
}

#[test]
fn corruption_that_redundancy_covers_loses_nothing() {
    let store = Store::new();
    let before = contents(&store.server.data_directory());
    let intact = store.salvage(&[]).expect(0, "authentication is on");
    assert_eq!(contents(&store.server.data_directory()), before);
    let cases: [(&str, Change); 7] = [
        ("the newer meta page", |pages, _| {
            let offset = newer_meta(pages);
            pages[offset..offset + PAGE].fill(0)
        }),
        ("the ends of both", |pages, _| {
            [512, PAGE + 512]
                .into_iter()
                .for_each(|offset| pages[offset..][..512].fill(1))
        }),
        ("the free list", |pages, _| zero_free_list(pages)),
        ("the inner nodes", |pages, _| zero_nodes(pages, RECORDS, 1)),
        ("the members", |pages, _| zero_nodes(pages, MEMBERS, 0)),
        ("the newest leaf", |pages, _| {
            let newest = nodes(pages, RECORDS, 0)
                .into_iter()
                .max_by_key(|at| number(pages, at + 16));
            pages[newest.expect("a leaf")..][..PAGE].fill(0);
        }),
        ("the head of the WAL", |_, wal| wal[..512].fill(0)),
    ];
    let history = intact.bucket("key");
    for (name, change) in cases {
        println!("{name}");
        store.corrupt(change);
        assert!(store.salvage(&[]).expect(0, "").bucket("key") == history);
    }
    let server = intact.start();
    assert!(read_all(&server, "root") == (store.model.keys, store.model.revision));
    let quotas = ringctl(&["--endpoints", &server.address(), "--user=root:root", "quota", "list"]);
    assert!(quotas.contains("/limited/"), "{quotas}");
    assert_eq!(intact.users(), ["ann", "root"]);
}

#[test]
fn corrupt_value_or_dictionary_loses_only_its_keys() {
    let store = Store::new();
    // The neighbours in its extent have checksums of their own.
    store.corrupt(|pages, _| {
        let offset = find(pages, &secret_value(2)[..32]);
        pages[offset..offset + 100].fill(0);
    });
    let salvaged = store.salvage(&[]).expect(INCOMPLETE, "is corrupt");
    assert_eq!(salvaged.names("lost"), [secret(2).into_bytes()]);
    for key in ["taken/2", "refused/2"] {
        assert!(salvaged.names("uncertain").contains(&key.into()), "{salvaged:?}");
    }
    assert_eq!(store.check(&salvaged), 2);
    let (data, again) = (store.server.data_directory(), salvaged.backup.with_file_name("again"));
    let escaped = "lost\t/registry/secrets/2\\n\\x1b\tits value";
    ProcessOutput::of(command(&["salvage", text(&data), text(&again)])).expect(INCOMPLETE, &[escaped]);
    let restored = salvaged.backup.with_file_name("by-etcdutl");
    etcdutl(&[
        "snapshot",
        "restore",
        text(&salvaged.backup),
        "--data-dir",
        text(&restored),
    ]);

    // The WAL has the pods of the later rounds.
    store.corrupt(|pages, _| zero_nodes(pages, DICTIONARIES, 0));
    let salvaged = store.salvage(&[]).expect(INCOMPLETE, "");
    let lost = salvaged.names("lost");
    let old = Vec::from_iter(
        (0..48)
            .filter(|n| n % 8 != 0 && n % 15 != 0)
            .map(|n| pod(n).into_bytes()),
    );
    assert!(
        lost.len() > 30 && lost.iter().all(|key| old.contains(key)),
        "{salvaged:?}"
    );
    assert_eq!(store.check(&salvaged), lost.len());
    assert!(salvaged.names("history").contains(&pod(8).into_bytes()));
    let (keys, revision) = read_all(&salvaged.start(), "root");
    assert_eq!(keys[pod(8).as_bytes()].0, object(8, 1, 3000));
    assert!(keys == salvaged.keys() && revision > store.model.revision + 1_000_000);
}

#[test]
fn lost_leaves_are_reported_as_revisions() {
    let store = Store::new();
    store.corrupt(|pages, _| {
        let offset = find(pages, b"small/20/3") / PAGE * PAGE;
        pages[offset..offset + 512].fill(0);
    });
    let salvaged = store.salvage(&[]).expect(INCOMPLETE, "");
    let spans = Vec::from_iter(salvaged.losses("revisions"));
    let length = spans[0]["last"]
        .as_i64()
        .zip(spans[0]["first"].as_i64())
        .map(|(last, first)| last - first);
    assert!(spans.len() == 1 && length < Some(10), "{salvaged:?}");
    assert!((1..80).contains(&store.check(&salvaged)));
    assert!(read_all(&salvaged.start(), "root").0 == salvaged.keys());

    // The leaves are found, but nothing proves that they are the current ones.
    store.corrupt(|pages, _| {
        zero_nodes(pages, RECORDS, 1);
        for meta in [0, PAGE] {
            let offset = number(pages, meta + FREE_LIST) * PAGE;
            pages[offset.max(2 * PAGE)..][..8].fill(0xff);
        }
    });
    let salvaged = store.salvage(&[]).expect(INCOMPLETE, "");
    assert_eq!(salvaged.losses("revisions").count(), 1);
    assert!(store.check(&salvaged) < 80);

    store.corrupt(|pages, _| pages[..2 * PAGE].fill(0));
    store.salvage(&[]).expect(1, "--trust-users");
    let salvaged = store
        .salvage(&["--trust-users"])
        .expect(INCOMPLETE, "the newest pages found");
    assert!(read_all(&salvaged.start(), "root").0 == store.model.keys);
    assert_eq!(salvaged.users(), ["ann", "root"]);
}

#[test]
fn lost_small_trees_open_no_access_and_leave_no_key_without_its_lease() {
    let store = Store::new();
    store.corrupt(|pages, _| zero_nodes(pages, USERS, 0));
    store.salvage(&["--trust-users"]).expect(1, "--root-password-file");
    let salvaged = store.salvage(&["--root-password-file"]).expect(INCOMPLETE, "");
    assert_eq!(salvaged.users(), ["root"]);
    store.check(&salvaged);
    read_all(&salvaged.start(), NEW_PASSWORD);

    for (tree, name) in [(METADATA, "metadata"), (ROLES, "roles"), (LEASES, "leases")] {
        store.corrupt(|pages, _| zero_nodes(pages, tree, 0));
        let salvaged = store.salvage(&[]).expect(INCOMPLETE, "authentication is on");
        assert_eq!(salvaged.names("table"), [name.as_bytes()]);
        assert_eq!(salvaged.users(), ["ann", "root"]);
        assert!(read_all(&salvaged.start(), "root").0 == store.model.keys);
        assert_eq!(salvaged.bucket("lease").len(), 1);
        let regranted = Vec::from_iter((tree == LEASES).then(|| format!("{LEASE:x}").into_bytes()));
        assert_eq!(salvaged.names("lease"), regranted);
    }
}

#[test]
fn lost_wal_entries_are_reported_and_bring_back_no_user_unasked() {
    let store = Store::new();
    store.corrupt(|_, wal| {
        // Three bytes alone can also occur in a random value.
        let offset = find(wal, b"\x0a\x03bob") + 2;
        wal[offset..offset + 3].fill(0);
    });
    store.salvage(&[]).expect(1, "--trust-users");
    let salvaged = store
        .salvage(&["--root-password-file"])
        .expect(INCOMPLETE, "is corrupt at offset");
    let spans = Vec::from_iter(salvaged.losses("entries"));
    assert!(
        spans.len() == 1 && spans[0]["first"] == spans[0]["last"],
        "{salvaged:?}"
    );
    assert_eq!(salvaged.users(), ["root"]);
    assert!(read_all(&salvaged.start(), NEW_PASSWORD).0 == store.model.keys);
    let trusted = store.salvage(&["--trust-users"]).expect(INCOMPLETE, "");
    assert_eq!(trusted.users(), ["ann", "bob", "root"]);

    store.corrupt(|_, _| {});
    let (aside, wal) = (
        store.server.page_file().with_extension("ringd.corrupt"),
        segment(&store.server),
    );
    fs::copy(store.server.page_file(), &aside).expect("the page file is set aside");
    store.server.remove_page_file();
    store.salvage(&[]).expect(0, "");
    salvage(&aside, &["--wal-dir", text(wal.parent().expect("a directory"))]).expect(0, "");
    let expect_lost_end = |salvaged: super::store::Salvaged| {
        assert!(
            salvaged.losses("entries").any(|loss| loss["last"].is_null()),
            "{salvaged:?}"
        );
        assert!(store.check(&salvaged) > 0);
    };
    expect_lost_end(salvage(&aside, &["--trust-users"]));
    for length in [find(&store.wal, b"taken/2") as u64 / 8 * 8, 0] {
        let file = fs::File::options().write(true).open(&wal).expect("the segment");
        file.set_len(length).expect("it is truncated");
        expect_lost_end(store.salvage(&["--trust-users"]));
    }
    fs::remove_file(&wal).expect("the segment is removed");
    expect_lost_end(store.salvage(&["--trust-users"]));
}
