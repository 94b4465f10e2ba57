//! Collects the handles through which metrics observe a member's threads and mailboxes.

use super::log_thread::LogCoreMailboxes;
use ringd_reactor::accept::ConnectionTargetCore;
use ringd_reactor::activity::{MailboxGauge, ThreadActivity, ThreadStats};
use ringd_reactor::serve::ServeCore;

/// Collects the statistics handles of all threads, and of the message queues to the log core (`ports`) and from the
/// acceptor (`targets`).
pub(super) fn collect(
    serving: &[ServeCore],
    log: &ThreadActivity,
    ports: &LogCoreMailboxes,
    targets: &[ConnectionTargetCore],
) -> ThreadStats {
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
    // The peer transport runs on the first serve core.
    if let Some((name, _)) = serve.first() {
        add(name, "from-peers", ports.peers.inputs.gauge());
        add(name, "to-peers", ports.peers.commands.gauge());
    }
    ThreadStats {
        serve,
        log: log.clone(),
        mailboxes,
    }
}
