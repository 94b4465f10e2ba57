//! Prints the objects with which the apiserver's API Priority and Fairness slows one client's writes.
//!
//! The store cannot do that: all its calls come from the apiserver, which reports a refusal as an internal error to
//! any of its clients. The apiserver in turn selects requests by user, which the store never learns.

use super::writes::WriteReport;
use ringctl_kubernetes::stored::render;
use ringctl_online::failure::{Failure, Result};
use ringd_keys::printable;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Precedes the schemas for nodes and for kube-system, but not those for probes and the control plane's elections.
const PRECEDENCE: u32 = 300;
/// A resource with less than this part of the writes to the busiest one is spared, like the Lease of an election.
const WRITE_SHARE_MIN: f64 = 0.1;
/// The part of the objects' name that is taken from the manager's.
const NAME_LETTERS_MAX: usize = 40;

/// A client of the apiserver.
pub(super) struct ApiClient<'a> {
    manager: &'a str,
    user: &'a str,
}

impl<'a> ApiClient<'a> {
    pub(super) fn new(manager: &'a str, user: &'a str) -> Result<ApiClient<'a>> {
        // In a FlowSchema, a star stands for all users.
        if matches!(user, "" | "*") {
            return Err(Failure::bad_arguments("--apiserver-user must name one user"));
        }
        Ok(ApiClient { manager, user })
    }

    /// A priority level and a FlowSchema, in YAML, for the resources that the client mostly writes.
    pub(super) fn flow_schema(&self, report: &WriteReport) -> Result<String> {
        let name = self.object_name();
        // A level without shares or queues runs one request at a time, whatever the apiserver's size, and responds to
        // the others with 429. Even one share would be several seats, which is more than most controllers use.
        let limited = json!({
            "nominalConcurrencyShares": 0,
            "borrowingLimitPercent": 0,
            "limitResponse": {"type": "Reject"},
        });
        let level = json!({"type": "Limited", "limited": limited});
        let schema = json!({
            "matchingPrecedence": PRECEDENCE,
            "priorityLevelConfiguration": {"name": name},
            "rules": [{
                "subjects": [{"kind": "User", "user": {"name": self.user}}],
                "resourceRules": self.resource_rules(report)?,
            }],
        });
        let documents = [("PriorityLevelConfiguration", level), ("FlowSchema", schema)].map(|(kind, spec)| {
            let object = json!({
                "apiVersion": "flowcontrol.apiserver.k8s.io/v1",
                "kind": kind,
                "metadata": {"name": name},
                "spec": spec,
            });
            render(object.to_string().as_bytes()).0
        });
        Ok(documents.join("---\n"))
    }

    fn resource_rules(&self, report: &WriteReport) -> Result<Vec<Value>> {
        let own = Vec::from_iter(report.writers().filter(|(writer, _)| writer.manager == self.manager));
        let Some(most) = own.iter().map(|(_, writes)| *writes).reduce(f64::max) else {
            let seen = BTreeSet::from_iter(report.writers().map(|(writer, _)| writer.manager.as_str()));
            return Err(Failure::error(format!(
                "the sample has no write by the field manager {}; check the name, or raise --interval. It has: [{}]",
                printable(self.manager.as_bytes()),
                Vec::from_iter(seen).join(", ")
            )));
        };
        let busy = own.iter().filter(|(_, writes)| *writes >= WRITE_SHARE_MIN * most);
        let rules = busy.map(|(writer, _)| {
            json!({
                "verbs": ["create", "update", "patch", "delete", "deletecollection"],
                "apiGroups": [writer.api_group],
                "resources": [writer.resource],
                "namespaces": ["*"],
                "clusterScope": true,
            })
        });
        Ok(rules.collect())
    }

    /// A valid name, which differs between clients so that the objects of one do not replace those of another.
    fn object_name(&self) -> String {
        let letters = self.manager.chars().take(NAME_LETTERS_MAX);
        let letters = letters.map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '-' });
        let hash = crc32c::crc32c(format!("{}\n{}", self.manager, self.user).as_bytes());
        format!("limit-{}-{hash:08x}", String::from_iter(letters).to_ascii_lowercase())
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::{Part, Sample};
    use super::*;
    use ringd_client::proto::{Event, KeyValue};
    use std::time::Duration;

    /// A creation that stands for `weight` writes.
    fn creation(manager: &str, resource: &str, weight: f64) -> Part {
        let entry = json!({"manager": manager, "apiVersion": "example.com/v1", "fieldsV1": {"f:spec": {}}});
        let object = json!({"apiVersion": "v1", "kind": "A", "metadata": {"managedFields": [entry]}, "spec": 1});
        let pair = KeyValue {
            key: format!("/registry/{resource}/a").into(),
            value: object.to_string().into(),
            version: 1,
            ..KeyValue::default()
        };
        let event = Event {
            kv: Some(pair),
            ..Event::default()
        };
        Part {
            events: vec![event],
            weight,
        }
    }

    #[test]
    fn schema_covers_only_the_busy_resources_of_the_manager_and_quotes_the_user() {
        let manager = "My_Operator/1.0";
        let parts = vec![
            creation(manager, "widgets", 50.0),
            creation(manager, "leases", 1.0),
            creation("kubelet", "pods", 900.0),
        ];
        let sample = Sample {
            parts,
            ..Sample::default()
        };
        let report = WriteReport::new(&sample, Duration::from_secs(2), 2);
        let client = ApiClient::new(manager, "a: #b").unwrap();
        let text = client.flow_schema(&report).unwrap();
        for expected in [
            "name: limit-my-operator-1-0-",
            "name: \"a: #b\"\n",
            "- example.com\n",
            "- widgets\n",
        ] {
            assert!(text.contains(expected), "{expected} in {text}");
        }
        assert!(!text.contains("leases") && !text.contains("pods"), "{text}");
        assert_ne!(
            client.object_name(),
            ApiClient::new(manager, "b").unwrap().object_name()
        );
    }
}
