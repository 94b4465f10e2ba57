//! Name constraints: the names that a CA may certify, by Go's rules.

use super::der::{CONSTRUCTED_CONTEXT, DerReader, SEQUENCE};
use super::names::{DNS, EMAIL, IP, SubjectAltNames, URI, address, ascii, is_domain, mailbox};
use std::net::IpAddr;

/// The name constraints extension of a CA.
#[derive(Clone, Debug)]
pub(crate) struct NameConstraints {
    permitted: ConstraintSubtrees,
    excluded: ConstraintSubtrees,
}

#[derive(Clone, Debug, Default)]
struct ConstraintSubtrees {
    hosts: Vec<String>,
    /// IP ranges, each as network and mask.
    networks: Vec<(IpAddr, IpAddr)>,
    /// Email constraints: the local part, unless the whole domain is meant, and the domain.
    emails: Vec<(Option<String>, String)>,
    uri_hosts: Vec<String>,
    has_unsupported: bool,
}

impl NameConstraints {
    /// Parses a name constraints extension.
    pub(super) fn parse(mut value: DerReader<'_>) -> Option<NameConstraints> {
        let mut lists = value.read(SEQUENCE)?;
        let permitted = lists.optional(CONSTRUCTED_CONTEXT)?.unwrap_or_default();
        let excluded = lists.optional(CONSTRUCTED_CONTEXT + 1)?.unwrap_or_default();
        if !value.0.is_empty() || !lists.0.is_empty() || permitted.0.is_empty() && excluded.0.is_empty() {
            return None;
        }
        Some(NameConstraints {
            permitted: ConstraintSubtrees::parse(permitted)?,
            excluded: ConstraintSubtrees::parse(excluded)?,
        })
    }

    /// Whether the extension constrains a kind of name that is not compared, such as a directoryName. The other kinds
    /// still apply.
    pub(super) fn has_unsupported(&self) -> bool {
        self.permitted.has_unsupported || self.excluded.has_unsupported
    }

    /// Returns the first name that the CA may not certify. An invalid name always fails, whichever kinds are
    /// constrained.
    pub(super) fn first_refused(&self, names: &SubjectAltNames) -> Option<String> {
        let hosts = names.hosts.iter().filter(|host| !self.allows_host(host));
        let emails = names.emails.iter().filter(|email| !self.allows_email(email));
        let uris = names.uri_hosts.iter().filter(|host| !self.allows_uri(host));
        let addresses = names.addresses.iter().filter(|address| !self.allows_address(**address));
        let mut refused = hosts
            .chain(emails)
            .chain(uris)
            .cloned()
            .chain(addresses.map(IpAddr::to_string));
        refused.next()
    }

    /// Whether the permitted and excluded subtrees allow a name. The second argument of `matches` is whether the
    /// subtree is an excluded one.
    fn allows<T>(&self, kind: fn(&ConstraintSubtrees) -> &Vec<T>, matches: impl Fn(&T, bool) -> bool) -> bool {
        let permitted = kind(&self.permitted);
        let excluded = kind(&self.excluded);
        (permitted.is_empty() || permitted.iter().any(|subtree| matches(subtree, false)))
            && !excluded.iter().any(|subtree| matches(subtree, true))
    }

    fn allows_host(&self, host: &str) -> bool {
        is_domain(host) && self.allows(|all| &all.hosts, |subtree, excluded| in_domain(host, subtree, excluded))
    }

    fn allows_email(&self, email: &str) -> bool {
        let Some((local, domain)) = mailbox(email) else {
            return false;
        };
        let matches = |(user, subtree): &(Option<String>, String), excluded| match user {
            Some(user) => *user == local && subtree.eq_ignore_ascii_case(domain),
            None => in_domain(domain, subtree, excluded),
        };
        self.allows(|all| &all.emails, matches)
    }

    fn allows_uri(&self, host_and_port: &str) -> bool {
        let host = host_and_port.rsplit_once(':').map_or(host_and_port, |(host, _)| host);
        let is_name = !host_and_port.is_empty() && !host.contains([':', '[', ']']) && host.parse::<IpAddr>().is_err();
        is_name
            && is_domain(host)
            && self.allows(
                |all| &all.uri_hosts,
                |subtree, excluded| in_domain(host, subtree, excluded),
            )
    }

    fn allows_address(&self, address: IpAddr) -> bool {
        self.allows(
            |all| &all.networks,
            |(network, mask), _| in_network(address, *network, *mask),
        )
    }
}

impl ConstraintSubtrees {
    fn parse(list: DerReader<'_>) -> Option<ConstraintSubtrees> {
        let domain = |base| {
            let text = ascii(base).filter(|text| *text != ".")?;
            is_domain(text.strip_prefix('.').unwrap_or(text)).then(|| text.to_string())
        };
        let mut found = ConstraintSubtrees::default();
        // The `minimum` and `maximum` fields of each X.509 GeneralSubtree are ignored.
        for (tag, base) in list.all(|list| list.read(SEQUENCE)?.any())? {
            match tag {
                DNS => found.hosts.push(domain(base)?),
                URI => found
                    .uri_hosts
                    .push(domain(base).filter(|host| host.parse::<IpAddr>().is_err())?),
                EMAIL if base.contains(&b'@') => {
                    let (local, domain) = mailbox(ascii(base)?)?;
                    found.emails.push((Some(local), domain.to_string()));
                }
                EMAIL => found.emails.push((None, domain(base)?)),
                IP => {
                    let (network, mask) = base.split_at(base.len() / 2);
                    let mut bits = mask
                        .iter()
                        .flat_map(|byte| (0..8).rev().map(move |bit| byte >> bit & 1));
                    let is_prefix = bits.by_ref().skip_while(|bit| *bit == 1).all(|bit| bit == 0);
                    found
                        .networks
                        .push((address(network)?, address(mask).filter(|_| is_prefix)?));
                }
                _ => found.has_unsupported = true,
            }
        }
        Some(found)
    }
}

/// Whether a DNS name is in the domain `subtree` of a name constraint: equal to it or below it, or only below it if it
/// begins with a dot. For an excluded domain, a wildcard name counts as soon as it can match that domain.
fn in_domain(name: &str, subtree: &str, is_excluded: bool) -> bool {
    if is_excluded
        && name.starts_with('*')
        && let Some(((_, parent), (_, other))) = name.split_once('.').zip(subtree.split_once('.'))
        && parent.eq_ignore_ascii_case(other)
    {
        return true;
    }
    let Some((labels, end)) = name
        .len()
        .checked_sub(subtree.len())
        .and_then(|at| name.split_at_checked(at))
    else {
        return false;
    };
    let is_at_label = subtree.is_empty() || subtree.starts_with('.') || labels.is_empty() || labels.ends_with('.');
    is_at_label && end.eq_ignore_ascii_case(subtree)
}

fn in_network(address: IpAddr, network: IpAddr, mask: IpAddr) -> bool {
    match (address, network, mask) {
        (IpAddr::V4(address), IpAddr::V4(network), IpAddr::V4(mask)) => address & mask == network & mask,
        (IpAddr::V6(address), IpAddr::V6(network), IpAddr::V6(mask)) => {
            // As in Go, an IPv4-mapped address never matches a native IPv6 network.
            address & mask == network & mask && address.to_ipv4_mapped().is_some() == network.to_ipv4_mapped().is_some()
        }
        _ => false,
    }
}
