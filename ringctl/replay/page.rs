//! The report as one HTML page with plots. It has no script and loads nothing.

use super::limits::LATENCY_LIMIT;
use super::report::{Report, percent, seconds};
use super::run::Measurement;
use ringctl_output::html::{colour, document, escape, figure};
use ringctl_output::table::size;

pub(super) const TITLE: &str = "Replay of captured writes";
/// The area of a plot within its picture of 360 by 200.
const LEFT: f64 = 60.0;
const WIDTH: f64 = 280.0;
const BOTTOM: f64 = 166.0;
const HEIGHT: f64 = 156.0;

struct Plot {
    title: &'static str,
    note: &'static str,
    value: fn(&Measurement) -> f64,
    unit: fn(f64) -> String,
    /// A latency has a logarithmic axis, and a line at the limit.
    is_latency: bool,
}

const PLOTS: [Plot; 5] = [
    Plot {
        title: "Latency, p99",
        note: "From the time at which a write was due. The dashed line is the limit.",
        value: |measured| measured.p99_seconds,
        unit: seconds,
        is_latency: true,
    },
    Plot {
        title: "Latency, p50",
        note: "From the time at which a write was due.",
        value: |measured| measured.p50_seconds,
        unit: seconds,
        is_latency: true,
    },
    Plot {
        title: "CPU",
        note: "The mean of the members, in percent of one core.",
        value: |measured| measured.cpu_percent,
        unit: percent,
        is_latency: false,
    },
    Plot {
        title: "Memory",
        note: "The peak of a member's resident memory. etcd's includes its mapped file.",
        value: |measured| measured.memory_bytes as f64,
        unit: |bytes| size(bytes as u64),
        is_latency: false,
    },
    Plot {
        title: "Disk",
        note: "A member's data directory after the run, with its WAL.",
        value: |measured| measured.disk_bytes as f64,
        unit: |bytes| size(bytes as u64),
        is_latency: false,
    },
];

pub(super) fn render(report: &Report) -> String {
    let mut body = format!(
        "<header><h1>{TITLE}</h1></header>\n{}",
        definitions(report.conclusions())
    );
    let plots = PLOTS.iter().map(|plot| plot.draw(report));
    body += &format!(
        "<h2>By speed</h2><section class='grid'>{}</section>\n",
        plots.collect::<String>()
    );
    body += "<h2>Runs</h2><article class='wide'><table>";
    for (number, row) in report.table().iter().enumerate() {
        let tag = if number == 0 { "th" } else { "td" };
        let cells = row.iter().map(|cell| format!("<{tag}>{}</{tag}>", escape(cell)));
        body += &format!("<tr>{}</tr>", cells.collect::<String>());
    }
    body += &format!(
        "</table></article>\n<h2>Conditions</h2>{}",
        definitions(report.inputs())
    );
    document(TITLE, &body)
}

fn definitions(lines: Vec<(&str, String)>) -> String {
    let groups = lines.chunk_by(|one, other| one.0 == other.0).map(|group| {
        let texts = group.iter().map(|(_, text)| format!("<p>{}</p>", escape(text)));
        format!("<dt>{}</dt><dd>{}</dd>", group[0].0, texts.collect::<String>())
    });
    format!("<dl>{}</dl>\n", groups.collect::<String>())
}

/// The share of the way from `low` to `high`.
fn share(value: f64, low: f64, high: f64) -> f64 {
    if high > low { (value - low) / (high - low) } else { 0.5 }
}

impl Plot {
    fn scaled(&self, value: f64) -> f64 {
        if self.is_latency {
            value.max(1e-6).log10()
        } else {
            value
        }
    }

    /// The values that get a line across the plot, in ascending order.
    fn ticks(&self, values: impl Iterator<Item = f64> + Clone) -> Vec<f64> {
        if self.is_latency {
            let scaled = values
                .chain([LATENCY_LIMIT.as_secs_f64()])
                .map(|value| self.scaled(value));
            let lowest = scaled.clone().fold(f64::MAX, f64::min).floor() as i32;
            let highest = scaled.fold(f64::MIN, f64::max).ceil() as i32;
            return (lowest..=highest).map(|power| 10f64.powi(power)).collect();
        }
        let highest = values.fold(1.0, f64::max);
        let step = 2.0 * 10f64.powf((highest / 2.0).log10().floor());
        let top = (highest / step).ceil() * step;
        vec![0.0, top / 2.0, top]
    }

    fn draw(&self, report: &Report) -> String {
        let lines = Vec::from_iter(report.servers.iter().map(|series| {
            let points = (series.runs.iter()).filter_map(|run| Some((run.speed, (self.value)(run.measurement()?))));
            (series.server.name(), Vec::from_iter(points))
        }));
        let points = lines.iter().flat_map(|(_, points)| points);
        let mut speeds = Vec::from_iter(points.clone().map(|(speed, _)| *speed));
        speeds.sort_unstable();
        speeds.dedup();
        let (Some(&slowest), Some(&fastest)) = (speeds.first(), speeds.last()) else {
            return figure(self.title, self.note, "");
        };
        let ticks = self.ticks(points.map(|(_, value)| *value));
        let log = |speed: u32| f64::from(speed).log10();
        let x = |speed| LEFT + WIDTH * share(log(speed), log(slowest), log(fastest));
        let [low, high] = [ticks[0], ticks[ticks.len() - 1]].map(|tick| self.scaled(tick));
        let y = |value| BOTTOM - HEIGHT * share(self.scaled(value), low, high);
        let mut svg = format!("<svg viewBox='0 0 360 200' role='img' aria-label='{}'>", self.title);
        for tick in ticks {
            let is_limit = self.is_latency && (tick / LATENCY_LIMIT.as_secs_f64() - 1.0).abs() < 0.01;
            svg += &format!(
                "<line class='{}' x1='{LEFT}' x2='{}' y1='{2:.1}' y2='{2:.1}'/>\
                 <text x='{3}' y='{2:.1}' dy='4' text-anchor='end'>{4}</text>",
                if is_limit { "limit" } else { "rule" },
                LEFT + WIDTH,
                y(tick),
                LEFT - 8.0,
                (self.unit)(tick),
            );
        }
        for speed in speeds.iter().step_by(speeds.len().div_ceil(8)) {
            svg += &format!(
                "<text x='{:.1}' y='182' text-anchor='middle'>{speed}×</text>",
                x(*speed)
            );
        }
        svg += "<text x='200' y='197' text-anchor='middle'>speed</text>";
        let mut legend = String::new();
        for (number, (name, points)) in lines.iter().enumerate() {
            let colour = colour(number);
            let path = points
                .iter()
                .map(|(speed, value)| format!("{:.1},{:.1}", x(*speed), y(*value)));
            svg += &format!(
                "<g class='{colour}'><polyline points='{}'/>",
                Vec::from_iter(path).join(" ")
            );
            for (speed, value) in points {
                svg += &format!(
                    "<circle cx='{:.1}' cy='{:.1}' r='3'><title>{name} at {speed}×: {}</title></circle>",
                    x(*speed),
                    y(*value),
                    (self.unit)(*value)
                );
            }
            svg += "</g>";
            legend += &format!("<span class='{colour}'>{name}</span>");
        }
        figure(
            self.title,
            self.note,
            &format!("{svg}</svg><p class='legend'>{legend}</p>"),
        )
    }
}
