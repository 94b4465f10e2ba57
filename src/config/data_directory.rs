//! Detects a `--data-dir` that narrowly misses a member's data directory: by one level, or by a line end in its name.
//! With such a flag, ringd would bootstrap an empty cluster.

use super::cluster::has_log;
use super::raw::RawConfig;
use super::{ConfigError, DirectoryConfig};
use std::path::{Path, PathBuf};

/// Whether a directory has the files that belong in `member`.
fn is_member_directory(directory: &Path) -> bool {
    let snapshots = directory.join("snap");
    snapshots.join("db").is_file() || (snapshots.is_dir() && has_log(&directory.join("wal")))
}

/// Refuses to create a member inside the files of another. Returns a warning if that has already happened.
pub(super) fn check(raw: &RawConfig) -> Result<Option<String>, ConfigError> {
    let directories = DirectoryConfig::from_raw(raw);
    refuse_line_ends(raw, &directories)?;
    let data = &directories.data;
    let Ok(real) = data.canonicalize() else {
        return Ok(None);
    };
    let is_new = !real.join("member").exists();
    let levels = if real.ends_with("snap") || real.ends_with("wal") {
        2
    } else {
        1
    };
    let Some(member) = real.ancestors().take(levels).find(|path| is_member_directory(path)) else {
        // A member that joins gets the cluster's data.
        if is_new && raw.get("initial-cluster-state") != "existing" {
            refuse_member_below(data)?;
        }
        return Ok(None);
    };
    let remedy = match member.parent().filter(|_| member.ends_with("member")) {
        Some(parent) => format!("pass --data-dir={}", parent.display()),
        None => format!("move snap and wal into {}", member.join("member").display()),
    };
    let problem = format!(
        "--data-dir: {} holds files of a member, which this data directory would ignore; to use them, {remedy}",
        data.display()
    );
    if is_new {
        Err(ConfigError::new(problem))
    } else {
        Ok(Some(problem))
    }
}

fn refuse_member_below(data: &Path) -> Result<(), ConfigError> {
    let children = data.read_dir().into_iter().flatten().flatten();
    let mut children = children.filter(|entry| !entry.file_name().to_string_lossy().contains(".set-aside-"));
    let Some(child) = children.find(|child| is_member_directory(&child.path().join("member"))) else {
        return Ok(());
    };
    Err(ConfigError::new(format!(
        "--data-dir: {} has no member, but a directory in it has; did you mean --data-dir={}? To start empty, move \
         that directory elsewhere",
        data.display(),
        child.path().display()
    )))
}

/// etcd and ringd 0.5.0 take a setting's line end as a part of the directory's name, and store the data there. Once
/// the settings are clean and their directory has a member too, the operator has chosen between the two.
fn refuse_line_ends(raw: &RawConfig, directories: &DirectoryConfig) -> Result<(), ConfigError> {
    let DirectoryConfig { data, wal } = directories;
    if data.join("member").exists() && has_log(wal) && !raw.had_line_ends {
        return Ok(());
    }
    for end in ["\r", "\n", "\r\n"] {
        let with_end = |flag| {
            let mut path = raw.os_str(flag).to_owned();
            path.push(end);
            PathBuf::from(path)
        };
        let by_name = PathBuf::from(format!("{}{end}.etcd", raw.get("name")));
        let by_name = raw.os_str("data-dir").is_empty().then_some(by_name);
        let mut others = [with_end("data-dir")].into_iter().chain(by_name);
        let of_data = others.find(|other| is_member_directory(&other.join("member")));
        let of_wal = Some(with_end("wal-dir")).filter(|other| has_log(other));
        for (flag, clean, other) in [("data-dir", data, of_data), ("wal-dir", wal, of_wal)] {
            if let Some(other) = other {
                return Err(ConfigError::new(format!(
                    "--{flag}: a member's files are in {other:?}, whose name has a line end from settings that were \
                     saved with CRLF; to use them, move that directory to {clean:?}, and otherwise move it elsewhere"
                )));
            }
        }
    }
    Ok(())
}
