//! The bundle: its content, the secrets that it must not have, and its page in a browser.

use super::harness::{ETCD, PATIENT, RINGD, Ringctl, start};
use super::security::with_tls;
use serde_json::Value;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};
use support::certificates::{CertificateAuthority, TlsFiles, as_args};
use support::cluster::Cluster;
use support::skipped;

const SECRET: &str = "pl4nted";
const MARKUP: &str = "\"'><script>alert(1)</script><img>&lt\u{1b}[2J-and-a-name-that-is-too-long-for-the-table";
/// Reports what the browser has made of the page.
const PROBE: &str = r#"<script>addEventListener("load", () => {
  const all = (selector, within = document) => [...within.querySelectorAll(selector)];
  const isDrawn = (mark) => {
    const box = mark.getBoundingClientRect(), style = getComputedStyle(mark);
    return box.width * box.height > 0 && /^rgb\([1-9]/.test(mark.matches("i") ? style.backgroundColor : style.fill);
  };
  const drawn = all("figure").filter((figure) => all(".bar, circle", figure).some(isDrawn));
  console.log("PROBE" + JSON.stringify({
    drawn: drawn.map((figure) => figure.querySelector("h3").textContent),
    members: all(".member h3 span").map((name) => name.textContent),
    bars: all(".row span").map((name) => name.textContent),
    foreign: all("script, img, [src], [href]").length - 1,
    isTooWide: document.documentElement.scrollWidth > innerWidth,
  }) + "PROBE");
})</script></body>"#;

/// Writes a bundle, and returns the content of the files whose paths match a pattern.
fn bundle(ringctl: &Ringctl, pattern: &str) -> String {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let output = ringctl
        .with(&format!("--bundle={}", file.path().display()))
        .run("doctor --duration=1s");
    assert!(output.error.contains("Wrote "), "{output:?}");
    let unpacked = Command::new("tar")
        .arg("xzOf")
        .arg(file.path())
        .args(["--wildcards", pattern])
        .output()
        .expect("tar runs");
    assert!(unpacked.status.success(), "{unpacked:?}");
    String::from_utf8(unpacked.stdout).expect("UTF-8")
}

#[test]
fn bundle_has_no_planted_secret() {
    let authority = CertificateAuthority::new("authority");
    let identity = authority.certify("member");
    let files = TlsFiles::of(&authority, &identity);
    let secrets = format!(
        "--initial-cluster-token={SECRET} --discovery-password -{SECRET} -discovery-user=a:{SECRET} \
         --cors=http://a:{SECRET}@localhost:1 --bcrypt-cost=4"
    );
    let flags = [files.for_clients(), secrets.split(' ').map(String::from).collect()].concat();
    for program in [RINGD, ETCD] {
        let cluster = start(&[program], &as_args(&flags));
        let root = with_tls(&cluster.members[0], &files).enable_authentication(SECRET);
        for key in 0..5 {
            root.ok(&format!("put /app/sessions/{SECRET}{key} {SECRET}"));
        }
        root.ok(&format!("put {SECRET} {SECRET}"));
        root.ok(&format!("put /{SECRET}/key {SECRET}"));
        let all = thread::scope(|scope| {
            let doctor = scope.spawn(|| bundle(&root.with(PATIENT).with("--scan-etcd"), "*"));
            while !doctor.is_finished() {
                root.ok(&format!("put /app/{SECRET}/key {SECRET}"));
                thread::sleep(Duration::from_millis(100));
            }
            doctor.join().expect("a bundle")
        });
        let key = identity.key.serialize_pem();
        for secret in [SECRET, "$2a$", "$2b$", key.lines().nth(2).expect("a line of the key")] {
            assert_eq!(all.lines().find(|line| line.contains(secret)), None, "{program:?}");
        }
        for expected in [
            r#""prefix": "/app/sessions/""#,
            r#""election-timeout": "3000""#,
            r#""discovery-password": "REDACTED""#,
            "checks passed",
        ] {
            assert!(all.contains(expected), "{program:?} lacks {expected}");
        }
        assert!(all.matches("\netcd_server_has_leader 1").count() >= 2);
    }
}

/// What [`PROBE`] reports; `None` without a browser.
fn browse(page: &str, width: u32) -> Option<Value> {
    let directory = support::TestDirectory::create().expect("a directory");
    let path = directory.path().join("index.html");
    // The policy would stop the probe, and also hide a name that became markup.
    let page = page
        .replace("Content-Security-Policy", "Unused")
        .replace("</body>", PROBE);
    fs::write(&path, page).expect("the page is written");
    let flags = "--headless --disable-gpu --disable-dev-shm-usage --disable-quic --no-first-run --disable-sync \
                 --disable-background-networking --disable-component-update --enable-logging=stderr --dump-dom";
    let is_root = rustix::process::geteuid().is_root();
    let output = ["chromium", "chromium-browser", "google-chrome"]
        .iter()
        .find_map(|browser| {
            let mut command = Command::new(browser);
            command.args(flags.split(' ')).args(is_root.then_some("--no-sandbox"));
            command.arg("--host-resolver-rules=MAP * ~NOTFOUND");
            command.arg(format!("--user-data-dir={}/profile", directory.path().display()));
            command
                .arg(format!("--window-size={width},1000"))
                .arg(&path)
                .output()
                .ok()
        })?;
    let log = String::from_utf8_lossy(&output.stderr);
    assert_eq!(log.matches("CONSOLE").count(), 1, "{log}");
    Some(serde_json::from_str(log.split("PROBE").nth(1).expect("the probe's line")).expect("JSON"))
}

#[test]
fn page_is_drawn_without_a_quorum_too_and_names_stay_text() {
    let mut cluster = Cluster::unstarted(&[RINGD; 3], &[]);
    let names = [MARKUP, "b", "c"];
    let urls = names
        .iter()
        .zip(&cluster.members)
        .map(|(name, member)| format!("{name}={}", member.peer_url()));
    let members = Vec::from_iter(urls).join(",");
    for (name, member) in names.iter().zip(&mut cluster.members) {
        member.set_initial_cluster(*name, members.clone(), false);
        member.spawn().expect("it starts");
    }
    cluster.wait();
    for key in 0..5 {
        cluster.members[0].put(&format!("/<img src=x>/{key}"), "value");
    }
    let ringctl = Ringctl::at(&cluster.members[0]);
    let healthy = bundle(&ringctl.with(PATIENT), "*.html");
    cluster.members[1..].iter_mut().for_each(|member| member.kill());
    ringctl.prints("status", 1, &["><scr", "…", "no leader"]);
    ringctl.finds(&[r"\x1b[2J"]);
    let broken = bundle(&ringctl.with(PATIENT), "*.html");
    assert!(broken.contains("The cluster has no quorum") && broken.contains("default-src 'none'"));
    for (page, width, latencies) in [(healthy, 1280, "Peers"), (broken, 500, "WAL syncs since startup")] {
        assert!(!page.contains("<script") && !page.contains('\u{1b}'));
        let Some(seen) = browse(&page, width) else {
            return skipped("Chromium");
        };
        let has = |list: &str, text: &str| seen[list].as_array().expect("a list").contains(&Value::from(text));
        assert!(seen["foreign"] == 0 && seen["isTooWide"] == false, "{seen}");
        assert!(
            has("members", &MARKUP.replace('\u{1b}', r"\x1b")) && has("bars", "/<img src=x>/"),
            "{seen}"
        );
        for chart in [latencies, "Calls", "CPU", "Space by prefix", "Databases"] {
            assert!(has("drawn", chart), "{chart}: {seen}");
        }
    }
}
