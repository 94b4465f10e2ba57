//! Whether a member is about to run out of disk space, memory or file descriptors.

use super::outcome::Outcome;
use crate::examination::Examination;
use crate::headroom::Usage;
use crate::limits::LIMIT_SHARE;
use crate::probe::Unknown;
use crate::report::{Condition, Severity};
use ringd_backup::server_errors::StatusError;

/// The part of a disk whose use is a finding although the rest exceeds the quota.
const LARGE_DISK_SHARE: f64 = 0.97;

const DISK_FULL: Condition = Condition {
    severity: Severity::Critical,
    summary: "A disk is full",
    cure: "Free space on it, or delete keys and run `ringctl compaction latest`. Writes resume by themselves.",
    runbook: "docs/runbooks/disk-full.md",
};
const DISK_NEARLY_FULL: Condition = Condition {
    severity: Severity::Warning,
    summary: "A disk is nearly full",
    cure: "Enlarge the volume, or remove other programs' files. Never delete WAL segments.",
    runbook: "docs/runbooks/disk-full.md",
};
const MEMORY: Condition = Condition {
    severity: Severity::Warning,
    summary: "Memory is low",
    cure: "Restart one member at a time with a larger --memory-budget. A full key index refuses writes, whatever the \
           quota.",
    runbook: "docs/runbooks/memory-low.md",
};
const DESCRIPTORS: Condition = Condition {
    severity: Severity::Warning,
    summary: "File descriptors are running out",
    cure: "Find the client with many connections, or raise LimitNOFILE and restart the member.",
    runbook: "docs/runbooks/member-down.md",
};

pub(super) fn disk_space(exam: &Examination, outcome: &mut Outcome) {
    // etcd has no such state: it exits.
    outcome.each(exam, DISK_FULL, |seen| {
        let probe = seen.probe()?;
        let reported = probe.error(StatusError::DiskFull);
        let is_full = probe.metric("ringd_disk_full") == Some(1.0);
        Ok(reported.or(is_full.then(|| "ringd_disk_full is 1".to_string())))
    });
    outcome.each(exam, DISK_NEARLY_FULL, |seen| {
        let (_, last) = seen.window()?;
        // A scrape lacks these series if the disk was slow just then.
        let mut samples = seen.samples.iter().rev().map(Usage::of_disks);
        let disks = samples.find(|disks| !disks.is_empty());
        // A tenth of a large disk can be more than the database may ever take.
        let quota = seen.probe()?.quota().unwrap_or(f64::INFINITY);
        let is_near = |disk: &&Usage| {
            disk.share() >= LARGE_DISK_SHARE || (disk.share() >= LIMIT_SHARE && disk.limit - disk.used < quota)
        };
        let disks = disks.ok_or_else(|| match last.value("ringd_member_state") {
            Some(_) => Unknown::new("its disk did not respond"),
            None => Unknown::unreported(),
        })?;
        let near = Vec::from_iter(disks.iter().filter(is_near).map(Usage::to_string));
        Ok((!near.is_empty()).then(|| near.join("; ")))
    });
}

pub(super) fn memory(exam: &Examination, outcome: &mut Outcome) {
    for share in ["index", "answers", "reads"] {
        outcome.each(exam, MEMORY, |seen| {
            let (_, last) = seen.window()?;
            last.value("ringd_memory_limit_bytes").ok_or_else(Unknown::unreported)?;
            let near = |sample| Usage::of_memory(sample, share).filter(|usage| usage.share() >= LIMIT_SHARE);
            // One large read fills its share for a moment.
            let lasts = share == "index" || seen.samples.iter().all(|sample| near(sample).is_some());
            Ok(near(last).filter(|_| lasts).map(|usage| usage.to_string()))
        });
    }
}

pub(super) fn descriptors(exam: &Examination, outcome: &mut Outcome) {
    outcome.each(exam, DESCRIPTORS, |seen| {
        let usage = Usage::of_descriptors(seen.window()?.1).ok_or(Unknown::new("it lacks process_open_fds"))?;
        Ok((usage.share() >= LIMIT_SHARE).then(|| usage.to_string()))
    });
}
