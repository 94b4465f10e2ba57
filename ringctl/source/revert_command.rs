//! The `revert` commands that the page and the hints print.

use crate::SourceFlags;
use ringctl_online::shell;
use ringctl_online::target::{Target, path_flag};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

#[derive(Clone)]
pub struct RevertCommand {
    pub target: Target,
    /// The flags that name the source of the earlier state.
    source: String,
}

impl RevertCommand {
    pub fn new(target: Target, flags: &SourceFlags) -> RevertCommand {
        let mut source = match (flags.from.as_deref(), flags.path()) {
            (None, _) => String::new(),
            (Some(_), Some(path)) => path_flag("from", &path),
            (Some(text), _) => shell::flag("from", text.as_bytes()),
        };
        for (name, value) in flags.point.backup_flags() {
            source += &match name {
                "identity" => path_flag(name, Path::new(&value)),
                _ => shell::flag(name, value.as_bytes()),
            };
        }
        RevertCommand { target, source }
    }

    pub fn from_file(target: Target, path: &Path) -> RevertCommand {
        let source = path_flag("from", path);
        RevertCommand { target, source }
    }

    /// Returns `None` for a key with a zero byte, which no command line can hold.
    pub fn of_key(&self, key: &[u8], revision: i64, has_lease: bool) -> Option<String> {
        let leases = if has_lease {
            " --include-leased --detach-expired"
        } else {
            ""
        };
        (!key.contains(&0)).then(|| self.line(shell::flag("exact-key", key), revision, leases))
    }

    /// Like [`Self::of_key`]. A star in `prefix` stands for itself.
    pub fn of_prefix(&self, prefix: &[u8], revision: i64) -> Option<String> {
        let pattern = if prefix.is_empty() {
            b"*".to_vec()
        } else {
            escape_stars(prefix)
        };
        (!prefix.contains(&0)).then(|| self.line(shell::flag("prefix", &pattern), revision, ""))
    }

    fn line(&self, selection: String, revision: i64, leases: &str) -> String {
        let source = &self.source;
        (self.target).command(&format!("revert{selection} --to-revision={revision}{leases}{source}"))
    }
}

fn escape_stars(prefix: &[u8]) -> Vec<u8> {
    Vec::from_iter(prefix.split(|byte| *byte == b'*')).join(&br"\*"[..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringd_config::input::PrefixPattern;

    #[test]
    fn star_in_a_prefix_selects_no_other_keys() {
        for prefix in ["", "/a/", "/*/b/", "*", r"/a\*/", r"\\**\"] {
            let pattern = PrefixPattern::new(escape_stars(prefix.as_bytes()));
            assert_eq!(pattern.literal(), Some(prefix.as_bytes()));
        }
    }
}
