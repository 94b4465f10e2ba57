//! The progress of long operations, which is shown only on a terminal.

use super::{backup, command, printed, text};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use support::cli::ringctl_path;
use support::pass_through::PassThroughFuseMount;
use support::server::Program;

/// The delay of each sync: a few of them make a restore last more than a second.
const SYNC: Duration = Duration::from_millis(300);

fn restore<'a>(backup: &'a Path, data: &'a Path) -> [&'a str; 5] {
    ["snapshot", "restore", text(backup), "--data-dir", text(data)]
}

/// The output of a command on a terminal.
fn terminal_output(arguments: &[&str]) -> String {
    let mut script = Command::new("script");
    let line = format!("{} {}", ringctl_path().display(), arguments.join(" "));
    script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    printed(script)
}

#[test]
fn progress_bar_is_shown_only_for_long_work_on_a_terminal() {
    let Some(files) = PassThroughFuseMount::mount() else {
        return;
    };
    let directory = support::TestDirectory::create().expect("a temporary directory");
    let (backup, _) = backup(Program::Ringd, directory.path());
    let data = |name| files.path().join(name);
    let short = terminal_output(&restore(&backup, &data("short")));
    assert!(short.starts_with("restored ") && !short.contains('%'), "{short}");
    files.delay_syncs(SYNC);
    let mut piped = command(&restore(&backup, &data("piped")));
    let piped = piped.stderr(Stdio::piped()).spawn().expect("the program starts");
    let long = terminal_output(&restore(&backup, &data("long")));
    assert!(long.contains("restoring ") && long.contains(" %, "), "{long}");
    let piped = piped.wait_with_output().expect("the program ends");
    let stderr = String::from_utf8_lossy(&piped.stderr);
    assert!(
        stderr.starts_with("restored ") && stderr.lines().count() == 2 && !stderr.contains('%'),
        "{stderr}"
    );
}
