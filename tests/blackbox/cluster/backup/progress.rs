//! Commands that wait for a member or a backup show their progress on a terminal.

use super::harness::*;
use std::fs;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;
use support::cli::ringctl_path;
use support::pass_through::PassThroughFuseMount;
use support::server::{Program, Server, bound_to_this_thread};
use support::wait;
use tempfile::NamedTempFile;

/// A command that runs on a terminal.
struct Terminal {
    script: Child,
    screen: NamedTempFile,
}

impl Terminal {
    fn run(program: &Path, server: &Server, line: &str) -> Terminal {
        let screen = NamedTempFile::new().unwrap();
        let line = format!("{} {line}", program.display());
        let mut script = bound_to_this_thread("script".into());
        script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
        script.env("TERM", "xterm").env("ETCDCTL_ENDPOINTS", server.address());
        script
            .env("ETCDCTL_COMMAND_TIMEOUT", "120s")
            .env("ETCDCTL_DIAL_TIMEOUT", "120s");
        let script = script
            .stdin(Stdio::null())
            .stdout(screen.reopen().unwrap())
            .spawn()
            .unwrap();
        Terminal { script, screen }
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.screen.path()).unwrap()).into()
    }

    fn wait_for(&self, text: &str) {
        wait::until(text, || self.text().contains(text));
    }

    fn finish(mut self) -> String {
        assert!(self.script.wait().unwrap().success(), "{}", self.text());
        self.text()
    }
}

#[test]
fn slow_revert_restore_and_defrag_show_progress_except_as_etcdctl() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    let server = Server::start_in(files.path(), Program::Ringd, &[]);
    let goal = put(&server, "/a", "old");
    let mut backup = BackupFixture::of(&server, &[]);
    backup.stop();
    put(&server, "/a", "new");
    let etcdctl = backup.path("etcdctl");
    std::os::unix::fs::symlink(ringctl_path(), &etcdctl).unwrap();
    let restored = files.path().join("restored.db");
    for (line, label) in [
        (format!("revert --exact-key /a --to-revision {goal} --yes"), "writing "),
        (
            format!("backup restore {} --output {}", backup.url, restored.display()),
            "restoring ",
        ),
        ("defrag".to_string(), "defragmenting 127."),
    ] {
        files.delay_syncs(Duration::from_secs(3));
        let compatible = (line == "defrag").then(|| Terminal::run(&etcdctl, &server, &line));
        let terminal = Terminal::run(&ringctl_path(), &server, &line);
        terminal.wait_for(label);
        files.delay_syncs(Duration::ZERO);
        terminal.finish();
        if let Some(text) = compatible.map(Terminal::finish) {
            assert!(text.starts_with("Finished defragmenting"), "{text}");
        }
    }
}
