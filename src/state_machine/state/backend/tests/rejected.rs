//! Database files that the import rejects, and their error messages.

use super::*;
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use proptest::collection::vec;
use proptest::prelude::*;
use ringd_proto::authpb;

fn key(main: i64, tombstone: bool) -> Vec<u8> {
    let (bytes, length) = Revision::new(main, 0).to_bytes(tombstone);
    bytes[..length].to_vec()
}

/// Imports a database that holds only this key-value pair.
fn import_with(bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(EtcdDbImportSummary, StateMachineMetadata), String> {
    let mut contents: Contents = names::BUCKETS.map(|name| (name.to_vec(), BTreeMap::new())).into();
    contents
        .entry(bucket.to_vec())
        .or_default()
        .insert(key.into(), value.into());
    let mut disk = MemoryDisk::new();
    put_file(&mut disk, DATABASE, &database(&contents));
    let imported = imported(&mut disk).map_err(|error| error.to_string());
    match imported {
        Ok(imported) => {
            let store = PageStore::open(&mut disk, Path::new(IMPORTED), options()).unwrap();
            Ok((imported, store.root().fields().clone()))
        }
        Err(error) => {
            let names = disk.call(Operation::List { path: "/".into() }).unwrap();
            assert!(
                !format!("{names:?}").contains("imported"),
                "the partial page file must be removed: {names:?}"
            );
            Err(error)
        }
    }
}

fn import_error(bucket: &[u8], key: &[u8], value: &[u8]) -> String {
    import_with(bucket, key, value).unwrap_err()
}

/// Asserts that importing the key-value pair fails for this reason.
fn expect(bucket: &str, key: &[u8], value: &[u8], reason: &str) {
    let message = import_error(bucket.as_bytes(), key, value);
    let prefix = format!("/snapshot.db: bucket {bucket} has ");
    let end = format!(" under key {}", key.escape_ascii());
    assert!(message.starts_with(&prefix) && message.ends_with(&end), "{message}");
    assert!(message.contains(reason), "{message}, not {reason}");
}

#[test]
fn invalid_records_are_rejected() {
    let expect = |key: &[u8], value: &[u8], reason| expect("key", key, value, reason);
    expect(b"x", b"", "a record whose key is not a revision");
    expect(&key(2, false), b"\x0a", "an invalid mvccpb.KeyValue");
    let contradiction = "a record with inconsistent fields";
    expect(&key(2, false), b"\x0a\x01k\x10\x02\x18\x03\x20\x01", contradiction);
    expect(&key(2, false), b"\x0a\x01k\x10\x03\x18\x02\x20\x01", contradiction);
    expect(&key(2, false), b"\x0a\x01k\x10\x02\x18\x02", contradiction);
    expect(&key(2, false), b"\x10\x02\x18\x02\x20\x01", contradiction);
    expect(&key(2, true), b"\x0a\x01k\x10\x02", contradiction);
    for main in [0, -2, i64::MIN, i64::MAX] {
        expect(&key(main, true), b"\x0a\x01k", "an out-of-range revision");
    }
}

#[test]
fn invalid_rows_are_rejected() {
    expect(
        "lease",
        b"\0\0\0\0\0\0\0\x05",
        b"\x08\x06",
        "a lease with a zero or mismatched ID",
    );
    expect("alarm", b"\xff", b"", "an invalid AlarmMember");
    let no_id = "an invalid hexadecimal member ID";
    expect("members", b"A", b"{\"id\":10,\"peerURLs\":[]}", no_id);
    expect("members", b"0a", b"{\"id\":10,\"peerURLs\":[]}", no_id);
    expect(
        "members",
        b"a",
        b"{\"id\":11,\"peerURLs\":[]}",
        "a member with a mismatched ID",
    );
    expect("members_removed", b"+a", b"removed", no_id);
    expect("cluster", b"clusterVersion", b"3.x", "an invalid version");
    expect("meta", b"term", b"3", "an integer that is not 8 bytes long");
    expect("meta", b"scheduledCompactRev", b"\0", "an invalid compaction revision");
    expect("meta", b"storageVersion", b"3.8.0", "a storage version newer than 3.7");
    expect("authUsers", b"root", b"\x0a\x05root", "an invalid authpb.User");
}

#[test]
fn unsupported_memberships_are_rejected() {
    let expect = |value: &[u8], reason| expect("meta", b"confState", value, reason);
    expect(b"{", "invalid membership JSON");
    expect(b"{}", "a membership without voters");
    expect(b"{\"voters\":[1],\"voters_outgoing\":[1]}", "joint consensus");
    let many = ConfState {
        voters: (0..2_000).collect(),
        ..Default::default()
    };
    expect(&many.to_membership(), "too long for a page file");
}

#[test]
fn duplicate_revision_is_rejected() {
    let mut contents: Contents = names::BUCKETS.map(|name| (name.to_vec(), BTreeMap::new())).into();
    let records = contents.get_mut(names::KEY).unwrap();
    records.insert(key(2, false), b"\x0a\x01k\x10\x02\x18\x02\x20\x01".into());
    records.insert(key(2, true), b"\x0a\x01k".into());
    let mut disk = MemoryDisk::new();
    put_file(&mut disk, DATABASE, &database(&contents));
    let message = imported(&mut disk).unwrap_err().to_string();
    assert!(message.contains("a duplicate revision"), "{message}");
}

#[test]
fn non_etcd_files_are_rejected() {
    let mut disk = MemoryDisk::new();
    put_file(
        &mut disk,
        DATABASE,
        &database(&Contents::from([(b"key".to_vec(), BTreeMap::new())])),
    );
    let message = imported(&mut disk).unwrap_err().to_string();
    assert_eq!(message, "/snapshot.db is not an etcd database: it has no bucket meta");
    let mut disk = MemoryDisk::new();
    put_file(&mut disk, DATABASE, b"text");
    assert!(matches!(imported(&mut disk), Err(EtcdDbImportError::Read(_))));
    assert!(matches!(
        imported(&mut MemoryDisk::new()),
        Err(EtcdDbImportError::Disk(_))
    ));
}

#[test]
fn unknown_keys_are_skipped_and_reported() {
    let (imported, _) = import_with(b"meta", b"other", b"x").unwrap();
    assert_eq!(imported.skipped, ["meta other"]);
    assert_eq!(imported.fields.revision, 1);
    // Unknown buckets are not read.
    let (imported, _) = import_with(b"test", b"other", b"x").unwrap();
    assert!(imported.skipped.is_empty());
}

/// The database ends with the marker that `etcdutl snapshot restore --bump-revision` writes.
#[test]
fn bumped_revision_is_preserved() {
    let (imported, fields) = import_with(b"key", &key(1_000_000, false), b"").unwrap();
    assert_eq!(
        (imported.records, imported.fields.revision, fields.revision),
        (0, 1_000_000, 1_000_000)
    );
}

#[test]
fn rows_round_trip() {
    let user = authpb::User {
        name: Bytes::from_static(b"root"),
        roles: vec!["root".into()],
        ..Default::default()
    };
    let role = authpb::Role {
        name: Bytes::from_static(b"reader"),
        ..Default::default()
    };
    for row in [
        Row::User(user),
        Row::Role(role),
        Row::AuthEnabled(true),
        Row::AuthRevision(7),
        Row::StorageVersion("3.6.0".into()),
        Row::Lease(Lease {
            id: i64::MIN,
            ttl: 1,
            remaining_ttl: 0,
        }),
        Row::RemovedMember(0xa),
        Row::FinishedCompaction(5),
        Row::Downgrade(DowngradeInfo::default()),
    ] {
        let (bucket, key, value) = row.encode();
        assert_eq!(Row::decode(bucket, &key, &value), Ok(Some(row)));
    }
}

/// A valid database with puts, deletions and a few other bucket entries.
fn valid_database() -> Vec<u8> {
    let mut contents: Contents = names::BUCKETS.map(|name| (name.to_vec(), BTreeMap::new())).into();
    let records = contents.get_mut(names::KEY).unwrap();
    for main in 2..400 {
        let mut value = Vec::new();
        let is_put = main % 3 > 0;
        let fields = KeyValueView {
            key: b"some key",
            value: b"some value",
            create_revision: main,
            mod_revision: main,
            version: 1,
            ..Default::default()
        };
        match is_put {
            true => fields.encode(&mut value),
            false => value.extend_from_slice(b"\x0a\x08some key"),
        }
        records.insert(key(main, !is_put), value);
    }
    let lease = Lease {
        id: 5,
        ttl: 60,
        remaining_ttl: 0,
    };
    let rows = [
        Row::Lease(lease),
        Row::Term(3),
        Row::RemovedMember(5),
        Row::AuthRevision(1),
    ];
    for (bucket, key, value) in rows.map(|row| row.encode()) {
        contents.get_mut(bucket).unwrap().insert(key, value);
    }
    database(&contents)
}

#[test]
fn valid_database_is_imported() {
    assert!(fuzz::import(&valid_database()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn corrupt_database_does_not_panic(
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..6), in_front in any::<bool>(),
    ) {
        static VALID: std::sync::LazyLock<Vec<u8>> = std::sync::LazyLock::new(valid_database);
        let mut file = VALID.clone();
        for (at, byte) in changes {
            // Often corrupt the front of a bbolt page, where its element headers are.
            let at = at.index(file.len());
            file[if in_front { at / 4096 * 4096 + at % 300 } else { at }] = byte;
        }
        fuzz::import(&file);
    }

    #[test]
    fn arbitrary_rows_do_not_panic(bytes in vec(any::<u8>(), 0..60)) {
        fuzz::row(&bytes);
    }
}
