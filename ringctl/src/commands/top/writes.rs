//! Sums a sample of writes by key, field manager and prefix. No part of a value is kept, except its writer's names.

use super::sample::{Accuracy, Sample};
use ringctl_kubernetes::writer::Writer;
use ringctl_online::load::{SortOrder, TextTable, rate, table};
use ringctl_output::columns::shorten;
use ringctl_output::table::size;
use ringd_client::proto::{Event, KeyValue, event::EventType};
use ringd_keys::{prefixes, printable, truncated};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// The most keys in a report.
const KEYS_MAX: usize = 512;
/// Keys are told apart, and shown, by this much of their start.
const KEY_BYTES_MAX: usize = 1024;
/// A manager's name leaves room for the key beside it.
const MANAGER_WIDTH_MAX: usize = 32;

/// The estimated effect of some writes. As in `usage`, a size is that of the keys and their values.
#[derive(Clone, Copy, Default)]
struct Totals {
    writes: f64,
    written_bytes: f64,
    keys: f64,
    live_bytes: f64,
}

impl Totals {
    fn of(event: &Event, pair: &KeyValue) -> Totals {
        let size = |pair: &KeyValue| (pair.key.len() + pair.value.len()) as f64;
        let before = event.prev_kv.as_ref().map(size);
        let (keys, live_bytes) = match event.r#type() {
            EventType::Delete => (-1.0, -before.unwrap_or(0.0)),
            EventType::Put if pair.version == 1 => (1.0, size(pair)),
            // A compaction may have discarded the previous value.
            EventType::Put => (0.0, before.map_or(0.0, |before| size(pair) - before)),
        };
        Totals {
            writes: 1.0,
            written_bytes: size(pair),
            keys,
            live_bytes,
        }
    }

    fn add(&mut self, other: Totals, weight: f64) {
        self.writes += weight * other.writes;
        self.written_bytes += weight * other.written_bytes;
        self.keys += weight * other.keys;
        self.live_bytes += weight * other.live_bytes;
    }

    fn history_bytes(&self) -> f64 {
        self.written_bytes - self.live_bytes
    }

    fn rank(&self, order: SortOrder) -> f64 {
        match order {
            SortOrder::Bytes => self.written_bytes,
            SortOrder::Calls | SortOrder::Latency => self.writes,
        }
    }
}

#[derive(Default)]
struct KeyWrites {
    totals: Totals,
    sampled: usize,
    /// The sampled writes of each manager.
    managers: BTreeMap<String, usize>,
}

impl KeyWrites {
    fn busiest_manager(&self) -> Option<&str> {
        let busiest = self.managers.iter().max_by_key(|(_, writes)| **writes);
        busiest.map(|(name, _)| name.as_str())
    }
}

/// The writes of the whole cluster during a measurement.
#[derive(Default)]
pub(super) struct WriteReport {
    duration: Duration,
    accuracy: Accuracy,
    keys: BTreeMap<String, KeyWrites>,
    writers: BTreeMap<Writer, Totals>,
    prefixes: BTreeMap<String, Totals>,
    /// Why the sample could not be read to its end.
    pub error: Option<String>,
}

impl WriteReport {
    pub(super) fn new(sample: &Sample, duration: Duration, depth: usize) -> WriteReport {
        let mut report = WriteReport {
            duration,
            accuracy: sample.accuracy,
            ..WriteReport::default()
        };
        for part in &sample.parts {
            for event in &part.events {
                report.add(event, part.weight, depth);
            }
        }
        // A key that was seen once would be credited with the writes of all the keys that it stands for.
        report.keys.retain(|_, key| key.sampled > 1 || key.totals.writes <= 1.0);
        report
    }

    fn add(&mut self, event: &Event, weight: f64, depth: usize) {
        let Some(pair) = &event.kv else { return };
        let totals = Totals::of(event, pair);
        let prefix = prefixes(&pair.key, 0, b'/').take(depth).last().unwrap_or_default();
        self.prefixes.entry(printable(prefix)).or_default().add(totals, weight);
        let name = printable(truncated(&pair.key, KEY_BYTES_MAX));
        let key = self.keys.entry(name).or_default();
        key.totals.add(totals, weight);
        key.sampled += 1;
        let before = event.prev_kv.as_ref().map(|before| &before.value[..]);
        if (before.is_some() || pair.version == 1)
            && let Some(writer) = Writer::of(&pair.key, before, &pair.value)
        {
            *key.managers.entry(writer.manager.clone()).or_default() += 1;
            self.writers.entry(writer).or_default().add(totals, weight);
        }
    }

    /// The number of writes of each field manager to each resource.
    pub(super) fn writers(&self) -> impl Iterator<Item = (&Writer, f64)> {
        self.writers.iter().map(|(writer, totals)| (writer, totals.writes))
    }

    fn hottest_keys(&self, order: SortOrder) -> impl Iterator<Item = (&String, &KeyWrites)> {
        ranked(&self.keys, |key| key.totals.rank(order)).take(KEYS_MAX)
    }

    fn busiest_writers(&self, order: SortOrder) -> impl Iterator<Item = (&Writer, &Totals)> {
        ranked(&self.writers, |totals| totals.rank(order))
    }

    /// The prefixes, by what they add to the database until the next compaction.
    fn growing_prefixes(&self) -> impl Iterator<Item = (&String, &Totals)> {
        ranked(&self.prefixes, |totals| totals.written_bytes)
    }

    /// The tables of keys, field managers and growth.
    pub(super) fn tables(&self, order: SortOrder) -> [TextTable; 3] {
        let seconds = self.duration.as_secs_f64();
        let count = |total: f64| rate(total.abs() / seconds);
        let bytes = |total: f64| size((total.abs() / seconds) as u64);
        let signed = |total: f64, text: String| format!("{}{text}", if total < 0.0 { '-' } else { '+' });
        let keys = self.hottest_keys(order).map(|(name, key)| {
            vec![
                name.clone(),
                shorten(key.busiest_manager().unwrap_or("-"), MANAGER_WIDTH_MAX),
                count(key.totals.writes),
                bytes(key.totals.written_bytes),
            ]
        });
        let writers = self.busiest_writers(order).map(|(writer, totals)| {
            vec![
                writer.manager.clone(),
                writer.resource.clone(),
                count(totals.writes),
                bytes(totals.written_bytes),
            ]
        });
        let growth = self.growing_prefixes().map(|(prefix, totals)| {
            vec![
                if prefix.is_empty() { "(no prefix)" } else { prefix }.to_string(),
                signed(totals.keys, count(totals.keys)),
                signed(totals.live_bytes, bytes(totals.live_bytes)),
                signed(totals.history_bytes(), bytes(totals.history_bytes())),
            ]
        });
        let title = |name: &str| match self.accuracy {
            Accuracy::Exact => name.to_string(),
            accuracy => format!("{name} ({})", accuracy.name()),
        };
        [
            table(&[&title("HOT KEY"), "FIELD MANAGER", "WRITES/S", "BYTES/S"], keys),
            table(&[&title("FIELD MANAGER"), "RESOURCE", "WRITES/S", "BYTES/S"], writers),
            table(&[&title("GROWTH"), "KEYS/S", "LIVE/S", "HISTORY/S"], growth),
        ]
    }

    /// The figures are totals over the duration.
    pub(super) fn json(&self, order: SortOrder) -> Value {
        let whole = |total: f64| total.round() as i64;
        let keys = self.hottest_keys(order).map(|(name, key)| {
            json!({
                "key": name,
                "field_manager": key.busiest_manager(),
                "writes": whole(key.totals.writes),
                "bytes": whole(key.totals.written_bytes),
            })
        });
        let writers = self.busiest_writers(order).map(|(writer, totals)| {
            json!({
                "field_manager": writer.manager,
                "api_group": writer.api_group,
                "resource": writer.resource,
                "writes": whole(totals.writes),
                "bytes": whole(totals.written_bytes),
            })
        });
        let growth = self.growing_prefixes().map(|(prefix, totals)| {
            json!({
                "prefix": prefix,
                "writes": whole(totals.writes),
                "keys": whole(totals.keys),
                "live_bytes": whole(totals.live_bytes),
                "history_bytes": whole(totals.history_bytes()),
            })
        });
        json!({
            "seconds": self.duration.as_secs_f64(),
            "accuracy": self.accuracy.name(),
            "error": self.error,
            "keys": Vec::from_iter(keys),
            "field_managers": Vec::from_iter(writers),
            "growth": Vec::from_iter(growth),
        })
    }
}

/// The rows in descending order of their rank.
fn ranked<K, V>(rows: &BTreeMap<K, V>, rank: impl Fn(&V) -> f64) -> std::vec::IntoIter<(&K, &V)> {
    let mut rows = Vec::from_iter(rows);
    rows.sort_by(|(_, one), (_, other)| rank(other).total_cmp(&rank(one)));
    rows.into_iter()
}
