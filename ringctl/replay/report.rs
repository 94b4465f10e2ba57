//! The report, as JSON and as the sentences and the table that the terminal and the page share.
//!
//! It holds counts and times, and neither keys nor values.

use super::advice::Advice;
use super::cluster::Kind;
use super::limits::{LATENCY_LIMIT, RUN_TIME_MIN};
use super::readers::Model;
use super::run::{Outcome, Run};
use super::script::Summary;
use ringctl_online::load::{latency, rate};
use ringctl_output::columns;
use ringctl_output::table::size;
use ringctl_output::text::{counted, wrap};
use ringctl_trial::traffic::Traffic;
use serde::Serialize;

const HEADINGS: [&str; 8] = ["SERVER", "SPEED", "WRITES/S", "P50", "P99", "CPU", "MEMORY", "DISK"];

#[derive(Serialize)]
pub(super) struct CaptureFacts {
    pub etcd_version: String,
    pub keys: u64,
    #[serde(flatten)]
    pub script: Summary,
    pub traffic: Option<Traffic>,
}

#[derive(Serialize)]
pub(super) struct Series {
    pub server: Kind,
    pub version: String,
    pub highest_sustained_speed: Option<u32>,
    /// Only the last one can be saturated or void.
    pub runs: Vec<Run>,
}

#[derive(Serialize)]
pub(super) struct Report {
    pub capture: CaptureFacts,
    pub members: usize,
    pub cpus: usize,
    /// The budget of each member of ringd in the runs.
    pub memory_budget_bytes: u64,
    pub modelled: Model,
    pub servers: Vec<Series>,
    pub advice_for_today: Advice,
    pub advice_for_twice_the_size: Advice,
    pub not_measured: Vec<String>,
}

pub(super) fn seconds(seconds: f64) -> String {
    latency(Some((seconds * 1e6).round() as u64))
}

pub(super) fn percent(percent: f64) -> String {
    format!("{} %", rate(percent))
}

/// The line of the table for a run, in the order of the headings.
pub(super) fn row(server: Kind, run: &Run) -> Vec<String> {
    let mut cells = vec![server.name().to_string(), format!("{}×", run.speed)];
    match run.measurement() {
        Some(measured) => cells.extend([
            rate(measured.writes_per_second),
            seconds(measured.p50_seconds),
            seconds(measured.p99_seconds),
            percent(measured.cpu_percent),
            size(measured.memory_bytes),
            size(measured.disk_bytes),
        ]),
        None => cells.push("void".to_string()),
    }
    cells
}

impl Series {
    /// The captured writes took `captured_seconds`.
    fn conclusion(&self, captured_seconds: f64) -> String {
        let mut text = match self.highest_sustained_speed {
            Some(speed) if captured_seconds / f64::from(speed) < RUN_TIME_MIN.as_secs_f64() => format!(
                "{} {} kept the limit at {speed}×, but that run was too short to show that it sustains this speed.",
                self.server.name(),
                self.version
            ),
            Some(speed) => format!("{} {} sustained {speed}×.", self.server.name(), self.version),
            None => format!("{} {} sustained no speed.", self.server.name(), self.version),
        };
        let Some(Run { speed, outcome }) = self.runs.last() else {
            return text;
        };
        text += &match outcome {
            Outcome::Void(reason) => format!(" The run at {speed}× is void: {reason}."),
            Outcome::Measured(measured) => match measured.saturation {
                Some(cause) => format!(
                    " At {speed}×, {}. The replay took {} of a core.",
                    cause.describe(),
                    percent(measured.replay_cpu_percent)
                ),
                None => " No higher speed was tried.".to_string(),
            },
        };
        for run in &self.runs {
            if let Some(count @ 1..) = run.measurement().map(|measured| measured.modelled.failures) {
                text += &format!(" At {}×, {count} of the modelled reads and watches failed.", run.speed);
            }
        }
        text
    }
}

impl Report {
    pub(super) fn has_void_run(&self) -> bool {
        let mut runs = self.servers.iter().flat_map(|series| &series.runs);
        runs.any(|run| run.measurement().is_none())
    }

    /// The first row has the headings.
    pub(super) fn table(&self) -> Vec<Vec<String>> {
        let rows = (self.servers.iter()).flat_map(|series| series.runs.iter().map(|run| row(series.server, run)));
        [HEADINGS.map(str::to_string).into()].into_iter().chain(rows).collect()
    }

    /// The conditions of the runs, as headings and sentences.
    pub(super) fn inputs(&self) -> Vec<(&'static str, String)> {
        let CaptureFacts { script, keys, .. } = &self.capture;
        let model = &self.modelled;
        let capture = format!(
            "{} in {}, with {}, from etcd {} with {}.",
            counted(script.writes as usize, "write"),
            seconds(script.seconds),
            counted(script.compactions as usize, "compaction"),
            ringd_keys::printable(self.capture.etcd_version.as_bytes()),
            counted(*keys as usize, "key"),
        );
        let members = format!(
            "{} with mutual TLS on loopback, sharing {} with the replay. ringd has a memory budget of {} MiB. CPU, \
             memory and disk are those of one member.",
            counted(self.members, "member"),
            counted(self.cpus, "CPU"),
            self.memory_budget_bytes >> 20,
        );
        let modelled = format!(
            "At 1×, each member gets {} reads and {} renewals of leases a second. Watches: {} on each of {}, plus {} \
             idle on each member.",
            rate(model.reads_per_second),
            rate(model.renewals_per_second),
            model.watches_per_resource,
            counted(model.resources, "resource"),
            model.idle_watches,
        );
        vec![("Capture", capture), ("Members", members), ("Modelled", modelled)]
    }

    pub(super) fn conclusions(&self) -> Vec<(&'static str, String)> {
        let mut lines = Vec::from_iter(
            self.servers
                .iter()
                .map(|series| ("Result", series.conclusion(self.capture.script.seconds))),
        );
        let limit = seconds(LATENCY_LIMIT.as_secs_f64());
        lines.push((
            "Result",
            format!("A speed is sustained if the writes' p99 stays within {limit}."),
        ));
        lines.extend(self.calibration().map(|text| ("Check", text)));
        for (size, advice) in [
            ("today", self.advice_for_today),
            ("twice that", self.advice_for_twice_the_size),
        ] {
            let budget = advice.memory_budget_bytes >> 20;
            let quota = advice.quota_bytes;
            lines.push((
                "Advice",
                format!("--memory-budget={budget}MiB --quota-backend-bytes={quota} for {size}"),
            ));
        }
        lines.extend(self.not_measured.iter().map(|text| ("Unmeasured", text.clone())));
        lines
    }

    /// Compares etcd's CPU time at its own pace with the captured member's, in the same role if there is one.
    fn calibration(&self) -> Option<String> {
        let traffic = self.capture.traffic?;
        let etcd = self.servers.iter().find(|series| series.server == Kind::Etcd)?;
        let measured = etcd.runs.iter().find(|run| run.speed == 1)?.measurement()?;
        let (role, replayed) = match measured.follower_cpu_percent {
            Some(percent) if !traffic.is_leader => ("a follower", percent),
            _ => ("the leader", measured.leader_cpu_percent?),
        };
        Some(format!(
            "At 1×, etcd took {} of a core as {role}. The captured member took {} as {}.",
            percent(replayed),
            percent(traffic.cpu_percent),
            if traffic.is_leader { "the leader" } else { "a follower" },
        ))
    }

    pub(super) fn text(&self) -> String {
        let paragraphs = |lines: Vec<(&str, String)>| {
            let mut previous = "";
            let wrapped = lines.into_iter().map(|(heading, text)| {
                let is_new = std::mem::replace(&mut previous, heading) != heading;
                let label = if is_new { format!("{heading}:") } else { String::new() };
                wrap(&format!("{label:<12}"), &text)
            });
            wrapped.collect::<String>()
        };
        let table = columns::align(&self.table(), None).join("\n");
        let conclusions = paragraphs(self.conclusions());
        format!("{}\n{table}\n\n{}", paragraphs(self.inputs()), conclusions.trim_end())
    }
}

/// The limits of a replay of this capture, as sentences for the report.
pub(super) fn not_measured(capture: &CaptureFacts, members: usize, is_in_memory: bool) -> Vec<String> {
    let lines = [
        (true, "Your network: the members and their clients are on one machine."),
        (members == 1, "Replication: --members=3 includes it."),
        (
            members > 1,
            "Separate machines: the members share the CPUs and one disk.",
        ),
        (is_in_memory, "A disk: the members' files were in memory."),
        (
            capture.traffic.is_some(),
            "Your real reads and watches: they are modelled, each read as a get of one key, and not timed.",
        ),
        (
            capture.traffic.is_none(),
            "Reads: the capture has no metrics, so only one watch for each resource is modelled.",
        ),
        (
            capture.script.compactions == 0,
            "Compactions: the capture has none, so the history may outgrow the advice. Capture for longer.",
        ),
        (true, "Authentication, failover, and your members' own flags."),
    ];
    let applying = lines.into_iter().filter(|(applies, _)| *applies);
    let mut lines = Vec::from_iter(applying.map(|(_, text)| text.to_string()));
    if let count @ 1.. = capture.script.refused_writes {
        lines.push(format!("The writes that etcd refused ({count}): they are not sent."));
    }
    lines
}
