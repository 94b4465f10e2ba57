//! The bundle's page in parts, for the overview of `ringctl ui`. The cluster is observed only while the page asks.

use super::charts::{Bar, Line, bars, lines};
use super::page;
use super::space::Space;
use crate::checks;
use crate::cluster_probe::ClusterProbe;
use crate::examination::{Examination, Plan};
use crate::flags::ExaminationFlags;
use crate::health::{Level, Situation};
use crate::limits::{PREFIX_DEPTH, SPACE_TIMEOUT, STATUS_TIMEOUT};
use crate::overview::Overview;
use crate::probe::{Access, Probe, by};
use crate::report::Condition;
use crate::text::{bytes, seconds};
use futures_util::future::join_all;
use ringctl_online::connect::Connector;
use ringctl_online::failure::{Failure, FailureKind, Result, exit};
use ringctl_online::load::LOAD;
use ringctl_online::load::{LoadReport, rate};
use ringctl_online::metrics::{Scrape, WAL_SYNCS, now};
use ringctl_output::html::escape;
use ringctl_output::text::counted;
use ringd_client::proto::WatchCreateRequest;
use ringd_keys::{prefixes, printable};
use ringd_proto::ringdpb::{KeyUsage, LoadRequest, LoadResponse, UsageResponse};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

/// How far the charts reach back.
const CHART_SECONDS: f64 = 120.0;
/// How long the parts that pass no judgement may use the last cluster probe.
const CLUSTER_PROBE_AGE_MAX: Duration = Duration::from_secs(3);
/// How long findings count for the sentence on health. An open page renews them every five minutes.
const FINDINGS_AGE_MAX: Duration = Duration::from_secs(330);
/// How long the load is measured, and the members are observed for the findings.
const OBSERVATION: Duration = Duration::from_secs(2);
/// The prefixes for which etcd's writes are counted.
const WRITTEN_PREFIXES_MAX: usize = 1000;
const WRITES_TITLE: &str = "Writes by prefix";
/// The histograms of the latency of calls, best first. etcd 3.5 has the last only with `--metrics=extensive`.
const LATENCIES: [&str; 3] = [
    "ringd_request_duration_seconds_bucket",
    "etcd_server_request_duration_seconds_bucket",
    "grpc_server_handling_seconds_bucket",
];
/// The ends of the labels that name reads and writes of keys.
const KEY_CALLS: [&str; 3] = ["Range\"", "Put\"", "Txn\""];

/// A chart's title, note and unit, and its value for two consecutive scrapes.
type Chart = (
    &'static str,
    &'static str,
    fn(f64) -> String,
    fn(&Scrape, &Scrape) -> Option<f64>,
);

const CHARTS: [Chart; 6] = [
    ("Calls", "Per second, including this page's", rate, |before, after| {
        Some(page::per_second(page::CALLS, before, after))
    }),
    (
        "Latency, p50",
        "Upper bound for half of the reads and writes",
        seconds,
        |before, after| latency(before, after, 0.5),
    ),
    (
        "Latency, p99",
        "Upper bound for 99% of the reads and writes",
        seconds,
        |before, after| latency(before, after, 0.99),
    ),
    (
        "WAL syncs, p99",
        "Upper bound for 99% of the syncs",
        seconds,
        |before, after| Some(after.histogram(WAL_SYNCS, Some(before))?.quantile(0.99).1),
    ),
    ("Memory", "Resident", bytes, |_, after| {
        after.value("process_resident_memory_bytes")
    }),
    ("Space in use", "Of each member's database", bytes, |_, after| {
        after.value("etcd_mvcc_db_total_size_in_use_in_bytes")
    }),
];

/// The upper bound of a quantile of the reads and writes of keys. Other calls, such as this page's measurement of the
/// load, take seconds by design.
fn latency(before: &Scrape, after: &Scrape, quantile: f64) -> Option<f64> {
    let name = LATENCIES.iter().find(|name| !after.series(name).is_empty())?;
    let mut buckets = Vec::<(f64, f64)>::new();
    for (scrape, sign) in [(after, 1.0), (before, -1.0)] {
        let series = scrape.series(name).iter();
        for series in series.filter(|series| KEY_CALLS.iter().any(|call| series.labels.contains(call))) {
            let bound = series.label("le")?.parse().ok()?;
            match buckets.iter_mut().find(|bucket| bucket.0 == bound) {
                Some(bucket) => bucket.1 += sign * series.value,
                None => buckets.push((bound, sign * series.value)),
            }
        }
    }
    let (_, calls) = buckets.pop().filter(|(_, calls)| *calls > 0.0)?;
    let reached = buckets.iter().find(|(_, count)| *count >= quantile * calls);
    Some(reached.or(buckets.last())?.0)
}

/// The values of all charts for one member at one time.
struct Sample {
    member: u64,
    time: f64,
    values: [Option<f64>; CHARTS.len()],
}

/// The last findings, and what they are valid for.
struct Examined {
    situation: Situation,
    time: Instant,
    conditions: Vec<Condition>,
}

pub struct Dashboard {
    access: Access,
    skipped: Vec<&'static str>,
    expiry_warning: Duration,
    explicit_timeout: Option<Duration>,
    /// The last cluster probe, and when it began.
    latest: Mutex<Option<(Rc<ClusterProbe>, Instant)>>,
    /// The chart of the calls by method between the last two cluster probes.
    methods: RefCell<String>,
    samples: RefCell<VecDeque<Sample>>,
    examined: RefCell<Option<Examined>>,
}

impl Dashboard {
    pub fn new(
        connector: Connector,
        flags: &ExaminationFlags,
        explicit_timeout: Option<Duration>,
    ) -> Result<Dashboard> {
        // For the hashes, every member would read its whole store.
        let mut skipped = flags.skipped()?;
        skipped.retain(|name| *name != "hashes");
        skipped.push("hashes");
        Ok(Dashboard {
            access: flags.access(connector)?,
            skipped,
            expiry_warning: flags.expiry_warning,
            explicit_timeout,
            latest: Mutex::default(),
            methods: RefCell::default(),
            samples: RefCell::default(),
            examined: RefCell::default(),
        })
    }

    fn timeout(&self) -> Duration {
        self.explicit_timeout.unwrap_or(STATUS_TIMEOUT)
    }

    async fn probe_cluster(&self) -> Result<ClusterProbe> {
        let cluster_probe = ClusterProbe::take(&self.access, self.timeout()).await?;
        if cluster_probe.members.is_empty() {
            let kind = if cluster_probe.is_blocked_by_tls {
                FailureKind::Tls
            } else {
                FailureKind::Unreachable
            };
            return Err(Failure::new(exit::BAD_CONNECTION, cluster_probe.problems.join("\n")).with_kind(kind));
        }
        Ok(cluster_probe)
    }

    /// A cluster probe that began at most `age_max` before this call. All parts and all open pages share it.
    async fn cluster_probe(&self, age_max: Duration) -> Result<Rc<ClusterProbe>> {
        let asked = Instant::now();
        let mut latest = self.latest.lock().await;
        if let Some((cluster_probe, _)) = latest.as_ref().filter(|(_, began)| *began + age_max >= asked) {
            return Ok(cluster_probe.clone());
        }
        let began = Instant::now();
        let cluster_probe = Rc::new(self.probe_cluster().await?);
        let previous = latest.replace((cluster_probe.clone(), began));
        self.sample(
            previous.as_ref().map_or(&*cluster_probe, |(previous, _)| previous),
            &cluster_probe,
        );
        Ok(cluster_probe)
    }

    /// Why a call may have timed out, which its own error does not say.
    pub async fn obstacles(&self) -> Result<Vec<String>> {
        let cluster_probe = self.cluster_probe(CLUSTER_PROBE_AGE_MAX).await?;
        let members = cluster_probe.members.iter();
        let problems = members.filter_map(|member| Some(format!("{}: {}", member.name(), member.problem()?)));
        Ok(cluster_probe.problems.iter().cloned().chain(problems).collect())
    }

    fn health(&self, situation: &Situation) -> String {
        let examined = self.examined.borrow();
        let is_valid = |last: &&Examined| last.situation == *situation && last.time.elapsed() < FINDINGS_AGE_MAX;
        let (level, text) = situation.describe(examined.as_ref().filter(is_valid).map_or(&[], |last| &last.conditions));
        let class = match level {
            Level::Healthy => "passed",
            Level::Unknown => "unchecked",
            Level::Finding(severity) => severity.name(),
        };
        format!("<p class='{class}'>{}</p>", escape(&text))
    }

    fn sample(&self, previous: &ClusterProbe, cluster_probe: &ClusterProbe) {
        let mut samples = self.samples.borrow_mut();
        samples.retain(|sample| now() - sample.time < CHART_SECONDS);
        let mut windows = Vec::new();
        for probe in cluster_probe.probes() {
            let before = previous.probes().find(|earlier| earlier.id == probe.id);
            let window = before
                .and_then(|before| before.metrics().ok())
                .zip(probe.metrics().ok());
            if let Some((before, after)) = window.filter(|(before, after)| after.received > before.received) {
                samples.push_back(Sample {
                    member: probe.id,
                    time: after.received,
                    values: CHARTS.map(|(.., value)| value(before, after)),
                });
                windows.push((before, after));
            }
        }
        self.methods.replace(page::calls_by_method(windows));
    }

    pub async fn members(&self) -> Result<Value> {
        let cluster_probe = self.cluster_probe(Duration::ZERO).await?;
        let overview = Overview::new(&cluster_probe);
        let situation = Situation::of(&cluster_probe);
        let is_urgent = |(label, _): &(&str, String)| ["Problem", "Survivor"].contains(label);
        let (problems, facts): (Vec<_>, Vec<_>) = overview.facts().into_iter().partition(is_urgent);
        let samples = self.samples.borrow();
        let time = now();
        let charts = CHARTS.iter().enumerate().map(|(position, (title, note, unit, _))| {
            let members = cluster_probe.members.iter().map(|member| {
                let own = samples.iter().filter(|sample| sample.member == member.listing.id);
                let points = own.filter_map(|sample| Some((sample.time - time, sample.values[position]?)));
                Line {
                    name: member.name(),
                    points: points.collect(),
                }
            });
            lines(title, note, &Vec::from_iter(members), *unit)
        });
        Ok(json!({
            "situation": fingerprint(&situation),
            "health": self.health(&situation),
            "problems": page::definitions(problems),
            "facts": page::definitions(facts),
            "members": page::members(&overview),
            "charts": charts.collect::<String>(),
            "methods": *self.methods.borrow(),
            "databases": page::databases(&cluster_probe),
        }))
    }

    /// The busiest prefixes and clients. etcd would send every written value for that, so it needs `is_asked`.
    pub async fn load(&self, is_asked: bool) -> Result<Value> {
        let cluster_probe = self.cluster_probe(CLUSTER_PROBE_AGE_MAX).await?;
        if let Some(probe) = cluster_probe
            .best()
            .filter(|_| !cluster_probe.probes().any(Probe::is_ringd))
        {
            let clients = bars("Calls by client", "etcd does not report its clients", Vec::new());
            let writes = if is_asked {
                writes_by_prefix(probe).await
            } else {
                offer(
                    WRITES_TITLE,
                    "etcd does not count them. A watch can, but receives every value that is written.",
                    "Watch the writes",
                )
            };
            return Ok(json!({"load": writes + &clients}));
        }
        let request = LoadRequest {
            duration_ms: OBSERVATION.as_millis() as u32,
            depth: PREFIX_DEPTH,
            by_port: false,
        };
        let deadline = Instant::now() + OBSERVATION + self.timeout();
        let measure = |probe: &Probe| {
            let (client, request) = (probe.contact.client.clone(), &request);
            async move { by(deadline, client.unary::<_, LoadResponse>(LOAD, request)).await }
        };
        let responses = join_all(cluster_probe.probes().map(measure)).await;
        let mut report = LoadReport::new(request);
        for (probe, response) in cluster_probe.probes().zip(responses) {
            report.add(
                &probe.contact.url,
                response.map_err(|cause| Failure::error(cause.to_string())),
            );
        }
        Ok(json!({"load": page::calls_by_name(&report, OBSERVATION)}))
    }

    /// Examines the members anew for each request, because a kept result could be a stale pass.
    pub async fn findings(&self) -> Result<Value> {
        let globals = &self.access.connector.globals;
        let plan = Plan {
            duration: OBSERVATION,
            timeout: globals.command_timeout,
            hash_timeout: None,
            expiry_warning: self.expiry_warning,
        };
        let cluster_probe = self.probe_cluster().await?;
        let situation = Situation::of(&cluster_probe);
        let exam = Examination::run(&self.access, &cluster_probe, plan).await;
        let mut report = checks::run(&exam, self.skipped.clone(), false);
        // The user has not asked to leave out the hashes.
        report.is_partial = true;
        report.add_commands(&cluster_probe, globals);
        let time = page::time();
        let note = format!("<p class='empty'>As of {time}. Only the command <code>doctor</code> compares hashes.</p>");
        let response = json!({"situation": fingerprint(&situation), "findings": page::findings(&report) + &note});
        self.examined.replace(Some(Examined {
            situation,
            time: Instant::now(),
            conditions: report.findings.iter().map(|finding| finding.condition).collect(),
        }));
        Ok(response)
    }

    /// The values of an etcd are read only with `is_asked`.
    pub async fn space(&self, is_asked: bool) -> Result<String> {
        let cluster_probe = self.cluster_probe(CLUSTER_PROBE_AGE_MAX).await?;
        if !is_asked && Space::needs_scan(&cluster_probe) {
            let note = "etcd reports no sizes. Measuring them reads every value, with pauses.";
            return Ok(offer("Space by prefix", note, "Read the values"));
        }
        let mut space = Space::fetch_all(&cluster_probe, self.explicit_timeout.unwrap_or(SPACE_TIMEOUT)).await;
        space.note += &format!(", as of {}", page::time());
        Ok(page::space_by_prefix(&space))
    }
}

/// Lets the page tell whether its findings belong to the members that it shows.
fn fingerprint(situation: &Situation) -> String {
    let mut hasher = DefaultHasher::new();
    situation.hash(&mut hasher);
    format!("{:x}", hasher.finish())
}

/// Stands for a chart that would load the cluster, until its button is pressed.
fn offer(title: &str, note: &str, label: &str) -> String {
    format!(
        "<figure><figcaption><h3>{title}</h3><p>{note}</p></figcaption><button class='ask'>{label}</button></figure>"
    )
}

/// etcd does not account for prefixes, but a watch shows at least its writes.
async fn writes_by_prefix(probe: &Probe) -> String {
    let watch = probe.contact.client.watch(WatchCreateRequest::prefix(""));
    let mut watcher = match by(Instant::now() + STATUS_TIMEOUT, watch).await {
        Ok(watcher) => watcher,
        Err(cause) => return bars(WRITES_TITLE, &format!("Not measured: {cause}"), Vec::new()),
    };
    let end = Instant::now() + OBSERVATION;
    let mut writes = BTreeMap::<Vec<u8>, f64>::new();
    while Instant::now() < end
        && let Ok(Some(Ok(response))) = timeout_at(end, watcher.next()).await
    {
        for pair in response.events.iter().filter_map(|event| event.kv.as_ref()) {
            let prefix = prefixes(&pair.key, 0, b'/').take(PREFIX_DEPTH as usize).last();
            let prefix = prefix.filter(|prefix| writes.len() < WRITTEN_PREFIXES_MAX || writes.contains_key(*prefix));
            *writes.entry(prefix.unwrap_or_default().to_vec()).or_default() += 1.0 / OBSERVATION.as_secs_f64();
        }
    }
    let rows = writes
        .iter()
        .map(|(prefix, rate)| page::rate_bar(page::prefix_name(prefix), *rate));
    bars(
        WRITES_TITLE,
        "Seen by a watch; etcd does not report its reads",
        rows.collect(),
    )
}

/// The overview of a file or a backup.
pub fn stored_page(facts: Vec<(&str, String)>, usage: UsageResponse) -> String {
    let ranking = |title, note, keys: &[KeyUsage], figure: fn(&KeyUsage) -> (f64, String)| {
        let bar = |key: &KeyUsage| {
            let (length, label) = figure(key);
            Bar {
                name: printable(&key.key),
                parts: [length, 0.0],
                label,
                member: None,
            }
        };
        bars(title, note, keys.iter().map(bar).collect())
    };
    let largest = ranking("Largest keys", "Key and current value", &usage.largest, |key| {
        (key.size as f64, bytes(key.size as f64))
    });
    let rewritten = ranking(
        "Most rewritten keys",
        "Since their creation",
        &usage.most_rewritten,
        |key| (key.version as f64, counted(key.version as usize, "write")),
    );
    let space = Space::new(usage.prefixes, "Keys and values with their history".to_string());
    format!(
        "{}<h2>Space</h2><section class='grid'>{}{largest}{rewritten}</section>",
        page::definitions(facts),
        page::space_by_prefix(&space),
    )
}
