//! The output of the `endpoint`, `alarm` and `downgrade` commands.

use super::Output;
use super::text::TextOutputBuffer;
use crate::go;
use crate::json::{Json, JsonObjectBuilder};
use prost::Message;
use ringctl_output::stderr_line;
use ringctl_output::table::{Table, size};
use ringd_client::proto::{AlarmMember, AlarmResponse, DowngradeResponse, HashKvResponse, StatusResponse};

pub struct EndpointHealth {
    pub endpoint: String,
    /// How long the health check took; empty if the login failed.
    pub took: String,
    /// Empty if the endpoint is healthy.
    pub error: String,
}

pub struct EndpointStatus {
    pub endpoint: String,
    pub response: StatusResponse,
    /// The cluster features that are on. Without any, the output equals etcdctl's.
    pub features: Vec<String>,
}

pub struct EndpointHash {
    pub endpoint: String,
    pub response: HashKvResponse,
}

pub struct DowngradeResult {
    /// The name of the subcommand.
    pub action: &'static str,
    pub response: DowngradeResponse,
}

impl Json for EndpointHealth {
    fn to_json(&self) -> String {
        (JsonObjectBuilder::new().field("endpoint", &self.endpoint))
            .field("health", &self.error.is_empty())
            .field("took", &self.took)
            .optional("error", &self.error)
            .finish()
    }
}

impl Output for Vec<EndpointHealth> {
    fn simple(&self, text: &mut TextOutputBuffer) {
        for EndpointHealth { endpoint, took, error } in self {
            match error.is_empty() {
                true => text.line(format!(
                    "{endpoint} is healthy: successfully committed proposal: took = {took}"
                )),
                false => stderr_line!("{endpoint} is unhealthy: failed to commit proposal: {error}"),
            }
        }
    }

    fn json(&self, _: bool) -> String {
        self.to_json()
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        for health in self {
            text.quoted_field("Endpoint", &health.endpoint);
            text.field("Health", health.error.is_empty());
            text.field("Took", &health.took);
            text.field("Error", &health.error);
            text.line("");
        }
        Some(())
    }

    fn table(&self) -> Option<Table> {
        let row = |EndpointHealth { endpoint, took, error }: &EndpointHealth| {
            vec![
                endpoint.clone(),
                error.is_empty().to_string(),
                took.clone(),
                error.clone(),
            ]
        };
        Some(Table {
            headings: vec!["endpoint", "health", "took", "error"],
            rows: self.iter().map(row).collect(),
        })
    }
}

const STATUS_HEADINGS: [&str; 16] = [
    "endpoint",
    "ID",
    "version",
    "storage version",
    "db size",
    "in use",
    "percentage not in use",
    "quota",
    "is leader",
    "is learner",
    "raft term",
    "raft index",
    "raft applied index",
    "errors",
    "downgrade target version",
    "downgrade enabled",
];

impl EndpointStatus {
    fn row(&self) -> Vec<String> {
        let status = &self.response;
        let id = status.header.unwrap_or_default().member_id;
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        let percent_in_use = status.db_size_in_use.saturating_mul(100).checked_div(status.db_size);
        vec![
            self.endpoint.clone(),
            format!("{id:x}"),
            status.version.clone(),
            status.storage_version.clone(),
            size(status.db_size as u64),
            size(status.db_size_in_use as u64),
            format!(
                "{}%",
                percent_in_use.map_or(0, |percent| 100i64.saturating_sub(percent))
            ),
            size(status.db_size_quota as u64),
            (status.leader == id).to_string(),
            status.is_learner.to_string(),
            status.raft_term.to_string(),
            status.raft_index.to_string(),
            status.raft_applied_index.to_string(),
            status.errors.join(", "),
            downgrade.target_version,
            downgrade.enabled.to_string(),
        ]
    }
}

impl Json for EndpointStatus {
    fn to_json(&self) -> String {
        let status = &self.response;
        let downgrade = status.downgrade_info.as_ref().map(|downgrade| {
            (JsonObjectBuilder::new().optional("enabled", &downgrade.enabled))
                .optional("targetVersion", &downgrade.target_version)
        });
        let status = (JsonObjectBuilder::with_header(&status.header).optional("version", &status.version))
            .optional("dbSize", &status.db_size)
            .optional("leader", &status.leader)
            .optional("raftIndex", &status.raft_index)
            .optional("raftTerm", &status.raft_term)
            .optional("raftAppliedIndex", &status.raft_applied_index)
            .optional("errors", &status.errors)
            .optional("dbSizeInUse", &status.db_size_in_use)
            .optional("isLearner", &status.is_learner)
            .optional("storageVersion", &status.storage_version)
            .optional("dbSizeQuota", &status.db_size_quota)
            .optional("downgradeInfo", &downgrade);
        (JsonObjectBuilder::new()
            .field("Endpoint", &self.endpoint)
            .field("Status", &status))
        .optional("ClusterFeatures", &self.features)
        .finish()
    }
}

impl Output for Vec<EndpointStatus> {
    fn simple(&self, text: &mut TextOutputBuffer) {
        for status in self {
            text.line(status.row().join(", "));
            // Scripts split these lines by position, so they get no further column.
            if !status.features.is_empty() {
                stderr_line!("Cluster features of {}: {}", status.endpoint, status.features.join(" "));
            }
        }
    }

    fn json(&self, _: bool) -> String {
        self.to_json()
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        for EndpointStatus {
            endpoint,
            response,
            features,
        } in self
        {
            let downgrade = response.downgrade_info.clone().unwrap_or_default();
            text.header(&response.header);
            text.quoted_field("Version", &response.version);
            text.quoted_field("StorageVersion", &response.storage_version);
            text.field("DBSize", response.db_size);
            text.field("DBSizeInUse", response.db_size_in_use);
            text.field("DBSizeQuota", response.db_size_quota);
            text.field("Leader", response.leader);
            text.field("IsLearner", response.is_learner);
            text.field("RaftIndex", response.raft_index);
            text.field("RaftAppliedIndex", response.raft_applied_index);
            text.field("Errors", go::list(&response.errors));
            text.quoted_field("Endpoint", endpoint);
            text.quoted_field("DowngradeTargetVersion", &downgrade.target_version);
            text.field("DowngradeEnabled", downgrade.enabled);
            if !features.is_empty() {
                text.field("ClusterFeatures", go::list(features));
            }
            text.line("");
        }
        Some(())
    }

    fn table(&self) -> Option<Table> {
        let has_features = self.iter().any(|status| !status.features.is_empty());
        let row = |status: &EndpointStatus| {
            let features = has_features.then(|| status.features.join(" "));
            status.row().into_iter().chain(features).collect()
        };
        let heading = has_features.then_some("cluster features");
        Some(Table {
            headings: STATUS_HEADINGS.into_iter().chain(heading).collect(),
            rows: self.iter().map(row).collect(),
        })
    }
}

impl EndpointHash {
    fn row(&self) -> Vec<String> {
        let (hash, revision) = (self.response.hash, self.response.hash_revision);
        vec![self.endpoint.clone(), hash.to_string(), revision.to_string()]
    }
}

impl Json for EndpointHash {
    fn to_json(&self) -> String {
        let hash = (JsonObjectBuilder::with_header(&self.response.header).optional("hash", &self.response.hash))
            .optional("compact_revision", &self.response.compact_revision)
            .optional("hash_revision", &self.response.hash_revision);
        (JsonObjectBuilder::new()
            .field("Endpoint", &self.endpoint)
            .field("HashKV", &hash))
        .finish()
    }
}

impl Output for Vec<EndpointHash> {
    fn simple(&self, text: &mut TextOutputBuffer) {
        self.iter().for_each(|hash| text.line(hash.row().join(", ")));
    }

    fn json(&self, _: bool) -> String {
        self.to_json()
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        for EndpointHash { endpoint, response } in self {
            text.header(&response.header);
            text.quoted_field("Endpoint", endpoint);
            text.field("Hash", response.hash);
            text.field("HashRevision", response.hash_revision);
            text.line("");
        }
        Some(())
    }

    fn table(&self) -> Option<Table> {
        Some(Table {
            headings: vec!["endpoint", "hash", "hash revision"],
            rows: self.iter().map(EndpointHash::row).collect(),
        })
    }
}

impl Json for AlarmMember {
    fn to_json(&self) -> String {
        (JsonObjectBuilder::new().optional("memberID", &self.member_id))
            .optional("alarm", &self.alarm)
            .finish()
    }
}

impl Output for AlarmResponse {
    fn simple(&self, text: &mut TextOutputBuffer) {
        for alarm in &self.alarms {
            // Print each alarm in the protobuf text format, which omits zero values.
            let member = (alarm.member_id != 0).then(|| format!("memberID:{}", alarm.member_id));
            let kind = (alarm.alarm != 0).then(|| format!("alarm:{}", alarm.alarm().as_str_name()));
            text.line(member.into_iter().chain(kind).collect::<Vec<_>>().join(" "));
        }
    }

    fn json(&self, _: bool) -> String {
        (JsonObjectBuilder::with_header(&self.header).optional("alarms", &self.alarms)).finish()
    }

    fn fields(&self, text: &mut TextOutputBuffer) -> Option<()> {
        text.header(&self.header);
        for alarm in &self.alarms {
            text.id_field("MemberID", alarm.member_id);
            text.field("AlarmType", alarm.alarm().as_str_name());
            text.line("");
        }
        Some(())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Output for DowngradeResult {
    fn simple(&self, text: &mut TextOutputBuffer) {
        let version = &self.response.version;
        text.line(format!("Downgrade {} success, cluster version {version}", self.action));
    }

    fn json(&self, _: bool) -> String {
        (JsonObjectBuilder::with_header(&self.response.header).optional("version", &self.response.version)).finish()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}
