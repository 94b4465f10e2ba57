//! Private file systems, for full and failing disks. They require permission to mount.

use std::path::{Path, PathBuf};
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
        Self::ext4_at(None, bytes)
    }

    /// Like [`Self::ext4`], with the device's image at this path, if one is given.
    pub fn ext4_at(image: Option<&Path>, bytes: u64) -> Option<Self> {
        let (mount, image) = Self::unmounted_ext4(image, bytes, &[])?;
        run(Command::new("mount").args(["-o", "loop"]).arg(image).arg(mount.path()))?;
        Some(mount)
    }

    /// Like [`Self::ext4`], on a device with sectors of this size. Only recent kernels allow more than a memory page.
    pub fn ext4_with_sectors(bytes: u64, sector_bytes: u32) -> Option<Self> {
        let sector = sector_bytes.to_string();
        let (mount, image) = Self::unmounted_ext4(None, bytes, &["-b", &sector, "-O", "^has_journal"])?;
        let device = run(Command::new("losetup")
            .args(["--find", "--show", "--sector-size", &sector])
            .arg(image))?;
        let mounted = run(Command::new("mount").arg(device.trim()).arg(mount.path()));
        // The kernel defers this until the unmount.
        run(Command::new("losetup").args(["--detach", device.trim()]))?;
        mounted.and(Some(mount))
    }

    fn unmounted_ext4(image: Option<&Path>, bytes: u64, options: &[&str]) -> Option<(Self, PathBuf)> {
        let directory = temporary_directory();
        let image = image.map_or_else(|| directory.path().join("image"), Path::to_path_buf);
        let file = std::fs::File::create(&image).expect("an image file");
        file.set_len(bytes).expect("its length");
        run(Command::new("mkfs.ext4").args(["-q", "-F"]).args(options).arg(&image))?;
        let mount = Self {
            directory,
            image: Some(image.clone()),
        };
        std::fs::create_dir(mount.path()).expect("a directory to mount on");
        Some((mount, image))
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

/// The output of the command, or `None` when it fails, as it does where mounting is not permitted.
fn run(command: &mut Command) -> Option<String> {
    let problem = match command.output() {
        Ok(output) if output.status.success() => return Some(String::from_utf8_lossy(&output.stdout).into_owned()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => error.to_string(),
    };
    super::skipped(&format!("{command:?} to succeed: {}", problem.trim()));
    None
}
