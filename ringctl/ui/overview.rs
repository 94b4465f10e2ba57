//! The parts of the overview, each as HTML by the name of its place on the page.

use ringctl_doctor::{Dashboard, ExaminationFlags, stored_page};
use ringctl_online::connect::Connector;
use ringctl_online::failure::{Failure, Result};
use ringctl_output::table::size;
use ringctl_source::Keyspace;
use ringd_keys::printable;
use ringd_proto::ringdpb::UsageRequest;
use ringd_state_machine::mvcc::usage::KeyspaceUsageTotals;
use serde_json::{Value, json};
use std::time::Duration;

/// The levels of the chart of space, and the keys in each ranking.
const USAGE_DEPTH: u32 = 2;
const RANKED_KEYS: u32 = 10;

pub(crate) struct Overview {
    name: String,
    content: Content,
}

enum Content {
    Cluster(Box<Dashboard>),
    /// A file or a backup does not change, so its page is made once.
    Stored {
        revision: i64,
        html: String,
    },
}

impl Overview {
    pub(super) fn of_cluster(
        connector: Connector,
        flags: &ExaminationFlags,
        timeout: Option<Duration>,
    ) -> Result<Self> {
        let name = connector.endpoints.join(", ");
        let content = Content::Cluster(Box::new(Dashboard::new(connector, flags, timeout)?));
        Ok(Overview { name, content })
    }

    pub(super) fn of_stored(name: String, keyspace: &Keyspace) -> Result<Self> {
        let Keyspace::Stored(stored) = keyspace else {
            return Err(Failure::error("the source is a cluster"));
        };
        let request = UsageRequest {
            depth: USAGE_DEPTH,
            key_limit: RANKED_KEYS,
            ..UsageRequest::default()
        };
        let tally = KeyspaceUsageTotals::new(&request).map_err(|error| Failure::error(error.to_string()))?;
        let usage = stored.usage(tally)?;
        let mut facts = vec![
            ("Source", printable(name.as_bytes())),
            ("Keys", stored.index.keys.to_string()),
            (
                "History",
                format!("revisions {} to {}", stored.compact_revision.max(1), stored.revision),
            ),
        ];
        if let Some(file) = &stored.file {
            let members = (file.members.iter()).map(|(id, name)| format!("{} ({id:x})", printable(name.as_bytes())));
            facts.push(("Size", size(file.sizes().0)));
            facts.push(("Members", Vec::from_iter(members).join(", ")));
        }
        let content = Content::Stored {
            revision: stored.revision,
            html: stored_page(facts, usage),
        };
        Ok(Overview { name, content })
    }

    pub(super) fn source(&self) -> Value {
        let revision = match &self.content {
            Content::Cluster(_) => None,
            Content::Stored { revision, .. } => Some(revision.to_string()),
        };
        json!({"name": printable(self.name.as_bytes()), "is_live": revision.is_none(), "revision": revision})
    }

    pub(super) async fn obstacles(&self) -> Result<Vec<String>> {
        match &self.content {
            Content::Cluster(dashboard) => dashboard.obstacles().await,
            Content::Stored { .. } => Ok(Vec::new()),
        }
    }

    /// A part that reads the values of an etcd does so only with `is_asked`.
    pub(super) async fn part(&self, name: &str, is_asked: bool) -> Result<Value> {
        match (&self.content, name) {
            (Content::Stored { html, .. }, _) => Ok(json!({"stored": html})),
            (Content::Cluster(dashboard), "members") => dashboard.members().await,
            (Content::Cluster(dashboard), "load") => dashboard.load(is_asked).await,
            (Content::Cluster(dashboard), "findings") => dashboard.findings().await,
            (Content::Cluster(dashboard), "space") => Ok(json!({"space": dashboard.space(is_asked).await?})),
            (Content::Cluster(_), _) => Err(Failure::bad_arguments("the overview has no such part")),
        }
    }
}
