//! `diff`: the keys on which two sources differ.
//!
//! `operand` and `flags` describe a source, `access` chooses its credentials, and `side` opens it at a fixed revision.
//! The two are then merged in key order, and `report` prints each difference as it is found. Nothing here writes to a
//! source.

mod access;
mod flags;
mod operand;
mod report;
mod side;

pub(crate) use operand::{Operand, Place};

use flags::{FlagsOfA, FlagsOfB};
use report::{Counts, Report};
use ringctl_data_files::input;
use ringctl_kubernetes::keys::{DEFAULT_ETCD_PREFIX, Registry, is_namespace_name};
use ringctl_kubernetes::recovery::Namespace;
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::{go, terminal};
use ringctl_output::progress::Activity;
use ringctl_output::stderr_line;
use ringctl_source::{Detail, IdentityFlags, KeyState, KeyStream, Merge, SortedKeys, TargetFlags};
use ringd_backup::KeySelection;
use side::{OpenSide, Opener, Side, within};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// The exit codes of diff(1).
const DIFFERENT: u8 = 1;
pub(super) const TROUBLE: u8 = 2;
/// Output is written in parts of this size, or after this time, because each write redraws the progress.
const OUTPUT_BYTES: usize = 64 << 10;
const OUTPUT_DELAY: Duration = Duration::from_millis(250);

#[derive(clap::Args)]
pub(crate) struct Diff {
    /// Compare only the keys with this prefix, in which * matches within one level; can be repeated
    #[arg(long)]
    prefix: Vec<OsString>,
    /// Compare only this Kubernetes namespace and its objects; can be repeated
    #[arg(short, long)]
    namespace: Vec<String>,
    /// kube-apiserver's flag of this name
    #[arg(long, default_value = DEFAULT_ETCD_PREFIX)]
    etcd_prefix: String,
    /// What to compare besides the values: revisions, versions, leases or all, separated by commas
    #[arg(long)]
    compare: Vec<String>,
    /// Show how the values differ, in YAML or JSON; this includes Secrets
    #[arg(long)]
    values: bool,
    #[command(flatten)]
    a: FlagsOfA,
    #[command(flatten)]
    b: FlagsOfB,
    #[command(flatten)]
    identities: IdentityFlags,
    #[command(flatten)]
    target: TargetFlags,
}

impl Diff {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        match self.compare(invocation).await {
            Ok(counts) if counts.differences() == 0 => Ok(()),
            Ok(_) => Err(Failure::silent(DIFFERENT)),
            Err(failure) => Err(failure.with_code(TROUBLE)),
        }
    }

    async fn compare(&self, invocation: &Invocation) -> Result<Counts> {
        let mut report = Report::new(&self.compare, self.values, invocation.is_json()?)?;
        let selection = self.selection()?;
        let opener = Opener {
            invocation,
            identities: &self.identities,
            target: &self.target,
            selection: &selection,
            detail: Detail::Digests {
                with_values: self.values,
            },
        };
        let [a, b] = opener.open(&self.sides(invocation)?).await?;
        report.begin([(&a.name, a.revision()), (&b.name, b.revision())]);
        let mut merge = Merge::new(SideKeys::new(&a, &selection), SideKeys::new(&b, &selection));
        let progress = Activity::keys("comparing");
        let mut written_at = Instant::now();
        while let Some(merged) = merge.next().await? {
            progress.count_key();
            report.add(&merged)?;
            if report.text.len() >= OUTPUT_BYTES || !report.text.is_empty() && written_at.elapsed() >= OUTPUT_DELAY {
                progress.suspend(|| terminal::write(std::mem::take(&mut report.text)))?;
                written_at = Instant::now();
            }
        }
        drop(progress);
        report.end();
        terminal::write(&report.text)?;
        self.summarize(&a, &b, &report.counts)?;
        Ok(report.counts)
    }

    fn sides(&self, invocation: &Invocation) -> Result<[Side; 2]> {
        let [a, b] = (invocation.operands).exactly("diff takes two sources; see `ringctl diff --help`")?;
        let sides = [Side::new(&a, self.a.flags())?, Side::new(&b, self.b.flags())?];
        if !self.identities.is_empty() && !sides.iter().any(Side::is_backup) {
            return Err(Failure::bad_arguments("--identity needs a continuous backup"));
        }
        // An operand with a revision passes, because one snapshot can have both revisions.
        input::check_distinct(Path::new(&a), Path::new(&b)).map_err(Failure::bad_arguments)?;
        Ok(sides)
    }

    fn selection(&self) -> Result<KeySelection> {
        let mut parts = Vec::from_iter(self.prefix.iter().map(|text| KeySelection::prefix(text.as_bytes())));
        for name in &self.namespace {
            if !is_namespace_name(name) {
                let message = format!(
                    "invalid --namespace {}: expected one name of a-z, 0-9 and -",
                    go::quote(name)
                );
                return Err(Failure::bad_arguments(message));
            }
            let namespace = Namespace {
                registry: Registry::new(&self.etcd_prefix),
                name: name.clone(),
            };
            parts.push(namespace.keys());
        }
        if parts.is_empty() {
            return Ok(KeySelection::prefix(""));
        }
        Ok(parts.into_iter().collect())
    }

    fn summarize(&self, a: &OpenSide, b: &OpenSide, counts: &Counts) -> Result {
        stderr_line!(
            "From {} at revision {} to {} at revision {}: {} added, {} removed, {} changed, {} equal",
            a.name,
            a.revision(),
            b.name,
            b.revision(),
            counts.added,
            counts.removed,
            counts.changed,
            counts.equal
        );
        let is_narrowed = !self.prefix.is_empty() || !self.namespace.is_empty();
        if is_narrowed && counts.differences() + counts.equal == 0 {
            let message = "neither source has a selected key; check --prefix, --namespace and --etcd-prefix";
            return Err(Failure::error(message));
        }
        Ok(())
    }
}

/// The keys of one source, whose failures say which one it is.
struct SideKeys<'a> {
    side: &'a OpenSide,
    stream: KeyStream<'a>,
}

impl<'a> SideKeys<'a> {
    fn new(side: &'a OpenSide, selection: &'a KeySelection) -> SideKeys<'a> {
        let stream = KeyStream::new(&side.keyspace, selection);
        SideKeys { side, stream }
    }
}

impl<'a> SortedKeys for SideKeys<'a> {
    type Item = KeyState<'a>;

    fn key(item: &Self::Item) -> &[u8] {
        &item.pair.key
    }

    async fn next(&mut self) -> Result<Option<KeyState<'a>>> {
        let side = self.side;
        let name = || format!("{} ({} at revision {})", side.label, side.name, side.revision());
        self.stream.next().await.map_err(|failure| within(&name(), failure))
    }
}
