//! Non-fatal problems that must be logged for the operator.

use super::rules::{PAGE_FILE, frugal, put_all, tear_meta};
use super::*;
use crate::logged::logged;
use ringd_disk::faulty::{DiskFaultRule, FaultyDisk};
use rustix::io::Errno;

#[test]
fn fallback_from_a_torn_meta_page_is_logged() {
    let mut harness = LogCoreHarness::start(FaultyDisk::new(6), frugal());
    put_all(&mut harness, 0..100);
    let logs = [0, 1].map(|slot| {
        logged(|| {
            let mut disk = harness.disk.after_power_cut(slot as u64);
            tear_meta(&mut disk, slot);
            // Ignore the result: startup fails if the torn meta page is the older of the two.
            let _ = start(&mut disk, frugal(), || Duration::ZERO);
        })
    });
    let line = format!("page file {PAGE_FILE}: meta page ");
    let recorded = |log: &&String| log.contains(&line) && log.contains("is a torn write of commit");
    assert_eq!(logs.iter().filter(recorded).count(), 1, "{logs:?}");
}

#[test]
fn file_system_without_hole_punching_is_logged_once() {
    let mut disk = FaultyDisk::new(7);
    for operation in ["allocate", "punch hole", "truncate"] {
        disk.add_fault(DiskFaultRule {
            operation,
            path: PAGE_FILE.to_string(),
            skip: 0,
            times: u64::MAX,
            errno: Errno::OPNOTSUPP,
        });
    }
    let log = logged(|| put_all(&mut LogCoreHarness::start(disk, frugal()), 0..300));
    assert_eq!(log.matches("disabling space release").count(), 1, "{log}");
}
