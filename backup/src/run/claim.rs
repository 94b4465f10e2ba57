//! Decides which process may write to a target, without replacing an object or needing a conditional write.
//!
//! Each process adds a claim above all that it sees, and looks for a higher one before every flush. The newest process
//! wins, so a restart never waits for a timeout. A write that is in flight during a takeover is harmless: segments may
//! overlap, and the heads of a lower claim never apply once a higher claim has one.

use crate::catalog::BackupTimeline;
use crate::format::name::{self, ClaimName, HeadName};
use crate::format::object::{BackupFileEncoder, BackupFileReader};
use crate::{BackupTarget, Error, Result};
use serde::de::IgnoredAny;
use std::cell::Cell;

/// This process's claim, with the number of heads that it has begun to write. `None` until it is written.
#[derive(Default)]
pub(crate) struct Claim(Cell<Option<HeadName>>);

/// The claims in a target, lowest first.
pub(super) async fn list(target: &BackupTarget) -> Result<Vec<ClaimName>> {
    let listing = target.list(name::CLAIMS).await?;
    let mut claims = Vec::from_iter(listing.iter().filter_map(|(path, _)| ClaimName::parse(path)));
    claims.sort();
    Ok(claims)
}

async fn write(target: &BackupTarget, path: &str) -> Result<()> {
    target
        .write(path, BackupFileEncoder::new(path, false, &()).finish())
        .await
}

impl Claim {
    pub(super) fn name(&self) -> Option<ClaimName> {
        self.0.get().map(|head| head.claim)
    }

    /// The name of another head. An attempt that has failed may have written its own, so none is used twice.
    pub(super) fn next_head(&self) -> HeadName {
        let mut head = self.0.get().expect("a session begins after the claim");
        head.count += 1;
        self.0.set(Some(head));
        head
    }

    /// Takes the target over. Its `timelines` count too, because a bucket's lifecycle rules can remove a claim.
    pub(super) async fn take(&self, target: &BackupTarget, timelines: &[BackupTimeline]) -> Result<()> {
        target.prepare().await?;
        let newest = list(target).await?.pop();
        // It is read only to fail if it has a newer format.
        if let Some(newest) = newest
            && let Err(error) = BackupFileReader::read_small::<IgnoredAny>(target, &newest.path()).await
            && !matches!(error, Error::Damaged { .. })
        {
            return Err(error);
        }
        let of_heads = timelines
            .iter()
            .filter_map(|timeline| Some(timeline.heads.last()?.claim));
        let claim = ClaimName {
            generation: of_heads.chain(newest).max().map_or(1, |highest| highest.generation + 1),
            random: rand::random(),
        };
        write(target, &claim.path()).await?;
        self.0.set(Some(HeadName { claim, count: 0 }));
        // A process that writes format 1 exits when it finds this object in another format. Where the object cannot be
        // replaced, no such process can work.
        if target.read(name::FORMAT_1_WRITER, None).await?.is_some()
            && let Err(error) = write(target, name::FORMAT_1_WRITER).await
        {
            tracing::warn!(%error, "failed to end a process of an earlier release; stop it if it still runs");
        }
        Ok(())
    }

    /// Fails if another process has taken over. Returns false if the claim was lost, and has been written again.
    pub(super) async fn check(&self, target: &BackupTarget) -> Result<bool> {
        let Some(own) = self.name() else { return Ok(true) };
        match list(target).await?.last() {
            Some(highest) if *highest == own => Ok(true),
            Some(_) => Err(Error::Superseded(target.url().to_string())),
            None => write(target, &own.path()).await.map(|()| false),
        }
    }
}
