//! Chooses the I/O driver at startup, and diagnoses why io_uring is unavailable.

use super::ring;
use crate::limits::{LOG_RING_ENTRIES, SERVE_RING_ENTRIES};
use rustix::process::{Resource, getrlimit, setrlimit};
use std::io;

/// How event loops wait for sockets and files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IoDriverKind {
    /// One io_uring ring per event loop.
    #[default]
    IoUring,
    /// epoll for sockets, a few threads for files.
    Epoll,
}

/// Why the reactor cannot start, or cannot use io_uring.
#[derive(Debug, thiserror::Error)]
pub enum ReactorStartError {
    /// The kernel has no io_uring.
    #[error("this kernel has no io_uring (ENOSYS): run Linux 5.13 or newer, built with CONFIG_IO_URING")]
    Missing,
    /// The kernel's io_uring lacks required features.
    #[error("this kernel's io_uring is too old: run Linux 5.13 or newer")]
    TooOld,
    /// io_uring is disabled by the sysctl `kernel.io_uring_disabled`.
    #[error(
        "io_uring is disabled on this machine (kernel.io_uring_disabled = {setting}): set it with `sysctl \
         kernel.io_uring_disabled=0`{}",
        if *setting == 1 { ", or run as a member of the group kernel.io_uring_group" } else { "" }
    )]
    Disabled {
        /// The sysctl's value. 1: disabled for unprivileged processes. 2: disabled for all.
        setting: u32,
    },
    /// io_uring is forbidden by a seccomp profile or a security module.
    #[error(
        "io_uring is forbidden to this process (EPERM, and kernel.io_uring_disabled is 0), probably by a container's \
        default seccomp profile; use the profile docs/seccomp-ringd.json (docker: --security-opt \
        seccomp=docs/seccomp-ringd.json, Kubernetes: securityContext.seccompProfile of type Localhost)"
    )]
    Forbidden,
    /// The rings exceed the locked memory limit.
    #[error(
        "failed to allocate io_uring rings: they need about {needed_kib} KiB, but this user's processes together may \
        lock {limit_kib} KiB (RLIMIT_MEMLOCK); raise the limit (systemd: LimitMEMLOCK=, docker: --ulimit memlock=)"
    )]
    LockedMemory {
        /// The total size of all io_uring rings, in KiB.
        needed_kib: u64,
        /// The locked memory limit, after raising it to the hard limit.
        limit_kib: u64,
    },
    /// io_uring setup failed for another reason.
    #[error("failed to set up io_uring: {0}")]
    Setup(io::Error),
    /// The async executor of a serve core could not be created.
    #[error("failed to start a serve core: {0}")]
    Executor(String),
    /// Another system error, such as a lack of threads, descriptors or memory.
    #[error("failed to start the I/O event loop: {0}")]
    System(#[from] io::Error),
}

/// Raises the limit on open files to its hard limit.
pub fn raise_descriptor_limit() {
    raise(Resource::Nofile);
}

/// Chooses the I/O driver for the log core and `serve_cores` serve cores, and raises resource limits to their
/// hard limits. If none is requested, prefers io_uring and falls back to epoll with a warning. Call before threads
/// start.
pub fn choose(requested: Option<IoDriverKind>, serve_cores: usize) -> Result<IoDriverKind, ReactorStartError> {
    raise_descriptor_limit();
    if requested == Some(IoDriverKind::Epoll) {
        return Ok(IoDriverKind::Epoll);
    }
    // Some kernels count rings as locked memory.
    raise(Resource::Memlock);
    match try_rings(serve_cores) {
        Ok(()) => Ok(IoDriverKind::IoUring),
        Err(error) if requested.is_none() => {
            tracing::warn!("using epoll and threads instead of io_uring, at lower performance: {error}");
            Ok(IoDriverKind::Epoll)
        }
        Err(error) => Err(error),
    }
}

/// Checks that the io_uring rings of all event loops can exist at the same time.
fn try_rings(serve_cores: usize) -> Result<(), ReactorStartError> {
    let sizes = || std::iter::once(LOG_RING_ENTRIES).chain(std::iter::repeat_n(SERVE_RING_ENTRIES, serve_cores));
    let rings: io::Result<Vec<_>> = sizes().map(ring::build).collect();
    match rings {
        Ok(rings) if rings.iter().all(ring::has_required_features) => Ok(()),
        Ok(_) => Err(ReactorStartError::TooOld),
        Err(error) => Err(explain(error, sizes().map(ring::bytes).sum())),
    }
}

/// Logs that the thread named `core` falls back to epoll because its io_uring of `entries` entries was not created.
pub(super) fn log_fallback(core: &str, entries: u32, error: io::Error) {
    let reason = explain(error, ring::bytes(entries));
    tracing::warn!("the {core} event loop uses epoll and threads instead of io_uring, at lower performance: {reason}");
}

/// The cause of a failed io_uring_setup for rings that take `needed` bytes.
fn explain(error: io::Error, needed: u64) -> ReactorStartError {
    if error.raw_os_error() == Some(libc::ENOMEM)
        && let Some(limit) = getrlimit(Resource::Memlock).current
    {
        return ReactorStartError::LockedMemory {
            needed_kib: needed / 1024,
            limit_kib: limit / 1024,
        };
    }
    let disabled = std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled").ok();
    explain_refusal(error, disabled.as_deref())
}

/// The cause of a refused io_uring_setup, given the text of `kernel.io_uring_disabled`.
fn explain_refusal(error: io::Error, disabled: Option<&str>) -> ReactorStartError {
    match error.raw_os_error() {
        Some(libc::ENOSYS) => ReactorStartError::Missing,
        Some(libc::EPERM | libc::EACCES) => match disabled.and_then(|text| text.trim().parse().ok()) {
            Some(setting) if setting > 0 => ReactorStartError::Disabled { setting },
            _ => ReactorStartError::Forbidden,
        },
        Some(libc::EINVAL) => ReactorStartError::TooOld,
        _ => ReactorStartError::Setup(error),
    }
}

/// The current descriptor limit, which may change while the process runs.
pub(super) fn descriptors_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Raises a soft limit to its hard one. If that is refused, the soft limit stays in force.
fn raise(resource: Resource) {
    let mut limit = getrlimit(resource);
    limit.current = limit.maximum;
    let _ = setrlimit(resource, limit);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::has_io_uring;

    #[test]
    fn epoll_is_always_available() {
        assert_eq!(choose(Some(IoDriverKind::Epoll), 1).unwrap(), IoDriverKind::Epoll);
        choose(None, 1).unwrap();
    }

    #[test]
    fn io_uring_is_preferred_where_it_is_available() {
        if has_io_uring() {
            assert_eq!(choose(None, 1).unwrap(), IoDriverKind::IoUring);
        }
    }

    #[test]
    fn setup_errors_include_a_remedy() {
        let text = |errno, disabled| explain_refusal(io::Error::from_raw_os_error(errno), disabled).to_string();
        assert!(text(libc::ENOSYS, None).contains("5.13"));
        let disabled = text(libc::EPERM, Some("1\n"));
        assert!(
            disabled.contains("io_uring_disabled = 1") && disabled.contains("io_uring_group"),
            "{disabled}"
        );
        let disabled = text(libc::EPERM, Some("2\n"));
        assert!(
            disabled.contains("io_uring_disabled = 2") && !disabled.contains("io_uring_group"),
            "{disabled}"
        );
        assert!(text(libc::EPERM, Some("0\n")).contains("docs/seccomp-ringd.json"));
        assert!(text(libc::EPERM, None).contains("docs/seccomp-ringd.json"));
        assert!(text(libc::EMFILE, None).contains("failed to set up io_uring: Too many open files"));
    }
}
