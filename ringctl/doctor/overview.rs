//! The output of `status`, as text and as JSON.

use super::cluster_probe::{ClusterProbe, Member, State};
use super::headroom::Usage;
use super::probe::Probe;
use super::text::{clean, seconds};
use super::write_time::WriteTime;
use ringctl_online::metrics::WAL_SYNCS;
use ringctl_output::columns::shorten;
use ringctl_output::table::size;
use ringctl_output::text::{COLUMNS, counted, wrap};
use ringd_backup::server_errors::StatusError;
use serde::Serialize;
use unicode_width::UnicodeWidthStr;

const HEADINGS: [&str; 7] = ["MEMBER", "PROGRAM", "ROLE", "STATE", "LAG", "SYNC", "SIZE/QUOTA"];
/// The columns from this one on are figures.
const FIRST_FIGURE: usize = 4;
const CELL_WIDTH_MAX: usize = 13;

#[derive(Serialize)]
pub(crate) struct Overview {
    pub cluster_id: Option<String>,
    revision: Option<i64>,
    pub members: Vec<MemberOverview>,
    alarms: Option<Vec<String>>,
    features: Vec<String>,
    /// `open`, `copying`, `standby` or `fenced`.
    role: Option<String>,
    /// A standby cluster's source, and the fences.
    standby: Vec<String>,
    has_quorum: Option<bool>,
    voters: usize,
    healthy_voters: usize,
    may_fail: Option<usize>,
    /// Whether the endpoints lead to more than one cluster.
    is_split: bool,
    /// Without a quorum, the ID of the voter to continue from.
    survivor: Option<String>,
    #[serde(skip)]
    survivor_text: Option<String>,
    problems: Vec<String>,
    writes: Option<WriteTime>,
}

#[derive(Serialize)]
pub(crate) struct MemberOverview {
    pub id: String,
    pub name: String,
    pub endpoint: Option<String>,
    program: Option<&'static str>,
    version: Option<String>,
    role: &'static str,
    state: &'static str,
    lag_entries: Option<u64>,
    sync_p99_seconds: Option<f64>,
    size_bytes: Option<u64>,
    quota_bytes: Option<u64>,
    nearest_limit: Option<Usage>,
    #[serde(skip)]
    hides_disk: bool,
    alarms: Vec<String>,
    pub errors: Vec<String>,
}

impl MemberOverview {
    fn new(cluster_probe: &ClusterProbe, member: &Member) -> MemberOverview {
        let id = member.listing.id;
        let probe = member.probe.as_ref().ok();
        let mut roles = cluster_probe.probes().filter_map(|probe| probe.roles.as_ref());
        let role = match probe {
            _ if member.state() == State::Unknown => "-",
            _ if !member.is_voter() => roles
                .find(|roles| roles.is_meant_to_stay_a_learner(id))
                .map_or("learner", |roles| roles.name(id)),
            Some(probe) if probe.is_leader() => "leader",
            Some(probe) if probe.has_leader() => "follower",
            _ => "voter",
        };
        let syncs = probe.and_then(|probe| probe.metrics().ok()?.histogram(WAL_SYNCS, None));
        let mut errors = probe.map(Probe::errors).unwrap_or_default();
        errors.extend(member.problem());
        errors.extend(
            probe
                .filter(|_| member.state() == State::Healthy)
                .into_iter()
                .flat_map(Probe::complaints),
        );
        errors.retain(|error| !cluster_probe.other_clusters.contains(error));
        // The alarms and the quorum have lines of their own.
        errors.retain(|error| {
            !matches!(
                StatusError::parse(error),
                StatusError::Alarm { .. } | StatusError::NoLeader
            )
        });
        let alarms = cluster_probe.alarms().into_iter().filter(|alarm| alarm.0 == id);
        MemberOverview {
            id: format!("{id:x}"),
            name: member.name(),
            endpoint: probe
                .map(|probe| &probe.contact.url)
                .or(member.listing.client_urls.first())
                .cloned(),
            program: probe.map(|probe| if probe.is_ringd() { "ringd" } else { "etcd" }),
            version: probe.and_then(Probe::version),
            role,
            state: member.state().name(),
            lag_entries: probe.map(|probe| cluster_probe.committed().saturating_sub(probe.applied())),
            sync_p99_seconds: syncs.map(|syncs| syncs.quantile(0.99).1),
            size_bytes: probe.map(|probe| probe.size() as u64),
            quota_bytes: probe.and_then(Probe::quota).map(|quota| quota as u64),
            nearest_limit: probe.and_then(Usage::nearest),
            hides_disk: probe.is_some_and(|probe| probe.metric("ringd_disk_size_bytes").is_none()),
            alarms: alarms.map(|alarm| alarm.1).collect(),
            errors,
        }
    }

    /// The cells under [`HEADINGS`].
    pub(super) fn cells(&self) -> [String; 7] {
        let state = match self.alarms.first() {
            _ if self.state != State::Healthy.name() => self.state,
            Some(alarm) => alarm.as_str(),
            None if self.errors.is_empty() => self.state,
            None => "degraded",
        };
        let quota = self.quota_bytes.map_or("-".to_string(), size);
        let cells = [
            Some(self.name.clone()),
            self.program
                .map(|program| format!("{program} {}", self.version.as_deref().unwrap_or("?"))),
            Some(self.role.to_string()),
            Some(state.to_string()),
            self.lag_entries.map(|lag| {
                if lag < 1_000_000 {
                    lag.to_string()
                } else {
                    format!("{lag:.0e}")
                }
            }),
            self.sync_p99_seconds.map(seconds),
            self.size_bytes.map(|bytes| format!("{}/{quota}", size(bytes))),
        ];
        cells.map(|cell| cell.unwrap_or("-".to_string()))
    }
}

impl Overview {
    pub(super) fn new(cluster_probe: &ClusterProbe) -> Overview {
        let best = cluster_probe.best();
        let header = best.and_then(|best| best.status.as_ref().ok()?.header);
        let labels = |name, label| best.map(|best| best.labels(name, label)).unwrap_or_default();
        let features = match best.and_then(|best| best.roles.as_ref()) {
            Some(roles) => roles.0.cluster_features.iter().map(clean).collect(),
            None => labels("ringd_cluster_feature_enabled", "name"),
        };
        let mut standby = best.map(|best| best.standby.clone()).unwrap_or_default();
        let is_etcd = header.is_some() && best.is_some_and(|best| !best.is_ringd());
        let mut role = labels("ringd_cluster_role", "role")
            .pop()
            .or(is_etcd.then(|| "open".to_string()));
        let mut alarms = Vec::new();
        for alarm @ (id, kind) in &cluster_probe.alarms() {
            alarms.push(format!(
                "{kind} for {}",
                cluster_probe.member(*id).map_or(format!("{id:x}"), Member::name)
            ));
            if cluster_probe.is_fence(alarm) {
                role = Some("fenced".to_string());
                standby.push(format!("the alarm for {id:x}, which is no member, fences all keys"));
            }
        }
        let (survivor, survivor_text) = cluster_probe.survivor().unzip();
        Overview {
            cluster_id: header.map(|header| format!("{:x}", header.cluster_id)),
            revision: header.map(|header| header.revision),
            members: cluster_probe
                .members
                .iter()
                .map(|member| MemberOverview::new(cluster_probe, member))
                .collect(),
            alarms: header.map(|_| alarms),
            features,
            role,
            standby,
            has_quorum: cluster_probe.has_quorum(),
            voters: cluster_probe.voters().count(),
            healthy_voters: cluster_probe.healthy_voters(),
            may_fail: cluster_probe.margin(),
            is_split: !cluster_probe.other_clusters.is_empty(),
            survivor: survivor.map(|member| format!("{:x}", member.listing.id)),
            survivor_text,
            writes: WriteTime::of(cluster_probe),
            problems: [
                &cluster_probe.other_clusters[..],
                &cluster_probe.problems,
                &cluster_probe.broken_links(),
            ]
            .concat(),
        }
    }

    fn nearest_limit(&self) -> Option<String> {
        let members = self.members.iter().rev();
        let limits = members.filter_map(|member| Some((&member.name, member.nearest_limit.as_ref()?)));
        let (name, usage) = limits.max_by(|one, other| one.1.share().total_cmp(&other.1.share()))?;
        let hides_disk = self.members.iter().any(|member| member.hides_disk);
        let caveat = if hides_disk { "; not all disks are visible" } else { "" };
        Some(format!("{name}, {usage}{caveat}"))
    }

    /// The labelled lines about the whole cluster.
    pub(super) fn facts(&self) -> Vec<(&'static str, String)> {
        let unknown = || "unknown".to_string();
        let list = |items: &[String]| {
            if items.is_empty() {
                "none".to_string()
            } else {
                items.join(", ")
            }
        };
        let healthy = format!("{} of {} healthy", self.healthy_voters, counted(self.voters, "voter"));
        let quorum = match (self.has_quorum, self.may_fail) {
            _ if self.is_split => "SPLIT: there is more than one cluster".to_string(),
            (None, _) => "unknown: no voter responds".to_string(),
            (Some(false), _) => format!("LOST: {healthy}, {} needed", self.voters / 2 + 1),
            (_, None) => "present; how many members may fail is unknown".to_string(),
            (_, Some(count)) => format!("{healthy}; {} may fail", counted(count, "more member")),
        };
        let identity = self.cluster_id.as_ref().zip(self.revision);
        let role = [self.role.clone().unwrap_or_else(unknown)];
        let mut facts = Vec::from_iter(self.problems.iter().map(|problem| ("Problem", problem.clone())));
        facts.extend(self.writes.iter().map(|writes| ("Writes", writes.sentence())));
        facts.extend([
            (
                "Cluster",
                identity.map_or_else(unknown, |(id, revision)| format!("{id}, revision {revision}")),
            ),
            ("Alarms", self.alarms.as_deref().map_or_else(unknown, list)),
            ("Limit", self.nearest_limit().unwrap_or_else(unknown)),
            ("Features", list(&self.features)),
            ("Role", [&role[..], &self.standby[..]].concat().join("; ")),
            ("Quorum", quorum),
        ]);
        facts.extend(self.survivor_text.clone().map(|text| ("Survivor", text)));
        facts
    }

    pub(super) fn text(&self) -> String {
        let mut rows = vec![HEADINGS.map(String::from)];
        rows.extend(self.members.iter().map(MemberOverview::cells));
        let widest = |column: usize| rows.iter().map(|row| row[column].width()).max().unwrap_or(0);
        let mut widths: [usize; 7] = std::array::from_fn(|column| widest(column).min(CELL_WIDTH_MAX));
        widths[0] = widest(0).min(COLUMNS.saturating_sub(widths[1..].iter().map(|width| width + 2).sum()));
        let mut text = String::new();
        for row in &rows {
            let cells = row.iter().zip(widths).enumerate().map(|(column, (cell, width))| {
                let cell = shorten(cell, width);
                let padding = " ".repeat(width.saturating_sub(cell.width()));
                if column < FIRST_FIGURE {
                    cell + &padding
                } else {
                    padding + &cell
                }
            });
            text += &(cells.collect::<Vec<_>>().join("  ") + "\n");
        }
        text += "\n";
        for member in &self.members {
            text.extend(
                member
                    .errors
                    .iter()
                    .map(|error| wrap("Problem   ", &format!("{}: {error}", member.name))),
            );
        }
        text.extend(
            self.facts()
                .iter()
                .map(|(label, fact)| wrap(&format!("{label:10}"), fact)),
        );
        text
    }
}
