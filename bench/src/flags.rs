//! The load generator's flags, including the aliases used by etcd's `benchmark` tool.

use crate::kubernetes::KubernetesVersion;
use crate::load::connection;
use crate::load::process::ServerProcessIds;
use crate::load::template::{KEYS_MAX, KEYS_PER_CALL, ListOptions, ListedFields, NUMBERS_PER_CALL};
use ringd_config::input::duration;
use std::net::SocketAddr;
use std::path::PathBuf;

/// etcd's request size limit, minus the overhead around a value.
const VALUE_BYTES_MAX: usize = (3 << 19) - 256;
/// The keys per page of etcd's `benchmark range --paginate`.
const PAGE_KEYS: u64 = 10_000;
/// The minimum size of a key and its revisions in a response.
const KEY_BYTES: u64 = 24;
/// The largest value for which all fields that `stm` needs are certain to be in a response's first frame.
const STM_VALUE_BYTES_MAX: usize = 8192;

#[derive(Clone, Debug)]
pub struct Flags {
    pub address: SocketAddr,
    pub process: Option<ServerProcessIds>,
    pub connections: usize,
    pub streams: usize,
    /// Load generator threads; the connections are divided evenly among them.
    pub threads: usize,
    pub rate: Option<f64>,
    pub total: Option<u64>,
    pub refusals: bool,
    /// The client timeout in seconds.
    pub deadline: Option<f64>,
    pub seconds: f64,
    pub seed: u64,
    pub histogram: Option<PathBuf>,
    pub keys: u64,
    pub sequential: bool,
    pub value_bytes: usize,
    pub list: ListOptions,
    pub paginate: bool,
    /// Each list covers the keys that differ only in this many trailing digits.
    pub prefix_digits: u32,
    pub read_share: u64,
    pub txn_ops: usize,
    pub keys_per_txn: usize,
    pub write_percent: usize,
    /// Seconds between a simulated Kubernetes node's heartbeats.
    pub every: f64,
    pub watchers: usize,
    pub kubernetes: KubernetesVersion,
    /// The number of background clients that list all keys.
    pub lists: usize,
    /// Background puts per second; `renewal_rate` is background lease renewals per second.
    pub put_rate: f64,
    pub renewal_rate: f64,
    /// Seconds between compactions.
    pub compact_interval: Option<f64>,
    pub compact_index_delta: i64,
}

impl Default for Flags {
    fn default() -> Flags {
        Flags {
            address: ([127, 0, 0, 1], 2379).into(),
            process: None,
            connections: 16,
            streams: 32,
            threads: 1,
            rate: None,
            total: None,
            refusals: false,
            deadline: None,
            seconds: 10.0,
            seed: 1,
            histogram: None,
            keys: 1_000_000,
            sequential: false,
            value_bytes: 256,
            list: ListOptions::default(),
            paginate: false,
            prefix_digits: 0,
            read_share: 50,
            txn_ops: 1,
            keys_per_txn: 2,
            write_percent: 50,
            every: 0.0,
            watchers: 0,
            // The watches of scenarios that do not imitate Kubernetes have `prev_kv`.
            kubernetes: KubernetesVersion::V1_37,
            lists: 0,
            put_rate: 0.0,
            renewal_rate: 0.0,
            compact_interval: None,
            compact_index_delta: 1000,
        }
    }
}

impl Flags {
    /// Parses and validates flags, using `self` for the defaults.
    pub fn read(mut self, mut arguments: impl Iterator<Item = String>) -> Result<Flags, String> {
        let mut clients = None;
        while let Some(flag) = arguments.next() {
            let value = arguments.next().ok_or_else(|| format!("{flag} needs a value"))?;
            match flag.as_str() {
                "--clients" => clients = Some(number::<usize>(&flag, &value)?),
                _ if self.set_load(&flag, &value)? || self.set_calls(&flag, &value)? => {}
                _ if self.set_background(&flag, &value)? => {}
                _ => return Err(format!("unknown flag {flag}")),
            }
        }
        if let Some(clients) = clients {
            if self.connections == 0 || !clients.is_multiple_of(self.connections) {
                return Err("--clients must be a multiple of --connections".into());
            }
            self.streams = clients / self.connections;
        }
        self.check()?;
        Ok(self)
    }

    fn set_load(&mut self, flag: &str, value: &str) -> Result<bool, String> {
        match flag {
            "--address" | "--endpoints" => self.address = number(flag, value)?,
            "--token" => connection::set_token(value),
            "--process" => self.process = Some(number(flag, value)?),
            "--connections" | "--conns" => self.connections = number(flag, value)?,
            "--streams" => self.streams = number(flag, value)?,
            "--threads" => self.threads = number(flag, value)?,
            "--rate" => self.rate = Some(number(flag, value)?),
            "--total" => self.total = Some(number(flag, value)?),
            "--refusals" => self.refusals = switch(flag, value)?,
            "--deadline" => self.deadline = Some(seconds(flag, value)?),
            "--seconds" => self.seconds = number(flag, value)?,
            "--kubernetes" => self.kubernetes = KubernetesVersion::parse(value)?,
            "--seed" => self.seed = number(flag, value)?,
            "--histogram" => self.histogram = Some(value.into()),
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn set_calls(&mut self, flag: &str, value: &str) -> Result<bool, String> {
        match flag {
            "--keys" | "--key-space-size" | "--nodes" | "--leases" => self.keys = number(flag, value)?,
            "--sequential-keys" => self.sequential = switch(flag, value)?,
            "--value-bytes" | "--val-size" => self.value_bytes = number(flag, value)?,
            "--consistency" if value == "l" || value == "s" => self.list.serializable = value == "s",
            "--consistency" => return Err(format!("--consistency must be l or s, got {value:?}")),
            "--limit" => self.list.limit = number(flag, value)?,
            "--stream" => self.list.stream = switch(flag, value)?,
            "--paginate" => self.paginate = switch(flag, value)?,
            "--prefix-digits" => self.prefix_digits = number(flag, value)?,
            "--keys-only" if switch(flag, value)? => self.list.projection = ListedFields::Keys,
            "--count-only" if switch(flag, value)? => self.list.projection = ListedFields::Count,
            "--keys-only" | "--count-only" => {}
            "--read-share" => self.read_share = number(flag, value)?,
            "--rw-ratio" => {
                let ratio: f64 = number(flag, value)?;
                self.read_share = (100.0 * ratio / (1.0 + ratio)).round() as u64;
            }
            "--txn-ops" => self.txn_ops = number(flag, value)?,
            "--keys-per-txn" => self.keys_per_txn = number(flag, value)?,
            "--txn-wr-percent" => self.write_percent = number(flag, value)?,
            "--every" => self.every = number(flag, value)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn set_background(&mut self, flag: &str, value: &str) -> Result<bool, String> {
        match flag {
            "--watchers" => self.watchers = number(flag, value)?,
            "--lists" => self.lists = number(flag, value)?,
            "--put-rate" => self.put_rate = number(flag, value)?,
            "--renewal-rate" => self.renewal_rate = number(flag, value)?,
            "--compact-interval" => self.compact_interval = Some(seconds(flag, value)?),
            "--compact-index-delta" => self.compact_index_delta = number(flag, value)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn check(&mut self) -> Result<(), String> {
        if self.connections == 0 || self.streams == 0 || !(1..KEYS_MAX / 4).contains(&self.keys) {
            return Err("--connections and --streams must be at least 1, and --keys 1 to 249999999".into());
        }
        if self.threads == 0 || !self.connections.is_multiple_of(self.threads) {
            return Err("--threads must be at least 1 and divide --connections".into());
        }
        if !(8..=VALUE_BYTES_MAX).contains(&self.value_bytes) {
            return Err(format!("--value-bytes must be 8 to {VALUE_BYTES_MAX}"));
        }
        if !(0.1..100_000.0).contains(&self.seconds) {
            return Err("--seconds must be at least 0.1 and less than 100000".into());
        }
        let background = [self.put_rate, self.renewal_rate]
            .into_iter()
            .filter(|rate| *rate != 0.0);
        if self
            .rate
            .into_iter()
            .chain(background)
            .any(|rate| !(0.1..=1e8).contains(&rate))
        {
            return Err("--rate, --put-rate and --renewal-rate must be 0.1 to 100000000 per second".into());
        }
        if self.deadline.is_some_and(|seconds| !(0.001..=1e6).contains(&seconds)) {
            return Err("--deadline must be 0.001 to 1000000 seconds".into());
        }
        if self
            .compact_interval
            .is_some_and(|seconds| !(0.01..=1e6).contains(&seconds))
        {
            return Err("--compact-interval must be 0.01 to 1000000 seconds".into());
        }
        if self.compact_index_delta < 0 || self.read_share > 100 || self.write_percent > 100 {
            return Err("--compact-index-delta must not be negative, and percentages must be 0 to 100".into());
        }
        if !(1..=KEYS_PER_CALL).contains(&self.txn_ops) || self.txn_ops as u64 > self.keys {
            return Err(format!("--txn-ops must be 1 to {KEYS_PER_CALL}, and at most --keys"));
        }
        if !(1..=NUMBERS_PER_CALL).contains(&self.keys_per_txn) {
            return Err(format!("--keys-per-txn must be 1 to {NUMBERS_PER_CALL}"));
        }
        if self.prefix_digits > 6 || self.total == Some(0) || !(0.0..=1e6).contains(&self.every) {
            return Err("--prefix-digits must be 0 to 6, --total at least 1, and --every 0 to 1000000 seconds".into());
        }
        self.list.row_bytes = match self.list.projection {
            ListedFields::All => KEY_BYTES + self.value_bytes as u64,
            ListedFields::Keys => KEY_BYTES,
            ListedFields::Count => 0,
        };
        if self.paginate && self.list.limit == 0 {
            self.list.limit = PAGE_KEYS;
        }
        Ok(())
    }

    /// Additional validation for the `stm` scenario.
    pub fn check_stm(&self) -> Result<(), String> {
        if self.keys_per_txn as u64 > self.keys || self.value_bytes > STM_VALUE_BYTES_MAX {
            return Err(format!(
                "stm: --keys-per-txn must be at most --keys, and --value-bytes at most {STM_VALUE_BYTES_MAX}"
            ));
        }
        Ok(())
    }
}

pub fn number<T: std::str::FromStr<Err: std::fmt::Display>>(flag: &str, value: &str) -> Result<T, String> {
    value.parse().map_err(|error| format!("{flag} {value:?}: {error}"))
}

/// Parses a number of seconds, or a Go duration such as 5m.
pub fn seconds(flag: &str, value: &str) -> Result<f64, String> {
    let with_unit = || duration(value).map(|time| time.as_secs_f64());
    value
        .parse()
        .or_else(|_| with_unit())
        .map_err(|error| format!("{flag} {value:?}: {error}"))
}

/// Parses a boolean flag.
pub fn switch(flag: &str, value: &str) -> Result<bool, String> {
    match value {
        "1" | "true" => Ok(true),
        "0" | "false" => Ok(false),
        _ => Err(format!("{flag} must be 1, 0, true or false, got {value:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Flags, String> {
        Flags::default().read(text.split_whitespace().map(str::to_string))
    }

    #[test]
    fn etcd_flag_aliases_are_accepted() {
        let flags = read("--conns 10 --clients 100 --val-size 64 --key-space-size 5 --rw-ratio 3 --total 7").unwrap();
        assert_eq!((flags.connections, flags.streams, flags.value_bytes), (10, 10, 64));
        assert_eq!((flags.keys, flags.read_share, flags.total), (5, 75, Some(7)));
        let flags = read("--compact-interval 5m --compact-index-delta 10 --paginate true --count-only 1").unwrap();
        assert_eq!((flags.compact_interval, flags.compact_index_delta), (Some(300.0), 10));
        assert_eq!((flags.list.limit, flags.list.projection), (10_000, ListedFields::Count));
        let rows = |text| read(text).unwrap().list.row_bytes;
        assert_eq!((rows("--val-size 100"), rows("--keys-only 1")), (124, 24));
    }

    #[test]
    fn invalid_flags_are_rejected() {
        for wrong in [
            "--keys 0",
            "--clients 17",
            "--threads 3",
            "--value-bytes 7",
            "--rate 0",
            "--txn-ops 129",
            "--keys-per-txn 5",
            "--consistency x",
            "--stream maybe",
            "--seconds",
            "--what 1",
            "--read-share 101",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
