//! The report of `import --dry-run`.

use ringctl_data_files::sizing::{advised_budget, warnings};
use ringd_conversion::{ImportForecast, SpaceForExport};
use ringd_log_core::budget::MemoryBudget;
use serde_json::{Value, json};

fn mebibytes(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}

pub(super) fn json(forecast: &ImportForecast, budget: &MemoryBudget, quota: Option<u64>) -> Value {
    let volumes = forecast.volumes.iter().map(|volume| {
        let directory = volume.directory.to_string_lossy();
        json!({"directory": directory, "needed_bytes": volume.needed, "available_bytes": volume.available})
    });
    json!({
        "outcome": "convertible",
        "member_id": format!("{:x}", forecast.identity.node_id),
        "cluster_id": format!("{:x}", forecast.identity.cluster_id),
        "etcd_version": forecast.version.short(),
        "running": forecast.is_running,
        "keys": forecast.store.keys,
        "revision": forecast.store.revision,
        "wal_entries": forecast.entries,
        "volumes": Vec::from_iter(volumes),
        "database_bytes": forecast.store.page_file_bytes,
        "quota_bytes": quota,
        "index_bytes": forecast.store.index_bytes,
        "advised_budget_bytes": advised_budget(forecast.store.index_bytes),
        "budget_bytes": budget.total,
        "pause_seconds": forecast.pause.as_secs() + 1,
        "can_switch_back": !matches!(forecast.export, SpaceForExport::Lacks(_)),
        "warnings": warnings(forecast, budget, quota),
    })
}

pub(super) fn describe(forecast: &ImportForecast, budget: &MemoryBudget, quota: Option<u64>) -> String {
    let ImportForecast {
        identity,
        store,
        entries,
        ..
    } = forecast;
    let version = forecast.version.short();
    let state = if forecast.is_running { "running" } else { "stopped" };
    let mut lines = vec![
        format!("Member:    {:x} of cluster {:x}", identity.node_id, identity.cluster_id),
        format!("Version:   etcd {version}, {state}"),
        format!(
            "Data:      {} keys at revision {} and {entries} later WAL entries",
            store.keys, store.revision
        ),
    ];
    for volume in &forecast.volumes {
        let [needed, available] = [volume.needed, volume.available].map(mebibytes);
        lines.push(format!(
            "Space:     needs {needed} of {available} in {}",
            volume.directory.display()
        ));
    }
    let used = store.page_file_bytes;
    let limit = quota.map_or("no limit".to_string(), mebibytes);
    let advised = advised_budget(forecast.store.index_bytes);
    let [index, advised, total] = [store.index_bytes, advised, budget.total].map(mebibytes);
    let pause = forecast.pause.as_secs() + 1;
    let way_back = match forecast.export {
        SpaceForExport::Enough => "open".to_string(),
        SpaceForExport::WithoutSavedFiles => "open once the saved files are deleted".to_string(),
        SpaceForExport::Lacks(bytes) => format!("closed until {} more are free", mebibytes(bytes)),
    };
    lines.extend([
        format!("Quota:     about {} of {limit}", mebibytes(used)),
        format!("Memory:    {index} of index; needs a budget of {advised}, and has {total}"),
        format!("Pause:     about {pause} s, after etcd has stopped"),
        format!("Way back:  {way_back}; ringctl export --etcd-version {version}"),
        "Copies:    member/snap/db will have ringd's format, and lag by 1 to 5 s; etcd's tools and".to_string(),
        "           Talos's recovery read a copy only after `ringctl snapshot convert`".to_string(),
    ]);
    let warnings = warnings(forecast, budget, quota);
    lines.extend(warnings.iter().map(|warning| format!("Warning: {warning}")));
    let reservation = if warnings.is_empty() {
        ""
    } else {
        ", but see the warnings"
    };
    format!(
        "{}\nThe import will succeed{reservation}. Nothing was changed.\n",
        lines.join("\n")
    )
}
