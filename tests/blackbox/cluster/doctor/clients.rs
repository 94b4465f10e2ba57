//! Clients that TLS locks out, or soon will, and members whose settings differ.

use super::harness::{DOCTOR, ETCD, RINGD, Ringctl, start};
use crate::alerts::rules::MetricsScrape;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, SystemTime};
use support::certificates::{CertificateAndKey, CertificateAuthority, TlsFiles, as_args};
use support::cluster::Cluster;
use support::exited::KillOnDrop;
use support::server::Server;
use support::wait;

/// A member that requires certificates, and trusts an old and a new CA.
struct Rotation {
    cluster: Cluster,
    old: CertificateAuthority,
    new: CertificateAuthority,
    files: TlsFiles,
    doctor: Ringctl,
}

impl Rotation {
    fn start() -> Rotation {
        let [old, new] = ["old", "new"].map(CertificateAuthority::new);
        let files = TlsFiles::of(&new, &new.certify("member"));
        files.write("ca.crt", old.pem() + &new.pem());
        files.write("old.crt", old.pem());
        files.write("new.crt", new.pem());
        let cluster = start(&[RINGD], &as_args(&files.for_clients()));
        let doctor = Ringctl::at_address(&format!("https://{}", cluster.members[0].address()));
        let doctor = (tls_flags(&files, "server", "new").iter()).fold(doctor, |doctor, flag| doctor.with(flag));
        Rotation {
            cluster,
            old,
            new,
            files,
            doctor,
        }
    }

    fn member(&self) -> &Server {
        &self.cluster.members[0]
    }

    fn save(&self, name: &str, identity: &CertificateAndKey) {
        self.files.write(&format!("{name}.crt"), identity.certificate.pem());
        self.files.write(&format!("{name}.key"), identity.key.serialize_pem());
    }

    /// A client that stays connected with the certificate of this name, or keeps trying.
    fn watch(&self, name: &str, authority: &str) -> KillOnDrop {
        let mut command = std::process::Command::new(support::cli::ringctl_path());
        let endpoint = format!("--endpoints=https://{}", self.member().address());
        command
            .env_clear()
            .args(["watch", "key", "--dial-timeout=60s", &endpoint]);
        command.args(tls_flags(&self.files, name, authority));
        KillOnDrop(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    }

    fn series(&self, name: &str, reason: Option<&str>) -> f64 {
        let scrape = MetricsScrape::of_page(&self.member().metrics());
        let series = scrape.named(name);
        let selected = series.filter(|(labels, _)| reason.is_none_or(|reason| labels["reason"] == reason));
        selected.map(|(_, value)| value).sum()
    }

    /// Waits for the finding while a client keeps failing.
    fn finds_refusals(&self, name: &str, authority: &str, reason: &str, error: &str) {
        thread::scope(|scope| {
            let texts = ["CRITICAL TLS locks a client out", "from 127.0.0.1 failed", error];
            let doctor = scope.spawn(move || self.doctor.finds(&texts));
            while !doctor.is_finished() {
                let _client = self.watch(name, authority);
                thread::sleep(Duration::from_millis(150));
            }
        });
        assert!(self.series("ringd_tls_refused_handshakes_total", Some(reason)) > 0.0);
    }
}

fn tls_flags(files: &TlsFiles, name: &str, authority: &str) -> [String; 3] {
    [
        ("cacert", authority, "crt"),
        ("cert", name, "crt"),
        ("key", name, "key"),
    ]
    .map(|(flag, name, kind)| format!("--{flag}={}", files.path(&format!("{name}.{kind}")).display()))
}

#[test]
fn client_that_a_rotation_has_missed_is_found_before_and_after_it_reconnects() {
    let rotation = Rotation::start();
    rotation.save("apiserver", &rotation.old.certify("apiserver"));
    let client = rotation.watch("apiserver", "new");
    wait::until("it watches", || {
        rotation.series("etcd_debugging_mvcc_watcher_total", None) > 0.0
    });
    rotation.doctor.finds_nothing();
    // The doctor's own look at the port is no refusal.
    assert_eq!(rotation.series("ringd_tls_refused_handshakes_total", None), 0.0);

    rotation.files.write("ca.crt", rotation.new.pem());
    let evidence = "one: \"apiserver\" from 127.0.0.1: failed to verify certificate: certificate signed by unknown";
    rotation.doctor.finds(&["A client could not connect again", evidence]);
    wait::until("the metric counts it", || {
        rotation.series("ringd_tls_inadmissible_clients", None) == 1.0
    });

    drop(client);
    rotation.finds_refusals("apiserver", "new", "unknown-ca", "unknown authority");
    rotation.save("apiserver", &rotation.new.certify("apiserver"));
    rotation.finds_refusals("apiserver", "old", "distrusts-member", "UnknownCA");
    rotation.save("expired", &rotation.new.certify_expired());
    rotation.finds_refusals("expired", "new", "expired", "has expired");
    rotation.doctor.finds_nothing();
}

#[test]
fn expiring_certificate_of_a_client_is_found_while_that_is_connected() {
    let rotation = Rotation::start();
    let identity = rotation.new.certify("apiserver");
    let end = SystemTime::now() + Duration::from_secs(2 * 86_400);
    rotation.save("apiserver", &identity);
    (rotation.files).write("apiserver.crt", rotation.new.renew_until(&identity, end));
    let client = rotation.watch("apiserver", "new");
    let texts = [
        "A certificate expires soon",
        "from 127.0.0.1 is valid until",
        "2.0 more days",
    ];
    rotation.doctor.finds(&texts);
    let expected = end.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs() as f64;
    wait::until("the metric has the expiry", || {
        rotation.series("ringd_tls_client_expiry_timestamp_seconds", None) == expected
    });
    drop(client);
    rotation.doctor.finds_nothing();
}

#[test]
fn each_setting_that_differs_is_named_and_another_spelling_is_not() {
    let mut cluster = start(
        &[RINGD, ETCD, RINGD],
        &["--auto-compaction-retention=2", "--max-txn-ops=128"],
    );
    let ringctl = Ringctl::at(&cluster.members[0]);
    let mut restart = |flags: &str| {
        let flags = Vec::from_iter(flags.split_whitespace().map(String::from));
        cluster.members[2].set_overrides(&flags);
        cluster.members[2].restart_cleanly();
    };
    restart(
        "--auto-compaction-retention=1h --max-txn-ops=64 --quota-backend-bytes=8000000000 --max-request-bytes=3000000 \
         --heartbeat-interval=200 --watch-progress-notify-interval=5s --pre-vote=false --flow-weights=/a/=2",
    );
    let report = ringctl.finds(&[
        "The members' settings differ",
        "--auto-compaction-retention is 3600s on three; 7200s on one, two",
        "--max-txn-ops is 64 on three; 128 on one, two",
        "--quota-backend-bytes is 8.0 GB on three; 2.1 GB on one, two",
        "3000000 on three",
        "200 on three",
        "5s on three",
        "--pre-vote is false on three; true on one",
        "--flow-weights is not set on one; /a/=2 on three",
    ]);
    assert_eq!(report.matches(" on three").count(), 8, "{report}");
    restart(
        "--auto-compaction-retention=120m --quota-backend-bytes=2147483648 --watch-progress-notify-interval=600s \
         --pre-vote=1 --log-level=warn --leader-priority=1 --snapshot-count=5",
    );
    ringctl.prints(DOCTOR, 0, &["No findings"]);
}
