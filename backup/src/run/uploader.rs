//! Uploads the queued backup segments in order, and then a head, which records where they end.

use super::session::BackupUploadSession;
use crate::Result;
use crate::format::BackupHeadMetadata;
use crate::format::object::BackupFileEncoder;

/// Uploads backup segments until the upload queue is closed and empty.
pub(super) async fn run(session: &BackupUploadSession<'_>) -> Result<()> {
    loop {
        session
            .wait_until(|state| state.sealed != state.stored || state.is_closed)
            .await;
        let is_stored = {
            let state = session.state();
            state.sealed == state.stored
        };
        if is_stored {
            return Ok(());
        }
        session.context.retry(async || store_queue(session).await).await?;
    }
}

async fn store_queue(session: &BackupUploadSession<'_>) -> Result<()> {
    let context = session.context;
    let (count, sealed, full) = {
        let state = session.state();
        (state.queue.len(), state.sealed.clone(), state.newest_full)
    };
    let Some(sealed) = sealed else { return Ok(()) };
    if !context.claim.check(&context.target).await? {
        session.update(|state| (state.needs_inspection, state.base) = (true, None));
    }
    for _ in 0..count {
        let (path, bytes) = session.state().queue[0].clone();
        context.target.write(&path, bytes.clone()).await?;
        context.metrics.written_bytes.add(bytes.len() as i64);
        session.update(|state| {
            state.queue.pop_front();
            state.queued_bytes -= bytes.len();
        });
    }
    let name = context.claim.next_head();
    let path = name.path(&session.timeline);
    let head = BackupHeadMetadata {
        position: sealed.position.clone(),
        full: full.map(|full| full.path(&session.timeline)),
        is_fenced: context.metrics.fences.is_fenced(),
        proof: context.metrics.last_proof(),
    };
    context
        .target
        .write(&path, BackupFileEncoder::new(&path, false, &head).finish())
        .await?;
    session.state().heads.end = name.count + 1;
    session.update(|state| state.stored = Some(sealed));
    Ok(())
}
