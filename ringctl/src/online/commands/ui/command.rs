//! The `revert` command that the page shows beside an old version.

use crate::online::cli::GlobalFlags;
use crate::online::commands::source::SourceFlags;
use ringd_client::proto::KeyValue;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

pub struct RevertCommand {
    /// The flags that name the source and the cluster. They have no password or token.
    flags: String,
}

impl RevertCommand {
    pub fn new(source: &SourceFlags, globals: &GlobalFlags) -> RevertCommand {
        let absolute = source.path().and_then(|path| std::path::absolute(path).ok());
        let from = absolute
            .map(OsString::from)
            .or(source.from.as_ref().map(OsString::from));
        let mut flags = Vec::from_iter(from.map(|from| ("from", from)));
        flags.extend(source.point.backup_flags());
        let endpoints = globals.listed_endpoints().join(",");
        let user = globals.user.split(':').next().filter(|_| globals.password.is_empty());
        let switch = |is_set: bool, value: &'static str| is_set.then_some(value);
        for (name, value) in [
            ("endpoints", Some(&*endpoints).filter(|list| *list != "127.0.0.1:2379")),
            ("discovery-srv", Some(&*globals.discovery_srv)),
            ("discovery-srv-name", Some(&*globals.discovery_srv_name)),
            ("cacert", globals.cacert.as_deref()),
            ("cert", globals.cert.as_deref()),
            ("key", globals.key.as_deref()),
            ("insecure-transport", switch(!globals.insecure_transport, "false")),
            (
                "insecure-skip-tls-verify",
                switch(globals.insecure_skip_tls_verify, "true"),
            ),
            ("user", user.or(Some(&*globals.user))),
        ] {
            // ringctl refuses a flag that a variable sets too.
            let variable = format!("ETCDCTL_{}", name.to_uppercase().replace('-', "_"));
            let value = value.filter(|value| !value.is_empty() && std::env::var_os(variable).is_none());
            flags.extend(value.map(|value| (name, value.into())));
        }
        let flags = flags
            .iter()
            .map(|(name, value)| format!(" --{name}={}", quote(value.as_bytes())));
        RevertCommand { flags: flags.collect() }
    }

    /// Returns `None` for a key with a zero byte, which no command line can hold.
    pub fn restoring(&self, pair: &KeyValue, revision: i64) -> Option<String> {
        let leases = if pair.lease == 0 {
            ""
        } else {
            " --include-leased --detach-expired"
        };
        let key = quote(&pair.key);
        let command = format!(
            "ringctl revert --exact-key={key} --to-revision={revision}{leases}{}",
            self.flags
        );
        (!pair.key.contains(&0)).then_some(command)
    }
}

/// Quotes a word for the shell. Bytes that are not printable ASCII need `$'…'`, as in bash, zsh and POSIX 2024.
fn quote(word: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-:,@+".contains(byte);
    let text = String::from_utf8_lossy(word);
    if word.iter().all(is_plain) {
        return text.into_owned();
    }
    if word.iter().all(|byte| (b' '..=b'~').contains(byte)) {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    // Unlike a hexadecimal escape, an octal one never takes a following digit.
    let escape = |byte: &u8| {
        if is_plain(byte) {
            char::from(*byte).to_string()
        } else {
            format!("\\{byte:03o}")
        }
    };
    format!("$'{}'", word.iter().map(escape).collect::<String>())
}
