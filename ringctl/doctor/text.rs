//! Text for the reports. Whatever a member sends passes [`clean`] when it is received.

use ringctl_online::load::latency;
use ringd_keys::printable;

pub(super) fn clean(text: impl ToString) -> String {
    printable(text.to_string().as_bytes())
}

pub(super) fn seconds(seconds: f64) -> String {
    latency(Some((seconds * 1e6) as u64))
}

pub(super) fn bytes(bytes: f64) -> String {
    ringctl_output::table::size(bytes as u64)
}
