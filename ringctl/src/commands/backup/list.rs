//! `backup list` and `backup verify`.

use ringctl_online::failure::{Failure, Result, exit};
use ringctl_online::invocation::Invocation;
use ringctl_online::terminal;
use ringctl_output::progress::Progress;
use ringctl_output::stderr_line;
use ringctl_output::table::{self, Table};
use ringctl_source::{IdentityFlags, TargetFlags};
use ringd_backup::catalog::{self, BackupTimeline, Gap};
use ringd_backup::{BackupTarget, Lack, Moment};
use serde_json::json;

#[derive(clap::Args)]
pub(crate) struct List {
    #[command(flatten)]
    target: TargetFlags,
}

#[derive(clap::Args)]
pub(crate) struct BackupVerifyArgs {
    #[command(flatten)]
    identities: IdentityFlags,
    #[command(flatten)]
    target: TargetFlags,
}

impl List {
    pub(super) async fn run(&self, invocation: &Invocation, url: &str) -> Result {
        let is_json = invocation.is_json()?;
        let target = self.target.open(url)?;
        report(&target, &catalog::load(&target).await?, is_json).await
    }
}

impl BackupVerifyArgs {
    pub(super) async fn run(&self, invocation: &Invocation, url: &str) -> Result {
        let is_json = invocation.is_json()?;
        let (target, identities) = (self.target.open(url)?, self.identities.load()?);
        let mut timelines = catalog::load(&target).await?;
        let mut progress = Progress::of("verifying", timelines.iter().map(BackupTimeline::size).sum());
        for timeline in &mut timelines {
            ringd_backup::verify::verify(&target, timeline, &identities, |bytes| progress.advance(bytes)).await?;
        }
        drop(progress);
        let is_encrypted = timelines.iter().any(|timeline| timeline.is_encrypted() == Some(true));
        if is_encrypted && self.identities.is_empty() {
            stderr_line!("Warning: only checksums were verified; pass --identity to decrypt the backup as well");
        }
        report(&target, &timelines, is_json).await
    }
}

/// Prints the restorable ranges. Fails if a backup object is missing or damaged, or if nothing can be restored.
async fn report(target: &BackupTarget, timelines: &[BackupTimeline], is_json: bool) -> Result {
    terminal::write(if is_json {
        to_json(timelines)
    } else {
        to_table(timelines)
    })?;
    for timeline in timelines {
        for step in timeline.clock_steps() {
            stderr_line!("Warning: in timeline {}, {step}", timeline.id);
        }
        // An unreadable object must not fail the listing. Finding those is the job of `verify`.
        if let Ok(Some(last)) = timeline.last_moment_with_users(target).await {
            stderr_line!(
                "Warning: in timeline {}, users or roles changed after the newest full backup; the last moment that \
                 can be restored whole is {last}",
                timeline.id
            );
        }
    }
    let mut problems: Vec<String> = timelines.iter().flat_map(BackupTimeline::problems).collect();
    if timelines.iter().all(|timeline| timeline.spans().is_empty()) {
        problems.push("nothing can be restored: there is no usable full backup".to_string());
    }
    for problem in &problems {
        stderr_line!("Error: {problem}");
    }
    match problems.is_empty() {
        true => Ok(()),
        false => Err(Failure::silent(exit::ERROR)),
    }
}

fn to_table(timelines: &[BackupTimeline]) -> String {
    let mut rows = Vec::new();
    for timeline in timelines {
        for (index, span) in timeline.spans().iter().enumerate() {
            rows.push(vec![
                timeline.id.clone(),
                format!("{} to {}", span.first.revision, span.last.revision),
                span.first.time.to_string(),
                span.last.time.to_string(),
                span.full_backups.to_string(),
                if index == 0 {
                    table::size(timeline.size())
                } else {
                    String::new()
                },
            ]);
        }
    }
    let headings = vec!["timeline", "revisions", "from", "to", "full", "size"];
    Table { headings, rows }.render() + &gaps_table(timelines)
}

fn gaps_table(timelines: &[BackupTimeline]) -> String {
    let row = |id: &str, gap: Gap| {
        let end = |describe: fn(Moment) -> String| gap.until.map_or("the end".to_string(), describe);
        vec![
            id.to_string(),
            format!(
                "{} and {}",
                gap.after.revision,
                end(|moment| moment.revision.to_string())
            ),
            gap.after.time.to_string(),
            end(|moment| moment.time.to_string()),
            lack_name(gap.lack).to_string(),
        ]
    };
    let rows = timelines
        .iter()
        .flat_map(|timeline| timeline.gaps().into_iter().map(|gap| row(&timeline.id, gap)));
    let rows = Vec::from_iter(rows);
    if rows.is_empty() {
        return String::new();
    }
    let headings = vec!["gap in timeline", "between revisions", "from", "to", "lacks"];
    format!("\n{}", Table { headings, rows }.render())
}

fn lack_name(lack: Lack) -> &'static str {
    match lack {
        Lack::Times => "times",
        Lack::Metadata => "metadata",
        Lack::Users => "users",
    }
}

fn to_json(timelines: &[BackupTimeline]) -> String {
    let moment = |moment: Moment| json!({"revision": moment.revision, "time": moment.time.to_string()});
    let timeline = |timeline: &BackupTimeline| {
        let ranges = timeline.spans().into_iter().map(
            |span| json!({"first": moment(span.first), "last": moment(span.last), "full_backups": span.full_backups}),
        );
        let gaps = timeline.gaps().into_iter().map(
            |gap| json!({"after": moment(gap.after), "until": gap.until.map(moment), "lacks": lack_name(gap.lack)}),
        );
        json!({
            "id": timeline.id,
            "cluster_id": timeline.cluster_id().map(|id| format!("{id:x}")),
            "encrypted": timeline.is_encrypted(),
            "origin": timeline.origin(),
            "clock_steps": timeline.clock_steps(),
            "size": timeline.size(),
            "ranges": ranges.collect::<Vec<_>>(),
            "gaps": gaps.collect::<Vec<_>>(),
            "problems": timeline.problems(),
        })
    };
    format!(
        "{}\n",
        json!({"timelines": timelines.iter().map(timeline).collect::<Vec<_>>()})
    )
}
