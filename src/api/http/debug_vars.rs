//! `/debug/vars`: the variables that etcd publishes through Go's `expvar`.

use super::response::Response;
use ringd_log_core::mailbox::messages::Status;
use ringd_metrics::ProcessStats;
use serde_json::{Map, Value, json};

/// Renders the `/debug/vars` response. `raft.status` is null if the log core did not respond.
pub(super) fn render(status: Option<&Status>) -> Response {
    let process = ProcessStats::read();
    let arguments = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned());
    // There is no Go runtime, so the `memstats` fields for memory in use report the resident size.
    let resident = process.resident_bytes;
    let memory = json!({"Alloc": resident, "HeapAlloc": resident, "Sys": resident, "NumGC": 0});
    let variables = [
        ("cmdline", json!(without_passwords(arguments))),
        ("file_descriptor_limit", json!(process.descriptors_max as u64)),
        ("memstats", memory),
        ("raft.status", status.map_or(Value::Null, raft_status)),
    ];
    let lines = variables.map(|(name, value)| format!("\"{name}\": {value}"));
    let body = format!("{{\n{}\n}}\n", lines.join(",\n"));
    Response::new(200, "application/json; charset=utf-8", body)
}

/// The endpoint is unauthenticated, so credentials for a discovery service are redacted.
fn without_passwords(arguments: impl Iterator<Item = String>) -> Vec<String> {
    const REDACTED: &str = "REDACTED";
    let is_secret = |flag: &str| ["discovery-password", "discovery-user"].contains(&flag.trim_start_matches('-'));
    let mut follows_secret_flag = false;
    let redact = |argument: String| {
        if std::mem::replace(&mut follows_secret_flag, is_secret(&argument)) {
            return REDACTED.to_string();
        }
        match argument.split_once('=') {
            Some((flag, _)) if is_secret(flag) => format!("{flag}={REDACTED}"),
            _ => argument,
        }
    };
    arguments.map(redact).collect()
}

fn raft_status(status: &Status) -> Value {
    let raft = &status.raft;
    let hex = |id: u64| format!("{id:x}");
    let progress = raft.progress.iter().map(|member| {
        let state = format!("State{:?}", member.state);
        (
            hex(member.id),
            json!({"match": member.matched, "next": member.next, "state": state}),
        )
    });
    json!({
        "id": hex(raft.id),
        "term": status.term,
        "vote": hex(raft.vote),
        "commit": status.commit_index,
        "lead": hex(status.leader),
        "raftState": format!("State{:?}", raft.role),
        "applied": status.applied_index,
        "progress": progress.collect::<Map<_, _>>(),
        "leadtransferee": hex(raft.transferee),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discovery_credentials_are_redacted_in_both_spellings() {
        let given = "ringd --discovery-user=a:b -discovery-password c --name=d";
        let redacted = without_passwords(given.split(' ').map(String::from)).join(" ");
        assert_eq!(
            redacted,
            "ringd --discovery-user=REDACTED -discovery-password REDACTED --name=d"
        );
    }
}
