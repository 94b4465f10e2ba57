//! Runs a member on threads of this process, on Unix sockets in a temporary directory.

use super::cost;
use super::wire::{IDENTITY, wait_for};
use ringd_config::Config;
use ringd_config::parse::{self, CommandLineAction};
use ringd_server::{ServerError, logging};
use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::thread::{self, JoinHandle};
use std::{env, fs, io};
use tempfile::TempDir;

/// Peer URLs at which no socket can exist. The member advertises the first.
pub const URLS: [&str; 3] = ["unix:///dev/null/a", "unix:///dev/null/b", "unixs:///dev/null/c"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Client,
    ClientTls,
    Peer,
    PeerTls,
}

/// The files of a data directory, by their relative paths.
pub type Files = BTreeMap<PathBuf, SparseFile>;

/// A file without its blocks of zeros, since most of a small member's files is preallocated space.
#[derive(Default, PartialEq, Eq)]
pub struct SparseFile {
    length: u64,
    blocks: Vec<(u64, Vec<u8>)>,
}

impl SparseFile {
    fn read(path: &Path) -> io::Result<SparseFile> {
        static ZEROS: [u8; 64 << 10] = [0; _];
        let file = fs::File::open(path)?;
        let mut sparse = SparseFile::default();
        let mut block = ZEROS;
        while let length @ 1.. = file.read_at(&mut block, sparse.length)? {
            if block[..length] != ZEROS[..length] {
                sparse.blocks.push((sparse.length, block[..length].to_vec()));
            }
            sparse.length += length as u64;
        }
        Ok(sparse)
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        let file = fs::File::create(path)?;
        for (offset, block) in &self.blocks {
            file.write_all_at(block, *offset)?;
        }
        file.set_len(self.length)
    }
}

pub struct Server {
    pub directory: TempDir,
    main: JoinHandle<Result<(), ServerError>>,
    /// The thread that waits for this member's SIGTERM.
    signals: libc::pid_t,
}

impl Server {
    /// Returns once the sockets are bound.
    pub fn start(files: &Files, flags: &[&str]) -> Server {
        let directory = tempfile::Builder::new()
            .prefix("member")
            .tempdir()
            .expect("a directory");
        for (path, content) in files {
            let path = directory.path().join("data").join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
            content.write(&path).expect("a copy");
        }
        let config = configure(directory.path(), flags);
        static LOGGING: Once = Once::new();
        LOGGING.call_once(|| logging::start(&config.log).expect("a log"));
        let earlier = Vec::from_iter(cost::threads().map(|thread| thread.id));
        let own_socket = socket(directory.path(), Port::Client);
        let main = thread::spawn(move || {
            forbid_dialing();
            let dialed = UnixStream::connect(own_socket).map_err(|error| error.kind());
            assert_eq!(dialed.err(), Some(io::ErrorKind::PermissionDenied));
            ringd_server::run(&config).inspect_err(|error| eprintln!("the member has exited: {error}"))
        });
        let signals = wait_for("the member's start", || {
            let has_exited = main.is_finished();
            let found = cost::threads().find(|thread| thread.name == "signals" && !earlier.contains(&thread.id));
            assert!(found.is_some() || !has_exited, "the member has failed to start");
            found.map(|thread| thread.id)
        });
        Server {
            directory,
            main,
            signals,
        }
    }

    pub fn socket(&self, port: Port) -> PathBuf {
        socket(self.directory.path(), port)
    }

    pub fn has_exited(&self) -> bool {
        self.main.is_finished()
    }

    /// The files after a crash now. A clean stop writes a checkpoint, which leaves nothing to replay.
    pub fn files(&self) -> Files {
        let root = self.directory.path().join("data");
        wait_for("a pause in the member's writes", || {
            let files = read_files(&root).ok()?;
            (files == read_files(&root).ok()?).then_some(files)
        })
    }

    /// Returns the directory too, so that the caller decides how long it stays.
    pub fn stop(self) -> (Result<(), ServerError>, TempDir) {
        // SAFETY: the call takes numbers only, and reaches only a thread of this process.
        let signal = || unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), self.signals, libc::SIGTERM) };
        signal();
        wait_for("the member's stop", || self.has_exited().then_some(()));
        // The thread ends at the first signal that it cannot pass on.
        signal();
        (self.main.join().expect("no panic"), self.directory)
    }
}

fn socket(directory: &Path, port: Port) -> PathBuf {
    directory.join(format!("{port:?}"))
}

fn configure(directory: &Path, flags: &[&str]) -> Config {
    fs::write(directory.join("cert"), IDENTITY.cert.pem()).expect("a certificate");
    fs::write(directory.join("key"), IDENTITY.signing_key.serialize_pem()).expect("a key");
    let root = directory.display();
    let own = [
        format!("--data-dir={root}/data"),
        format!("--listen-client-urls=unix://{root}/Client,unixs://{root}/ClientTls"),
        format!("--listen-peer-urls=unix://{root}/Peer,unixs://{root}/PeerTls"),
        format!("--advertise-client-urls={}", URLS[0]),
        format!("--initial-advertise-peer-urls={}", URLS[0]),
        format!("--initial-cluster=default={}", URLS[0]),
        format!("--cert-file={root}/cert"),
        format!("--key-file={root}/key"),
        format!("--peer-cert-file={root}/cert"),
        format!("--peer-key-file={root}/key"),
        format!("--audit-log={root}/audit"),
        // `FUZZ_LOG` names the log's output. Its lines quote input, so they are formatted even if nobody reads them.
        format!(
            "--log-outputs={}",
            env::var("FUZZ_LOG").as_deref().unwrap_or("/dev/null")
        ),
    ];
    let fixed = [
        "--unsafe-no-fsync",
        "--cores=1",
        "--memory-budget=256MiB",
        "--bcrypt-cost=4",
        "--auth-token-ttl=86400",
    ];
    let arguments = own.iter().map(String::as_str).chain(fixed).chain(flags.iter().copied());
    match parse::read(arguments, []).expect("known flags") {
        CommandLineAction::Start(raw) => Config::from_raw(raw).expect("valid flags"),
        _ => unreachable!("no flag selects another action"),
    }
}

fn read_files(root: &Path) -> io::Result<Files> {
    let mut files = Files::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root.join(&directory))? {
            let entry = entry?;
            let path = directory.join(entry.file_name());
            if entry.file_type()?.is_dir() {
                directories.push(path);
            } else {
                files.insert(path, SparseFile::read(&entry.path())?);
            }
        }
    }
    Ok(files)
}

/// Denies `connect`, and all but Unix sockets, to this thread and its descendants, because inputs make up peer URLs. A
/// network namespace would need privileges, and would leave the machine's Unix sockets within reach.
fn forbid_dialing() {
    let instruction = |code: u32, k, jt, jf| libc::sock_filter {
        code: code as u16,
        jt,
        jf,
        k,
    };
    let load = |offset: usize| instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset as u32, 0, 0);
    let skip = |value, if_equal, otherwise| instruction(libc::BPF_JMP | libc::BPF_JEQ, value, if_equal, otherwise);
    let mut filter = [
        load(std::mem::offset_of!(libc::seccomp_data, nr)),
        skip(libc::SYS_connect as u32, 3, 0),
        skip(libc::SYS_socket as u32, 0, 3),
        load(std::mem::offset_of!(libc::seccomp_data, args)),
        skip(libc::AF_UNIX as u32, 1, 0),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_ERRNO | libc::EACCES as u32, 0, 0),
        instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0, 0),
    ];
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_mut_ptr(),
    };
    // SAFETY: `program` and its filter outlive the calls, and its length is the filter's.
    let is_installed = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
            && libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &program) == 0
    };
    assert!(
        is_installed,
        "failed to install a seccomp filter: {}",
        io::Error::last_os_error()
    );
}
