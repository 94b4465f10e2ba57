//! Decides which process may write to a target, without replacing an object or needing a conditional write.
//!
//! Each process adds a claim above all that it sees, and looks for a higher one before every flush. The newest process
//! wins, so a restart never waits for a timeout. A write that is in flight during a takeover is harmless: segments may
//! overlap, and the heads of a lower claim never apply once a higher claim has one.

use crate::catalog::BackupTimeline;
use crate::format::name::{self, ClaimName, HeadName};
use crate::format::object::BackupFileEncoder;
use crate::limits::PAGE_OBJECTS;
use crate::{BackupTarget, Error, Result};
use futures_util::TryStreamExt;
use std::cell::Cell;

/// This process's claim, with the number of heads that it has begun to write. `None` until it is written.
#[derive(Default)]
pub(crate) struct Claim(Cell<Option<HeadName>>);

/// The claims in a target, lowest first.
pub(super) async fn list(target: &BackupTarget) -> Result<Vec<ClaimName>> {
    let listing: Vec<_> = target.list(name::CLAIMS, "", PAGE_OBJECTS).try_collect().await?;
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

    pub(super) fn head_count(&self) -> u64 {
        self.0.get().map_or(0, |head| head.count)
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
        let of_heads = timelines.iter().filter_map(|timeline| Some(timeline.head_name?.claim));
        let claim = ClaimName {
            generation: of_heads.chain(newest).max().map_or(1, |highest| highest.generation + 1),
            random: rand::random(),
        };
        write(target, &claim.path()).await?;
        self.0.set(Some(HeadName {
            claim,
            count: 0,
            is_descending: true,
        }));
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
