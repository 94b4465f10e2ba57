//! `get`, `put`, `del` and `compaction`.

use super::{ZERO_KEY, pitfalls, within};
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_online::print::{Format, Printer, RangePrinter};
use ringctl_online::program::Program;
use ringctl_online::{go, terminal};
use ringctl_output::stderr_line;
use ringctl_source::{Detail, Keyspace, PAGE_BYTES, Source, SourceFlags, Spool};
use ringd_backup::restore::RestorePoint;
use ringd_client::proto::range_request::{SortOrder, SortTarget};
use ringd_client::proto::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RangeStreamResponse,
};
use ringd_client::{Bytes, Client, Method, prefix_end};
use std::time::Duration;

/// How long `del` waits before it deletes a range, so that the user can interrupt a mistake.
const RANGE_DELETE_DELAY: Duration = Duration::from_secs(2);

/// `get` on the command line. In a transaction, it has no source.
#[derive(clap::Args)]
pub(crate) struct GetCommand {
    #[command(flatten)]
    get: Get,
    #[command(flatten)]
    source: SourceFlags,
}

#[derive(clap::Args)]
pub(crate) struct Get {
    /// l for a linearizable read, s for a serializable one
    #[arg(long, default_value = "l")]
    consistency: String,
    /// Sort order: ASCEND or DESCEND
    #[arg(long, default_value = "")]
    order: String,
    /// Sort field: CREATE, KEY, MODIFY, VALUE or VERSION
    #[arg(long, default_value = "")]
    sort_by: String,
    /// Maximum number of keys
    #[arg(long, default_value = "0")]
    limit: i64,
    /// Get all keys that start with the key
    #[arg(long)]
    prefix: bool,
    /// Get the key and all greater keys
    #[arg(long)]
    from_key: bool,
    /// Read at this revision
    #[arg(long, default_value = "0")]
    rev: i64,
    /// Omit the values
    #[arg(long)]
    keys_only: bool,
    /// Get only the number of keys; requires --write-out=fields
    #[arg(long)]
    count_only: bool,
    /// Omit the keys; requires --write-out=simple
    #[arg(long)]
    print_value_only: bool,
    /// Omit keys created before this revision
    #[arg(long, default_value = "0")]
    min_create_rev: i64,
    /// Omit keys created after this revision
    #[arg(long, default_value = "0")]
    max_create_rev: i64,
    /// Omit keys last modified before this revision
    #[arg(long, default_value = "0")]
    min_mod_rev: i64,
    /// Omit keys last modified after this revision
    #[arg(long, default_value = "0")]
    max_mod_rev: i64,
    /// Receive the keys in chunks, with the RangeStream RPC
    #[arg(long)]
    stream: bool,
}

#[derive(clap::Args)]
pub(crate) struct Put {
    /// Attach the key to this lease, given in hexadecimal
    #[arg(long, default_value = "0")]
    lease: String,
    /// Print the previous key and value
    #[arg(long)]
    prev_kv: bool,
    /// Keep the key's current value
    #[arg(long)]
    ignore_value: bool,
    /// Keep the key's current lease
    #[arg(long)]
    ignore_lease: bool,
}

#[derive(clap::Args)]
pub(crate) struct Del {
    /// Delete all keys that start with the key
    #[arg(long)]
    prefix: bool,
    /// Print the deleted keys and values
    #[arg(long)]
    prev_kv: bool,
    /// Delete the key and all greater keys
    #[arg(long)]
    from_key: bool,
    /// Confirm that the second argument is range_end; without this, etcdctl only warns and waits
    #[arg(long)]
    range: bool,
    /// Delete all keys
    #[arg(long)]
    all: bool,
}

#[derive(clap::Args)]
pub(crate) struct Compaction {
    /// Wait until the old revisions are removed from storage
    #[arg(long)]
    physical: bool,
}

impl GetCommand {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        check_nothing_dropped(&invocation.operands.values, invocation.program)?;
        let mut request = self.get.request(&invocation.operands.values)?;
        let point = match self.source.point.parse()? {
            RestorePoint::Latest if request.revision > 0 => RestorePoint::Revision(request.revision),
            _ if request.revision > 0 => {
                return Err(Failure::bad_arguments(
                    "--rev cannot be combined with --to-revision or --to-time",
                ));
            }
            point => point,
        };
        if let Some(source) = self.source.open_stored(invocation)? {
            return self.print_stored(source, point, request, invocation.printer()?).await;
        }
        if let RestorePoint::Revision(revision) = point {
            request.revision = revision;
        }
        let (client, printer) = invocation.connect().await?;
        if self.get.stream {
            return self.print_streamed(invocation, &client, &request, printer).await;
        }
        let response = client.call(request).await?;
        RangePrinter::new(self.get.configure(printer)?)?.print(&response)
    }

    /// The header is in the last chunk, but is printed first, so the text of the pairs waits in a spool. A stream that
    /// fails thus prints nothing, and a slow reader of the output does not count against the timeout.
    async fn print_streamed(
        &self,
        invocation: &Invocation,
        client: &Client,
        request: &RangeRequest,
        printer: Printer,
    ) -> Result {
        let mut printer = RangePrinter::new(self.get.configure(printer)?)?;
        let mut spool = Spool::default();
        let mut parts = Vec::new();
        let mut totals = RangeResponse::default();
        let read = async {
            let method = Method::read("/etcdserverpb.KV/RangeStream");
            let mut chunks = client.server_stream::<_, RangeStreamResponse>(method, request).await?;
            while let Some(chunk) = chunks.next().await {
                let chunk = chunk?.range_response.unwrap_or_default();
                totals.header = chunk.header.or(totals.header);
                totals.more |= chunk.more;
                totals.count = totals.count.max(chunk.count);
                printer.format_pairs(&chunk.kvs, |text| {
                    // Like etcdctl, this must work on a host without space for temporary files.
                    parts.push(
                        spool
                            .append(text)
                            .map(|offset| (offset, text.len()))
                            .map_err(|_| text.to_vec()),
                    );
                    Ok(())
                })?;
            }
            Ok::<_, Failure>(())
        };
        within(Some(invocation.globals.command_timeout), read).await?;
        printer.print_start(&totals)?;
        for part in parts {
            terminal::write(part.map_or_else(Ok, |(offset, length)| spool.read(offset, length))?)?;
        }
        printer.print_end(&totals)
    }

    /// Prints the keys in parts, so that a whole snapshot need not fit in memory.
    async fn print_stored(
        &self,
        source: Source,
        point: RestorePoint,
        mut request: RangeRequest,
        printer: Printer,
    ) -> Result {
        let mut printer = RangePrinter::new(self.get.configure(printer)?)?;
        if request.key.is_empty() {
            return Err(Failure::error("key is not provided"));
        }
        let needs_values = !(request.keys_only || request.count_only) || request.sort_target() == SortTarget::Value;
        let detail = if needs_values {
            Detail::AllValues
        } else {
            Detail::Fields
        };
        let keyspace = source.keyspace(point, &request, detail).await?;
        let Keyspace::Stored(stored) = &keyspace else {
            return printer.print(&keyspace.range(request).await?);
        };
        let mut part = stored.range(&request, PAGE_BYTES)?;
        let count = part.count;
        printer.print_start(&part)?;
        loop {
            printer.format_pairs(&part.kvs, |text| terminal::write(text))?;
            let printed = part.kvs.len() as i64;
            let Some(last) = part.kvs.last().filter(|_| part.more && printed != request.limit) else {
                return printer.print_end(&RangeResponse { count, ..part });
            };
            request.key = [&last.key[..], b"\0"].concat().into();
            request.limit = request.limit.saturating_sub(printed).max(0);
            part = stored.range(&request, PAGE_BYTES)?;
        }
    }
}

impl Get {
    fn configure(&self, mut printer: Printer) -> Result<Printer> {
        if self.count_only && printer.format != Format::Fields {
            return Err(Failure::bad_arguments("--count-only is only for `--write-out=fields`"));
        }
        if self.print_value_only && printer.format != Format::Simple {
            return Err(Failure::bad_arguments(
                "print-value-only is only for `--write-out=simple`",
            ));
        }
        printer.is_value_only = self.print_value_only;
        Ok(printer)
    }

    pub(super) fn request(&self, operands: &[Bytes]) -> Result<RangeRequest> {
        let Some(key) = operands.first() else {
            let message = "get command needs one argument as key and an optional argument as range_end";
            return Err(Failure::bad_arguments(message));
        };
        check_exclusive(("prefix", self.prefix), ("from-key", self.from_key))?;
        check_exclusive(("keys-only", self.keys_only), ("count-only", self.count_only))?;
        let serializable = is_serializable(&self.consistency)?;
        let (key, range_end) = key_range(key, operands.get(1), self.prefix, self.from_key)?;
        let (sort_order, sort_target) = self.sorting()?;
        let bounds = [
            ("Create", self.min_create_rev, self.max_create_rev),
            ("Mod", self.min_mod_rev, self.max_mod_rev),
        ];
        if let Some((name, min, max)) = bounds.iter().find(|(_, min, max)| *max > 0 && min > max) {
            let message = format!("getMin{name}Rev(={min}) > getMax{name}Rev(={max})");
            return Err(Failure::bad_feature(message));
        }
        Ok(RangeRequest {
            key,
            range_end,
            limit: self.limit,
            revision: self.rev.max(0),
            sort_order: sort_order.into(),
            sort_target: sort_target.into(),
            serializable,
            keys_only: self.keys_only,
            count_only: self.count_only,
            min_mod_revision: self.min_mod_rev.max(0),
            max_mod_revision: self.max_mod_rev.max(0),
            min_create_revision: self.min_create_rev.max(0),
            max_create_revision: self.max_create_rev.max(0),
        })
    }

    fn sorting(&self) -> Result<(SortOrder, SortTarget)> {
        let order = match self.order.to_uppercase().as_str() {
            "" => SortOrder::None,
            "ASCEND" => SortOrder::Ascend,
            "DESCEND" => SortOrder::Descend,
            _ => return Err(Failure::bad_feature(format!("bad sort order {}", self.order))),
        };
        let target = match self.sort_by.to_uppercase().as_str() {
            "" | "KEY" => SortTarget::Key,
            "CREATE" => SortTarget::Create,
            "MODIFY" => SortTarget::Mod,
            "VALUE" => SortTarget::Value,
            "VERSION" => SortTarget::Version,
            _ => return Err(Failure::bad_feature(format!("bad sort target {}", self.sort_by))),
        };
        // Keys are stored in ascending key order, so the server need not sort for that.
        let is_natural = (order, target) == (SortOrder::Ascend, SortTarget::Key);
        Ok((if is_natural { SortOrder::None } else { order }, target))
    }
}

impl Put {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        check_nothing_dropped(&invocation.operands.values, invocation.program)?;
        let from_stdin = || terminal::read_to_end().ok().filter(|value| !value.is_empty());
        let request = self.request(&invocation.operands.values, from_stdin)?;
        let (client, printer) = invocation.connect().await?;
        printer.print(&client.call(request).await?)
    }

    /// Builds the put request. `missing_value` supplies the value if it is not an operand.
    pub(super) fn request(
        &self,
        operands: &[Bytes],
        missing_value: impl Fn() -> Option<Vec<u8>>,
    ) -> Result<PutRequest> {
        let incomplete = || Failure::bad_arguments("put command needs 1 argument and input from stdin or 2 arguments");
        let key = operands.first().ok_or_else(incomplete)?.clone();
        let value = match (operands.get(1), self.ignore_value) {
            (Some(_), true) => {
                let message = "put command needs only 1 argument when 'ignore-value' is set";
                return Err(Failure::bad_arguments(message));
            }
            (Some(value), false) => value.clone(),
            (None, true) => Bytes::new(),
            (None, false) => missing_value().ok_or_else(incomplete)?.into(),
        };
        let lease = go::parse_int(&self.lease, 16)
            .map_err(|error| Failure::bad_arguments(format!("bad lease ID ({error}), expecting ID in Hex")))?;
        Ok(PutRequest {
            key,
            value,
            lease,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        })
    }
}

impl Del {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let request = self.request(&invocation.operands.values, invocation.program).await?;
        let (client, printer) = invocation.connect().await?;
        printer.print(&client.call(request).await?)
    }

    pub(super) async fn request(&self, operands: &[Bytes], program: Program) -> Result<DeleteRangeRequest> {
        let has_range_flag = self.prefix || self.from_key || self.range;
        let (key, range_end) = match pitfalls::all_keys(self.all, has_range_flag, operands, program)? {
            Some(all) => all,
            None => self.named_range(operands, program).await?,
        };
        Ok(DeleteRangeRequest {
            key,
            range_end,
            prev_kv: self.prev_kv,
        })
    }

    async fn named_range(&self, operands: &[Bytes], program: Program) -> Result<(Bytes, Bytes)> {
        let ([key] | [key, _]) = operands else {
            let message = "del command needs one argument as key and an optional argument as range_end";
            return Err(Failure::bad_arguments(message));
        };
        check_exclusive(("prefix", self.prefix), ("from-key", self.from_key))?;
        let (key, range_end) = key_range(key, operands.get(1), self.prefix, self.from_key)?;
        if operands.len() == 2 && !self.range {
            if program != Program::Etcdctl {
                return Err(Failure::bad_arguments(
                    "two arguments delete all keys between them; pass --range for that, or delete one key at a time",
                ));
            }
            stderr_line!(
                "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds \
                 to cancel. You can provide `--range` flag to avoid the delay.",
                go::quote(&key),
                go::quote(&range_end)
            );
            tokio::time::sleep(RANGE_DELETE_DELAY).await;
        }
        Ok((key, range_end))
    }
}

impl Compaction {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let [revision] = invocation.operands.exactly("compaction command needs 1 argument")?;
        let is_latest = revision == "latest" && invocation.program == Program::Ringctl;
        let given = (!is_latest).then(|| go::parse_int(&revision, 10).map_err(Failure::error));
        let given = given.transpose()?;
        let (client, _) = invocation.connect().await?;
        let revision = match given {
            Some(revision) => revision,
            None => {
                // Get the current revision with a linearizable read, because a follower's status may be stale.
                let mut read = RangeRequest::key("\0");
                read.count_only = true;
                client.call(read).await?.revision()
            }
        };
        let physical = self.physical;
        client.call(CompactionRequest { revision, physical }).await?;
        terminal::write_line(format!("compacted revision {revision}"))
    }
}

/// etcdctl ignores all operands of `get`, `put` and `watch` after the second.
pub(super) fn check_nothing_dropped(operands: &[Bytes], program: Program) -> Result {
    if operands.len() > 2 && program != Program::Etcdctl {
        return Err(Failure::bad_arguments(
            "too many arguments: a request takes at most two; quote a key or a value that has blanks",
        ));
    }
    Ok(())
}

/// Interprets `--consistency`.
pub(super) fn is_serializable(consistency: &str) -> Result<bool> {
    match consistency {
        "s" => Ok(true),
        "l" => Ok(false),
        other => Err(Failure::bad_feature(format!(
            "unknown consistency flag {}",
            go::quote(other)
        ))),
    }
}

/// Fails if both flags are set.
pub(super) fn check_exclusive((first, has_first): (&str, bool), (second, has_second): (&str, bool)) -> Result {
    if !(has_first && has_second) {
        return Ok(());
    }
    let message = format!("`--{first}` and `--{second}` cannot be set at the same time, choose one");
    Err(Failure::bad_arguments(message))
}

/// The key and range end of all keys with a prefix.
pub(super) fn prefix_range(prefix: &Bytes) -> (Bytes, Bytes) {
    match prefix.is_empty() {
        true => (ZERO_KEY, ZERO_KEY),
        false => (prefix.clone(), prefix_end(prefix)),
    }
}

fn key_range(key: &Bytes, end: Option<&Bytes>, is_prefix: bool, is_from_key: bool) -> Result<(Bytes, Bytes)> {
    match end {
        Some(_) if is_prefix || is_from_key => Err(Failure::bad_arguments(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        )),
        None if is_prefix || (is_from_key && key.is_empty()) => Ok(prefix_range(key)),
        None if is_from_key => Ok((key.clone(), ZERO_KEY)),
        end => Ok((key.clone(), end.cloned().unwrap_or_default())),
    }
}
