//! Relaxes one ordering of the real code at a time, and expects a model to fail.

use super::sync::RELAXED_LINE;
use std::process::Command;

const RACE: &str = "Causality violation";
const LOST_WAKEUP: &str = "deadlock";
const STALE_READ: &str = "stale read";

/// Relaxes the first `ordering` after `function` begins in `file`. The models run in another process, because a failed
/// one can abort it.
fn assert_detected(file: &str, function: &str, ordering: &str, expected: &str) {
    let path = format!("{}/../../src/reactor/{file}.rs", env!("CARGO_MANIFEST_DIR"));
    let source = std::fs::read_to_string(path).expect("the source");
    let mut lines = (1..)
        .zip(source.lines())
        .skip_while(|(_, line)| !line.contains(function));
    let (line, _) = lines.find(|(_, line)| line.contains(ordering)).expect(function);
    let models = format!("reactor::models::{file}");
    let output = Command::new(std::env::current_exe().expect("this program"))
        .args([&models, "--nocapture", "--test-threads=1"])
        .env(RELAXED_LINE, format!("{file}.rs:{line}"))
        .output()
        .expect("the models run");
    let report = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && report.contains(expected),
        "no {expected} without {ordering} in {function}: {report}"
    );
}

#[test]
fn relaxed_queue_races() {
    assert_detected("spsc", "fn push(", "Release", RACE);
    assert_detected("spsc", "fn is_empty(", "Acquire", RACE);
    assert_detected("spsc", "fn pop(", "Release", RACE);
    assert_detected("spsc", "fn begin_chunk(", "Acquire", RACE);
}

#[test]
fn doorbell_without_a_fence_loses_a_wakeup() {
    for function in ["fn ring(", "fn ring_unless_dozing(", "fn about_to_sleep("] {
        assert_detected("doorbell", function, "SeqCst", LOST_WAKEUP);
    }
}

#[test]
fn relaxed_doorbell_hides_the_work() {
    assert_detected("doorbell", "fn ring(", "Release", STALE_READ);
    assert_detected("doorbell", "fn was_rung(", "AcqRel", STALE_READ);
}

#[test]
fn mailbox_without_a_fence_loses_a_wakeup() {
    for function in ["fn has_space(", "fn after_pop("] {
        assert_detected("mailbox", function, "SeqCst", LOST_WAKEUP);
    }
}

#[test]
fn relaxed_close_hides_the_last_message() {
    assert_detected("mailbox", "Drop for Sender", "Release", STALE_READ);
    assert_detected("mailbox", "fn is_closed(", "Acquire", STALE_READ);
}
