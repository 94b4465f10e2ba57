//! systemd integration: readiness and watchdog notifications (sd_notify(3)), and logging to the journal.

use ringd_reactor::roles::CpuSet;
use ringd_reactor::signals;
use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;
use tracing::Level;

/// The journal's native protocol socket.
const JOURNAL: &str = "/run/systemd/journal/socket";

/// The bytes of a journal entry before its line: two fields, and the name and the length of the third.
const ENTRY_HEAD_BYTES: usize = 51;

/// The notification that the member serves clients.
pub(super) const READY: &str = "READY=1";
/// The notification that shutdown has begun.
pub(super) const STOPPING: &str = "STOPPING=1";

/// The notifications that are sent within each timeout of systemd's watchdog.
const KEEP_ALIVES_PER_TIMEOUT: u32 = 4;

static HAS_STUCK_CORE: AtomicBool = AtomicBool::new(false);

/// Starts the thread that keeps systemd's watchdog from restarting the process, if the unit has `WatchdogSec=`.
///
/// It pauses only while a core is stuck. The main thread could not send these notifications, because it waits for disks
/// and peers at startup, and systemd's watchdog stays on while the process restarts itself for a repair.
pub fn start_keep_alive() -> io::Result<()> {
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let is_watched = number("WATCHDOG_PID").is_none_or(|id| id == u64::from(std::process::id()));
    let Some(timeout_us) = number("WATCHDOG_USEC").filter(|timeout_us| is_watched && *timeout_us > 0) else {
        return Ok(());
    };
    // The socket stays open, so that a process without free descriptors is not restarted.
    let sender = UnixDatagram::unbound()?;
    let run = move || {
        loop {
            // This thread starts before `--cpus` is known.
            CpuSet::of_this_process().iter().for_each(CpuSet::pin_this_thread);
            if !HAS_STUCK_CORE.load(Ordering::Relaxed) {
                notify_with("WATCHDOG=1", |socket, message| send_to(&sender, socket, message));
            }
            thread::sleep(Duration::from_micros(timeout_us) / KEEP_ALIVES_PER_TIMEOUT);
        }
    };
    let thread = thread::Builder::new().name("systemd".to_string());
    signals::without_termination(|| thread.spawn(run)).map(drop)
}

/// Pauses or resumes the notifications of [`start_keep_alive`].
pub(super) fn set_stuck(has_stuck_core: bool) {
    HAS_STUCK_CORE.store(has_stuck_core, Ordering::Relaxed);
}

/// Notifies the service manager, if `NOTIFY_SOCKET` is set.
pub(super) fn notify(state: &str) {
    notify_with(state, |socket, message| {
        send_to(&UnixDatagram::unbound()?, socket, message)
    });
}

fn notify_with(state: &str, send: impl FnOnce(&OsStr, &[u8]) -> io::Result<()>) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else {
        return;
    };
    if let Err(error) = send(&socket, state.as_bytes()) {
        tracing::warn!(
            "failed to notify systemd of {state}: NOTIFY_SOCKET={}: {error}",
            socket.display()
        );
    }
}

/// Sends a datagram to a socket path, or to an abstract name if it starts with `@`.
fn send_to(sender: &UnixDatagram, socket: &OsStr, message: &[u8]) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    sender.send_to_addr(message, &address).map(drop)
}

/// A connection to the systemd journal.
#[derive(Debug)]
pub(crate) struct Journal {
    socket: UnixDatagram,
}

impl Journal {
    /// Connects to the local journal.
    pub(super) fn open() -> io::Result<Journal> {
        Journal::at(Path::new(JOURNAL))
    }

    fn at(path: &Path) -> io::Result<Journal> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(path)?;
        Ok(Journal { socket })
    }

    /// Encodes a line with its priority and the program's name.
    pub(super) fn entry(level: Level, line: &[u8]) -> Vec<u8> {
        let priority = match level {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            Level::DEBUG | Level::TRACE => 7,
        };
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        let mut message = format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=ringd\nMESSAGE\n").into_bytes();
        message.extend_from_slice(&(line.len() as u64).to_le_bytes());
        message.extend_from_slice(line);
        message.push(b'\n');
        message
    }

    /// Sends an entry. If the journal refuses it, its line goes to standard error.
    pub(super) fn send(&self, entry: &[u8]) -> io::Result<()> {
        let line = &entry[ENTRY_HEAD_BYTES..];
        self.socket
            .send(entry)
            .map(drop)
            .or_else(|_| io::stderr().write_all(line))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(socket: &UnixDatagram) -> Vec<u8> {
        let mut buffer = [0; 256];
        let length = socket.recv(&mut buffer).unwrap();
        buffer[..length].to_vec()
    }

    #[test]
    fn sockets_are_paths_or_abstract_names() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let by_path = UnixDatagram::bind(&path).unwrap();
        let sender = UnixDatagram::unbound().unwrap();
        send_to(&sender, path.as_os_str(), b"READY=1").unwrap();
        assert_eq!(received(&by_path), b"READY=1");
        let name = format!("ringd-test-{}", directory.path().display());
        let by_name = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        send_to(&sender, format!("@{name}").as_ref(), b"STOPPING=1").unwrap();
        assert_eq!(received(&by_name), b"STOPPING=1");
        assert!(send_to(&sender, "/nowhere/at/all".as_ref(), b"").is_err());
    }

    #[test]
    fn the_journal_gets_lines_with_their_priority() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("journal");
        let listener = UnixDatagram::bind(&path).unwrap();
        let line = b"{\"a\":1}\n";
        let entry = Journal::entry(Level::WARN, line);
        assert_eq!(&entry[ENTRY_HEAD_BYTES..], line);
        Journal::at(&path).unwrap().send(&entry).unwrap();
        let expected = b"PRIORITY=4\nSYSLOG_IDENTIFIER=ringd\nMESSAGE\n\x07\0\0\0\0\0\0\0{\"a\":1}\n";
        assert_eq!(received(&listener), expected);
    }
}
