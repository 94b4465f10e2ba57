//! `backup`: continuous backup and point-in-time restore. The work is done by the `ringd-backup` library.

mod list;
mod restore;
mod run;

use ringctl_online::failure::Result;
use ringctl_online::invocation::Invocation;

#[derive(clap::Subcommand)]
pub(crate) enum Backup {
    /// Follows the cluster, and stores full backups and every revision
    ///
    /// The URL is a directory, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX. The command runs until
    /// it is stopped, and retries if the cluster or the target fails.
    #[command(override_usage = "<URL>")]
    Run(run::BackupRunArgs),
    /// Lists the revisions and times that can be restored, and the gaps in them
    #[command(override_usage = "<URL>")]
    List(list::List),
    /// Reads the whole backup, and lists the revisions and times that can be restored
    #[command(override_usage = "<URL>")]
    Verify(list::BackupVerifyArgs),
    /// Writes the state at a backed-up revision or time as a file for `snapshot restore`
    ///
    /// Without --to-revision or --to-time, writes the latest whole moment. The cluster is not contacted.
    #[command(override_usage = "<URL> --output <file>")]
    Restore(restore::Restore),
}

impl Backup {
    pub(super) async fn run(&self, invocation: &Invocation) -> Result {
        let [url] =
            (invocation.operands).exactly("expected one URL: a directory, or s3://, az:// or gs://BUCKET/PREFIX")?;
        match self {
            Backup::Run(command) => command.run(invocation, &url).await,
            Backup::List(command) => command.run(invocation, &url).await,
            Backup::Verify(command) => command.run(invocation, &url).await,
            Backup::Restore(command) => command.run(invocation, &url).await,
        }
    }
}
