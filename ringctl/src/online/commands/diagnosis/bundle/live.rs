//! The bundle's page in parts, for the overview of `ringctl ui`. The cluster is observed only while the page asks.

use super::charts::{Bar, Line, bars, lines};
use super::page;
use super::space::Space;
use crate::online::commands::diagnosis::checks;
use crate::online::commands::diagnosis::examination::{Examination, Plan};
use crate::online::commands::diagnosis::limits::{PREFIX_DEPTH, SPACE_TIMEOUT, STATUS_TIMEOUT};
use crate::online::commands::diagnosis::metrics::{Scrape, WAL_SYNCS, now};
use crate::online::commands::diagnosis::overview::Overview;
use crate::online::commands::diagnosis::probe::{Access, Probe, by};
use crate::online::commands::diagnosis::survey::Survey;
use crate::online::commands::diagnosis::text::{bytes, counted, seconds};
use crate::online::commands::top::LOAD;
use crate::online::commands::top::report::{LoadReport, rate};
use crate::online::connect::Connector;
use crate::online::failure::{Failure, Result, exit};
use futures_util::future::join_all;
use ringd_client::proto::WatchCreateRequest;
use ringd_proto::keys::{prefixes, printable};
use ringd_proto::ringdpb::{KeyUsage, LoadRequest, LoadResponse, UsageResponse};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

/// How far the charts reach back.
const CHART_SECONDS: f64 = 120.0;
/// A younger survey is shared by all parts and all open pages.
const SURVEY_AGE_MAX: Duration = Duration::from_secs(1);
/// How long the load is measured, and the members are observed for the findings.
const OBSERVATION: Duration = Duration::from_secs(2);
/// The default of `doctor --expiry-warning`.
const EXPIRY_WARNING: Duration = Duration::from_secs(28 * 86_400);
/// The prefixes for which etcd's writes are counted.
const WRITTEN_PREFIXES_MAX: usize = 1000;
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

pub struct Dashboard {
    access: Access,
    /// The last survey, and when it ended.
    latest: Mutex<Option<(Rc<Survey>, Instant)>>,
    /// The chart of the calls by method between the last two surveys.
    methods: RefCell<String>,
    samples: RefCell<VecDeque<Sample>>,
    findings: Mutex<Option<String>>,
    space: Mutex<Option<String>>,
}

impl Dashboard {
    pub fn new(connector: Connector) -> Result<Dashboard> {
        Ok(Dashboard {
            access: Access::new(connector, Vec::new())?,
            latest: Mutex::default(),
            methods: RefCell::default(),
            samples: RefCell::default(),
            findings: Mutex::default(),
            space: Mutex::default(),
        })
    }

    async fn survey(&self) -> Result<Rc<Survey>> {
        let mut latest = self.latest.lock().await;
        if let Some((survey, _)) = latest.as_ref().filter(|(_, taken)| taken.elapsed() < SURVEY_AGE_MAX) {
            return Ok(survey.clone());
        }
        let survey = Rc::new(Survey::take(&self.access, STATUS_TIMEOUT).await?);
        if survey.members.is_empty() {
            return Err(Failure::new(exit::BAD_CONNECTION, survey.problems.join("\n")));
        }
        let previous = latest.replace((survey.clone(), Instant::now()));
        self.sample(previous.as_ref().map_or(&*survey, |(previous, _)| previous), &survey);
        Ok(survey)
    }

    fn sample(&self, previous: &Survey, survey: &Survey) {
        let mut samples = self.samples.borrow_mut();
        samples.retain(|sample| now() - sample.time < CHART_SECONDS);
        let mut windows = Vec::new();
        for probe in survey.probes() {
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
        let survey = self.survey().await?;
        let overview = Overview::new(&survey);
        let samples = self.samples.borrow();
        let time = now();
        let charts = CHARTS.iter().enumerate().map(|(position, (title, note, unit, _))| {
            let members = survey.members.iter().map(|member| {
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
            "facts": page::definitions(overview.facts()),
            "members": page::members(&overview),
            "charts": charts.collect::<String>(),
            "methods": *self.methods.borrow(),
            "databases": page::databases(&survey),
        }))
    }

    /// The busiest prefixes and clients.
    pub async fn load(&self) -> Result<Value> {
        let survey = self.survey().await?;
        if let Some(probe) = survey.best().filter(|_| !survey.probes().any(Probe::is_ringd)) {
            let clients = bars("Calls by client", "etcd does not report its clients", Vec::new());
            return Ok(json!({"load": writes_by_prefix(probe).await + &clients}));
        }
        let request = LoadRequest {
            duration_ms: OBSERVATION.as_millis() as u32,
            depth: PREFIX_DEPTH,
            by_port: false,
        };
        let deadline = Instant::now() + OBSERVATION + STATUS_TIMEOUT;
        let measure = |probe: &Probe| {
            let (client, request) = (probe.contact.client.clone(), &request);
            async move { by(deadline, client.unary::<_, LoadResponse>(LOAD, request)).await }
        };
        let responses = join_all(survey.probes().map(measure)).await;
        let mut report = LoadReport::new(request);
        for (probe, response) in survey.probes().zip(responses) {
            report.add(
                &probe.contact.url,
                response.map_err(|cause| Failure::error(cause.to_string())),
            );
        }
        Ok(json!({"load": page::calls_by_name(&report, OBSERVATION)}))
    }

    /// Leaves out the hashes, for which every member would read its whole store.
    pub async fn findings(&self, refresh: bool) -> Result<String> {
        let mut kept = self.findings.lock().await;
        if let Some(html) = kept.as_ref().filter(|_| !refresh) {
            return Ok(html.clone());
        }
        let plan = Plan {
            duration: OBSERVATION,
            timeout: self.access.connector.globals.command_timeout,
            hash_timeout: None,
            expiry_warning: EXPIRY_WARNING,
        };
        let survey = self.survey().await?;
        let exam = Examination::run(&self.access, &survey, plan).await;
        let html = page::findings(&checks::run(&exam, vec!["hashes"], false));
        let time = page::time();
        let note = format!("<p class='empty'>As of {time}. Only <code>ringctl doctor</code> compares hashes.</p>");
        Ok(kept.insert(html + &note).clone())
    }

    pub async fn space(&self, refresh: bool) -> Result<String> {
        let mut kept = self.space.lock().await;
        if let Some(html) = kept.as_ref().filter(|_| !refresh) {
            return Ok(html.clone());
        }
        let survey = self.survey().await?;
        let mut space = Space::fetch_all(&survey, SPACE_TIMEOUT).await;
        space.note += &format!(", as of {}", page::time());
        Ok(kept.insert(page::space_by_prefix(&space)).clone())
    }
}

/// etcd does not account for prefixes, but a watch shows at least its writes.
async fn writes_by_prefix(probe: &Probe) -> String {
    const TITLE: &str = "Writes by prefix";
    let watch = probe.contact.client.watch(WatchCreateRequest::prefix(""));
    let mut watcher = match by(Instant::now() + STATUS_TIMEOUT, watch).await {
        Ok(watcher) => watcher,
        Err(cause) => return bars(TITLE, &format!("Not measured: {cause}"), Vec::new()),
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
    bars(TITLE, "Seen by a watch; etcd does not report its reads", rows.collect())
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
