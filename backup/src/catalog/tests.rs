//! Tests of restorable ranges and clock periods, on listings of backup objects without contents.

use super::*;
use crate::format::name::PeriodStart;

/// Segment `n` has the revisions above `10 * n`, up to `10 * n + 10`. Times equal revisions.
fn segment(sequence: u64) -> ListedBackupFile<SegmentName> {
    let after = 10 * sequence as i64;
    let name = SegmentName {
        sequence,
        after,
        last: after + 10,
        compact_revision: after / 20 * 20,
        synced: Timestamp(after + 10),
        sealed: Timestamp(after + 10),
        polled: Some(after + 10),
        gap: None,
    };
    ListedBackupFile { name, size: 1 }
}

/// A backup timeline with the segments 0 to 9 except `missing`, and full backups at the given revisions.
fn timeline(fulls: &[i64], missing: &[u64]) -> BackupTimeline {
    let full = |revision: &i64| FullBackupName {
        sequence: *revision as u64 / 10,
        revision: *revision,
        compact_revision: 0,
        time: Timestamp(*revision),
    };
    let position = BackupPosition {
        revision: 100,
        synced: Timestamp(500),
        next_sequence: 10,
        ..Default::default()
    };
    BackupTimeline {
        id: "t".to_string(),
        head: Some(BackupHeadMetadata {
            position,
            full: None,
            is_fenced: false,
            proof: None,
        }),
        fulls: fulls
            .iter()
            .map(full)
            .map(|name| ListedBackupFile { name, size: 1 })
            .collect(),
        segments: (0..10).filter(|n| !missing.contains(n)).map(segment).collect(),
        ..Default::default()
    }
}

fn ranges(timeline: &BackupTimeline) -> Vec<(i64, i64, i64)> {
    let range = |span: &RestorableSpan| (span.first.revision, span.last.revision, span.last.time.0);
    timeline.spans().iter().map(range).collect()
}

#[test]
fn complete_timeline_is_one_span_up_to_the_head() {
    let timeline = timeline(&[5, 55], &[]);
    assert_eq!(ranges(&timeline), [(5, 100, 500)]);
    assert_eq!(timeline.problems(), [""; 0]);
    assert_eq!(timeline.compact_revision_for(59), 40);
}

#[test]
fn missing_segment_ends_a_span_and_a_later_full_backup_starts_one() {
    let timeline = timeline(&[5, 55], &[3, 9]);
    assert_eq!(ranges(&timeline), [(5, 30, 30), (55, 90, 90)]);
    let problems = timeline.problems();
    assert!(problems[0].starts_with("t/000000000003-*.segment (revisions 31 to 40) is missing; "));
    assert!(problems[1].starts_with("t/000000000009-*.segment (revisions 91 to 100) is missing; "));
}

#[test]
fn missing_segment_without_revisions_is_a_gap() {
    let mut timeline = timeline(&[5], &[]);
    timeline.head.as_mut().unwrap().position.next_sequence = 11;
    assert_eq!(ranges(&timeline), [(5, 100, 100)]);
    assert!(timeline.problems()[0].contains("(changes of leases or users) is missing"));
}

#[test]
fn overlapping_segment_of_a_second_writer_is_not_a_gap() {
    let mut timeline = timeline(&[5], &[]);
    let mut shorter = segment(4);
    shorter.name.last -= 3;
    shorter.name.polled = Some(shorter.name.last);
    timeline.segments.insert(4, shorter);
    assert_eq!(ranges(&timeline), [(5, 100, 500)]);
    timeline
        .mark_damaged(Error::corrupt(&shorter.name.path("t"), "x"))
        .unwrap();
    assert_eq!(ranges(&timeline), [(5, 100, 500)]);
    timeline
        .mark_damaged(Error::corrupt(&segment(4).name.path("t"), "x"))
        .unwrap();
    assert_eq!(ranges(&timeline), [(5, 40, 40)]);
}

#[test]
fn segments_written_during_a_listing_are_not_a_gap() {
    let mut timeline = timeline(&[5], &[]);
    timeline.segments.extend([segment(10), segment(12)]);
    timeline.drop_unsettled_segments();
    assert_eq!(ranges(&timeline), [(5, 110, 500)]);
}

/// Sets the clock back by 1000 at segment 5, which marks the new period, and so has no revisions of its own.
fn timeline_with_a_step_back(missing: &[u64]) -> BackupTimeline {
    let mut timeline = timeline(&[5], missing);
    timeline.fulls[0].name.time.0 += 1000;
    for ListedBackupFile { name, .. } in &mut timeline.segments {
        match name.sequence {
            ..5 => (name.synced.0, name.sealed.0) = (name.synced.0 + 1000, name.sealed.0 + 1000),
            5 => name.synced = Timestamp(PeriodStart::ClockStep as i64),
            _ => {}
        }
    }
    timeline
}

fn times_of_periods(timeline: &BackupTimeline) -> Vec<(i64, i64)> {
    let periods = timeline.periods();
    periods
        .iter()
        .map(|period| (period.first.time.0, period.last.0))
        .collect()
}

#[test]
fn times_after_a_step_back_are_a_period_of_their_own() {
    let timeline = timeline_with_a_step_back(&[]);
    assert_eq!(times_of_periods(&timeline), [(1005, 1050), (60, 500)]);
    assert_eq!(ranges(&timeline), [(5, 100, 500)]);
    assert_eq!(timeline.clock_steps().len(), 1);
}

#[test]
fn step_back_is_found_without_the_segment_that_marks_it() {
    let timeline = timeline_with_a_step_back(&[5]);
    assert_eq!(times_of_periods(&timeline), [(1005, 1050), (70, 500)]);
}

#[test]
fn head_from_before_a_step_does_not_give_the_last_time() {
    let mut timeline = timeline_with_a_step_back(&[]);
    let head = &mut timeline.head.as_mut().unwrap().position;
    (head.next_sequence, head.revision, head.synced) = (5, 50, Timestamp(1050));
    assert_eq!(times_of_periods(&timeline), [(1005, 1050), (60, 100)]);
    assert_eq!(ranges(&timeline), [(5, 100, 100)]);
}
