//! `ringctl salvage`: a single member that cannot start loses only what is corrupt, and the losses are reported.

mod parts;
mod random;
mod store;

use crate::compression::object;
use crate::ringctl::{command, ringctl, text};
use ringd_proto::etcdserverpb as pb;
use std::fs;
use std::path::Path;
use std::process::Command;
use store::{INCOMPLETE, PAGE, Store, find, nodes, read_all, salvage};
use support::corruption::compare_value;
use support::exited::ProcessOutput;
use support::grpc::Channel;
use support::server::{Program, Server};
use support::updates::{self, UpdatedObjects};
use support::{block_on, etcd, incompressible};

const REMEDY: &str = "`ringctl salvage DATA-DIR NEW-BACKUP`";

fn call<R: prost::Message + Default>(server: &Server, method: &str, request: &impl prost::Message) -> Option<R> {
    block_on(async {
        let channel = Channel::connect(&server.address()).await.ok()?;
        channel.call(method, request).await.ok()
    })
}

fn get(server: &Server, key: &str) -> Option<Vec<u8>> {
    let response: pb::RangeResponse = call(server, etcd::RANGE, &etcd::get(key)).expect("a read");
    response.kvs.first().map(|kv| kv.value.to_vec())
}

fn change_pages(server: &Server, change: impl FnOnce(&mut [u8])) {
    let mut pages = fs::read(server.page_file()).expect("the page file");
    change(&mut pages);
    fs::write(server.page_file(), pages).expect("the page file is changed");
}

#[test]
fn flipped_bit_in_a_dictionary_names_the_remedy_and_loses_nothing() {
    let store = Store::new();
    let sample = &object(0, 0, 3000)[24..48];
    store.corrupt(|pages, _| {
        let offsets = (0..pages.len() - sample.len()).filter(|at| pages[*at..].starts_with(sample));
        Vec::from_iter(offsets)
            .into_iter()
            .for_each(|offset| pages[offset] ^= 4);
    });
    let data = store.server.data_directory();
    let target = data.with_file_name("target");
    let pages = store.server.page_file();
    let restore = command(&["snapshot", "restore", text(&pages), "--data-dir", text(&target)]);
    for refused in [
        store.server.command(Program::Ringd),
        command(&["dump-db", text(&data)]),
        restore,
    ] {
        ProcessOutput::of(refused).expect(1, &["is corrupt", REMEDY]);
    }
    let salvaged = store.salvage(&[]).expect(0, "corrected one bit");
    assert!(read_all(&salvaged.start(), "root") == (store.model.keys, store.model.revision));
}

#[test]
fn delta_entries_are_expanded_unless_their_base_is_lost() {
    let mut server = Server::start(Program::Ringd, &["--value-deltas=always"]);
    let mut objects = UpdatedObjects::default();
    objects.update(&server, 2);
    server.restart_cleanly();
    // Only a base that is in memory makes a delta.
    objects.assert_stored(&server);
    objects.update(&server, 2);
    server.kill();
    let data = server.data_directory();
    objects.assert_stored(&salvage(&data, &[]).expect(0, "").start());

    server = salvage(&data, &[]).expect(0, "").restore();
    server.set_arguments(&["--value-deltas=always"]);
    server.restart();
    objects.assert_stored(&server);
    objects.update(&server, 1);
    server.kill();
    let sample = &updates::object(4, 0, updates::OBJECT_BYTES)[100..132];
    change_pages(&server, |pages| {
        let offsets = (0..pages.len() - sample.len()).filter(|at| pages[*at..].starts_with(sample));
        (Vec::from_iter(offsets).into_iter()).for_each(|offset| pages[offset..][..sample.len()].fill(0));
    });
    let salvaged = salvage(&server.data_directory(), &[]).expect(INCOMPLETE, "").start();
    assert_eq!(get(&salvaged, "/pods/4"), None);
    assert!(get(&salvaged, "/pods/0") == Some(updates::object(0, 5, updates::OBJECT_BYTES)));
}

/// A member that exits at every startup, because its WAL has a transaction that compares the value of key 0.
fn member_stuck_on_a_compare(has_copy_in_wal: bool, corrupt: fn(&mut [u8])) -> Server {
    let mut server = Server::start(Program::Ringd, &[]);
    for key in 0..3usize {
        let put = etcd::put(key.to_string(), incompressible(key, 100_000));
        call::<pb::PutResponse>(&server, etcd::PUT, &put).expect("a put");
    }
    assert!(server.stop().success());
    if !has_copy_in_wal {
        server = salvage(&server.data_directory(), &[]).expect(0, "").restore();
    }
    server.restart();
    call::<pb::PutResponse>(&server, etcd::PUT, &etcd::put("only\tin the WAL", "kept")).expect("a put");
    call::<pb::TxnResponse>(&server, etcd::TXN, &compare_value(0)).expect("a transaction");
    server.kill();
    change_pages(&server, |pages| {
        let offset = find(pages, &incompressible(0usize, 100_000)[..32]);
        corrupt(&mut pages[offset..]);
    });
    for _ in 0..2 {
        ProcessOutput::of(server.command(Program::Ringd)).expect(1, &["is corrupt", REMEDY]);
    }
    server
}

#[test]
fn transaction_that_compares_a_corrupt_value_is_decided_or_reported() {
    let stuck = member_stuck_on_a_compare(true, |value| value[..512].fill(0));
    let server = salvage(&stuck.data_directory(), &[])
        .expect(0, "had 1 of its corrupt values")
        .start();
    assert_eq!(get(&server, "0"), Some(incompressible(0usize, 100_000)));
    assert_eq!(get(&server, "compared"), Some(b"equal".to_vec()));

    let stuck = member_stuck_on_a_compare(false, |value| value[0] ^= 1);
    let salvaged = salvage(&stuck.data_directory(), &[]).expect(INCOMPLETE, "corrected one bit");
    assert_eq!(salvaged.names("uncertain"), [&b"0"[..], b"compared"]);
    assert_eq!(get(&salvaged.start(), "0"), Some(incompressible(0usize, 100_000)));

    let stuck = member_stuck_on_a_compare(false, |value| value[..512].fill(0));
    let data = stuck.data_directory();
    ProcessOutput::of(command(&["dump-db", text(&stuck.page_file())])).expect(1, &[REMEDY]);
    let backup = data.with_file_name("backup");
    let lines = [
        "lost\t0\tits value of revision 2 is corrupt\n",
        "uncertain\tcompared\tWAL entry ",
    ];
    ProcessOutput::of(command(&["salvage", text(&data), text(&backup)])).expect(INCOMPLETE, &lines);
    ProcessOutput::of(command(&["salvage", text(&data), text(&backup)])).expect(1, &["exists"]);
    let server = salvage(&data, &[]).start();
    assert_eq!((get(&server, "0"), get(&server, "compared")), (None, None));
    assert_eq!(get(&server, "1"), Some(incompressible(1usize, 100_000)));
    assert_eq!(get(&server, "only\tin the WAL"), Some(b"kept".to_vec()));
    let earlier = etcd::get_at("1", 5);
    assert_eq!(call::<pb::RangeResponse>(&server, etcd::RANGE, &earlier), None);
    let put: pb::PutResponse = call(&server, etcd::PUT, &etcd::put("0", "again")).expect("a put");
    assert!(put.header.expect("a header").revision > 1_000_000_000);
}

#[test]
fn running_member_foreign_wal_and_other_files_are_refused() {
    let mut server = Server::start(Program::Ringd, &["--unsafe-no-fsync"]);
    let data = server.data_directory();
    salvage(&data, &["--timeout=1ms"]).expect(1, "locked by another process");
    server.kill();
    let mut other = Server::start(Program::Ringd, &["--unsafe-no-fsync"]);
    other.kill();
    let wal = other.data_directory().join("member/wal");
    salvage(&data, &["--wal-dir", text(&wal)]).expect(1, "belongs to another");
    let backup = salvage(&data, &[]).expect(0, "authentication is off");
    salvage(&backup.backup, &[]).expect(1, "nothing can be salvaged");
    salvage(&data.join("absent"), &[]).expect(1, "absent: No such file");
    // The abbreviation `s` still means `snapshot`.
    ringctl(&["s", "status", text(&backup.backup)]);
    assert!(ringctl(&["s", "save", "--help"]).contains("snapshot save"));
}

#[test]
fn directories_of_formats_1_and_2_are_salvaged() {
    for (fixture, format) in [("2b163cb", 1), ("22a36dc", 2)] {
        let server = Server::prepare(Program::Ringd, &[]);
        let data = server.data_directory();
        fs::create_dir_all(&data).expect("a data directory");
        let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/{fixture}.tar.gz"));
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "-C", text(&data), "-xzf", text(&archive)]);
        ProcessOutput::of(tar).expect(0, &[]);
        assert_eq!(crate::compression::page_format(&server), format);
        let hash = ringctl(&["hashkv", text(&data.join("member/snap/db"))]);
        let expect_complete = |message| {
            let salvaged = salvage(&data, &[]).expect(0, message);
            assert_eq!(ringctl(&["hashkv", text(&salvaged.backup)]), hash, "{fixture}");
        };
        change_pages(&server, |pages| {
            nodes(pages, 0, 0).into_iter().for_each(|leaf| pages[leaf + 100] ^= 1);
            nodes(pages, 0, 1)
                .into_iter()
                .for_each(|node| pages[node..][..PAGE].fill(0));
        });
        expect_complete("from the checkpoint");
        server.remove_page_file();
        expect_complete("from an empty store");
    }
}
