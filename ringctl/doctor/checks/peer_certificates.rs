//! Whether the peers would accept a member's certificate for a new connection. Open ones are not verified again.
//!
//! Members that dial each other on request prove that. For the others, a peer port shows its certificate, and the names
//! of the CAs that it trusts.

use super::outcome::{Outcome, Verdict};
use crate::examination::{Examination, Observation};
use crate::handshake::{Certificate, Handshake};
use crate::probe::{Fact, Unknown};
use crate::report::{Condition, Severity};
use ringd_config::values::{NetAddress, uses_tls};

const REJECTED: Condition = Condition {
    severity: Severity::Warning,
    summary: "The peers would reject a certificate",
    cure: "Stop no member. Have the peers' CA issue one with serverAuth, clientAuth and the host of the member's peer \
           URL, and replace the file.",
    runbook: "docs/runbooks/certificate-expiry.md",
};

pub(super) fn check(exam: &Examination, outcome: &mut Outcome) {
    outcome.each(exam, REJECTED, |seen| {
        let id = seen.member.listing.id;
        let others = Vec::from_iter(exam.members.iter().filter(|other| other.member.listing.id != id));
        let dials = others.iter().flat_map(|other| {
            let outgoing = seen.restart().and_then(|own| own.dial_error(other.member.listing.id));
            [outgoing, other.restart().and_then(|theirs| theirs.dial_error(id))]
        });
        match dials.collect::<Fact<Vec<_>>>() {
            Ok(errors) if errors.iter().all(Option::is_none) => Ok(None),
            _ => inspect(exam, seen, &others),
        }
    });
}

fn handshake<'a>(seen: &'a Observation) -> Option<&'a Handshake> {
    seen.peer_port.handshake.as_ref()?.as_ref().ok()
}

fn inspect(exam: &Examination, seen: &Observation, others: &[&Observation]) -> Verdict {
    seen.probe()?;
    let Some(own) = seen.peer_port.handshake.clone().transpose()? else {
        return Ok(None);
    };
    let leaf = own.chain.first().ok_or(Unknown::new("it shows no certificate"))?;
    let verifiers = others
        .iter()
        .filter_map(|other| Some((other.member.name(), handshake(other)?)));
    let verifiers = Vec::from_iter(verifiers.filter(|(_, theirs)| theirs.requires_certificate));
    if verifiers.is_empty() {
        let verifies_nothing = |other: &&Observation| {
            other.settings.get("peer-auto-tls") == Some("true") && other.settings.get("peer-cert-file").is_none()
        };
        let unknown = Unknown::hidden("its peers do not show which CAs they trust");
        return others.iter().all(verifies_nothing).then_some(None).ok_or(unknown);
    }
    let problems = [
        usage(seen, leaf),
        host(seen, leaf),
        issuer_name(&own, &verifiers),
        issuer_key(exam, &own, others),
    ];
    let found = Vec::from_iter(problems.iter().flatten().flatten().cloned());
    if !found.is_empty() {
        return Ok(Some(format!("\"{}\" {}", leaf.subject, found.join(", and "))));
    }
    problems.into_iter().try_fold(None, |_, problem| problem)
}

fn usage(seen: &Observation, leaf: &Certificate) -> Verdict {
    if !leaf.has_server_auth {
        return Ok(Some("lacks the extended key usage serverAuth".to_string()));
    }
    // TLS files are configured in one place, so a command line with one of them has them all.
    seen.settings.find("peer-cert-file")?;
    if seen.settings.get("peer-client-cert-file").is_some() {
        return Err(Unknown::hidden("its --peer-client-cert-file is not visible"));
    }
    Ok((!leaf.has_client_auth).then(|| "lacks the extended key usage clientAuth".to_string()))
}

fn host(seen: &Observation, leaf: &Certificate) -> Verdict {
    let urls = Vec::from_iter(
        seen.member
            .listing
            .peer_urls
            .iter()
            .filter(|url| uses_tls(url))
            .cloned(),
    );
    for address in urls.iter().filter_map(|url| NetAddress::for_dial(url).ok()) {
        if leaf.names(address.host())? {
            return Ok(None);
        }
    }
    Ok(Some(format!("has no SAN for {}", urls.join(", "))))
}

fn issuer_name(own: &Handshake, verifiers: &[(String, &Handshake)]) -> Verdict {
    let is_listed = |theirs: &Handshake| {
        let mut names = own.chain.iter().flat_map(|link| [&link.raw_issuer, &link.raw_subject]);
        names.any(|name| theirs.trusted.contains(name))
    };
    for (name, theirs) in verifiers {
        if theirs.trusted.is_empty() {
            return Err(Unknown::hidden(format!("{name} does not show which CAs it trusts")));
        }
        if !is_listed(theirs) {
            let issuer = own.chain.last().map(|link| link.issuer.as_str()).unwrap_or_default();
            return Ok(Some(format!(
                "is from the CA \"{issuer}\", which {name} does not trust"
            )));
        }
    }
    Ok(None)
}

/// A CA that was generated again has the old one's name. `--cacert` tells them apart, if it has the peers' CA.
fn issuer_key(exam: &Examination, own: &Handshake, others: &[&Observation]) -> Verdict {
    let is_signed = own.is_signed_by(&exam.authorities);
    if is_signed == Some(true) {
        return Ok(None);
    }
    let issuer = own.chain.last().map(|link| &link.raw_issuer);
    // Such a peer trusts the CA of its own certificate, and no other of that name.
    let has_only_namesake = |theirs: &Handshake| {
        theirs.chain.last().map(|link| &link.raw_issuer) == issuer
            && theirs.trusted.iter().filter(|name| Some(*name) == issuer).count() == 1
            && theirs.is_signed_by(&exam.authorities) == Some(true)
    };
    if is_signed == Some(false)
        && others
            .iter()
            .filter_map(|other| handshake(other))
            .any(has_only_namesake)
    {
        return Ok(Some(
            "is from another CA than its peers', with the same name".to_string(),
        ));
    }
    Err(Unknown::hidden("the CA of its peer certificate is not in --cacert"))
}
