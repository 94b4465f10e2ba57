//! The test suites in Go, Python and JavaScript. Each is one test here, so that it shares the cores with the others and
//! has a time limit. They use the programs of `cargo build --workspace`.

mod clients;

use std::path::Path;
use std::process::Command;
use support::server::tool;

/// Runs a command line in the repository's root. `$RINGD_BINARY` and `$LOADER` name the server and the load generator.
fn run(line: &str) {
    let mut command = Command::new("sh");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    command.args(["-c", line]).current_dir(root);
    command.env("PYTHONDONTWRITEBYTECODE", "1");
    for (name, program) in [
        ("RINGD_BINARY", "ringd"),
        ("RINGCTL_BINARY", "ringctl"),
        ("LOADER", "ringd-bench"),
    ] {
        command.env(
            name,
            std::env::var_os(name).unwrap_or_else(|| tool(&format!("debug/{program}")).into()),
        );
    }
    let status = command.status().expect("a shell");
    assert!(status.success(), "{line}: {status}");
}

#[test]
fn kubernetes_storage_tests_pass() {
    // scripts/soak runs the tests with a control plane.
    run("tests/k8s/run.sh -skip ^TestControlPlane");
}

#[test]
fn robustness_checker_of_etcd_finds_no_violation() {
    run("tests/robustness/run.sh");
}

#[test]
fn proxies_and_client_recipes_of_etcd_work() {
    run("tests/robustness/run.sh ./recipes");
}

/// `shapes` and `hosts` have the tests below, the harness's own tests run the training of `optimize`, and scripts/soak
/// runs `endurance`.
#[test]
#[ignore = "soak"]
fn benchmarks_complete_in_their_smallest_form() {
    let output = support::TestDirectory::create().expect("a directory");
    let output = output.path().display();
    for command in [
        format!("release --only pods --only store --only three --output '{output}/r'"),
        format!(r#"builds "$RINGD_BINARY" --no-etcd --only lone-single --output '{output}/b'"#),
        format!("largest-cluster --nodes 50 --minutes 0.02 --output '{output}/l'"),
        "large-store".to_string(),
        r#"inspect --ringctl "$RINGCTL_BINARY" --no-etcd --keys 400 --large-keys 400"#.to_string(),
    ] {
        run(&format!(
            r#"scripts/bench {command} --quick --ringd "$RINGD_BINARY" --loader "$LOADER""#
        ));
    }
}

#[test]
#[ignore = "soak"]
fn every_shape_of_the_sweep_gets_the_right_responses() {
    let output = support::TestDirectory::create().expect("a directory");
    let programs = r#"--only ringd --debug --ringd "$RINGD_BINARY" --loader "$LOADER""#;
    run(&format!(
        "scripts/bench shapes --scales 1 --settings follower-pod-slow {programs} --output '{}'",
        output.path().display()
    ));
}

#[test]
fn benchmark_harness_passes_its_tests() {
    run("python3 -m unittest discover --verbose -s bench/harness -t bench");
}

#[test]
fn benchmark_runs_on_hosts_through_sshd() {
    run("tests/hosts/run");
}

#[test]
fn packages_pass_their_tests() {
    run("python3 packaging/test_packages.py --verbose");
}

#[test]
fn chart_and_alert_rules_pass_their_checks() {
    run("tests/deployment/run test_templates test_alerts");
}

#[test]
fn chart_keeps_serving_through_scaling_upgrades_and_lost_volumes() {
    run("tests/deployment/run test_lifecycle");
}

#[test]
fn chart_options_and_manifests_work_in_containers() {
    run("tests/deployment/run test_options test_manifests");
}

#[test]
fn image_indexes_and_sources_pass_their_tests() {
    run("python3 packaging/test_release.py --verbose");
}

#[test]
fn licence_notices_pass_their_tests() {
    run("python3 packaging/test_notices.py --verbose");
}
