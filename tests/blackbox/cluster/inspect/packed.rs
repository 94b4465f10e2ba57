//! Snapshots that are compressed or come through a pipe, and where temporary files go.

use super::*;
use crate::backup::harness::{assert_fails, put};
use flate2::Compression;
use flate2::write::{DeflateEncoder, GzEncoder};
use rawzip::{CompressionMethod, ZipArchiveWriter};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::process::{Child, Stdio};
use support::cli::ringctl_path;
use support::mount::MountedFileSystem;
use support::server::{Program, bound_to_this_thread};
use support::{incompressible, skipped, wait};

/// Every command that reads a snapshot and ends by itself. `OUT` is created.
const READERS: [&str; 11] = [
    "snapshot status FILE",
    "snapshot restore FILE --data-dir=OUT",
    "snapshot convert FILE OUT",
    "hashkv FILE",
    "dump-db FILE --bucket=key",
    "get /app/ --prefix --from=FILE",
    "ls /app/ --from=FILE",
    "usage --from=FILE",
    "history /app/ --prefix --diff --from=FILE",
    "revert --prefix=/app/ --dry-run --from=FILE",
    "diff FILE cluster --prefix=/app/same",
];

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Like k3s's: one deflated file, whose size and checksum follow it.
fn zip(bytes: &[u8]) -> Vec<u8> {
    let mut packed = Vec::new();
    let mut archive = ZipArchiveWriter::new(&mut packed);
    let file = archive.new_file("etcd-snapshot-server-1767225600");
    let (mut entry, config) = file.compression_method(CompressionMethod::DEFLATE).start().unwrap();
    let mut writer = config.wrap(DeflateEncoder::new(&mut entry, Compression::fast()));
    writer.write_all(bytes).unwrap();
    let (encoder, descriptor) = writer.finish().unwrap();
    encoder.finish().unwrap();
    entry.finish(descriptor).unwrap();
    archive.finish().unwrap();
    packed
}

fn spawn(command: &mut Command) -> Child {
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    piped.stderr(Stdio::piped()).spawn().unwrap()
}

/// Runs a reader on `bytes`, which are a file if `name` is `input`, and otherwise come through a pipe. What it creates
/// is hashed.
fn read(server: &Server, line: &str, name: &str, bytes: &[u8]) -> CommandOutput {
    let directory = support::TestDirectory::create().unwrap();
    let start = |line: &str| spawn(command(server, line).current_dir(directory.path()));
    fs::write(
        directory.path().join("input"),
        if name == "input" { bytes } else { &[] },
    )
    .unwrap();
    let mut child = start(&line.replace("FILE", name));
    // A command that does not read to the end closes the pipe.
    let _ = child
        .stdin
        .take()
        .unwrap()
        .write_all(if name == "input" { &[] } else { bytes });
    let mut ended = child.wait_with_output().unwrap();
    let created = ["OUT/member/snap/db", "OUT"]
        .into_iter()
        .find(|path| directory.path().join(path).exists());
    if let Some(created) = created {
        // 7 is the code of a salvage without a WAL.
        assert!(
            matches!(ended.status.code(), Some(0 | 7)),
            "{line} has left {created}: {ended:?}"
        );
        ended.stdout = start(&format!("hashkv {created}")).wait_with_output().unwrap().stdout;
    }
    CommandOutput {
        out: String::from_utf8_lossy(&ended.stdout).into(),
        error: String::from_utf8_lossy(&ended.stderr).into(),
        code: ended.status.code(),
    }
}

fn saved(server: &Server) -> Vec<u8> {
    put(server, "/app/same", "value");
    put(server, "/app/config", "old");
    let scratch = support::TestDirectory::create().unwrap();
    let bytes = fs::read(save(server, scratch.path())).unwrap();
    put(server, "/app/config", "new");
    bytes
}

#[test]
fn every_reader_gives_the_same_for_a_packed_file_and_a_pipe() {
    let server = Server::reference(&[]);
    let plain = saved(&server);
    let (gzip, zstd, zip) = (gzip(&plain), zstd::encode_all(&plain[..], 1).unwrap(), zip(&plain));
    let files = [("input", &gzip), ("input", &zstd), ("input", &zip)];
    let pipes = [("-", &plain), ("-", &zip), ("/dev/stdin", &gzip), ("-", &zstd)];
    for (number, line) in READERS.into_iter().enumerate() {
        let expected = assert_succeeds(read(&server, line, "input", &plain)).out;
        assert_eq!(expected.is_empty(), line.starts_with("diff"), "{line}");
        for (name, bytes) in [files[number % files.len()], pipes[number % pipes.len()]] {
            let result = assert_succeeds(read(&server, line, name, bytes));
            assert_eq!(result.out, expected, "{line} on {name}");
            assert!(!result.error.contains("/proc/"), "{result:?}");
        }
    }
}

#[test]
fn compressed_copy_of_a_page_file_is_read_too() {
    let mut server = Server::start(Program::Ringd, &[]);
    saved(&server);
    server.stop();
    let plain = fs::read(server.page_file()).unwrap();
    let packed = gzip(&plain);
    for line in READERS[..9].iter().chain(&["salvage FILE OUT"]) {
        let (expected, found) = (read(&server, line, "input", &plain), read(&server, line, "-", &packed));
        assert!(!expected.out.is_empty(), "{expected:?}");
        assert_eq!((found.code, found.out), (expected.code, expected.out), "{line}");
    }
}

#[test]
fn bad_input_is_named_by_every_reader() {
    let server = Server::reference(&[]);
    let plain = saved(&server);
    let mut flipped = plain.clone();
    *flipped.last_mut().unwrap() ^= 1;
    let packed = gzip(&plain);
    let halved = gzip(&plain[..plain.len() / 2 + 32]);
    let unusable = [
        ("input", &packed[..packed.len() - 9], "input cannot be unpacked"),
        ("input", &gzip(b"some text"), "input holds neither a snapshot"),
        ("input", b"BZh9", "compressed or encrypted, unpack it"),
        ("-", b"", "standard input is empty"),
    ];
    for (number, line) in READERS.into_iter().enumerate() {
        for (name, bytes, cause) in [unusable[number % unusable.len()], ("input", &halved, "input")] {
            let result = read(&server, line, name, bytes);
            assert!(!result.error.contains("/proc/"), "{result:?}");
            assert_fails(result, &[cause]);
        }
        // These two do not verify the hash of a plain snapshot either.
        if !line.starts_with("hashkv") && !line.starts_with("dump-db") {
            assert_fails(
                read(&server, line, "input", &gzip(&flipped)),
                &["backup input is corrupt"],
            );
        }
    }
}

#[test]
fn copy_for_the_page_is_private_and_has_no_name() {
    let server = Server::subject(&[]);
    let directory = support::TestDirectory::create().unwrap();
    let mut page = spawn(command(&server, "ui --from=-").env("TMPDIR", directory.path()));
    page.stdin.take().unwrap().write_all(&gzip(&saved(&server))).unwrap();
    let mut url = String::new();
    BufReader::new(page.stdout.take().unwrap()).read_line(&mut url).unwrap();
    let (address, path) = url.trim().trim_start_matches("http://").split_once('/').unwrap();
    let listing = support::http::request(address, "GET", &format!("/{path}api/list?prefix=/app/")).body;
    assert!(listing.contains("/app/config"), "{listing}");
    let open = fs::read_dir(format!("/proc/{}/fd", page.id()))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let mut copies = open.filter(|link| {
        link.read_link()
            .is_ok_and(|target| target.starts_with(directory.path()))
    });
    let copy = copies.next().unwrap().metadata().unwrap();
    assert_eq!((copy.nlink(), copy.mode() & 0o777), (0, 0o600));
    page.kill().unwrap();
    wait::until("the exit", || page.try_wait().unwrap());
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn copy_does_not_fill_its_file_system() {
    let Some(small) = MountedFileSystem::tmpfs(1 << 20) else {
        return;
    };
    let server = Server::reference(&[]);
    put(&server, "/large", vec![0; 1 << 20]);
    let scratch = support::TestDirectory::create().unwrap();
    let file = scratch.path().join("input");
    fs::write(&file, gzip(&saved(&server))).unwrap();
    let status = |directory: &Path| output(ringctl(&["snapshot", "status"]).arg(&file).env("TMPDIR", directory));
    let lack = format!("not enough disk space in {}", small.path().display());
    assert_fails(status(&small.path()), &[&lack, "TMPDIR"]);
    // Without a valid first meta page, the length shows only during the copy.
    let mut unannounced = saved(&server);
    unannounced[72] ^= 1;
    fs::write(&file, gzip(&unannounced)).unwrap();
    assert_fails(status(&small.path()), &["of more than 944 kB", "TMPDIR"]);
    assert_fails(status(&file.with_file_name("typo")), &["typo: No such file", "TMPDIR"]);
}

/// In a mount namespace of its own, a command finds one of the two directories read-only, as in the chart's pod.
#[test]
fn temporary_files_go_to_whichever_default_directory_is_writable() {
    let confined = |read_only: &str| {
        let script = format!(
            r#"for each in {read_only}; do
            mount --rbind $each $each && mount -o remount,bind,ro $each || exit; done; exec "$@""#
        );
        let mut command = bound_to_this_thread("unshare".into());
        command.args(["--user", "--map-root-user", "--mount", "sh", "-c", &script, "sh"]);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        command
    };
    if output(confined("/tmp /var/tmp").arg("true")).code != Some(0) {
        return skipped("mounts in a user namespace");
    }
    let server = Server::subject(&[]);
    for version in 0..12 {
        // An encrypted value is shown as one short line.
        put(
            &server,
            "/key",
            [&b"k8s:enc:aescbc:v1:key:"[..], &incompressible(version, 1_000_000)].concat(),
        );
    }
    let history = |read_only: &str| {
        let mut command = confined(read_only);
        command
            .arg(ringctl_path())
            .args(["history", "/key", "--diff", "--command-timeout=60s"]);
        output(command.args(["--endpoints", &server.address()]))
    };
    for read_only in ["/tmp", "/var/tmp"] {
        assert_eq!(assert_succeeds(history(read_only)).out.matches("\"/key\"").count(), 12);
    }
    assert_fails(history("/tmp /var/tmp"), &["Read-only file system", "TMPDIR"]);
}

#[test]
fn existing_file_named_like_standard_input_is_read() {
    let server = Server::subject(&[]);
    let bytes = saved(&server);
    for line in READERS {
        let directory = support::TestDirectory::create().unwrap();
        fs::write(directory.path().join("-"), &bytes).unwrap();
        let mut reader = command(&server, &line.replace("FILE", "-"));
        let ended = spawn(reader.current_dir(directory.path())).wait_with_output().unwrap();
        let warnings = String::from_utf8_lossy(&ended.stderr)
            .matches("reading the file named -")
            .count();
        assert!(ended.status.success() && warnings == 1, "{line}: {ended:?}");
    }
}

#[test]
fn standard_input_is_refused_for_two_snapshots() {
    let server = Server::subject(&[]);
    for line in [
        "diff A B",
        "ui --from=A --against=B",
        "trial --before=A --after=B --wal-dir=wal",
    ] {
        for second in ["-", "/dev/stdin"] {
            let refused = run(&server, &line.replace('A', "-").replace('B', second));
            assert_fails(refused, &["standard input can hold only one snapshot"]);
        }
    }
}
