//! Writes, CPUs, disks and links against what the manual asks of them, and the clocks against each other.

use super::outcome::{Outcome, Verdict};
use crate::examination::{Examination, Observation};
use crate::probe::{Fact, Unknown};
use crate::report::{Condition, Severity};
use crate::text::seconds;
use crate::write_time::{MemberTimes, WriteTime};
use ringctl_online::metrics::{PEER_ROUND_TRIPS, WAL_SYNCS};

/// What `docs/start/install.md` allows a sync and a round trip between members.
const LATENCY_SECONDS_MAX: f64 = 0.01;
/// The part of a short election timeout that they may take.
const TIMEOUT_SHARE: f64 = 0.1;
/// The mean time of a write that is a finding, as in the slow request log, if there were this many writes.
const WRITE_SECONDS_MAX: f64 = 0.1;
const WRITES_MIN: u64 = 20;
/// The difference of clocks at which members log a warning.
const CLOCK_SKEW_SECONDS: f64 = 1.0;

const SLOW_WRITES: Condition = Condition {
    severity: Severity::Warning,
    summary: "Writes are slow",
    cure: "Cure the part that the evidence names. If that is admission or apply, find the client with `ringctl top \
           --cluster`.",
    runbook: "docs/runbooks/slow-writes.md",
};
const STARVED: Condition = Condition {
    severity: Severity::Warning,
    summary: "A member waits for a CPU",
    cure: "Remove or raise its CPU limit, reserve CPUs for it, or find what pauses its machine. If it is the leader, \
           move the leadership meanwhile.",
    runbook: "docs/runbooks/slow-writes.md",
};
const SLOW_DISK: Condition = Condition {
    severity: Severity::Warning,
    summary: "A disk is slow",
    cure: "Give the WAL a faster disk or one of its own, with `ringctl move-wal` and then --wal-dir.",
    runbook: "docs/runbooks/slow-disk.md",
};
const SLOW_PEERS: Condition = Condition {
    severity: Severity::Warning,
    summary: "The peers are slow to reach",
    cure: "Check the network between the members. If they are meant to be far apart, keep --election-timeout above \
           ten round trips, and pass --skip=peer-latency.",
    runbook: "docs/runbooks/slow-writes.md",
};
const SKEW: Condition = Condition {
    severity: Severity::Warning,
    summary: "The members' clocks differ",
    cure: "Synchronize the machines' clocks, for example with `timedatectl set-ntp true`. Tokens, certificates and \
           the times in logs depend on them.",
    runbook: "docs/runbooks/clock-skew.md",
};

fn latency_max(seen: &Observation) -> f64 {
    LATENCY_SECONDS_MAX.min(TIMEOUT_SHARE * seen.election_timeout)
}

fn times(seen: &Observation) -> Fact<Option<MemberTimes>> {
    Ok(MemberTimes::of(seen.window()?.1))
}

fn is_starved(seen: &Observation) -> bool {
    matches!(times(seen), Ok(Some(times)) if times.is_starved())
}

fn reports_times(exam: &Examination) -> bool {
    exam.members.iter().any(|seen| matches!(times(seen), Ok(Some(_))))
}

pub(super) fn write_latency(exam: &Examination, outcome: &mut Outcome) {
    outcome.has_no_subject = !reports_times(exam);
    match WriteTime::of(exam.cluster_probe) {
        Some(time) if time.mean_seconds > WRITE_SECONDS_MAX && time.count >= WRITES_MIN => {
            outcome.add(SLOW_WRITES, time.sentence());
        }
        time => outcome.notes.extend(time.map(|time| time.sentence())),
    }
    outcome.each(exam, SLOW_WRITES, |seen| times(seen).map(|_| None));
}

pub(super) fn cpu_latency(exam: &Examination, outcome: &mut Outcome) {
    outcome.has_no_subject = !reports_times(exam);
    outcome.each(exam, STARVED, |seen| {
        let starved = times(seen)?.filter(MemberTimes::is_starved);
        Ok(starved.map(|times| format!("it was stalled for {} of the last minute", seconds(times.stalled))))
    });
}

pub(super) fn disk_latency(exam: &Examination, outcome: &mut Outcome) {
    outcome.each(exam, SLOW_DISK, slow_syncs);
}

fn slow_syncs(seen: &Observation) -> Verdict {
    let (first, last) = seen.window()?;
    let syncs = last.histogram(WAL_SYNCS, Some(first));
    let syncs = syncs.ok_or(Unknown::new("it completed no sync during the samples"))?;
    let (longest, _) = syncs.quantile(1.0);
    // The mean is exact, and the median keeps one outlier from counting.
    let typical = syncs.mean.min(syncs.quantile(0.5).1);
    let evidence = if typical > latency_max(seen) {
        let [mean, limit] = [syncs.mean, latency_max(seen)].map(seconds);
        format!("a WAL sync takes {mean} on average, and should take less than {limit}")
    } else if longest >= seen.election_timeout {
        format!("a WAL sync took more than {}, enough for an election", seconds(longest))
    } else {
        return Ok(None);
    };
    // The histogram includes the time in which the log core could not look at the disk.
    match times(seen)? {
        Some(times) if times.is_starved() => Err(Unknown::new("its syncs may be waiting for a CPU")),
        Some(times) if times.disk < times.cpu + times.apply => Ok(None),
        _ => Ok(Some(evidence)),
    }
}

pub(super) fn peer_latency(exam: &Examination, outcome: &mut Outcome) {
    outcome.each(exam, SLOW_PEERS, |seen| {
        if !seen.member.is_voter() || exam.cluster_probe.voters().count() == 1 {
            return Ok(None);
        }
        let Some(round_trips) = seen.restart().ok().and_then(|report| report.round_trips.as_ref()) else {
            return slow_confirmation(exam, seen);
        };
        let mut slow = Vec::new();
        for peer in exam.members.iter().filter(|peer| peer.member.is_voter()) {
            let time = round_trips.get(&format!("{:x}", peer.member.listing.id));
            if let Some(time) = time.filter(|time| **time > latency_max(seen)) {
                if is_starved(seen) || is_starved(peer) {
                    return Err(Unknown::new("its round trips may be waiting for a CPU"));
                }
                slow.push(format!("{} to {}", seconds(*time), peer.member.name()));
            }
        }
        Ok((!slow.is_empty()).then(|| format!("a round trip takes {}", slow.join(", and "))))
    });
}

/// etcd and an older ringd time no link on request, but a read's confirmation takes up to two round trips.
fn slow_confirmation(exam: &Examination, seen: &Observation) -> Verdict {
    let metrics = seen.probe()?.metrics().ok();
    let time = seen.confirmation.clone()?;
    if time <= 2.0 * latency_max(seen) {
        return Ok(None);
    }
    let has_slow_disk = exam.members.iter().any(|seen| matches!(slow_syncs(seen), Ok(Some(_))));
    let trips = metrics.and_then(|metrics| metrics.histogram(PEER_ROUND_TRIPS, None));
    if has_slow_disk && trips.is_none_or(|trips| trips.mean <= latency_max(seen)) {
        return Err(Unknown::new("its reads may be waiting for the slow disk"));
    }
    Ok(Some(format!(
        "a quorum takes at least {} to confirm a read",
        seconds(time)
    )))
}

/// The least and the most by which a member's clock can be ahead of this machine's.
fn clock_offset(seen: &Observation) -> Fact<(f64, f64)> {
    seen.window()?;
    let bounds = seen
        .samples
        .iter()
        .filter_map(|sample| Some((sample.date? - sample.received, sample.date? + 1.0 - sample.sent)));
    let narrowed = bounds.reduce(|known, next| {
        let both = (known.0.max(next.0), known.1.min(next.1));
        // Bounds that exclude each other mean that a clock was set.
        if both.0 <= both.1 { both } else { next }
    });
    narrowed.ok_or(Unknown::new("its responses have no Date header"))
}

pub(super) fn clocks(exam: &Examination, outcome: &mut Outcome) {
    if exam.members.len() < 2 {
        return;
    }
    let offsets = Vec::from_iter(exam.members.iter().filter_map(|seen| clock_offset(seen).ok()));
    outcome.each(exam, SKEW, |seen| {
        let (least, most) = clock_offset(seen)?;
        let differs = offsets
            .iter()
            .any(|other| (least - other.1).max(other.0 - most) > CLOCK_SKEW_SECONDS);
        Ok(differs.then(|| format!("{least:+.1} to {most:+.1} s from this machine's clock")))
    });
}
