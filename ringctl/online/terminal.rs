//! Standard input and output, password prompts, and signals.

use super::failure::{Failure, Result, exit};
use super::go;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::io::{self, BufRead, ErrorKind, Read, Write};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A long output is written in pieces of about this size, which save system calls and fit in the CPU's cache.
pub const BUFFER_BYTES: usize = 64 << 10;

/// Writes to standard output. A closed pipe ends the command silently, so that `watch | head` terminates.
pub fn write(bytes: impl AsRef<[u8]>) -> Result {
    let mut stdout = io::stdout().lock();
    let written = stdout.write_all(bytes.as_ref()).and_then(|()| stdout.flush());
    written.map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => Failure::silent(exit::BROKEN_PIPE),
        _ => Failure::new(exit::IO, format!("write /dev/stdout: {}", go::os_error(&error))),
    })
}

pub fn write_line(line: impl AsRef<[u8]>) -> Result {
    write([line.as_ref(), b"\n"].concat())
}

pub fn read_to_end() -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    io::stdin().read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads a line with its terminator, if it has one. A leading byte order mark is dropped.
pub fn read_line_blocking() -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    io::stdin().lock().read_until(b'\n', &mut line)?;
    ringd_config::input::stream_line(line).map_err(io::Error::other)
}

/// Reads a line without its terminator, while connections keep running. An unterminated line is the error `EOF`.
pub async fn read_line() -> Result<Vec<u8>, String> {
    let line = tokio::task::spawn_blocking(read_line_blocking).await;
    let line = line.map_err(|error| error.to_string())?;
    let mut line = line.map_err(|error| go::os_error(&error))?;
    line.pop_if(|last| *last == b'\n').ok_or("EOF")?;
    Ok(line)
}

/// Prints `prompt` and reads a line of standard input. On a terminal, the input is not echoed.
pub fn ask_password(prompt: &str) -> Result<String> {
    let line = {
        let _hidden = TerminalEchoGuard::start();
        write(prompt)?;
        read_line_blocking()
    };
    write("\n")?;
    let failed = |cause: String| Failure::error(format!("failed during password entry: {cause}"));
    let line = line.map_err(|error| failed(go::os_error(&error)))?;
    let password = super::password::decode(line).map_err(|cause| failed(cause.into()))?;
    Ok(super::password::trimmed(&password).to_string())
}

const FATAL_SIGNALS: [libc::c_int; 4] = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM];

/// Disables the terminal's echo until it is dropped or a signal ends the process.
struct TerminalEchoGuard {
    previous_handlers: [libc::sighandler_t; FATAL_SIGNALS.len()],
}

impl TerminalEchoGuard {
    fn start() -> Option<TerminalEchoGuard> {
        extern "C" fn restore_and_exit(_: libc::c_int) {
            set_echo(true);
            // SAFETY: `_exit` is async-signal-safe and has no preconditions.
            unsafe { libc::_exit(255) }
        }
        let handler = restore_and_exit as extern "C" fn(libc::c_int) as libc::sighandler_t;
        // SAFETY: the handler calls only async-signal-safe functions.
        let previous_handlers = FATAL_SIGNALS.map(|signal| unsafe { libc::signal(signal, handler) });
        let hidden = TerminalEchoGuard { previous_handlers };
        set_echo(false).then_some(hidden)
    }
}

impl Drop for TerminalEchoGuard {
    fn drop(&mut self) {
        set_echo(true);
        for (signal, handler) in FATAL_SIGNALS.into_iter().zip(self.previous_handlers) {
            // SAFETY: `handler` was the disposition of this signal. Prompts run before any handler is installed, so it
            // is SIG_DFL or SIG_IGN.
            unsafe { libc::signal(signal, handler) };
        }
    }
}

/// Returns `false` if standard input is not a terminal.
fn set_echo(is_enabled: bool) -> bool {
    // A signal handler calls this, so it avoids `io::stdin`, which may allocate.
    let terminal = rustix::stdio::stdin();
    let Ok(mut settings) = tcgetattr(terminal) else {
        return false;
    };
    settings.local_modes.set(LocalModes::ECHO, is_enabled);
    tcsetattr(terminal, OptionalActions::Now, &settings).is_ok()
}

/// SIGINT and SIGTERM. Once this exists, they no longer end the process.
pub struct StopSignals([Signal; 2]);

impl StopSignals {
    pub fn install() -> Result<StopSignals> {
        let install = |kind| signal(kind).map_err(|error| Failure::error(format!("failed to handle signals: {error}")));
        Ok(StopSignals([
            install(SignalKind::interrupt())?,
            install(SignalKind::terminate())?,
        ]))
    }

    pub async fn received(&mut self) {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}
