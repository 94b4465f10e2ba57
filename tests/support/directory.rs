//! Temporary directories, of which a failing test leaves a copy in `target/failed-tests`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io, thread};

use super::server::target_directory;

/// The directory may be on a disk that the test has stalled.
const COPY_SECONDS_MAX: &str = "30";

/// A directory that is removed when it is dropped.
#[derive(Debug)]
pub struct TestDirectory(tempfile::TempDir);

impl TestDirectory {
    /// Creates one in the usual temporary directory.
    pub fn create() -> io::Result<TestDirectory> {
        TestDirectory::create_in(std::env::temp_dir())
    }

    pub fn create_in(parent: impl AsRef<Path>) -> io::Result<TestDirectory> {
        let directory = tempfile::Builder::new().prefix("ringd-test-").tempdir_in(parent)?;
        Ok(TestDirectory(directory))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

impl AsRef<Path> for TestDirectory {
    fn as_ref(&self) -> &Path {
        self.path()
    }
}

/// Where the running test's directories are kept if it fails.
fn failure_directory() -> PathBuf {
    let test = thread::current().name().unwrap_or("unnamed").replace("::", ".");
    target_directory().join("failed-tests").join(test)
}

impl Drop for TestDirectory {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        // A copy, because the directory may be on a file system that the test is about to unmount.
        let kept = failure_directory();
        let _ = fs::create_dir_all(&kept);
        let mut copy = Command::new("timeout");
        copy.args([COPY_SECONDS_MAX, "cp", "-R", "--sparse=always", "--one-file-system"]);
        let is_whole = (copy.arg(self.path()).arg(&kept).status()).is_ok_and(|status| status.success());
        let part = if is_whole { "" } else { "a part of " };
        eprintln!("kept {part}{} in {}", self.path().display(), kept.display());
    }
}
