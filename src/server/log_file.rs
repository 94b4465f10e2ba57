//! A log file with rotation like that of etcd's logger (lumberjack). A full file is renamed with a timestamp, for
//! example from `ringd.log` to `ringd-2026-01-02T15-04-05.000.log`, and old files are compressed and removed.
//!
//! Logs name keys and users, so only their owner can read them, and the group to which an operator has opened one.

use flate2::{Compression, write::GzEncoder};
use ringd_config::log::LogRotation;
use ringd_disk::file_system::FileSystem;
use ringd_reactor::disk::OsFileSystem;
use ringd_rpc::http::date::utc;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const PRIVATE: u32 = 0o600;

/// An open log file.
pub(crate) struct LogFile {
    path: PathBuf,
    file: File,
    length: u64,
    rotation: Option<LogRotation>,
    /// Whether a failed rotation has been reported. Further failures are not reported until the file is replaced.
    has_reported_rotation: bool,
    /// Whether a failure of [`LogFile::follow_path`] has been reported since that function last succeeded.
    has_reported_lost_path: bool,
}

impl LogFile {
    /// Opens the file for appending, creating it and its directory if needed.
    pub(super) fn open(path: &Path, rotation: Option<LogRotation>) -> io::Result<LogFile> {
        if let Some(directory) = path.parent() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        let file = File::options().create(true).append(true).mode(PRIVATE).open(path)?;
        let found = file.metadata()?;
        // A link such as /dev/stdout leads to a file that is somebody else's business.
        if found.is_file() && found.mode() & 0o007 != 0 && !path.is_symlink() {
            // Only the owner may change the mode, and another owner has chosen it.
            let _ = file.set_permissions(Permissions::from_mode(PRIVATE));
        }
        let length = found.len();
        Ok(LogFile {
            path: path.to_path_buf(),
            file,
            length,
            rotation,
            has_reported_rotation: false,
            has_reported_lost_path: false,
        })
    }

    /// Opens the path again if the file was moved or deleted, and notices if it was truncated, as logrotate does.
    /// If that fails, the lines go to the file that is still open.
    pub(super) fn follow_path(&mut self) {
        let result = self.reopen_if_moved();
        let was_reported = std::mem::replace(&mut self.has_reported_lost_path, result.is_err());
        if let Err(error) = result
            && !was_reported
        {
            tracing::warn!(path = %self.path.display(), %error, "failed to reopen a log file; writing to the open one");
        }
    }

    fn reopen_if_moved(&mut self) -> io::Result<()> {
        let open = self.file.metadata()?;
        self.length = open.len();
        let is_same = |found: fs::Metadata| (found.dev(), found.ino()) == (open.dev(), open.ino());
        if open.is_file() && !fs::metadata(&self.path).is_ok_and(is_same) {
            *self = LogFile::open(&self.path, self.rotation)?;
        }
        Ok(())
    }

    /// Appends a line, rotating first if it would exceed the size limit.
    pub(super) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let length = self.length + line.len() as u64;
        if let Some(rotation) = self
            .rotation
            .filter(|rotation| length > rotation.bytes_max && self.length > 0)
            && let Err(error) = self.rotate(rotation)
            && !std::mem::replace(&mut self.has_reported_rotation, true)
        {
            // The line goes to the current file, and the next line tries the rotation again.
            let path = self.path.display();
            tracing::warn!(%path, %error, "failed to rotate a log file; writing to the current one");
        }
        let written = self.file.write_all(line);
        // Failed writes must not count, or a full disk would rotate the old files away.
        self.length = match written {
            Ok(()) => self.length + line.len() as u64,
            Err(_) => self.file.metadata().map_or(self.length, |metadata| metadata.len()),
        };
        written
    }

    fn rotate(&mut self, rotation: LogRotation) -> io::Result<()> {
        let backups = RotatedFiles::of(&self.path);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let rotated = backups.path(now);
        match fs::rename(&self.path, &rotated) {
            // An earlier rotation may have renamed the file, and then failed to open the next one.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        *self = LogFile::open(&self.path, Some(rotation))?;
        inherit_group_access(&rotated, &self.path);
        // Compression is slow, so do not block logging on it.
        // If no thread can be spawned, the next rotation cleans up these files too.
        let thread = thread::Builder::new().name("log-files".to_string());
        let _ = thread.spawn(move || backups.clean_up(rotation, now));
        Ok(())
    }
}

/// Keeps a log readable for the group that could read its predecessor, such as that of a log shipper.
fn inherit_group_access(predecessor: &Path, path: &Path) {
    if fs::metadata(predecessor).is_ok_and(|found| found.mode() & 0o047 == 0o040) {
        // After a failure the file stays private.
        let _ = OsFileSystem.copy_ownership(predecessor, path, PRIVATE);
    }
}

/// The rotated files of a log.
struct RotatedFiles {
    directory: PathBuf,
    /// The part of the file name before the timestamp.
    prefix: String,
    /// The part of the file name after the timestamp.
    suffix: String,
}

impl RotatedFiles {
    fn of(path: &Path) -> RotatedFiles {
        let text = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
        let suffix = path.extension().map(|_| format!(".{}", text(path.extension())));
        RotatedFiles {
            directory: path.parent().unwrap_or(Path::new("")).to_path_buf(),
            prefix: format!("{}-", text(path.file_stem())),
            suffix: suffix.unwrap_or_default(),
        }
    }

    fn path(&self, time: Duration) -> PathBuf {
        self.directory
            .join(format!("{}{}{}", self.prefix, stamp(time), self.suffix))
    }

    /// The timestamp in a rotated file's name, and whether the file is compressed.
    fn time<'a>(&self, name: &'a str) -> Option<(&'a str, bool)> {
        let plain = name.strip_suffix(".gz");
        let time = plain
            .unwrap_or(name)
            .strip_prefix(&self.prefix)?
            .strip_suffix(&self.suffix)?;
        let is_digit = |(at, c): (usize, char)| c.is_ascii_digit() || "-T.".contains(c) && at >= 4;
        let is_time = time.len() == stamp(Duration::ZERO).len() && time.char_indices().all(is_digit);
        is_time.then_some((time, plain.is_some()))
    }

    /// Removes files beyond the count or age limit, and compresses the rest if configured.
    fn clean_up(&self, rotation: LogRotation, now: Duration) {
        // Two rotations in a row must not compress the same file at once.
        static CLEANUP: Mutex<()> = Mutex::new(());
        let _guard = CLEANUP.lock().unwrap_or_else(PoisonError::into_inner);
        let directory = if self.directory.as_os_str().is_empty() {
            Path::new(".")
        } else {
            &self.directory
        };
        let entries = match fs::read_dir(directory) {
            Ok(entries) => entries.flatten(),
            Err(error) => {
                let path = directory.display();
                return tracing::warn!(%path, %error, "failed to list the rotated log files; keeping all");
            }
        };
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let mut names: Vec<String> = names.filter(|name| self.time(name).is_some()).collect();
        names.sort_by(|one, other| self.time(other).cmp(&self.time(one)));
        let oldest = rotation.age_max.map(|age| stamp(now.saturating_sub(age)));
        for (newer, name) in names.iter().enumerate() {
            let Some((time, is_compressed)) = self.time(name) else {
                continue;
            };
            let path = directory.join(name);
            let is_too_old = oldest.as_deref().is_some_and(|oldest| time < oldest);
            let done = if is_too_old || rotation.backups_max.is_some_and(|max| newer >= max) {
                fs::remove_file(&path)
            } else if rotation.compresses && !is_compressed {
                compress(&path)
            } else {
                Ok(())
            };
            if let Err(error) = done {
                tracing::warn!(
                    "failed to compress or remove rotated log file {}: {error}",
                    path.display()
                );
            }
        }
    }
}

/// Formats a timestamp so that the names of rotated log files sort by age.
fn stamp(since_1970: Duration) -> String {
    utc(since_1970).format("%Y-%m-%dT%H-%M-%S%.3f").to_string()
}

/// Replaces a file by its gzip-compressed version.
fn compress(path: &Path) -> io::Result<()> {
    let mut compressed = path.as_os_str().to_owned();
    compressed.push(".gz");
    let mut options = File::options();
    options.write(true).create(true).truncate(true);
    let file = options.mode(PRIVATE).open(&compressed)?;
    inherit_group_access(path, compressed.as_ref());
    let mut encoder = GzEncoder::new(file, Compression::default());
    let written = io::copy(&mut File::open(path)?, &mut encoder).and_then(|_| encoder.finish());
    match written {
        Ok(_) => fs::remove_file(path),
        Err(error) => {
            let _ = fs::remove_file(&compressed);
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    const ROTATION: LogRotation = LogRotation {
        bytes_max: 10,
        age_max: None,
        backups_max: None,
        compresses: false,
    };

    /// The names and contents of the files in a directory, sorted by name.
    fn files(directory: &Path) -> Vec<(String, String)> {
        let mut files: Vec<_> = fs::read_dir(directory)
            .unwrap()
            .map(|entry| {
                let path = entry.unwrap().path();
                let mut text = String::new();
                let file = File::open(&path).unwrap();
                match path.extension().is_some_and(|extension| extension == "gz") {
                    true => flate2::read::GzDecoder::new(file).read_to_string(&mut text),
                    false => { file }.read_to_string(&mut text),
                }
                .unwrap();
                (path.file_name().unwrap().to_str().unwrap().to_string(), text)
            })
            .collect();
        files.sort();
        files
    }

    #[test]
    fn full_file_is_renamed_with_a_timestamp() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("new/ringd.log");
        for line in ["first\n", "2\n", "third\n"] {
            LogFile::open(&path, Some(ROTATION))
                .unwrap()
                .write(line.as_bytes())
                .unwrap();
        }
        let files = files(path.parent().unwrap());
        let texts: Vec<&str> = files.iter().map(|(_, text)| text.as_str()).collect();
        assert_eq!(texts, ["first\n2\n", "third\n"]);
        assert!(RotatedFiles::of(&path).time(&files[0].0).is_some(), "{files:?}");
        assert_eq!(files[1].0, "ringd.log");
    }

    #[test]
    fn failed_rotation_is_reported_once_and_loses_no_line() {
        let directory = tempfile::tempdir().unwrap();
        // With a timestamp this name is too long, so the rename fails even for root.
        let path = directory.path().join("a".repeat(250));
        let mut file = LogFile::open(&path, Some(ROTATION)).unwrap();
        let log = ringd_log_core::logged::logged(|| {
            file.write(b"first line\n").unwrap();
            file.write(b"2\n").unwrap();
            file.write(b"3\n").unwrap();
        });
        assert_eq!(log.matches("failed to rotate a log file").count(), 1, "{log}");
        assert_eq!(fs::read_to_string(&path).unwrap(), "first line\n2\n3\n");
    }

    #[test]
    fn rotation_opens_a_new_file_if_the_full_one_has_lost_its_name() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.log");
        let mut file = LogFile::open(&path, Some(ROTATION)).unwrap();
        file.write(b"first line\n").unwrap();
        fs::rename(&path, directory.path().join("renamed")).unwrap();
        file.write(b"2\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "2\n");
    }

    #[test]
    fn old_files_are_compressed_and_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.log");
        let backups = RotatedFiles::of(&path);
        let day = Duration::from_secs(86_400);
        for age in 1..=4 {
            fs::write(backups.path((10 - age) * day), age.to_string()).unwrap();
        }
        let others = ["a-b.log", "a.log"];
        for name in others {
            fs::write(directory.path().join(name), "").unwrap();
        }
        let ages = |rotation| {
            backups.clean_up(rotation, 10 * day);
            let files = files(directory.path()).into_iter().filter(|(_, text)| !text.is_empty());
            let ages: Vec<(bool, String)> = files.map(|(name, text)| (name.ends_with(".gz"), text)).collect();
            ages
        };
        let mut rotation = ROTATION;
        rotation.age_max = Some(3 * day);
        assert_eq!(ages(rotation), ["3", "2", "1"].map(|age| (false, age.to_string())));
        (rotation.backups_max, rotation.compresses) = (Some(2), true);
        for _ in 0..2 {
            assert_eq!(ages(rotation), ["2", "1"].map(|age| (true, age.to_string())));
        }
        assert!(others.iter().all(|name| directory.path().join(name).exists()));
    }
}
