//! The bytes and syncs that printing or copying many keys takes.

use super::*;
use std::fs;
use std::io::Read;
use support::{incompressible, wait};

/// The keys are written in another order than they are listed in.
fn fill(server: &Server, keys: usize, value_bytes: impl Fn(usize) -> usize) {
    let pair = |number| {
        let key = format!("/app/{:06}", number * 7919 % keys);
        (key.into_bytes(), incompressible(number, value_bytes(number)))
    };
    put_all(server, (0..keys).map(pair));
}

fn stdout(server: &Server, line: &str) -> Vec<u8> {
    let output = command(server, line).output().unwrap();
    assert!(output.status.success(), "{line}: {}", output.stderr.escape_ascii());
    output.stdout
}

/// A number of /proc/PID/`file`, once the command has begun to print its last mebibyte of `length` bytes.
fn near_the_end(mut command: Command, length: usize, file: &str, name: &str) -> u64 {
    let mut process = KillOnDrop(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut start = vec![0; length - (1 << 20)];
    process.0.stdout.as_mut().unwrap().read_exact(&mut start).unwrap();
    let text = fs::read_to_string(format!("/proc/{}/{file}", process.0.id())).unwrap();
    let mut words = text.split_whitespace().skip_while(|word| *word != name);
    words.nth(1).unwrap().parse().unwrap()
}

#[test]
fn files_are_printed_like_the_cluster_without_reading_a_page_for_each_key() {
    let mut server = sole_member(Program::Ringd, &[]);
    fill(&server, 12_000, |number| [0, 100, 512, 513, 1500][number % 5]);
    let scratch = support::TestDirectory::create().unwrap();
    let snapshot = save(&server, scratch.path());
    let lines = [
        "get /app/ --prefix",
        "get /app/ --prefix -w json",
        "get /app/ --prefix -w fields --limit=11000",
        "get /app/ --prefix -w protobuf",
    ];
    let expected = lines.map(|line| stdout(&server, line));
    for (line, expected) in lines.iter().zip(&expected) {
        assert!(stdout(&server, &format!("{line} --stream")) == *expected, "{line}");
    }
    server.stop();
    // The header of a file has no IDs.
    let from_first_key = |bytes: &[u8]| {
        let is_key = |text: &[u8]| text == b"/app/" || text == b"\"kvs\"";
        bytes[bytes.windows(5).position(is_key).unwrap()..].to_vec()
    };
    // Opening a directory reads its whole WAL segment, however few keys there are.
    for (source, wal_bytes) in [(snapshot, 0), (server.data_directory().display().to_string(), 64 << 20)] {
        for (line, expected) in lines.iter().zip(&expected) {
            let found = stdout(&server, &format!("{line} --from={source}"));
            assert!(from_first_key(&found) == from_first_key(expected), "{line} {source}");
        }
        let get = command(&server, &format!("{} --from={source}", lines[0]));
        let (read, printed) = (near_the_end(get, expected[0].len(), "io", "rchar:"), expected[0].len());
        assert!(
            read < wal_bytes + 5 * printed as u64,
            "{source}: read {read} to print {printed}"
        );
    }
}

#[test]
fn streamed_get_keeps_its_result_out_of_memory_if_it_has_a_temporary_directory() {
    let server = sole_member(Program::Ringd, &[]);
    fill(&server, 8000, |_| 10_000);
    let line = "get /app/ --prefix --stream -w json";
    let expected = stdout(&server, line);
    let peak_kib = near_the_end(command(&server, line), expected.len(), "status", "VmHWM:");
    assert!(peak_kib < 80 << 10, "{peak_kib} KiB to print {} bytes", expected.len());
    let output = command(&server, line).env("TMPDIR", "/nonexistent").output().unwrap();
    assert!(output.status.success() && output.stdout == expected);
}

#[test]
fn puts_of_a_first_copy_share_their_syncs() {
    let [source, destination] = [(); 2].map(|()| sole_member(Program::Ringd, &[]));
    fill(&source, 4000, |_| 100);
    let mut mirror = command(&source, &format!("make-mirror {}", destination.address()));
    let _mirror = KillOnDrop(mirror.spawn().unwrap());
    let expected = stdout(&source, "get /app/ --prefix");
    wait::until("the keys are copied", || {
        stdout(&destination, "get /app/ --prefix --consistency=s") == expected
    });
    let metrics = destination.metrics();
    let count = |line: &str| {
        line.strip_prefix("etcd_disk_wal_fsync_duration_seconds_count ")?
            .parse()
            .ok()
    };
    let syncs: u64 = metrics.lines().find_map(count).unwrap();
    assert!((1..300).contains(&syncs), "{syncs}");
}

#[test]
fn first_copy_fits_a_destination_with_a_low_max_txn_ops() {
    let source = sole_member(Program::Ringd, &[]);
    fill(&source, 1500, |_| 100);
    let expected = stdout(&source, "get /app/ --prefix");
    for flag in ["--max-txn-ops=1", "--max-txn-ops=15"] {
        let destination = sole_member(Program::Ringd, &[flag]);
        let mut mirror = command(&source, &format!("make-mirror {}", destination.address()));
        let mut mirror = KillOnDrop(mirror.spawn().unwrap());
        wait::until("the keys are copied", || {
            assert_eq!(mirror.0.try_wait().unwrap(), None, "{flag}");
            stdout(&destination, "get /app/ --prefix --consistency=s") == expected
        });
    }
}
