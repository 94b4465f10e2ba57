//! Certificates that expire, and ports that admit anybody.

use super::outcome::Outcome;
use crate::examination::Examination;
use crate::report::{Condition, Severity};
use ringctl_online::metrics::now;

const EXPIRING: Condition = Condition {
    severity: Severity::Warning,
    summary: "A certificate expires soon",
    cure: "Issue a new certificate, and replace the file. Members reload their own without a restart. A client \
           is reported until its connections with the old one are closed.",
    runbook: "docs/runbooks/certificate-expiry.md",
};
const EXPIRED: Condition = Condition {
    severity: Severity::Critical,
    summary: "A certificate has expired",
    ..EXPIRING
};
const OPEN_TO_CLIENTS: Condition = Condition {
    severity: Severity::Warning,
    summary: "The client port is open: whoever reaches it can read and write all keys",
    cure: "Run `ringctl user add root` and `ringctl auth enable`, or use https with --client-cert-auth and \
           --trusted-ca-file. If a firewall protects it, pass --skip=client-port.",
    runbook: "docs/runbooks/open-port.md",
};
const OPEN_ROOT: Condition = Condition {
    severity: Severity::Critical,
    summary: "Root's password is empty: any client can log in as root",
    cure: "Run `ringctl user passwd root` as the user root, whose present password is an empty line.",
    runbook: "docs/runbooks/open-port.md",
};
const OPEN_TO_PEERS: Condition = Condition {
    severity: Severity::Warning,
    summary: "The peer port is open: whoever reaches it can act as a member",
    cure: "Use https peer URLs with --peer-client-cert-auth and --peer-trusted-ca-file. If a firewall protects it, \
           pass --skip=peer-port.",
    runbook: "docs/runbooks/open-port.md",
};

pub(super) fn certificates(exam: &Examination, outcome: &mut Outcome) {
    let mut in_use = exam.certificates.clone();
    for seen in &exam.members {
        let name = seen.member.name();
        for (kind, port) in [("client", &seen.client_port), ("peer", &seen.peer_port)] {
            match port.handshake.clone() {
                Some(Ok(handshake)) => {
                    in_use.extend(
                        handshake
                            .chain
                            .into_iter()
                            .map(|link| (format!("{name}, {kind} port"), link)),
                    );
                }
                Some(Err(cause)) => outcome
                    .gaps
                    .push(format!("{name}: {}", seen.probe().err().unwrap_or(cause))),
                None => outcome
                    .gaps
                    .extend(seen.probe().err().map(|cause| format!("{name}: {cause}"))),
            }
        }
    }
    // A CA file may hold unrelated CAs, and old ones beside their renewals.
    for authority in &exam.authorities {
        let mut namesakes = exam
            .authorities
            .iter()
            .filter(|other| other.subject == authority.subject);
        let is_latest = namesakes.all(|other| other.not_after <= authority.not_after);
        if is_latest && in_use.iter().any(|(_, issued)| issued.issuer == authority.subject) {
            in_use.push(("--cacert".to_string(), authority.clone()));
        }
    }
    for (place, certificate) in in_use {
        let subject = format!("{place}: \"{}\"", certificate.subject);
        judge_expiry(&subject, certificate.not_after, exam, outcome);
    }
}

/// Reports the certificate `subject` if it is valid only until `not_after`, in seconds since 1970.
pub(super) fn judge_expiry(subject: &str, not_after: i64, exam: &Examination, outcome: &mut Outcome) {
    let left = not_after as f64 - now();
    let end = chrono::DateTime::from_timestamp(not_after, 0).unwrap_or_default();
    let evidence = format!("{subject} is valid until {end}");
    if left < 0.0 {
        outcome.add(EXPIRED, evidence);
    } else if left < exam.plan.expiry_warning.as_secs_f64() {
        outcome.add(EXPIRING, format!("{evidence}, for {:.1} more days", left / 86_400.0));
    }
}

pub(super) fn client_port(exam: &Examination, outcome: &mut Outcome) {
    if matches!(exam.has_authentication, Ok(true)) {
        match &exam.is_root_open {
            Ok(true) => outcome.add(OPEN_ROOT, "root has logged in with an empty password".to_string()),
            Ok(false) => {}
            Err(cause) => outcome.add_gap(cause),
        }
        return outcome.require_quorum(exam);
    }
    outcome.each(exam, OPEN_TO_CLIENTS, |seen| {
        seen.probe()?;
        let Some(url) = seen.client_port.unprotected.clone()? else {
            return Ok(None);
        };
        exam.has_authentication.clone()?;
        Ok(Some(format!(
            "{url} requires no certificate, and authentication is off"
        )))
    });
}

pub(super) fn peer_port(exam: &Examination, outcome: &mut Outcome) {
    outcome.each(exam, OPEN_TO_PEERS, |seen| {
        seen.probe()?;
        Ok(seen
            .peer_port
            .unprotected
            .clone()?
            .map(|url| format!("{url} requires no certificate")))
    });
}
