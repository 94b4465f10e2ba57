//! Keeps refusals, which anybody who can connect can cause, from rotating the other records out of the audit log.
//!
//! A rate limit would only postpone that, and a hard limit would let one client hide all later refusals. So refusals
//! get a share of the log that grows only with its other lines, and the excess goes to a file with its own rotation.

use super::log_file::LogFile;
use ringd_config::diagnostics::AuditConfig;
use ringd_config::log::LogRotation;
use std::io;
use std::path::PathBuf;

/// Refusals may take one byte of the audit log for this many bytes of other lines.
const AUDIT_BYTES_PER_REFUSAL_BYTE: u64 = 8;
/// The bytes of refusals that the audit log takes in a row, unless its files are so small that their share is less.
const AUDIT_REFUSAL_BURST_BYTES: u64 = 1 << 20;

/// The bytes of refusals that the audit log still takes.
pub(crate) struct RefusalAllowance {
    bytes: u64,
    bytes_max: u64,
}

impl RefusalAllowance {
    /// The full allowance of a log that is rotated at `file_bytes`.
    pub(super) fn new(file_bytes: u64) -> RefusalAllowance {
        let bytes = AUDIT_REFUSAL_BURST_BYTES.min(file_bytes / AUDIT_BYTES_PER_REFUSAL_BYTE);
        RefusalAllowance {
            bytes,
            bytes_max: bytes,
        }
    }

    pub(super) fn add(&mut self, bytes: u64) {
        self.bytes = self.bytes_max.min(self.bytes + bytes);
    }

    /// Whether a line of this length goes into the audit log. Refusals use up the allowance, and other lines renew it.
    pub(super) fn admit(&mut self, is_refusal: bool, length: u64) -> bool {
        if !is_refusal {
            self.add(length / AUDIT_BYTES_PER_REFUSAL_BYTE);
        } else if length <= self.bytes {
            self.bytes -= length;
        } else {
            return false;
        }
        true
    }
}

/// The file for the refusals that exceed the allowance: `audit-refused.log` next to `audit.log`.
pub(crate) struct RefusalOverflowFile {
    path: PathBuf,
    rotation: LogRotation,
    /// Opened on first use, because most members never need it.
    file: Option<LogFile>,
    error: Option<io::Error>,
}

impl RefusalOverflowFile {
    pub(super) fn new(config: &AuditConfig) -> RefusalOverflowFile {
        let mut name = config.path.file_stem().unwrap_or_default().to_owned();
        name.push("-refused");
        if let Some(extension) = config.path.extension() {
            name.push(".");
            name.push(extension);
        }
        RefusalOverflowFile {
            path: config.path.with_file_name(name),
            // Small, so that refusals cannot fill the disk of the audit log either.
            rotation: LogRotation {
                bytes_max: config.rotation.bytes_max / AUDIT_BYTES_PER_REFUSAL_BYTE,
                backups_max: Some(1),
                ..config.rotation
            },
            file: None,
            error: None,
        }
    }

    /// Appends lines. Returns whether they were written.
    pub(super) fn write(&mut self, lines: &str) -> bool {
        self.error = self.try_write(lines).err();
        self.error.is_none()
    }

    /// The error of the last write.
    pub(super) fn error(&self) -> Option<&io::Error> {
        self.error.as_ref()
    }

    fn try_write(&mut self, lines: &str) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            closed => closed.insert(LogFile::open(&self.path, Some(self.rotation))?),
        };
        file.follow_path();
        if self.error.is_some() {
            // The failed write may have left a partial line.
            file.write(b"\n")?;
        }
        file.write(lines.as_bytes())
    }
}
