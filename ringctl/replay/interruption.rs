//! The signals that end a replay.

use futures_util::future::select_all;
use std::io;
use tokio::signal::unix::{SignalKind, signal};

/// Catches the signals from now on. The future completes at the first one.
pub(super) fn listen() -> io::Result<impl Future<Output = ()>> {
    let mut signals = vec![signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?];
    // SAFETY: ignoring a signal runs no code, and nothing else in this program handles SIGHUP during a replay.
    let is_under_nohup = unsafe { libc::signal(libc::SIGHUP, libc::SIG_IGN) } == libc::SIG_IGN;
    if !is_under_nohup {
        signals.push(signal(SignalKind::hangup())?);
    }
    Ok(async move {
        select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
    })
}
