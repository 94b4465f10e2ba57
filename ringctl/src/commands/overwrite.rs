//! Keeps `snapshot save` and `backup restore` from replacing a snapshot with an older state of its cluster, as the
//! nightly job would after the cluster has lost its data.

use ringctl_data_files::lineage::Lineage;
use ringctl_online::failure::{Failure, Result};
use ringctl_output::output_file;
use ringctl_output::stderr_line;
use std::path::Path;

/// Moves `output` out of the way, if it is newer than `replacement`.
///
/// It takes the place of an older `OUTPUT.newer`, so that a script which regularly goes back fills no disk.
pub(super) fn keep_if_newer(output: &Path, replacement: &Path) -> Result {
    let is_file = |path: &Path| path.symlink_metadata().is_ok_and(|found| found.is_file());
    let lineage = |path: &Path| is_file(path).then(|| Lineage::of(path)).flatten();
    let Some(existing) = lineage(output) else { return Ok(()) };
    let Some(new) = lineage(replacement).filter(|new| existing.is_newer_than(new)) else {
        return Ok(());
    };
    let mut kept = output.with_added_extension("newer");
    let is_superseded = lineage(&kept).is_some_and(|earlier| existing.is_newer_than(&earlier));
    if kept.symlink_metadata().is_ok() && !is_superseded {
        kept = output_file::unused_name(output, "kept");
    }
    let (from, to) = (output.display(), kept.display());
    let failed = |error| Failure::error(format!("failed to rename the newer {from} to {to}: {error}"));
    std::fs::rename(output, &kept).map_err(failed)?;
    stderr_line!(
        "Warning: {from} had revision {}, which is newer than revision {}; it is kept as {to}",
        existing.revision,
        new.revision
    );
    Ok(())
}
