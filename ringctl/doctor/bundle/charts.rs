//! The page's charts, as HTML and SVG without scripts. They escape every text that they are given.

use crate::limits::CHART_BARS_MAX;
use ringctl_output::html::{colour, escape, figure};

pub(crate) struct Bar {
    pub name: String,
    /// The bar's solid part, and the pale one after it.
    pub parts: [f64; 2],
    pub label: String,
    /// The position of the member whose colour the bar has.
    pub member: Option<usize>,
}

/// One member's values over time, in seconds since the start, or in negative seconds before now.
pub(crate) struct Line {
    pub name: String,
    pub points: Vec<(f64, f64)>,
}

/// Draws the members' bars in their order, or else the longest bars.
pub(super) fn bars(title: &str, note: &str, mut bars: Vec<Bar>) -> String {
    let length = |bar: &Bar| bar.parts[0] + bar.parts[1];
    bars.retain(|bar| bar.member.is_some() || length(bar) > 0.0);
    bars.sort_by(|one, other| {
        one.member
            .cmp(&other.member)
            .then(length(other).total_cmp(&length(one)))
    });
    let longest = bars.iter().map(length).fold(f64::MIN_POSITIVE, f64::max);
    let mut body = String::new();
    for bar in bars.iter().take(CHART_BARS_MAX) {
        let [solid, pale] = bar.parts.map(|part| 100.0 * part / longest);
        let colour = bar.member.map(colour).unwrap_or_default();
        body += &format!(
            "<div class='row {colour}'><span>{}</span><small>{}</small><div class='track'>\
             <i class='bar' style='width:{solid:.1}%'></i><i class='pale' style='width:{pale:.1}%'></i></div></div>",
            escape(&bar.name),
            escape(&bar.label),
        );
    }
    if bars.len() > CHART_BARS_MAX {
        body += &format!("<p class='empty'>and {} more</p>", bars.len() - CHART_BARS_MAX);
    }
    figure(title, note, &body)
}

/// Draws one line for each member, in the members' order.
pub(super) fn lines(title: &str, note: &str, lines: &[Line], unit: fn(f64) -> String) -> String {
    let points = || lines.iter().flat_map(|line| &line.points);
    let Some(highest) = points().map(|point| point.1).reduce(f64::max) else {
        return figure(title, note, "");
    };
    let highest = if highest > 0.0 { highest } else { 1.0 };
    let step = 2.0 * 10f64.powf((highest / 2.0).log10().floor());
    let top = (highest / step).ceil() * step;
    let start = (points().map(|point| point.0).fold(0.0, f64::min) / 30.0).floor() * 30.0;
    let span = points()
        .map(|point| point.0 - start)
        .fold(f64::max(0.1, -start), f64::max);
    let moment = |share: f64| match start + span * share {
        time if start == 0.0 => format!("{time:.1} s"),
        ..0.0 => format!("{:.0} s ago", -start - span * share),
        _ => "now".to_string(),
    };
    let mut body = format!("<svg viewBox='0 0 360 160' role='img' aria-label='{}'>", escape(title));
    for share in [0.0, 0.5, 1.0] {
        let x = 56.0 + 286.0 * share;
        let y = 136.0 - 126.0 * share;
        body += &format!(
            "<line x1='56' x2='342' y1='{y}' y2='{y}'/><text x='50' y='{y}' dy='4' text-anchor='end'>{}</text>\
             <text x='{x}' y='154' text-anchor='middle'>{}</text>",
            if share > 0.0 {
                unit(top * share)
            } else {
                "0".to_string()
            },
            moment(share),
        );
    }
    let mut legend = String::new();
    for (member, line) in lines.iter().enumerate().filter(|(_, line)| !line.points.is_empty()) {
        let name = escape(&line.name);
        let mut path = String::new();
        body += &format!("<g class='{}'>", colour(member));
        for (time, value) in &line.points {
            let x = 56.0 + 286.0 * (time - start) / span;
            let y = 136.0 - 126.0 * value / top;
            path += &format!("{x:.1},{y:.1} ");
            body += &format!(
                "<circle cx='{x:.1}' cy='{y:.1}' r='2.5'><title>{name}: {}</title></circle>",
                unit(*value)
            );
        }
        body += &format!("<polyline points='{}'/></g>", path.trim_end());
        legend += &format!("<span class='{}'>{name}</span>", colour(member));
    }
    figure(title, note, &format!("{body}</svg><p class='legend'>{legend}</p>"))
}
