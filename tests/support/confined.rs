//! Restricts a program's environment (seccomp, network namespace, locked memory), and raises a test's own limits.

use std::os::{fd::AsRawFd, unix::process::CommandExt};
use std::process::{Command, Stdio};
use std::{cell::Cell, env, io, net::UdpSocket, thread};

use ringd_reactor::start::{self, IoDriverKind};
use rustix::process::{Resource, Rlimit, setrlimit};
use rustix::thread::{CapabilitySet, remove_capability_from_bounding_set, set_no_new_privs};

use super::server::bound_to_this_thread;

pub use ringd_reactor::start::raise_descriptor_limit;

/// `RINGD_TEST_IN_USER_NAMESPACE` marks the process of [`rerun_in_user_namespace`].
const IS_RERUN: &str = "RINGD_TEST_IN_USER_NAMESPACE";

/// What a seccomp filter does about `io_uring_setup`.
#[derive(Clone, Copy, Debug)]
pub enum IoUringSeccompMode {
    /// `io_uring_setup` fails with this error number, as in containers.
    Fails(i32),
    /// `io_uring_setup` kills the process.
    Kills,
}

impl IoUringSeccompMode {
    fn action(self) -> u32 {
        match self {
            IoUringSeccompMode::Fails(errno) => libc::SECCOMP_RET_ERRNO | errno as u32,
            IoUringSeccompMode::Kills => libc::SECCOMP_RET_KILL_PROCESS,
        }
    }
}

/// Whether a server can use io_uring here. Reports a skip if not.
pub fn has_io_uring() -> bool {
    start::choose(Some(IoDriverKind::IoUring), 1)
        .inspect_err(|error| super::skipped(&format!("io_uring: {error}")))
        .is_ok()
}

/// The `--io-driver` flag of each driver that a server can use here. Reports a skip if io_uring is not among them.
pub fn io_driver_flags() -> impl Iterator<Item = &'static str> {
    let io_uring = has_io_uring().then_some("--io-driver=io_uring");
    io_uring.into_iter().chain(["--io-driver=epoll"])
}

/// Makes `io_uring_setup` fail with this error number, by a seccomp filter as container engines install one.
pub fn without_io_uring(command: &mut Command, errno: i32) {
    // SAFETY: the closure runs in the child between fork and exec and makes two system calls on memory of its own.
    unsafe {
        command.pre_exec(move || {
            filter(
                libc::SYS_io_uring_setup as u32,
                IoUringSeccompMode::Fails(errno).action(),
            )
        });
    }
}

/// Runs `test` on a thread with a seccomp filter for `io_uring_setup`. Processes started there inherit the filter.
pub fn confine(io_uring: IoUringSeccompMode, test: impl FnOnce() + Send + 'static) {
    on_new_thread(move || {
        filter(libc::SYS_io_uring_setup as u32, io_uring.action()).expect("a filter for this thread");
        test();
    });
}

/// Runs `test` on a thread in a new network namespace, which processes started there inherit. It has only the loopback
/// device, and all ports are free. Reports a skip if that is not permitted.
///
/// Call this on the test's own thread. Without root, the parts of the test outside of `test` run twice.
pub fn in_network_namespace(test: impl FnOnce() + Send + 'static) {
    let mut outcome = on_new_thread(move || make_network().map(|()| test()));
    if outcome.is_err() && env::var_os(IS_RERUN).is_none() {
        outcome = rerun_in_user_namespace();
    }
    if let Err(error) = outcome {
        super::skipped(&format!("a network namespace, by root or a user namespace: {error}"));
    }
}

/// Runs the calling test from its beginning as the root of a user namespace, and panics if it fails there. That takes a
/// new process, because one with several threads cannot enter a user namespace.
fn rerun_in_user_namespace() -> io::Result<()> {
    thread_local! {
        // One rerun covers all the network namespaces of a test.
        static HAS_PASSED: Cell<bool> = const { Cell::new(false) };
    }
    if HAS_PASSED.get() {
        return Ok(());
    }
    let unshare = || {
        let mut command = bound_to_this_thread("unshare".into());
        command.args(["--user", "--map-root-user"]);
        command
    };
    let trial = unshare().arg("true").output()?;
    if !trial.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&trial.stderr)));
    }
    let rerun = unshare()
        .arg(env::current_exe()?)
        .args([
            "--include-ignored",
            "--exact",
            thread::current().name().expect("a test's thread"),
        ])
        .env(IS_RERUN, "1")
        // Skips are reported there.
        .stderr(Stdio::inherit())
        .output()?;
    let report = String::from_utf8_lossy(&rerun.stdout);
    // A name that matches no test succeeds too.
    assert!(
        rerun.status.success() && report.contains(" 1 passed;"),
        "{}: {report}",
        rerun.status
    );
    HAS_PASSED.set(true);
    Ok(())
}

/// Runs `test` to its end on a new thread, which keeps the test's name for panics and skips.
fn on_new_thread<T: Send + 'static>(test: impl FnOnce() -> T + Send + 'static) -> T {
    let name = thread::current().name().unwrap_or_default().to_string();
    let thread = thread::Builder::new().name(name).spawn(test).expect("a thread");
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn make_network() -> io::Result<()> {
    // SAFETY: the call takes numbers only.
    check(unsafe { libc::unshare(libc::CLONE_NEWNET) })?;
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    // SAFETY: a request of nothing but numbers may be all zeros.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    request.ifr_name[0] = b'l' as libc::c_char;
    request.ifr_name[1] = b'o' as libc::c_char;
    request.ifr_ifru.ifru_flags = libc::IFF_UP as libc::c_short;
    // SAFETY: the socket is open, and `request` outlives the call, which reads it.
    check(unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS as _, &request) })
}

/// Limits the program's locked memory, even for root.
pub fn with_locked_memory(command: &mut Command, bytes: u64) {
    let limit = Rlimit {
        current: Some(bytes),
        maximum: Some(bytes),
    };
    let confine = move || {
        // This capability lifts the limit. Dropping it fails harmlessly if the process is not privileged.
        let _ = remove_capability_from_bounding_set(CapabilitySet::IPC_LOCK);
        Ok(setrlimit(Resource::Memlock, limit)?)
    };
    // SAFETY: the closure runs in the child between fork and exec and makes two system calls on memory of its own.
    unsafe {
        command.pre_exec(confine);
    }
}

/// Applies `action` to the system call with this number, in the calling thread and its descendants.
fn filter(number: u32, action: u32) -> io::Result<()> {
    let statement = |code: u32, k: u32| libc::sock_filter {
        code: code as u16,
        jt: 0,
        jf: 0,
        k,
    };
    let is_number = libc::sock_filter {
        jf: 1,
        ..statement(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, number)
    };
    let mut filter = [
        // The number of the system call is the first field of what a filter sees.
        statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0),
        is_number,
        statement(libc::BPF_RET | libc::BPF_K, action),
        statement(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_mut_ptr(),
    };
    set_no_new_privs(true)?;
    // SAFETY: `program` and the filter it points to outlive the call, and its length is theirs.
    check(unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &program) })
}

fn check(result: i32) -> io::Result<()> {
    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}
