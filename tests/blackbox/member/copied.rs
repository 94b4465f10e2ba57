//! A data directory that is copied file by file while its member serves, as `kubeadm upgrade` does. Such a copy may be
//! torn: it either opens with all that was acknowledged before, or its start says what is wrong with it.

use crate::support::etcd;
use crate::support::grpc::Channel;
use crate::support::server::{Program, Server};
use crate::support::{block_on, ending::Ended};
use ringd::proto::etcdserverpb as pb;
use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

const KEYS: u64 = 2000;
const WRITERS: u64 = 16;
/// Writers end even if the test has failed before it ended them.
const LONGEST: Duration = Duration::from_secs(60);
/// Small enough that checkpoints follow each other.
const FLAGS: [&str; 4] = [
    "--cores=1",
    "--memory-budget=64MiB",
    "--auto-compaction-mode=revision",
    "--auto-compaction-retention=1000",
];

/// Puts ever higher numbers, each into the key of its remainder, and notes what was acknowledged.
async fn put_numbers(address: &str, writer: u64, acknowledged: &[AtomicU64], ends: &AtomicBool) {
    let channel = Channel::connect(address).await.expect("a connection");
    let began = Instant::now();
    for number in (writer..).step_by(WRITERS as usize) {
        if ends.load(SeqCst) || began.elapsed() > LONGEST {
            return;
        }
        let key = number % KEYS;
        // Values in the leaves: a start reads all of these.
        let put = etcd::put(format!("key/{key}"), format!("{number:0400}"));
        let _: pb::PutResponse = channel.call(etcd::PUT, &put).await.expect("a put");
        acknowledged[key as usize].store(number, SeqCst);
    }
}

/// Copies file after file, with a pause behind each piece.
fn copy(from: &Path, to: &Path, pause: Duration) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let path = entry.expect("an entry").path();
        let target = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy(&path, &target, pause);
            continue;
        }
        // A segment that was made ahead gets its name in the meantime.
        let Ok(mut source) = fs::File::open(&path) else {
            continue;
        };
        let mut target = fs::File::create(target).expect("a file");
        let mut piece = vec![0; 256 << 10];
        loop {
            let length = source.read(&mut piece).expect("a piece");
            if length == 0 {
                break;
            }
            target.write_all(&piece[..length]).expect("it is written");
            thread::sleep(pause);
        }
    }
}

/// Starts a member on the copy; whether it opened.
fn opens(copy: &mut Server, before: &[u64]) -> bool {
    copy.spawn().expect("it is started");
    if copy.wait_until_healthy().is_err() {
        let ended = Ended::of(copy.command(Program::Ringd));
        let causes = ["is damaged", "is corrupt", "log ends at entry", "is missing"];
        assert_eq!(ended.code, Some(1), "{}", ended.output);
        assert!(
            causes.iter().any(|cause| ended.output.contains(cause)),
            "{}",
            ended.output
        );
        return false;
    }
    block_on(async {
        let channel = Channel::connect(&copy.address()).await.expect("a connection");
        for (key, before) in before.iter().enumerate().filter(|(_, before)| **before > 0) {
            let get = etcd::get(format!("key/{key}"));
            let found: pb::RangeResponse = channel.call(etcd::RANGE, &get).await.expect("a read");
            let number = std::str::from_utf8(&found.kvs[0].value).expect("a text");
            assert!(number.parse::<u64>().expect("a number") >= *before, "key/{key}");
        }
    });
    copy.kill();
    true
}

#[test]
fn a_copy_opens_whole_or_says_why_not() {
    let server = Server::start(Program::Ringd, &FLAGS);
    let acknowledged: Vec<AtomicU64> = (0..KEYS).map(|_| AtomicU64::new(0)).collect();
    let ends = AtomicBool::new(false);
    let mut opened = 0;
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            let (address, acknowledged, ends) = (server.address(), &acknowledged, &ends);
            scope.spawn(move || block_on(put_numbers(&address, writer, acknowledged, ends)));
        }
        let mut copies = Vec::new();
        for pause_ms in [0, 4] {
            thread::sleep(Duration::from_secs(1));
            let before: Vec<u64> = acknowledged.iter().map(|number| number.load(SeqCst)).collect();
            let copied = Server::prepare(Program::Ringd, &FLAGS);
            let target = copied.data_directory();
            copy(&server.data_directory(), &target, Duration::from_millis(pause_ms));
            copies.push((copied, before));
        }
        ends.store(true, SeqCst);
        for (mut copied, before) in copies {
            opened += usize::from(opens(&mut copied, &before));
        }
    });
    println!("{opened} of 2 copies opened");
}
