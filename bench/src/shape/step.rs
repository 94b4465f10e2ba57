//! One step of a shape: an action and its sizes.

use super::model::VALUE_BYTES_MIN;
use crate::flags::{self, within};
use clap::{Parser, ValueEnum};

const SIZE_MAX: usize = 99_999_999;

#[derive(Clone, Copy, ValueEnum)]
pub enum Action {
    /// Replaces the connections with `count` new ones, which later calls and streams use in turn.
    Connect,
    /// Adds `count` clients that watch all keys, list a megabyte, and stop reading.
    Stall,
    /// Writes `keys` keys in random order, `times` times. They are spread over the leases, if there are any.
    Put,
    /// Makes `count` reads of random keys.
    Get,
    /// Reads all keys `times` times.
    Range,
    /// Deletes the first `keys` keys, in ranges of `batch`.
    Delete,
    /// Compacts all history, and waits until it is removed.
    Compact,
    /// Grants `count` leases.
    Grant,
    /// Renews all leases at once, `times` times.
    Renew,
    /// Asks for each lease's time to live and keys.
    Inspect,
    /// Revokes all leases.
    Revoke,
    /// Spreads `count` watches over `keys` keys. Each step then waits for its events.
    Watch,
    /// Adds `count` users.
    Users,
    /// Enables auth, logs in as root, and gives another user a permission for each of `keys` keys.
    Protect,
    /// Gets `count` tokens of that user, which later calls use in turn.
    Login,
    /// Queues one waiter for each lease at a lock, and hands it over `times` times.
    Lock,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum SortField {
    Key,
    Modified,
    Value,
}

#[derive(Parser)]
pub struct Step {
    pub action: Action,
    #[arg(long, default_value = "1", value_parser = within(1..=SIZE_MAX))]
    pub count: usize,
    #[arg(long, default_value = "1", value_parser = within(1..=SIZE_MAX))]
    pub keys: usize,
    #[arg(long, default_value = "1", value_parser = within(1..=SIZE_MAX))]
    pub times: usize,
    /// Keys in one request. Several puts or gets make a transaction.
    #[arg(long, default_value = "1", value_parser = within(1..=SIZE_MAX))]
    pub batch: usize,
    /// For watches or renewals.
    #[arg(long, default_value = "1", value_parser = within(1..=SIZE_MAX))]
    pub streams: usize,
    /// Bytes that lengthen every key. Only for a shape's first step.
    #[arg(long)]
    pub padding: Option<usize>,
    /// The length of values, which are incompressible.
    #[arg(long, default_value = "100", value_parser = within(VALUE_BYTES_MIN..=SIZE_MAX))]
    pub bytes: usize,
    #[arg(long, default_value = "3600")]
    pub ttl: i64,
    #[arg(long, value_parser = within(1..=SIZE_MAX))]
    pub limit: Option<usize>,
    /// Sorts a range in descending order.
    #[arg(long)]
    pub sort: Option<SortField>,
    /// Reads every page of `limit` keys, instead of the first.
    #[arg(long, conflicts_with = "sort")]
    pub paged: bool,
    #[arg(long)]
    pub count_only: bool,
    /// A transaction compares each key that it puts.
    #[arg(long)]
    pub guarded: bool,
    /// Gets read random versions, and watches start at the first.
    #[arg(long)]
    pub past: bool,
    /// Connections keep HTTP/2's default windows.
    #[arg(long)]
    pub narrow: bool,
}

impl Step {
    /// Parses an action that is followed by flags without their dashes.
    pub fn from_line(line: &str) -> Result<Step, clap::Error> {
        let dashed = |(at, word)| format!("{}{word}", if at > 0 || word == "help" { "--" } else { "" });
        flags::parse(
            "shape",
            &Vec::from_iter(line.split_whitespace().enumerate().map(dashed)),
            &[],
        )
    }
}
