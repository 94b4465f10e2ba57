//! The clients that TLS locks out, or soon will.

use super::outcome::Outcome;
use super::security::judge_expiry;
use crate::examination::Examination;
use crate::report::{Condition, Severity};
use crate::text::{clean, seconds};
use ringctl_output::text::counted;
use ringd_proto::ringdpb::RefusedClient;
use std::time::Duration;

/// gRPC's clients wait at most this long before they try again.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(150);

const LOCKED_OUT: Condition = Condition {
    severity: Severity::Critical,
    summary: "TLS locks a client out",
    cure: "Give that client a valid certificate, and the CA of the members' certificates. If a rotation has made its \
           CA unknown, putting that CA back into --trusted-ca-file admits it at once. If it is to stay out, stop it.",
    runbook: "docs/runbooks/certificate-expiry.md",
};
const INADMISSIBLE: Condition = Condition {
    severity: Severity::Warning,
    summary: "A client could not connect again",
    cure: "Restart no member, because that client depends on its open connection. Give it a valid certificate, and \
           restart it. If it has one already, only restart it.",
    runbook: "docs/runbooks/certificate-expiry.md",
};

/// Whether a client was refused during the examination, or has kept trying for so long that it probably still does. The
/// pauses between its attempts grow with their number.
fn is_still_trying(client: &RefusedClient, observed: Duration) -> bool {
    let age = Duration::from_millis(client.last_age_ms);
    let span = Duration::from_millis(client.first_age_ms).saturating_sub(age);
    age <= observed.max(span.min(RETRY_INTERVAL_MAX))
}

fn host(host: &str) -> String {
    if host.is_empty() {
        "a Unix socket".to_string()
    } else {
        clean(host)
    }
}

pub(super) fn check(exam: &Examination, outcome: &mut Outcome) {
    outcome.has_no_subject = true;
    for seen in &exam.members {
        let name = seen.member.name();
        let clients = match &seen.clients {
            Ok(clients) => clients,
            Err(cause) if cause.is_hidden => continue,
            Err(cause) => {
                outcome.add_gap(&seen.probe().err().unwrap_or(cause.clone()).at(&name));
                continue;
            }
        };
        outcome.has_no_subject = false;
        // Port scanners and probes without TLS are no clients.
        let refused = clients.refused.iter().filter(|client| client.reason != "other");
        for client in refused.filter(|client| is_still_trying(client, exam.plan.duration)) {
            let count = counted(client.count as usize, "handshake");
            let age = seconds(client.last_age_ms as f64 / 1e3);
            let from = host(&client.host);
            let error = clean(format!("{} ({})", client.error, client.reason));
            let evidence = format!("{name}: {count} from {from} failed, the last {age} ago: {error}");
            outcome.add(LOCKED_OUT, evidence);
        }
        for client in &clients.connected {
            let subject = format!("{name}: \"{}\" from {}", clean(&client.common_name), host(&client.host));
            if client.refusal.is_empty() {
                judge_expiry(&subject, client.expiry, exam, outcome);
            } else {
                outcome.add(INADMISSIBLE, format!("{subject}: {}", clean(&client.refusal)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_mistake_is_soon_forgotten_and_a_client_that_backs_off_is_not() {
        let is_reported = |[first, last]: [u64; 2]| {
            let client = RefusedClient {
                first_age_ms: first * 1000,
                last_age_ms: last * 1000,
                ..Default::default()
            };
            is_still_trying(&client, Duration::from_secs(5))
        };
        let ages = [[2, 2], [9, 9], [3600, 119], [3600, 151]];
        assert_eq!(ages.map(is_reported), [true, false, true, false]);
    }
}
