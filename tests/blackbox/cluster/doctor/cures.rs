//! Every command that the doctor prints with a cure works as it stands.

use super::harness::{DOCTOR, RINGD, Ringctl, start};
use crate::backup::harness::ringctl;
use crate::standby_cluster::harness::Replicator;
use crate::tools::with_input;
use std::collections::BTreeSet;
use std::fs;
use support::{etcd, wait};

/// These need a file or a second cluster, so the doctor only mentions them.
const MENTIONED: [&str; 5] = ["backup run", "move-wal", "recover", "replicate", "switchover"];

#[test]
fn commands_of_all_cures_succeed() {
    let mut commands = BTreeSet::new();
    for file in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../ringctl/doctor/checks")).unwrap() {
        let source = fs::read_to_string(file.unwrap().path()).unwrap();
        let code = String::from_iter(source.lines().map(|line| line.trim().trim_end_matches('\\')));
        let cures = code.split("cure: \"").skip(1).filter_map(|rest| rest.split('"').next());
        let spans = cures.flat_map(|cure| cure.split('`'));
        commands.extend(spans.filter_map(|span| span.strip_prefix("ringctl ").map(String::from)));
    }
    assert!(commands.contains("alarm disarm NOSPACE"), "{commands:?}");
    commands.retain(|line| !MENTIONED.contains(&line.as_str()));
    let [source, standby] = [(); 2].map(|()| start(&[RINGD], &["--bcrypt-cost=4"]));
    drop(Replicator::synced(&source.members[0], &standby.members[0], ""));
    drop(source);
    // A standby cluster takes no writes, and a cluster with authentication needs a login.
    let mut commands = Vec::from_iter(commands);
    commands.sort_by_key(|line| (line != "promote", line == "auth enable"));
    let member = &standby.members[0];
    for line in commands {
        let answers = if line == "promote" { "y\n" } else { "secret\nsecret\n" };
        wait::until(&line, || {
            let _ = member.try_call::<()>(etcd::PUT, &etcd::put("key", "value"));
            let output = with_input(ringctl(&[]), member, &line, answers);
            // A busy machine may be a finding.
            let has_examined = line.starts_with("doctor") && output.out.contains("checks passed");
            (output.code == Some(0) || has_examined).then_some(()).ok_or(output)
        });
    }
}

#[test]
fn member_that_is_down_is_to_be_started_and_only_two_voters_need_a_third() {
    let mut cluster = start(&[RINGD; 3], &[]);
    cluster.members[2].kill();
    let ringctl = Ringctl::at(&cluster.members[0]);
    let report = ringctl.finds(&["No margin", "Start the voters that are down"]);
    assert!(!report.contains("member add"), "{report}");
    let report = ringctl.json(DOCTOR);
    let mut findings = report["findings"].as_array().unwrap().iter();
    assert!(
        findings.all(|finding| !finding["commands"].to_string().contains("member ")),
        "{report}"
    );

    let pair = start(&[RINGD; 2], &[]);
    Ringctl::at(&pair.members[0]).finds(&["No margin", "Add a third voter"]);
}
