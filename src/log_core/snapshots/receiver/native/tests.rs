//! Tests of receiving a native snapshot on a disk that crashes and fills up.

use super::*;
use ringd_disk::faulty::{DiskFaultRule, FaultyDisk};
use ringd_disk::memory::MemoryDisk;
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_storage::pages::{CheckpointInput, KeyVersionToStore, PageStreamExporter, PageStreamStep, RecordId};
use ringd_storage::pages::{Options, StateMachineMetadata};
use rustix::io::Errno;

const DIRECTORY: &str = "/";
const MEMBERSHIP: &str = r#"{"voters":[1,2],"learners":[3],"owner":{"member":1,"cluster":9}}"#;
const RECORDS: i64 = 300;

fn requirements() -> SnapshotRequirements {
    SnapshotRequirements {
        member_id: 3,
        index_min: 40,
        compression: CompressionOptions::enabled(true),
    }
}

/// A store of a few MiB, all in memory.
fn source(membership: &'static str) -> PageStore {
    let options = Options {
        resident_bytes: 64 << 20,
        ..Options::new(0..8, SKIP_SECRETS)
    };
    let mut disk = MemoryDisk::new();
    let mut store = PageStore::create(&mut disk, Path::new("/source"), options).unwrap();
    let fields = StateMachineMetadata {
        revision: RECORDS,
        applied_index: 40,
        term: 2,
        membership: membership.into(),
        ..StateMachineMetadata::default()
    };
    let mut random = ringd_disk::medium::SeededRng::new(1);
    let record = move |main| KeyVersionToStore {
        id: RecordId::new(main, 0),
        key: format!("key{main}").into(),
        value: (0..1000).flat_map(|_| random.bits().to_le_bytes()).collect(),
        ..KeyVersionToStore::default()
    };
    let mut cut = CheckpointInput::new(fields, 0);
    cut.records = Box::new((1..=RECORDS).map(record));
    store.run(&mut disk, cut).unwrap().unwrap();
    store
}

fn stream(source: &PageStore, from: PageStreamPosition) -> (PageStreamHead, Vec<u8>) {
    let mut exporter = PageStreamExporter::new(source.root().clone(), source.format(), from);
    let mut head = PageStreamHead {
        index: 40,
        bytes: source.root().bytes_in_use(),
        format: source.format(),
        dictionary_bytes: 0,
        from,
    };
    let mut bytes = Vec::new();
    loop {
        match exporter.step().unwrap() {
            PageStreamStep::Starts(from) => head.from = from,
            PageStreamStep::Part(part) => bytes.extend(part),
            PageStreamStep::End => return (head, bytes),
            PageStreamStep::Skipping => {}
            PageStreamStep::Read(_) => panic!("the source is in memory"),
        }
    }
}

/// Receives the rest of the source's stream, after `alter` has changed it. Returns where it resumed.
fn receive<D: Disk>(
    disk: &mut D,
    source: &PageStore,
    alter: impl FnOnce(&mut PageStreamHead, &mut Vec<u8>),
) -> Result<u64, NativeReceiveError> {
    let mut receiver = NativeReceiver::open(disk, Path::new(DIRECTORY))?;
    let (mut head, mut bytes) = stream(source, receiver.position());
    alter(&mut head, &mut bytes);
    receiver.begin(disk, head)?;
    (bytes.chunks(100_001)).try_for_each(|part| receiver.append(disk, part))?;
    receiver.flush(disk)?;
    let position = receiver.finish(disk, &requirements())?;
    assert_eq!((position.index, position.term), (40, 2));
    Ok(head.from.bytes())
}

fn open_checked<D: Disk>(disk: &mut D) -> PageStore {
    let path = Path::new(DIRECTORY).join(RECEIVED_FILE);
    let store = PageStore::open(disk, &path, Options::new(0..8, SKIP_SECRETS)).unwrap();
    assert_eq!(store.check(disk).unwrap().records, RECORDS as u64);
    store
}

#[test]
fn rule_37_received_file_is_durable_fits_the_sources_size_and_has_no_owner() {
    let source = source(MEMBERSHIP);
    let mut disk = FaultyDisk::new(1);
    disk.set_capacity(Some(source.root().bytes_in_use()));
    assert_eq!(receive(&mut disk, &source, |_, _| {}).unwrap(), 0);
    disk.power_cut(1);
    assert_eq!(disk.list(Path::new(DIRECTORY)).unwrap(), [RECEIVED_FILE]);
    let store = open_checked(&mut disk);
    assert_eq!(store.root().fields().membership, r#"{"voters":[1,2],"learners":[3]}"#);
}

#[test]
fn transfer_completes_after_a_crash_at_any_operation_and_resumes_after_a_kill() {
    let source = source(MEMBERSHIP);
    let mut resumed = 0;
    for (operations, is_power_cut) in (1..22).flat_map(|operations| [(operations, false), (operations, true)]) {
        let mut disk = FaultyDisk::new(operations);
        drop(receive(&mut disk.helper(operations), &source, |_, _| {}));
        match is_power_cut {
            true => disk.power_cut(operations),
            false => disk.kill(operations),
        }
        // As startup does.
        discard(&mut disk, Path::new(DIRECTORY));
        resumed += u32::from(receive(&mut disk, &source, |_, _| {}).unwrap() > 0 && !is_power_cut);
        disk.power_cut(operations);
        open_checked(&mut disk);
    }
    assert!(resumed >= 3, "{resumed}");
}

#[test]
fn file_whose_sync_has_failed_is_not_resumed() {
    let source = source(MEMBERSHIP);
    let mut disk = FaultyDisk::new(1);
    disk.add_fault(DiskFaultRule {
        operation: "sync",
        path: String::new(),
        skip: 0,
        times: 1,
        errno: Errno::IO,
    });
    let failed = receive(&mut disk, &source, |_, _| {});
    assert!(matches!(failed, Err(NativeReceiveError::Disk(_))), "{failed:?}");
    assert_eq!(receive(&mut disk, &source, |_, _| {}).unwrap(), 0);
    disk.power_cut(1);
    open_checked(&mut disk);
}

#[test]
fn snapshot_that_does_not_fit_the_disk_fails_before_its_first_byte() {
    let source = source(MEMBERSHIP);
    let mut disk = FaultyDisk::new(1);
    disk.set_capacity(Some(source.root().bytes_in_use() / 2));
    let mut receiver = NativeReceiver::open(&mut disk, Path::new(DIRECTORY)).unwrap();
    let failed = receiver.begin(&mut disk, stream(&source, receiver.position()).0);
    assert!(matches!(failed, Err(NativeReceiveError::Disk(error)) if error.is_no_space()));
}

#[test]
fn rule_38_snapshot_that_is_not_as_announced_or_required_is_refused() {
    let source = source(MEMBERSHIP);
    type Alteration = fn(&mut PageStreamHead, &mut Vec<u8>);
    let cases: [(Alteration, &str); 7] = [
        (|head, _| head.index = 39, "entry 40 is needed"),
        (|head, _| head.index = 41, "not the announced one"),
        (|head, _| head.format = 1, "not the announced one"),
        (|head, _| head.bytes /= 2, "longer than announced"),
        (|head, _| head.from.pages = 1, "not requested"),
        (|_, bytes| bytes.truncate(bytes.len() - 1), "truncated"),
        (|_, bytes| bytes[1_000_000] ^= 1, "checksum mismatch"),
    ];
    for (alter, reason) in cases {
        let mut disk = FaultyDisk::new(1);
        let refusal = receive(&mut disk, &source, alter).unwrap_err().to_string();
        assert!(refusal.contains(reason), "{refusal}");
        assert!(
            !disk
                .list(Path::new(DIRECTORY))
                .unwrap()
                .contains(&RECEIVED_FILE.to_string())
        );
    }
}

#[test]
fn membership_that_raft_could_not_restore_is_refused() {
    for membership in [
        "",
        r#"{"voters":[]}"#,
        r#"{"voters":[0,3]}"#,
        r#"{"voters":[3],"learners":[3]}"#,
    ] {
        assert!(replicated_membership(membership.as_bytes(), 3).is_err(), "{membership}");
    }
    let refusal = receive(&mut FaultyDisk::new(1), &source(r#"{"voters":[1]}"#), |_, _| {}).unwrap_err();
    assert!(refusal.to_string().contains("lacks this member"), "{refusal}");
}

#[test]
fn snapshot_must_suit_the_receivers_compression_and_budget() {
    let check = |is_enabled, format, dictionary_bytes| {
        let compression = CompressionOptions {
            is_enabled,
            dictionary_bytes: 1000,
        };
        let head = PageStreamHead {
            index: 40,
            bytes: 0,
            format,
            dictionary_bytes,
            from: PageStreamPosition::default(),
        };
        SnapshotRequirements {
            compression,
            ..requirements()
        }
        .check(&head)
    };
    assert!(check(false, 1, 0).is_ok() && check(true, 1, 0).is_ok() && check(true, 2, 1250).is_ok());
    assert!(matches!(check(false, 2, 0), Err(NativeReceiveError::Compressed)));
    assert!(matches!(
        check(true, 2, 1251),
        Err(NativeReceiveError::Dictionaries { .. })
    ));
}
