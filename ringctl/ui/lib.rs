//! `ui`: a read-only page for a cluster or another source.
//!
//! `server` admits requests and serves `assets`. The scripts there call `keys`, `space`, `versions` and `changes`,
//! which answer in JSON, and `overview`, which answers in the HTML of the doctor's bundle. Nothing here writes to a
//! source.

#![deny(clippy::print_stderr)]
#![warn(unreachable_pub)]

mod changes;
mod excerpt;
mod keys;
mod limits;
mod overview;
mod query;
mod server;
mod space;
mod versions;

use changes::Against;
use overview::Overview;
use ringctl_data_files::input;
use ringctl_doctor::ExaminationFlags;
use ringctl_online::failure::{Failure, Result, exit};
use ringctl_online::invocation::Invocation;
use ringctl_online::target::Target;
use ringctl_online::terminal::{self, StopSignals};
use ringctl_output::stderr_line;
use ringctl_source::{Detail, Keyspace, RevertCommand, Source, SourceFlags, revisions};
use ringd_backup::restore::RestorePoint;
use ringd_client::proto::RangeRequest;
use server::Site;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use tokio::net::TcpListener;

#[derive(clap::Args)]
pub struct Ui {
    /// Port on 127.0.0.1; by default a free one
    #[arg(long, default_value = "0")]
    port: u64,
    #[command(flatten)]
    source: SourceFlags,
    /// Also show the changes against this earlier snapshot, database file or stopped member's directory
    #[arg(long)]
    against: Option<PathBuf>,
    #[command(flatten)]
    examination: ExaminationFlags,
}

impl Ui {
    pub async fn run(&self, invocation: &Invocation) -> Result {
        invocation
            .operands
            .exactly::<0>("ui takes no arguments; name a file with --from")?;
        if let Some((from, against)) = self.source.from.as_ref().zip(self.against.as_ref()) {
            input::check_distinct(Path::new(from), against).map_err(Failure::bad_arguments)?;
        }
        let port = u16::try_from(self.port).map_err(|_| Failure::bad_arguments("--port must be at most 65535"))?;
        let failed = |error| Failure::new(exit::IO, format!("failed to listen on 127.0.0.1:{port}: {error}"));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let (keyspace, overview) = self.open(invocation).await?;
        let command = RevertCommand::new(Target::of(&invocation.globals), &self.source);
        let site = Site::new(keyspace, self.open_against(invocation).await?, overview, command)?;
        let mut signals = StopSignals::install()?;
        terminal::write_line(format!("http://{address}/{}/", site.token))?;
        stderr_line!("Open this address in a browser, and keep it to yourself. Press Ctrl-C to stop.");
        tokio::select! {
            () = site.serve(listener) => {}
            () = signals.received() => {}
        }
        Ok(())
    }

    async fn open_against(&self, invocation: &Invocation) -> Result<Option<Against>> {
        let Some(path) = self.against.clone() else {
            return Ok(None);
        };
        let source = Source::file(&path, invocation)?;
        let all = RangeRequest::prefix("");
        let keyspace = source.keyspace(RestorePoint::Latest, &all, Detail::Values).await?;
        Ok(Some(Against {
            revision: *revisions::readable(&keyspace, b"").await?.end(),
            path,
            keyspace,
        }))
    }

    async fn open(&self, invocation: &Invocation) -> Result<(Keyspace, Overview)> {
        let point = self.source.point.parse()?;
        let Some(source) = self.source.open_stored(invocation)? else {
            // The page must also open while the cluster is down, or cannot log anybody in.
            let (connector, _) = invocation.connector()?;
            let client = connector
                .connect_lazily()?
                .with_timeout(invocation.globals.command_timeout);
            let overview = Overview::of_cluster(connector, &self.examination, invocation.explicit_timeout)?;
            return Ok((Keyspace::latest(&client), overview));
        };
        let name = match &source {
            Source::Backup(backup) => backup.target.url().to_string(),
            Source::File(_) | Source::Cluster(_) => self.source.from.clone().unwrap_or_default(),
        };
        let keyspace = source
            .keyspace(point, &RangeRequest::prefix(""), Detail::Values)
            .await?;
        let overview = Overview::of_stored(name, &keyspace)?;
        Ok((keyspace, overview))
    }
}
