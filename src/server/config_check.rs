//! `--check-config`: the checks of a startup that take no port and write no file, so that they can run beside a member.

use super::assembly::snapshot;
use super::bootstrap::NO_OTHER_MEMBER;
use super::repairs::unix_time;
use super::resources::{check_listen_addresses, warn_of_foreign_addresses};
use super::security::TlsContexts;
use super::{ServerError, peer_certificates, preflight, requested_driver, root_password, system};
use ringd_api::auth::jwt;
use ringd_config::Config;
use ringd_config::cluster::{Discovery, has_log};
use ringd_config::log::LogOutput;
use ringd_conversion::SnapAndWalDirs;
use ringd_log_core::boot::BootError;
use ringd_log_core::budget::MemoryBudget;
use ringd_reactor::disk::OsFileSystem;
use ringd_reactor::lookup::retry_unresolved;
use ringd_reactor::roles::{AvailableCpus, assign};
use ringd_reactor::start::choose;
use ringd_state_machine::state::members::initial_members;
use ringd_tls::{TlsContext, check_validity};
use std::ops::ControlFlow;

/// Returns the problems of a configuration that has been parsed, and logs its warnings.
pub fn problems(config: &Config) -> Vec<ServerError> {
    root_password::warn_of_blanks(&config.bootstrap);
    warn_of_foreign_addresses(&config.listeners);
    let results = [
        check_resources(config),
        check_certificates(config),
        jwt::open(&config.auth.tokens).map(drop).map_err(ServerError::from),
        check_listen_addresses(&config.listeners),
        check_paths(config),
        preflight::check_directories(config)
            .map_err(ServerError::from)
            .and_then(|()| check_import_is_allowed(config))
            .and_then(|()| check_bootstrap(config)),
    ];
    results.into_iter().filter_map(Result::err).collect()
}

fn check_resources(config: &Config) -> Result<(), ServerError> {
    if let Some(warning) = MemoryBudget::warning(&config.resources) {
        tracing::warn!("{warning}");
    }
    let mut available = AvailableCpus::of_this_process().map_err(system("read the CPU affinity mask"))?;
    if !config.resources.cpus.is_empty() {
        available = available.restrict(&config.resources.cpus)?;
    }
    let cores = (config.resources.cores > 0).then_some(config.resources.cores);
    let roles = assign(cores, &available, MemoryBudget::of(config).total)?;
    choose(requested_driver(config.resources.io_driver), roles.serve.len())?;
    Ok(())
}

fn check_certificates(config: &Config) -> Result<(), ServerError> {
    // Loading a self-signed certificate would generate it.
    let mut tls = config.tls.clone();
    tls.clients.generated = None;
    tls.peers.generated = None;
    TlsContexts::open(&tls)?;
    check_validity(&tls.clients)?;
    if !tls.peers.is_optional {
        check_validity(&tls.peers)?;
        peer_certificates::check(&tls.peers, &config.member.advertise_peer_urls)?;
    }
    Ok(())
}

fn check_paths(config: &Config) -> Result<(), ServerError> {
    let mut paths = vec![
        ("data-dir", &config.directories.data),
        ("wal-dir", &config.directories.wal),
    ];
    paths.extend(config.diagnostics.audit.iter().map(|audit| ("audit-log", &audit.path)));
    for output in &config.log.outputs {
        if let LogOutput::File(path) = output {
            paths.push(("log-outputs", path));
        }
    }
    for (flag, path) in paths {
        let is_directory = flag.ends_with("-dir");
        let problem = match OsFileSystem.check_writable(path) {
            Err(error) => format!("this user cannot write there: {error}"),
            Ok(()) if !path.exists() || path.is_dir() == is_directory => continue,
            Ok(()) if is_directory => "it is not a directory".to_string(),
            Ok(()) => "it is a directory".to_string(),
        };
        let path = path.clone();
        return Err(ServerError::Directory { flag, path, problem });
    }
    Ok(())
}

fn check_import_is_allowed(config: &Config) -> Result<(), ServerError> {
    let directories = SnapAndWalDirs::new(OsFileSystem, &config.directories.data, &config.directories.wal);
    if !config.bootstrap.import_etcd_data && directories.needs_import().unwrap_or(false) {
        let path = directories.database();
        return Err(BootError::EtcdData { path }.into());
    }
    Ok(())
}

/// Checks what only a member without a WAL uses.
fn check_bootstrap(config: &Config) -> Result<(), ServerError> {
    if has_log(&config.directories.wal) {
        return Ok(());
    }
    check_no_wal_is_needed(config)?;
    check_initial_snapshot(config)?;
    tracing::warn!(
        "wal-dir" = %config.directories.wal.display(),
        "found no WAL; this member would bootstrap or join a cluster"
    );
    let cluster = &config.bootstrap.initial_cluster;
    let may_bootstrap = if config.membership.assembles {
        is_listed_first(config)
    } else {
        !cluster.exists
    };
    if may_bootstrap {
        config.bootstrap.refuse_empty_flag()?;
    }
    match &config.bootstrap.discovery {
        Some(Discovery::DiscoveryService(registry)) => drop(TlsContext::open(&registry.tls)?),
        None if !cluster.exists && !config.membership.assembles => {
            retry_unresolved(|resolve| {
                cluster.check_addresses(&config.member.name, &config.member.advertise_peer_urls, resolve)
            })?;
        }
        None if cluster.members.len() == 1 && !config.membership.assembles => {
            let problem = NO_OTHER_MEMBER.to_string();
            return Err(ServerError::Join { problem });
        }
        _ => {}
    }
    Ok(())
}

/// Refuses etcd's database if its WAL is missing.
fn check_no_wal_is_needed(config: &Config) -> Result<(), ServerError> {
    let data = &config.directories.data;
    let wal = &config.directories.wal;
    let directories = SnapAndWalDirs::new(OsFileSystem, data, wal);
    if directories.needs_import().unwrap_or(false) {
        let compression = MemoryBudget::of(config).compression(&config.compression);
        ringd_conversion::dry_run(&directories, compression, &mut |_, _| ControlFlow::Continue(()))?;
    }
    Ok(())
}

/// Only the member that bootstraps the cluster reads the file, so the others need none. But if they have a wrong one,
/// that member probably has it too.
fn check_initial_snapshot(config: &Config) -> Result<(), ServerError> {
    let bootstrap = &config.bootstrap;
    let Some(initial) = &bootstrap.initial_contents.snapshot else {
        return Ok(());
    };
    if !is_listed_first(config) && matches!(initial.path.try_exists(), Ok(false)) {
        let path = initial.path.display();
        tracing::warn!(%path, "--initial-snapshot is missing; the member that bootstraps the cluster needs it");
        return Ok(());
    }
    let members = initial_members(&bootstrap.initial_cluster.members, &bootstrap.cluster_token);
    snapshot::rehearse(initial, &members, unix_time()).map_err(|error| ServerError::Bootstrap(error.into()))
}

/// With `--initial-cluster-state=auto`, that member bootstraps the cluster (safety rule 60).
fn is_listed_first(config: &Config) -> bool {
    config.bootstrap.initial_cluster.members.keys().next() == Some(&config.member.name)
}
