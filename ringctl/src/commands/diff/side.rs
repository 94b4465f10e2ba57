//! Opens `diff`'s two sources, and fixes their revisions.

use super::access::connector_for;
use super::flags::SideFlags;
use super::operand::{Operand, Place};
use ringctl_data_files::data_file::is_data_file;
use ringctl_online::failure::{Failure, Result};
use ringctl_online::invocation::Invocation;
use ringctl_output::stderr_line;
use ringctl_source::limits::RESPONSE_BYTES_MAX;
use ringctl_source::{Detail, Keyspace, Source, local_path};
use ringctl_source::{IdentityFlags, TargetFlags};
use ringd_backup::restore::{RestorePoint, SourceBackup};
use ringd_backup::{BackupTarget, BucketOptions, KeySelection};
use ringd_client::Client;
use ringd_client::proto::{RangeRequest, ResponseHeader};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const CATCH_UP_INTERVAL: Duration = Duration::from_millis(50);

/// A source that has not been opened yet.
pub(crate) struct Side {
    operand: Operand,
    flags: SideFlags,
}

/// A source at a fixed revision.
pub(crate) struct OpenSide {
    /// A or B.
    pub label: String,
    pub name: String,
    pub keyspace: Keyspace,
}

/// What both sources are opened with.
pub(crate) struct Opener<'a> {
    pub invocation: &'a Invocation,
    pub identities: &'a IdentityFlags,
    pub target: &'a TargetFlags,
    pub selection: &'a KeySelection,
    pub detail: Detail,
}

impl Side {
    pub(super) fn new(text: &str, flags: SideFlags) -> Result<Side> {
        let label = flags.letter.to_uppercase();
        let operand = Operand::parse(text).map_err(|failure| within(&label, failure))?;
        let side = Side { operand, flags };
        side.check().map_err(|failure| within(&label, failure))?;
        Ok(side)
    }

    fn check(&self) -> Result {
        let place = &self.operand.place;
        if let Place::Stored(name) = place
            && let Some(path) = local_path(name).filter(|path| !is_data_file(path))
            && let Err(error) = path.metadata()
        {
            let is_address = name
                .rsplit_once(':')
                .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
            let hint = if is_address {
                "; an endpoint needs http://, https:// or member: before it"
            } else {
                ""
            };
            return Err(Failure::error(format!("{name}: {error}{hint}")));
        }
        if matches!(self.operand.point, RestorePoint::Time(_)) && !self.is_backup() {
            let message = "only a continuous backup records the times of revisions; write a revision after the @";
            return Err(Failure::bad_arguments(message));
        }
        self.flags.check(place.is_live(), self.is_backup())
    }

    pub(super) fn is_backup(&self) -> bool {
        matches!(&self.operand.place, Place::Stored(name) if !local_path(name).is_some_and(|path| is_data_file(&path)))
    }

    fn is_member(&self) -> bool {
        matches!(self.operand.place, Place::Member(_))
    }

    fn label(&self) -> String {
        self.flags.letter.to_uppercase()
    }

    fn blame(&self, failure: Failure) -> Failure {
        match &self.operand.place {
            // These errors name their file.
            Place::Stored(_) => within(&self.label(), failure),
            place => within(&format!("{} ({})", self.label(), place.name()), failure),
        }
    }
}

impl OpenSide {
    pub(super) fn revision(&self) -> i64 {
        self.keyspace.revision()
    }
}

/// Says which source has failed.
pub(super) fn within(source: &str, failure: Failure) -> Failure {
    if failure.message.is_empty() {
        return failure;
    }
    Failure::new(failure.code, format!("{source}: {}", failure.message))
}

impl Opener<'_> {
    /// Files come first, because a prompt would take its password from a snapshot on standard input. Live revisions are
    /// fixed last, which gives a compaction the least time to remove them.
    pub(super) async fn open(&self, sides: &[Side; 2]) -> Result<[OpenSide; 2]> {
        let [a, b] = sides;
        let stored = |side: &Side| self.open_stored(side).map_err(|failure| side.blame(failure));
        let (stored_a, stored_b) = (stored(a)?, stored(b)?);
        let source_a = self.or_connect(a, stored_a).await?;
        let source_b = self.or_connect(b, stored_b).await?;
        let mut open = [self.index(a, source_a).await?, self.index(b, source_b).await?];
        let header_a = self.fix_revision(a, &mut open[0]).await?;
        let header_b = self.fix_revision(b, &mut open[1]).await?;
        let is_latest = |side: &Side| matches!(side.operand.point, RestorePoint::Latest);
        if let Some((first, second)) = header_a.zip(header_b)
            && first.cluster_id == second.cluster_id
            && sides.iter().all(is_latest)
        {
            if sides.iter().all(Side::is_member) && first.member_id == second.member_id {
                let id = first.member_id;
                return Err(Failure::error(format!("A and B both answer as member {id:x}")));
            }
            let behind = usize::from(second.revision < first.revision);
            let caught_up = self.catch_up(&sides[behind], &mut open[behind], first.revision.max(second.revision));
            caught_up.await.map_err(|failure| sides[behind].blame(failure))?;
        }
        Ok(open)
    }

    fn open_stored(&self, side: &Side) -> Result<Option<Source>> {
        let Place::Stored(name) = &side.operand.place else {
            return Ok(None);
        };
        if let Some(path) = local_path(name).filter(|_| !side.is_backup()) {
            return Source::file(&path, self.invocation).map(Some);
        }
        let options = BucketOptions {
            variable_prefix: format!("{}_", side.label()),
            ..self.target.options(name)
        };
        Ok(Some(Source::Backup(SourceBackup {
            target: BackupTarget::open(name, &options)?,
            identities: self.identities.load()?,
            timeline: side.flags.timeline.clone(),
        })))
    }

    async fn or_connect(&self, side: &Side, stored: Option<Source>) -> Result<Source> {
        if let Some(source) = stored {
            return Ok(source);
        }
        let (mut connector, is_withheld) = connector_for(&side.operand.place, &self.invocation.connector()?.0).await;
        if connector.globals.max_recv_bytes <= 0 {
            connector.globals.max_recv_bytes = RESPONSE_BYTES_MAX.max(connector.globals.max_request_bytes);
        }
        let connect = async {
            side.flags.apply(&mut connector)?;
            let client = connector.connect().await?;
            // A cluster that cannot be read must fail before the other source is indexed, which can take minutes.
            self.probe(side, &client).await?;
            Ok::<_, Failure>(Source::Cluster(client))
        };
        connect.await.map_err(|mut failure| {
            if is_withheld && !side.flags.has_credentials() {
                failure.message += &format!(
                    "; the global credentials are only for the cluster at --endpoints, so add this source there, or \
                     pass --{0}-user or --{0}-cert",
                    side.flags.letter
                );
            }
            side.blame(failure)
        })
    }

    /// Checks the revision with the cheapest read that the permission for the selection allows.
    async fn probe(&self, side: &Side, client: &Client) -> Result<ResponseHeader> {
        let first = RangeRequest::prefix(self.selection.starts().first().copied().unwrap_or_default());
        let request = RangeRequest {
            count_only: true,
            serializable: side.is_member(),
            revision: match side.operand.point {
                RestorePoint::Revision(revision) => revision,
                RestorePoint::Latest | RestorePoint::Time(_) => 0,
            },
            ..RangeRequest::key(first.key)
        };
        let header = client.call(request).await?.header;
        // Revision 0 would read each page at another revision.
        let header = header.filter(|header| header.revision > 0);
        header.ok_or_else(|| Failure::error("the response has no revision"))
    }

    async fn index(&self, side: &Side, source: Source) -> Result<OpenSide> {
        // Each source has its own progress bars, which would otherwise seem to start again.
        if !side.operand.place.is_live() {
            stderr_line!("Reading {}", side.label());
        }
        let is_selected = |key: &[u8]| self.selection.contains(key);
        let keyspace = source.keyspace_of(side.operand.point, &is_selected, self.detail).await;
        Ok(OpenSide {
            label: side.label(),
            name: side.operand.place.name(),
            keyspace: keyspace.map_err(|failure| side.blame(failure))?,
        })
    }

    /// Returns the header of a live source's response.
    async fn fix_revision(&self, side: &Side, open: &mut OpenSide) -> Result<Option<ResponseHeader>> {
        let Keyspace::Cluster {
            client,
            revision,
            serializable,
        } = &mut open.keyspace
        else {
            return Ok(None);
        };
        let header = self.probe(side, client).await.map_err(|failure| side.blame(failure))?;
        *serializable = side.is_member();
        if *revision == 0 {
            *revision = header.revision;
        }
        Ok(Some(header))
    }

    /// Moves a source to the revision of another one with the same cluster ID, or every write in flight would be a
    /// difference. The other is never moved back: that would hide a write which this one has lost.
    async fn catch_up(&self, side: &Side, open: &mut OpenSide, target: i64) -> Result {
        let Keyspace::Cluster { client, revision, .. } = &mut open.keyspace else {
            return Ok(());
        };
        let began = Instant::now();
        let mut is_waiting = false;
        while *revision < target {
            if self.probe(side, client).await?.revision >= target {
                *revision = target;
            } else if !side.is_member() {
                // A linearizable read does not lag, so this is a copy that was restored with the same flags.
                break;
            } else if began.elapsed() >= self.invocation.globals.command_timeout {
                stderr_line!(
                    "Warning: {} is still behind; reading it at revision {revision}",
                    open.label
                );
                break;
            } else {
                if !std::mem::replace(&mut is_waiting, true) {
                    stderr_line!("Waiting for {} to reach revision {target}", open.label);
                }
                sleep(CATCH_UP_INTERVAL).await;
            }
        }
        Ok(())
    }
}
