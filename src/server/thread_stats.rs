//! What there is to be told of a member's threads, and of the mailboxes between them.

use super::log_thread::Ports;
use crate::reactor::accept::Target;
use crate::reactor::activity::{Activity, MailboxGauge, ThreadStats};
use crate::reactor::serve::ServeCore;

/// Of all threads that are joined by `ports`, and by `targets` with the one that accepts.
pub fn collect(serving: &[ServeCore], log: &Activity, ports: &Ports, targets: &[Target]) -> ThreadStats {
    let serve: Vec<_> = serving.iter().map(ServeCore::activity).collect();
    let mut mailboxes = Vec::new();
    let mut add = |core: &str, name, gauge| {
        mailboxes.push(MailboxGauge {
            name,
            core: core.to_string(),
            gauge,
        });
    };
    for (((name, _), port), target) in serve.iter().zip(&ports.cores).zip(targets) {
        add(name, "connections", target.gauge());
        add(name, "requests", port.requests.gauge());
        add(name, "answers", port.replies.gauge());
    }
    // The first core has the connections of peers.
    if let Some((name, _)) = serve.first() {
        add(name, "from-peers", ports.peers.events.gauge());
        add(name, "to-peers", ports.peers.orders.gauge());
    }
    ThreadStats {
        serve,
        log: log.clone(),
        mailboxes,
    }
}
