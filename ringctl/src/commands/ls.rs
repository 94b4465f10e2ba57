//! `ls`: one level of the keys below a prefix, with counts.

use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::{go, terminal};
use ringctl_output::stderr_line;
use ringctl_source::{Child, Detail, Keyspace, Prefix, Scan, SourceFlags};
use ringd_client::Bytes;
use ringd_keys::printable;
use serde_json::json;

#[derive(clap::Args)]
pub(crate) struct Ls {
    /// The character that ends a level of a key
    #[arg(long, default_value = "/")]
    separator: String,
    #[command(flatten)]
    source: SourceFlags,
}

impl Ls {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let is_json = invocation.is_json()?;
        let prefix = match &invocation.operands.values[..] {
            [] => Bytes::new(),
            [prefix] => prefix.clone(),
            _ => return Err(Failure::bad_arguments("ls takes at most one prefix")),
        };
        let &[separator] = self.separator.as_bytes() else {
            return Err(Failure::bad_arguments("--separator must be a single byte"));
        };
        let point = self.source.point.parse()?;
        let source = self.source.open(invocation).await?;
        let keyspace = source
            .keyspace(point, &Prefix::covering(&prefix), Detail::Sizes)
            .await?;
        let mut listing = Listing {
            keyspace: &keyspace,
            separator,
            is_json,
            is_empty: true,
        };
        let resolved = Prefix::resolve(&prefix, &keyspace).await?;
        if let Prefix::Pattern(pattern) = &resolved {
            let mut scan = Scan::new(&keyspace, resolved.head(), None);
            while scan.position.is_some() {
                for matched in scan.matches(pattern).await? {
                    listing.print_level(matched).await?;
                }
            }
        } else {
            listing.print_level(resolved.head()).await?;
        }
        if listing.is_empty {
            stderr_line!("No key starts with {}", go::quote(&prefix));
        }
        match (is_json, listing.is_empty) {
            (true, true) => terminal::write("[]\n"),
            (true, false) => terminal::write("\n]\n"),
            (false, _) => Ok(()),
        }
    }
}

struct Listing<'a> {
    keyspace: &'a Keyspace,
    separator: u8,
    is_json: bool,
    is_empty: bool,
}

impl Listing<'_> {
    async fn print_level(&mut self, prefix: Bytes) -> Result {
        let format = if self.is_json { element } else { row };
        let mut scan = Scan::new(self.keyspace, prefix, None);
        while scan.position.is_some() {
            let mut text = String::new();
            for child in scan.children(self.separator).await? {
                text += &format(&child, self.is_empty);
                self.is_empty = false;
            }
            terminal::write(text)?;
        }
        Ok(())
    }
}

fn row(child: &Child, is_first: bool) -> String {
    let line = |keys: &str, name: &str| format!("{keys:>8}  {name}\n");
    let headings = is_first.then(|| line("KEYS", "NAME"));
    let keys = child.keys.map_or("-".to_string(), |keys| keys.to_string());
    headings.unwrap_or_default() + &line(&keys, &printable(&child.name))
}

fn element(child: &Child, is_first: bool) -> String {
    let object = match child.keys {
        Some(keys) => json!({"prefix": printable(&child.name), "keys": keys}),
        None => json!({"key": printable(&child.name), "mod_revision": child.revision, "version": child.version}),
    };
    format!("{}\n{object}", if is_first { "[" } else { "," })
}
