//! Private file systems, for full and failing disks. They require permission to mount.

use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

/// A mounted file system. Dropping it unmounts and deletes it.
pub struct MountedFileSystem {
    directory: TempDir,
    /// The image file of an ext4 file system.
    image: Option<PathBuf>,
}

impl MountedFileSystem {
    /// A tmpfs of this size. Reports a skip and returns `None` if this process may not mount.
    pub fn tmpfs(bytes: u64) -> Option<Self> {
        Self::in_memory("tmpfs", &format!("size={bytes}"))
    }

    /// A ramfs, which rejects O_DIRECT, unlike recent tmpfs. Reports a skip and returns `None` if this process may not
    /// mount.
    pub fn ramfs() -> Option<Self> {
        Self::in_memory("ramfs", "mode=700")
    }

    fn in_memory(kind: &str, options: &str) -> Option<Self> {
        let mount = Self {
            directory: temporary_directory(),
            image: None,
        };
        run(Command::new("mount")
            .args(["-t", kind, "-o", options, kind])
            .arg(mount.path()))?;
        Some(mount)
    }

    /// An ext4 file system of this size on a loop device. Reports a skip and returns `None` if this process may not
    /// mount.
    pub fn ext4(bytes: u64) -> Option<Self> {
        let directory = temporary_directory();
        let image = directory.path().join("image");
        let file = std::fs::File::create(&image).expect("an image file");
        file.set_len(bytes).expect("its length");
        run(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&image))?;
        let mount = Self {
            directory,
            image: Some(image.clone()),
        };
        std::fs::create_dir(mount.path()).expect("a directory to mount on");
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(mount.path()))?;
        Some(mount)
    }

    /// The mount point.
    pub fn path(&self) -> PathBuf {
        match self.image {
            Some(_) => self.directory.path().join("mounted"),
            None => self.directory.path().to_path_buf(),
        }
    }

    /// Truncates the image to `bytes`, so that reads beyond that fail with EIO.
    pub fn truncate_device(&self, bytes: u64) {
        let image = self.image.as_ref().expect("a file system in a file");
        let file = std::fs::File::options()
            .write(true)
            .open(image)
            .expect("the image file");
        file.set_len(bytes).expect("its length");
    }
}

impl Drop for MountedFileSystem {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.path()).status();
    }
}

fn temporary_directory() -> TempDir {
    let prefix = tempfile::Builder::new().prefix("ringd-mount-").tempdir();
    prefix.expect("a temporary directory")
}

/// `None` when the command fails, as it does where mounting is not permitted.
fn run(command: &mut Command) -> Option<()> {
    let problem = match command.output() {
        Ok(output) if output.status.success() => return Some(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => error.to_string(),
    };
    super::skipped(&format!("{command:?} to succeed: {}", problem.trim()));
    None
}
