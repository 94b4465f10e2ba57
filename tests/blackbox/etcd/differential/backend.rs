//! Compares the backends after identical requests. ringd's store, exported to bbolt, equals etcd's database, and etcd
//! can serve from it. etcd's database survives import and export unchanged, and its bucket entries for users, roles,
//! alarms and leases are decoded.

use ringd_state_machine::state::SKIP_SECRETS;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use ringd_disk::disk::Disk;
use ringd_proto::etcdserverpb as pb;
use ringd_reactor::Doorbell;
use ringd_reactor::disk::{DiskOptions, ThreadPoolDisk};
use ringd_state_machine::state::backend::{
    EtcdDbExportError, EtcdDbExportProgress, EtcdDbExporter, EtcdDbImportProgress, EtcdDbImportSummary, EtcdDbImporter,
    Row, names,
};
use ringd_storage::bbolt::{File, ValueOrBucket};
use ringd_storage::pages::{self, PageCache, PageStore, ReadFailure};

use super::{expect_same, pair::ComparedServers};
use support::{
    block_on, etcd,
    server::{Program, Server, tool},
};

/// The contents of a bbolt database: keys and values by bucket.
type DatabaseContents = BTreeMap<String, BTreeMap<Vec<u8>, Vec<u8>>>;

fn options() -> pages::Options {
    pages::Options::new(0..64, SKIP_SECRETS)
}

/// Exports a page file to a bbolt database, with a small cache and in small steps.
fn export(disk: &mut ThreadPoolDisk, pages: &Path, to: &Path) {
    let store = PageStore::open(disk, pages, options()).expect("a page file");
    let mut cache = PageCache::new(1 << 20);
    let mut export = EtcdDbExporter::new(store.root().clone(), Default::default());
    let mut file = Vec::new();
    loop {
        match export.step(&mut cache, 100) {
            Ok(EtcdDbExportProgress::Chunk(mut chunk)) => file.append(&mut chunk),
            Ok(EtcdDbExportProgress::End) => break,
            Ok(_) => {}
            Err(EtcdDbExportError::Page(ReadFailure::Missing(first))) => {
                let ahead = export.read_ahead_pages(&mut cache, 8);
                for address in [first].into_iter().chain(ahead) {
                    let (buffer, length) = disk
                        .read(store.file(), address.offset(), address.length())
                        .expect("a page");
                    store
                        .root()
                        .insert(&mut cache, &address, &buffer[..length])
                        .expect("a valid page");
                }
            }
            Err(error) => panic!("{error}"),
        }
    }
    assert_eq!(Some(file.len() as u64), export.length());
    fs::write(to, file).expect("a database file");
}

/// Imports an etcd database into a page file.
fn import(disk: &mut ThreadPoolDisk, database: &Path, pages: &Path) -> EtcdDbImportSummary {
    let mut import = EtcdDbImporter::new(disk, database, pages, options()).unwrap_or_else(|error| panic!("{error}"));
    loop {
        match import.step(disk).unwrap_or_else(|error| panic!("{error}")) {
            EtcdDbImportProgress::More(_) => {}
            EtcdDbImportProgress::Done(imported) => return imported,
        }
    }
}

fn contents(path: &Path) -> DatabaseContents {
    let mut source = fs::File::open(path).expect("a database file");
    let file = File::open(&mut source, &path.display().to_string()).unwrap_or_else(|error| panic!("{error}"));
    let mut contents = DatabaseContents::new();
    let mut buckets = file.cursor(&file.root());
    while let Some(element) = buckets.next(&mut source).expect("a valid file") {
        let ValueOrBucket::Bucket(bucket) = element.content else {
            panic!("a value outside of a bucket")
        };
        let pairs = contents
            .entry(String::from_utf8_lossy(element.key).into_owned())
            .or_default();
        let mut cursor = file.cursor(&bucket);
        while let Some(element) = cursor.next(&mut source).expect("a valid file") {
            let ValueOrBucket::Value(value) = element.content else {
                panic!("a bucket inside of a bucket")
            };
            pairs.insert(element.key.to_vec(), value.to_vec());
        }
    }
    contents
}

/// Asserts that two databases are equal, listing every differing key.
fn expect_same_contents(ours: &DatabaseContents, theirs: &DatabaseContents) {
    let of = |contents: &DatabaseContents, bucket: &str| contents.get(bucket).cloned().unwrap_or_default();
    let buckets = ours
        .keys()
        .chain(theirs.keys())
        .collect::<std::collections::BTreeSet<_>>();
    let mut differences = Vec::new();
    for bucket in buckets {
        let (ours, theirs) = (of(ours, bucket), of(theirs, bucket));
        for key in ours
            .keys()
            .chain(theirs.keys())
            .collect::<std::collections::BTreeSet<_>>()
        {
            if ours.get(key) != theirs.get(key) {
                let text = |value: Option<&Vec<u8>>| value.map(|value| value.escape_ascii().to_string());
                differences.push(format!(
                    "{bucket} {}: {:?}, etcd's {:?}",
                    key.escape_ascii(),
                    text(ours.get(key)),
                    text(theirs.get(key))
                ));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// Runs etcdutl and returns what it printed.
fn etcdutl(arguments: &[&str]) -> String {
    let output = Command::new(tool("reference/etcdutl"))
        .args(arguments)
        .output()
        .expect("etcdutl");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "etcdutl {arguments:?}: {stderr}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn database(server: &Server) -> PathBuf {
    server.data_directory().join("member/snap/db")
}

#[test]
fn exported_and_imported_stores_match_etcd() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let at = |name: &str| directory.path().join(name);
    let doorbell = Doorbell::new("test").expect("a doorbell");
    let mut disk = ThreadPoolDisk::new(DiskOptions::default(), &doorbell).expect("a disk");
    let (mut pair, revisions, expected) = block_on(async {
        let mut pair = ComparedServers::start(Program::Ringd).await;
        expect_same(pair.run_random(11, 2_000).await);
        let newest = expect_revision(&pair).await;
        let revisions = [newest, newest - 1, newest - 20, newest / 2, 2];
        let [subject, _] = pair.servers();
        let expected = etcd::all_at(subject, &revisions).await;
        (pair, revisions, expected)
    });
    let [ours, theirs] = pair.stop();
    // This export still contains compacted records that the next checkpoint would delete.
    let exported = at("exported.db");
    export(&mut disk, &ours.page_file(), &exported);

    // etcdutl can read the export.
    let status = etcdutl(&["snapshot", "status", "-w", "json", exported.to_str().expect("text")]);
    let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
    assert_eq!(status["revision"], revisions[0], "{status}");

    // etcd can serve from the export.
    let mut restored = Server::reference(&[]);
    restored.kill();
    fs::remove_dir_all(restored.data_directory()).expect("the directory of a server that was killed");
    etcdutl(&[
        "snapshot",
        "restore",
        exported.to_str().expect("text"),
        "--skip-hash-check",
        "--data-dir",
        restored.data_directory().to_str().expect("text"),
        "--initial-cluster=default=http://127.0.0.1:2380",
        "--initial-advertise-peer-urls=http://127.0.0.1:2380",
    ]);
    restored.restart();
    let actual = block_on(etcd::all_at(&restored, &revisions));
    assert_eq!(actual.len(), expected.len());
    actual
        .iter()
        .zip(&expected)
        .for_each(|(response, expected)| assert_eq!(response, expected));

    // The export equals etcd's own database.
    ours.restart();
    ours.stop();
    export(&mut disk, &ours.page_file(), &at("later.db"));
    let mut both = [contents(&at("later.db")), contents(&database(theirs))];
    for contents in &mut both {
        // Ignore the consistent index and the term: the extra restart of the server under test raised both.
        let meta = contents.get_mut("meta").expect("a bucket");
        meta.retain(|key, _| key != names::CONSISTENT_INDEX && key != names::TERM);
    }
    expect_same_contents(&both[0], &both[1]);

    // etcd's database survives import and export unchanged.
    let imported = import(&mut disk, &database(theirs), &at("imported.ringd"));
    assert_eq!((imported.fields.revision, imported.skipped), (revisions[0], vec![]));
    export(&mut disk, &at("imported.ringd"), &at("again.db"));
    expect_same_contents(&contents(&at("again.db")), &contents(&database(theirs)));
}

async fn expect_revision(pair: &ComparedServers) -> i64 {
    let [subject, _] = pair.servers();
    let channel = subject.channel().await;
    let range = channel.range(&etcd::get("x")).await;
    range.header.expect("a header").revision
}

/// Runs etcdctl against a server.
fn etcdctl(server: &Server, arguments: &[&str]) {
    let mut command = Command::new(tool("reference/etcdctl"));
    let output = command
        .arg("--endpoints")
        .arg(server.address())
        .args(arguments)
        .output();
    let output = output.expect("etcdctl");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "etcdctl {arguments:?}: {stderr}");
}

/// Writes a long history with many keys, deletions, a compaction and a lease. Returns the last revision.
fn fill(server: &Server) -> i64 {
    server.with_channel(async |channel| {
        channel.grant_lease(77, 10_000).await;
        for number in 0..3_000usize {
            let key = format!("key/{}", number * 7 % 900);
            if number % 11 == 0 {
                channel.delete(&etcd::delete(&key)).await;
                continue;
            }
            let put = pb::PutRequest {
                lease: if number % 5 == 0 { 77 } else { 0 },
                ..etcd::put(&key, vec![number as u8; number % 1_000 * (1 + number % 300 / 299 * 90)])
            };
            channel.put_with(&put).await;
        }
        let compact = etcd::compaction(1_500, true);
        let compacted: pb::CompactionResponse = channel.call(etcd::COMPACT, &compact).await.expect("a compaction");
        compacted.header.expect("a header").revision
    })
}

fn raise_alarm(server: &Server) {
    server.with_channel(async |channel| {
        channel.alarm(&etcd::raise_alarm(9, pb::AlarmType::Nospace)).await;
    });
}

/// Counts the bucket entries of each kind. Every bucket entry must decode, and re-encode to the same bytes.
fn kinds(contents: &DatabaseContents) -> Vec<String> {
    let mut kinds = BTreeMap::<String, usize>::new();
    for (bucket, pairs) in contents.iter().filter(|(bucket, _)| *bucket != "key") {
        for (key, value) in pairs {
            let row = Row::decode(bucket.as_bytes(), key, value).unwrap_or_else(|reason| panic!("{reason}"));
            let row = row.unwrap_or_else(|| panic!("unknown row {} in bucket {bucket}", key.escape_ascii()));
            assert_eq!(row.encode(), (bucket.as_bytes(), key.clone(), value.clone()), "{row:?}");
            let kind = format!("{row:?}");
            *kinds
                .entry(kind.split('(').next().unwrap_or_default().into())
                .or_default() += 1;
        }
    }
    kinds.iter().map(|(kind, count)| format!("{kind} {count}")).collect()
}

#[test]
fn etcd_databases_decode_and_round_trip() {
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let doorbell = Doorbell::new("test").expect("a doorbell");
    let mut disk = ThreadPoolDisk::new(DiskOptions::default(), &doorbell).expect("a disk");
    for program in [Program::Etcd351, Program::Reference] {
        let at = |name: &str| directory.path().join(format!("{program:?}.{name}"));
        let mut server = Server::start(program, &["--unsafe-no-fsync"]);
        let revision = fill(&server);
        server.stop();
        let stored = contents(&database(&server));
        let imported = import(&mut disk, &database(&server), &at("ringd"));
        assert_eq!(imported.records as usize, stored["key"].len());
        assert_eq!(
            (imported.fields.revision, imported.fields.compact_revision),
            (revision, 1_500)
        );
        export(&mut disk, &at("ringd"), &at("db"));
        expect_same_contents(&contents(&at("db")), &stored);

        server.restart();
        raise_alarm(&server);
        for command in [
            "user add root:secret",
            "user add someone --no-password",
            "role add readers",
            "role grant-permission readers read a b",
            "user grant-role someone readers",
            "user grant-role root root",
            "auth enable",
        ] {
            etcdctl(&server, &command.split(' ').collect::<Vec<_>>());
        }
        server.stop();
        let one_each = "Alarm AuthEnabled AuthRevision ClusterVersion ConfState ConsistentIndex FinishedCompaction \
                        Lease Member Role ScheduledCompaction StorageVersion Term";
        let known = one_each
            .split(' ')
            .filter(|kind| program == Program::Reference || *kind != "StorageVersion");
        let expected: Vec<_> = known.map(|kind| format!("{kind} 1")).chain(["User 2".into()]).collect();
        assert_eq!(kinds(&contents(&database(&server))), expected);
        // Users, roles and alarms survive import and export unchanged.
        import(&mut disk, &database(&server), &at("users"));
        export(&mut disk, &at("users"), &at("users.db"));
        expect_same_contents(&contents(&at("users.db")), &contents(&database(&server)));
    }
}
