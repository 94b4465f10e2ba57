//! Checks that the panels of ringd's and etcd's dashboards find their series.

use std::fs;

use serde_json::Value;

use super::rules::{Labels, MetricsScrape};

/// ringd's own dashboard.
const OWN_DASHBOARD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/grafana-ringd.json");

/// The series that etcd's dashboards read: both variants in its mixin, and the one in kube-prometheus.
const ETCD_EXPRESSIONS: [&str; 21] = [
    "etcd_disk_backend_commit_duration_seconds_bucket by (le)",
    "etcd_disk_wal_fsync_duration_seconds_bucket by (le)",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_bucket by (le)",
    "etcd_network_peer_sent_bytes_total",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    r#"grpc_server_handled_total{grpc_code=~"Unavailable|Internal",grpc_type="unary"}"#,
    r#"grpc_server_handled_total{grpc_service="etcdserverpb.Lease",grpc_type="bidi_stream"}"#,
    r#"grpc_server_handled_total{grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#,
    r#"grpc_server_started_total{grpc_service="etcdserverpb.Lease",grpc_type="bidi_stream"}"#,
    r#"grpc_server_started_total{grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#,
    r#"grpc_server_started_total{grpc_type="unary"}"#,
    "process_resident_memory_bytes",
];

/// Labels that Prometheus adds.
const TARGET_LABELS: [&str; 3] = ["job", "instance", "cluster"];

/// The Prometheus time series that a PromQL expression reads.
#[derive(Debug, PartialEq)]
struct PromqlSelector<'a> {
    name: &'a str,
    /// Each label with its allowed values.
    matchers: Vec<(&'a str, Vec<&'a str>)>,
}

impl<'a> PromqlSelector<'a> {
    /// `matchers` is the text between the braces. Only equality and alternatives (`a|b`) are supported.
    fn new(name: &'a str, matchers: &'a str) -> Self {
        let matchers = matchers.split_terminator(',').map(|matcher| {
            let (label, value) = matcher.split_once('=').expect("a matcher");
            let value = value.trim_start_matches('~').trim_matches('"');
            (label, value.split('|').collect())
        });
        let matchers = matchers.filter(|(label, _)| !TARGET_LABELS.contains(label));
        Self {
            name,
            matchers: matchers.collect(),
        }
    }

    fn matches(&self, series: &Labels) -> bool {
        let mut matchers = self.matchers.iter();
        matchers.all(|(label, values)| series.get(*label).is_some_and(|value| values.contains(&value.as_str())))
    }
}

/// The selectors of an expression, and the labels that it groups by. A word counts as a series name if it contains an
/// underscore and no parenthesis follows.
fn parse(expression: &str) -> (Vec<PromqlSelector<'_>>, Vec<&str>) {
    let is_word_char = |c: char| c.is_alphanumeric() || c == '_';
    let (mut selectors, mut groups, mut rest) = (Vec::new(), Vec::new(), expression);
    while let Some(start) = rest.find(|c| is_word_char(c) || c == '[') {
        rest = &rest[start..];
        if let Some(range) = rest.strip_prefix('[') {
            rest = range.split_once(']').expect("the end of a range").1;
            continue;
        }
        let word;
        (word, rest) = rest.split_at(rest.find(|c| !is_word_char(c)).unwrap_or(rest.len()));
        if word == "by" {
            let list = rest.trim_start().strip_prefix('(').expect("a list of labels");
            let (labels, after) = list.split_once(')').expect("the end of a list");
            groups.extend(labels.split(", ").filter(|label| !TARGET_LABELS.contains(label)));
            rest = after;
        } else if word.contains('_') && !rest.starts_with('(') {
            let list = rest.strip_prefix('{').and_then(|list| list.split_once('}'));
            let (matchers, after) = list.unwrap_or(("", rest));
            selectors.push(PromqlSelector::new(word, matchers));
            rest = after;
        }
    }
    (selectors, groups)
}

/// The selectors of an expression that match no series in `scrape`. The series must also have the labels `shown`.
fn missing(scrape: &MetricsScrape, expression: &str, shown: &[&str]) -> Vec<String> {
    let (selectors, groups) = parse(expression);
    assert!(!selectors.is_empty(), "{expression} reads nothing");
    let labels: Vec<&str> = groups.iter().chain(shown).copied().collect();
    let is_found = |selector: &PromqlSelector| {
        let mut series = scrape.named(selector.name).map(|(series, _)| series);
        series.any(|series| selector.matches(series) && labels.iter().all(|label| series.contains_key(*label)))
    };
    let missing = selectors.iter().filter(|selector| !is_found(selector));
    missing.map(|selector| format!("{selector:?} by {labels:?}")).collect()
}

/// The labels in a legend such as `{{instance}} {{core}}`.
fn shown(legend: &str) -> Vec<&str> {
    let labels = legend.split("{{").skip(1).filter_map(|rest| rest.split("}}").next());
    labels.filter(|label| !TARGET_LABELS.contains(label)).collect()
}

/// Expects every panel to find its series on a member that has peers and has served some requests.
pub fn expect_series(scrape: &MetricsScrape) {
    let of_etcd = ETCD_EXPRESSIONS
        .iter()
        .flat_map(|expression| missing(scrape, expression, &[]));
    assert_eq!(of_etcd.collect::<Vec<_>>(), [""; 0]);
    let own: Value = serde_json::from_str(&fs::read_to_string(OWN_DASHBOARD).expect("the dashboard")).expect("JSON");
    let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
    let panels = own["panels"].as_array().expect("panels").iter();
    let targets = panels.filter_map(|panel| panel["targets"].as_array()).flatten();
    let mut expressions: Vec<_> = targets
        .map(|target| (text(&target["expr"]), text(&target["legendFormat"])))
        .collect();
    assert!(expressions.len() > 10, "{expressions:?}");
    let variables = own["templating"]["list"].as_array().expect("variables").iter();
    let queries = variables.filter(|variable| variable["type"] == "query");
    expressions.extend(queries.map(|variable| (text(&variable["definition"]), String::new())));
    let own = expressions.iter();
    let own = own.flat_map(|(expression, legend)| missing(scrape, expression, &shown(legend)));
    assert_eq!(own.collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn expressions_are_parsed() {
    let expression =
        r#"histogram_quantile(0.9, sum by (instance, le) (rate(a_bucket{job=~"$job",x=~"1|2"}[5m]))) / b_c"#;
    let a = PromqlSelector::new("a_bucket", r#"x=~"1|2""#);
    assert_eq!(a.matchers, [("x", vec!["1", "2"])]);
    assert_eq!(parse(expression), (vec![a, PromqlSelector::new("b_c", "")], vec!["le"]));
    assert_eq!(shown("{{instance}} of {{core}}"), ["core"]);
}

#[test]
fn missing_series_are_detected() {
    let scrape = MetricsScrape::of_page("a_total{x=\"1\"} 5\n");
    let found = |expression| missing(&scrape, expression, &[]).is_empty();
    assert!(found("a_total") && found(r#"sum by (x) (rate(a_total{x="1"}[5m]))"#));
    assert!(!found("b_total") && !found("sum by (y) (a_total)"));
    assert!(!found(r#"a_total{x="2"}"#) && !found(r#"a_total{y="1"}"#));
    assert!(!missing(&scrape, "a_total", &["core"]).is_empty());
}
