//! ringd and ringctl on devices whose sectors are larger than a WAL block and a page. `tests/machines` adds power cuts.

use std::ops::Range;
use std::process::Command;
use support::cli::ringctl_path;
use support::mount::MountedFileSystem;
use support::server::{Program, Server};
use support::{etcd, incompressible};

const OFFLINE_COMMANDS: [&str; 10] = [
    "verify --data-dir DIR",
    "dump-logs --data-dir DIR",
    "hashkv DIR/member/snap/db",
    "defrag --data-dir DIR",
    "salvage DIR salvaged.db",
    "snapshot restore salvaged.db --data-dir restored",
    "verify --data-dir restored",
    "export --data-dir DIR --etcd-version 3.7",
    "import --dry-run --data-dir DIR",
    "import --data-dir DIR",
];

fn value(key: usize) -> Vec<u8> {
    incompressible(key, 700 * key)
}

/// Puts `keys`, and then reads them and all lower ones.
fn put_and_verify(server: &Server, keys: Range<usize>) {
    server.with_channel(async |channel| {
        for key in keys.clone() {
            channel.put(key.to_string(), value(key)).await;
        }
        for key in 0..keys.end {
            let name = key.to_string();
            let response = channel.range(&etcd::get(&name)).await;
            assert!(response.kvs[0].value == value(key), "key {key} has another value");
        }
    });
}

/// Before Linux 6.19, ext4 mounts no device with sectors above a memory page. `scripts/soak kernels` has a newer one.
fn sector_sizes() -> &'static [u32] {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").expect("the kernel's version");
    let numbers = release.split(['.', '-']).map_while(|number| number.parse::<u32>().ok());
    if numbers.lt([6, 19]) {
        eprintln!("Linux {} allows only sectors of up to 4 KiB", release.trim());
        return &[4 << 10];
    }
    &[4 << 10, 16 << 10, 64 << 10]
}

#[test]
fn data_on_large_sectors_survives_a_kill_and_the_offline_commands() {
    for &sector_bytes in sector_sizes() {
        let Some(mount) = MountedFileSystem::ext4_with_sectors(1 << 30, sector_bytes) else {
            return;
        };
        let mut server = Server::start_in(&mount.path(), Program::Ringd, &[]);
        put_and_verify(&server, 0..20);
        let warnings = server.log().matches("falling back to buffered I/O").count();
        assert_eq!(warnings, usize::from(sector_bytes > 4096), "{}", server.log());
        server.kill_and_restart();
        put_and_verify(&server, 20..40);
        assert!(server.stop().success());

        let directory = server.data_directory();
        for line in OFFLINE_COMMANDS {
            let arguments = line
                .split(' ')
                .map(|word| word.replace("DIR", &directory.to_string_lossy()));
            let output = Command::new(ringctl_path())
                .args(arguments)
                .current_dir(mount.path())
                .output();
            let output = output.expect("a process");
            assert!(output.status.success(), "{sector_bytes}: {line}: {output:?}");
        }
        server.restart();
        put_and_verify(&server, 40..41);
        server.kill();
    }
}
