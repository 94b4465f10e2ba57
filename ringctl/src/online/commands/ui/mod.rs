//! `ui`: a read-only page for a cluster or another source.
//!
//! `server` admits requests and serves `assets`. The scripts there call `keys` and `versions`, which answer in JSON,
//! and `overview`, which answers in the HTML of the doctor's bundle. Nothing here can write to a source.

mod command;
mod keys;
mod limits;
mod overview;
mod query;
mod server;
mod versions;

use super::source::{Detail, Keyspace, Source, SourceFlags};
use crate::online::failure::{Failure, Result, exit};
use crate::online::invocation::Invocation;
use crate::online::terminal::{self, StopSignals};
use command::RevertCommand;
use overview::Overview;
use ringd_client::proto::RangeRequest;
use server::Site;
use std::net::Ipv4Addr;
use tokio::net::TcpListener;
use tokio::task::LocalSet;

#[derive(clap::Args)]
pub struct Ui {
    /// Port on 127.0.0.1; by default a free one
    #[arg(long, default_value = "0")]
    port: u64,
    #[command(flatten)]
    source: SourceFlags,
}

impl Ui {
    pub async fn run(&self, invocation: &Invocation) -> Result {
        invocation
            .operands
            .exactly::<0>("ui takes no arguments; name a file with --from")?;
        let port = u16::try_from(self.port).map_err(|_| Failure::bad_arguments("--port must be at most 65535"))?;
        let failed = |error| Failure::new(exit::IO, format!("failed to listen on 127.0.0.1:{port}: {error}"));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let (keyspace, overview) = self.open(invocation).await?;
        let site = Site::new(
            keyspace,
            overview,
            RevertCommand::new(&self.source, &invocation.globals),
        )?;
        let mut signals = StopSignals::install()?;
        terminal::write_line(format!("http://{address}/{}/", site.token))?;
        stderr_line!("Open this address in a browser, and keep it to yourself. Press Ctrl-C to stop.");
        let tasks = LocalSet::new();
        tokio::select! {
            () = tasks.run_until(site.serve(listener)) => {}
            () = signals.received() => {}
        }
        Ok(())
    }

    async fn open(&self, invocation: &Invocation) -> Result<(Keyspace, Overview)> {
        let point = self.source.point.parse()?;
        let Some(source) = self.source.open_stored(invocation)? else {
            // The page must also open while the cluster is down, or cannot log anybody in.
            let (connector, _) = invocation.connector()?;
            let client = connector
                .connect_lazily()?
                .with_timeout(invocation.globals.command_timeout);
            return Ok((Keyspace::serializable(&client), Overview::of_cluster(connector)?));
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
