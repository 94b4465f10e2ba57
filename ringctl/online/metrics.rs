//! One response of a member's `/metrics`.

use crate::http::{Origin, Socket};
use ringd_keys::printable;
use std::collections::HashMap;
use std::io;
use std::time::SystemTime;

pub const WAL_SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds";
pub const PEER_ROUND_TRIPS: &str = "etcd_network_peer_round_trip_time_seconds";
pub const KNOWN_PEERS: &str = "etcd_network_known_peers";
pub const ACTIVE_PEERS: &str = "etcd_network_active_peers";

pub struct Scrape {
    pub text: String,
    /// This machine's time before the request and after the response, in seconds since 1970.
    pub sent: f64,
    pub received: f64,
    /// The member's time in between, rounded down to a second.
    pub date: Option<f64>,
    series: HashMap<String, Vec<Series>>,
}

pub struct Series {
    /// Each label as `,name="value"`.
    pub labels: String,
    pub value: f64,
}

/// A histogram with at least one observation.
pub struct Histogram {
    pub mean: f64,
    count: f64,
    /// The upper bounds in ascending order, with cumulative counts.
    buckets: Vec<(f64, f64)>,
}

pub fn now() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}

impl Scrape {
    pub async fn fetch(origin: &Origin, socket: Box<dyn Socket>) -> io::Result<Scrape> {
        let scrape = Scrape::of_any_program(origin, socket).await?;
        if !scrape.series.contains_key("etcd_server_has_leader") {
            return Err(io::Error::other("/metrics lacks the member's state"));
        }
        Ok(scrape)
    }

    pub async fn of_any_program(origin: &Origin, socket: Box<dyn Socket>) -> io::Result<Scrape> {
        let sent = now();
        let response = origin.get_on(socket, "/metrics").await?;
        let received = now();
        let date = response
            .date
            .and_then(|date| chrono::DateTime::parse_from_rfc2822(&date).ok());
        let mut series = HashMap::<String, Vec<Series>>::new();
        for line in response.body.lines().filter(|line| !line.starts_with('#')) {
            if let Some((name, value)) = line.rsplit_once(' ')
                && let Ok(value) = value.parse::<f64>()
                && value.is_finite()
            {
                let (name, labels) = name.split_once('{').unwrap_or((name, ""));
                let labels = format!(",{labels}");
                series
                    .entry(name.to_string())
                    .or_default()
                    .push(Series { labels, value });
            }
        }
        Ok(Scrape {
            text: response.body,
            sent,
            received,
            date: date.map(|date| date.timestamp() as f64),
            series,
        })
    }

    pub fn series(&self, name: &str) -> &[Series] {
        self.series.get(name).map(Vec::as_slice).unwrap_or_default()
    }

    /// Each series of `name`, with the value of the series of `other` that has the same labels.
    pub fn pairs<'a>(&'a self, name: &str, other: &str) -> impl Iterator<Item = (&'a Series, f64)> + use<'a> {
        let others = self.series(other);
        self.series(name).iter().filter_map(move |series| {
            let other = others.iter().find(|other| other.labels == series.labels)?;
            Some((series, other.value))
        })
    }

    /// The sum of the series with this name.
    pub fn value(&self, name: &str) -> Option<f64> {
        Some(self.series.get(name)?.iter().map(|series| series.value).sum())
    }

    /// The values of a label in the series that are not 0.
    pub fn labels(&self, name: &str, label: &str) -> Vec<String> {
        let set = self.series(name).iter().filter(|series| series.value > 0.0);
        set.filter_map(|series| series.label(label)).collect()
    }

    /// As [`Self::labels`], for member IDs.
    pub fn ids(&self, name: &str, label: &str) -> Vec<u64> {
        let labels = self.labels(name, label);
        labels
            .iter()
            .filter_map(|id| u64::from_str_radix(id, 16).ok())
            .collect()
    }

    pub fn member_id(&self) -> Option<u64> {
        self.ids("etcd_server_id", "server_id").pop()
    }

    /// How much a counter has grown; 0 across a restart.
    pub fn increase(&self, name: &str, since: Option<&Scrape>) -> f64 {
        let before = since.and_then(|earlier| earlier.value(name));
        (self.value(name).unwrap_or(0.0) - before.unwrap_or(0.0)).max(0.0)
    }

    /// The seconds since the time that a series holds, by the member's clock.
    pub fn age(&self, name: &str) -> Option<f64> {
        Some((self.date.unwrap_or(self.received) - self.value(name)?).max(0.0))
    }

    pub fn uptime(&self) -> Option<f64> {
        const START: &str = "process_start_time_seconds";
        // A member without /proc reports 0.
        self.age(START).filter(|_| self.value(START) != Some(0.0))
    }

    /// The observations since an earlier scrape, or else since the member's startup.
    pub fn histogram(&self, name: &str, since: Option<&Scrape>) -> Option<Histogram> {
        let count = self.increase(&format!("{name}_count"), since);
        let mut buckets: Vec<(f64, f64)> = Vec::new();
        for (scrape, sign) in [(self, 1.0)].into_iter().chain(since.map(|earlier| (earlier, -1.0))) {
            for series in scrape.series(&format!("{name}_bucket")) {
                let bound: f64 = series.label("le")?.parse().ok()?;
                match buckets.iter_mut().find(|bucket| bucket.0 == bound) {
                    Some(bucket) => bucket.1 += sign * series.value,
                    None => buckets.push((bound, sign * series.value)),
                }
            }
        }
        let mean = self.increase(&format!("{name}_sum"), since) / count;
        (count > 0.0).then_some(Histogram { mean, count, buckets })
    }
}

impl Series {
    pub fn label(&self, name: &str) -> Option<String> {
        let mut rest = self.labels.split_once(&format!(",{name}=\""))?.1.chars();
        let mut value = String::new();
        loop {
            match rest.next()? {
                '"' => return Some(printable(value.as_bytes())),
                '\\' => value.extend(rest.next()),
                letter => value.push(letter),
            }
        }
    }
}

impl Histogram {
    /// The bounds of the bucket that holds a quantile. Those of the last bucket are both its lower one.
    pub fn quantile(&self, quantile: f64) -> (f64, f64) {
        let mut lower = 0.0;
        for (upper, count) in self.buckets.iter().filter(|bucket| bucket.0.is_finite()) {
            if *count >= quantile * self.count {
                return (lower, *upper);
            }
            lower = *upper;
        }
        (lower, lower)
    }
}
