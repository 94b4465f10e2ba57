//! Imports and exports on the simulated disk, with a power cut after every operation that changes anything.
//!
//! The directory comes from a real etcd. `RINGD_CONVERSION_CUTS` sets how many outcomes of each cut are tried.

use super::{FIRST_SEGMENT, count_keys, put_keys, restart_as, restart_with_lazy_commits};
use ringd_conversion::{EtcdImportOptions, SnapAndWalDirs};
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{Disk, DiskCompletion, DiskError, DiskOpOutcome, OpenMode, Operation};
use ringd_disk::faulty::FaultyDisk;
use ringd_disk::file_system::{FileLock, FileStatus, FileSystem};
use ringd_state_machine::state::version::MinorVersion;
use ringd_storage::limits::WAL_SEGMENT_BYTES;
use ringd_storage::pages::CompressionOptions;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::{fmt, fs, io};
use support::number_from_environment;
use support::server::{Program, Server};

const DATA: &str = "/data";
const SNAP: &str = "/data/member/snap";
const WAL: &str = "/data/member/wal";
/// The length of a simulated WAL segment. Each crash point copies the disk, which real lengths would make slow.
const SEGMENT_BYTES: u64 = 32 << 10;

/// A disk operation, by its name and the end of its path.
type OperationPattern = (&'static str, &'static str);

struct Machine {
    disk: FaultyDisk,
    /// The disk after each change, with a description of that change.
    crash_points: Vec<(String, FaultyDisk)>,
    /// Operations that report success without running.
    omitted: Option<OperationPattern>,
    has_hard_links: bool,
}

/// The file system of a simulated machine.
#[derive(Clone)]
struct Simulation(Arc<Mutex<Machine>>);

struct SimulationDisk(Simulation, Vec<DiskCompletion>);

impl Simulation {
    fn of(disk: &FaultyDisk) -> Simulation {
        Simulation(Arc::new(Mutex::new(Machine {
            disk: disk.clone(),
            crash_points: Vec::new(),
            omitted: None,
            has_hard_links: true,
        })))
    }

    fn machine(&self) -> MutexGuard<'_, Machine> {
        self.0.lock().expect("not poisoned")
    }

    fn directories(&self) -> SnapAndWalDirs {
        SnapAndWalDirs::new(self.clone(), Path::new(DATA), Path::new(WAL))
    }

    /// Imports or exports, whichever the directory needs.
    fn convert(&self) {
        let (directories, progress) = (self.directories(), &mut |_, _| ControlFlow::Continue(()));
        if directories.needs_import().expect("a readable directory") {
            let options = EtcdImportOptions {
                compression: CompressionOptions::enabled(true),
                lock_timeout: Default::default(),
                member: None,
            };
            let changes = self.machine().crash_points.len();
            ringd_conversion::dry_run(&directories, options.compression, progress).expect("a dry run");
            assert_eq!(self.machine().crash_points.len(), changes);
            ringd_conversion::import(&directories, options, progress).expect("an import");
        } else {
            // Reading from a copy of the disk discards the writes.
            let mut copy = self.machine().disk.clone();
            let segment = Path::new(WAL).join(FIRST_SEGMENT);
            copy.tamper(&segment, |contents| contents.truncate(WAL_SEGMENT_BYTES));
            ringd_conversion::export(&mut copy, &directories, MinorVersion::ours(), progress).expect("an export");
        }
    }
}

impl Machine {
    fn run(&mut self, mut operation: Operation) -> Result<DiskOpOutcome, DiskError> {
        let (name, path) = (operation.name(), self.disk.volume().path_of(&operation));
        if (self.omitted).is_some_and(|(omitted, end)| name == omitted && path.to_string_lossy().ends_with(end)) {
            return Ok(DiskOpOutcome::Done);
        }
        let is_change = match &mut operation {
            Operation::Link { .. } if !self.has_hard_links => {
                let source = io::Error::from_raw_os_error(libc::EPERM);
                return Err(DiskError {
                    operation: name,
                    path,
                    source,
                });
            }
            Operation::Allocate { length, .. } | Operation::Truncate { length, .. } if path.starts_with(WAL) => {
                *length = SEGMENT_BYTES.min(*length);
                true
            }
            Operation::Open { mode, .. } => *mode == OpenMode::CreateNew,
            Operation::Read { .. } | Operation::List { .. } | Operation::Close { .. } => false,
            _ => true,
        };
        let outcome = self.disk.call(operation)?;
        self.disk.clear_events();
        if is_change {
            let description = format!("operation {}, {name} {}", self.crash_points.len(), path.display());
            self.crash_points.push((description, self.disk.clone()));
        }
        Ok(outcome)
    }
}

impl Disk for SimulationDisk {
    fn submit(&mut self, token: u64, operation: Operation) {
        let result = self.0.machine().run(operation);
        self.1.push(DiskCompletion { token, result });
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        completions.append(&mut self.1);
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.poll(completions);
    }
}

impl fmt::Debug for Simulation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Simulation")
    }
}

impl FileSystem for Simulation {
    fn disk(&self) -> Box<dyn Disk> {
        Box::new(SimulationDisk(self.clone(), Vec::new()))
    }

    fn concurrent_disk(&self) -> io::Result<Box<dyn Disk>> {
        Ok(self.disk())
    }

    fn status(&self, path: &Path) -> io::Result<FileStatus> {
        let machine = self.machine();
        let volume = machine.disk.volume();
        let inode = volume.resolve(path)?;
        Ok(FileStatus {
            is_directory: volume.directory(inode).is_ok(),
            inode,
            length: volume.contents(inode).map_or(0, |contents| contents.length()),
            ..Default::default()
        })
    }

    fn available_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    fn try_lock(&self, path: &Path) -> io::Result<Option<FileLock>> {
        self.status(path)?;
        Ok(Some(Box::new(())))
    }

    fn is_locked(&self, _: &Path) -> io::Result<bool> {
        Ok(false)
    }

    fn copy_ownership(&self, model: &Path, path: &Path, _: u32) -> io::Result<()> {
        self.status(model).and(self.status(path)).map(drop)
    }

    fn prefetch(&self, _: &Path, _: &dyn Fn() -> bool) {}
}

/// Paths, with the length and checksum of those that are files.
type Tree = BTreeMap<PathBuf, Option<(usize, u32)>>;

fn tree(disk: &FaultyDisk) -> Tree {
    let (volume, mut found) = (disk.volume(), Tree::new());
    let mut pending = vec![PathBuf::from(DATA)];
    while let Some(path) = pending.pop() {
        let inode = volume.resolve(&path).expect("a listed path");
        pending.extend(
            volume
                .directory(inode)
                .into_iter()
                .flatten()
                .map(|(name, _)| path.join(name)),
        );
        let bytes = volume.contents(inode).ok().map(|contents| contents.to_vec());
        found.insert(path, bytes.map(|bytes| (bytes.len(), crc32c::crc32c(&bytes))));
    }
    found
}

/// The files that a server uses. A database of zero length is the same to it as none.
fn in_use(tree: &Tree) -> Tree {
    let mut files = tree.clone();
    files.retain(|path, file| {
        let is_empty_database = path.ends_with("db") && file.is_some_and(|(length, _)| length == 0);
        file.is_some() && !is_empty_database && [SNAP, WAL].iter().any(|name| path.parent() == Some(Path::new(name)))
    });
    files
}

/// The directory before and after an uninterrupted conversion.
struct Outcomes {
    old: Tree,
    new: Tree,
    /// The states that have been checked.
    seen: BTreeSet<Tree>,
}

impl Outcomes {
    /// Checks that etcd, if it can start, and ringd, after its recovery, find all old files or all new ones.
    fn check(&mut self, disk: &FaultyDisk) -> Result<(), String> {
        let found = tree(disk);
        if !self.seen.insert(found.clone()) {
            return Ok(());
        }
        let is_complete = |found: &Tree| [&self.old, &self.new].iter().any(|tree| in_use(tree) == in_use(found));
        let simulation = Simulation::of(disk);
        let directories = simulation.directories();
        let has_database = found.contains_key(&directories.database());
        if (!has_database || directories.belongs_to_etcd().expect("a file")) && !is_complete(&found) {
            return Err(format!("etcd would start on {found:#?}"));
        }
        ringd_conversion::recover(&directories).map_err(|error| format!("{error}, in {found:#?}"))?;
        let recovered = tree(&simulation.machine().disk);
        let has_saved_files = self.new.iter().all(|(path, file)| recovered.get(path) == Some(file));
        let is_valid = has_saved_files || in_use(&recovered) == in_use(&self.old);
        match is_valid && is_complete(&recovered) && !directories.has_interrupted_conversion() {
            true => Ok(()),
            false => Err(format!("{found:#?} was recovered to {recovered:#?}")),
        }
    }

    fn check_power_cuts(&mut self, crash_points: &[(String, FaultyDisk)], cuts: u64) -> Result<(), String> {
        for (number, (operation, disk)) in (0..).zip(crash_points) {
            for seed in number * cuts..(number + 1) * cuts {
                let checked = self.check(&disk.after_power_cut(seed));
                checked.map_err(|problem| format!("power cut {seed} after {operation}: {problem}"))?;
            }
        }
        Ok(())
    }

    /// Kills the process at each change of a name, and cuts the power during the recovery from that.
    fn check_kills(&mut self, crash_points: &[(String, FaultyDisk)], cuts: u64) -> Result<(), String> {
        let changes_name = |operation: &str| {
            [", rename", ", link", ", remove"]
                .iter()
                .any(|is| operation.contains(is))
        };
        for (operation, disk) in crash_points.iter().filter(|(operation, _)| changes_name(operation)) {
            let simulation = Simulation::of(disk);
            simulation.machine().disk.kill(0);
            let recovered = ringd_conversion::recover(&simulation.directories()).map_err(|error| error.to_string());
            let checked = recovered.and_then(|_| self.check_power_cuts(&simulation.machine().crash_points, cuts));
            checked.map_err(|problem| format!("kill after {operation}, then {problem}"))?;
        }
        Ok(())
    }
}

/// Converts the directory, and checks every crash point.
fn check_conversion(simulation: &Simulation) -> Result<(), String> {
    let cuts = number_from_environment("RINGD_CONVERSION_CUTS", 8);
    let old = tree(&simulation.machine().disk);
    simulation.convert();
    let mut machine = simulation.machine();
    let (crash_points, new) = (std::mem::take(&mut machine.crash_points), tree(&machine.disk));
    assert!(crash_points.len() > 50 && in_use(&old) != in_use(&new));
    if let Some(seed) = (0..cuts).find(|seed| in_use(&tree(&machine.disk.after_power_cut(*seed))) != in_use(&new)) {
        return Err(format!("power cut {seed} changes the files of a finished conversion"));
    }
    let seen = BTreeSet::new();
    let mut outcomes = Outcomes { old, new, seen };
    outcomes.check_power_cuts(&crash_points, cuts)?;
    outcomes.check_kills(&crash_points, cuts.div_ceil(8))?;
    println!("{} crash points, {} states", crash_points.len(), outcomes.seen.len());
    Ok(())
}

/// A simulated disk with a durable copy of a stopped etcd's files.
fn load(server: &Server) -> FaultyDisk {
    let mut disk = FaultyDisk::new(0);
    let mut pending = vec![PathBuf::new()];
    while let Some(relative) = pending.pop() {
        let (real, path) = (server.data_directory().join(&relative), Path::new(DATA).join(&relative));
        let parent = path.parent().expect("a parent").to_path_buf();
        if let Ok(entries) = fs::read_dir(&real) {
            disk.call(Operation::CreateDirectory { path }).expect("a directory");
            pending.extend(entries.flatten().map(|entry| relative.join(entry.file_name())));
        } else {
            let mut bytes = fs::read(&real).expect("a file");
            if path.starts_with(WAL) {
                bytes.truncate(SEGMENT_BYTES as usize);
            } else if let Ok(database) = ringd_storage::bbolt::File::open(&mut &bytes[..], "db") {
                // bbolt extends its file by 16 MB at a time.
                bytes.truncate(database.length() as usize);
            }
            let temporary = path.with_extension("loading");
            let written = disk.write_atomically(&path, &temporary, AlignedBuffer::zeroed(1));
            written.expect("a file");
            disk.tamper(&path, |contents| {
                contents.truncate(0);
                contents.write(0, &bytes);
            });
        }
        disk.call(Operation::SyncDirectory { path: parent }).expect("a sync");
    }
    disk.clear_events();
    disk
}

/// Replaces a stopped server's files with those of the simulated disk.
fn store(disk: &FaultyDisk, server: &Server) {
    fs::remove_dir_all(server.data_directory()).expect("the directory is removed");
    for path in in_use(&tree(disk)).keys() {
        let real = (server.data_directory()).join(path.strip_prefix(DATA).expect("a path in the directory"));
        let contents = disk
            .volume()
            .resolve(path)
            .and_then(|inode| disk.volume().contents(inode));
        fs::create_dir_all(real.parent().expect("a parent")).expect("a directory");
        fs::write(&real, contents.expect("a file").to_vec()).expect("a file");
        if path.starts_with(WAL) {
            let segment = fs::File::options().write(true).open(real).expect("a segment");
            segment.set_len(WAL_SEGMENT_BYTES).expect("its real length");
        }
    }
}

/// A killed etcd with 20 keys, ten of them only in a WAL that fits a simulated segment.
fn small_killed_etcd() -> Server {
    let mut server = Server::start(Program::Reference, &[]);
    put_keys(&server, 0..10, 100);
    restart_with_lazy_commits(&mut server, &[]);
    put_keys(&server, 10..20, 100);
    server.kill();
    server.set_arguments(&[]);
    server
}

#[test]
fn power_cut_at_any_point_of_a_round_trip_leaves_the_old_files_or_the_new_ones() {
    let mut server = small_killed_etcd();
    let simulation = Simulation::of(&load(&server));
    for program in [Program::Ringd, Program::Reference] {
        check_conversion(&simulation).unwrap_or_else(|problem| panic!("for {program:?}: {problem}"));
        store(&simulation.machine().disk.after_power_cut(0), &server);
        restart_as(&mut server, program);
        assert_eq!(count_keys(&server), 20);
        server.kill();
    }
}

#[test]
fn power_cut_is_safe_without_a_database_a_guard_or_hard_links() {
    let server = small_killed_etcd();
    let simulation = Simulation::of(&load(&server));
    simulation.machine().has_hard_links = false;
    check_conversion(&simulation).unwrap_or_else(|problem| panic!("without hard links: {problem}"));

    fs::remove_dir_all(server.data_directory().join("member/snap")).expect("the directory is removed");
    let without_database = Simulation::of(&load(&server));
    check_conversion(&without_database).unwrap_or_else(|problem| panic!("without a database: {problem}"));

    // etcd must not find the database's path free while an export moves files.
    let database = simulation.directories().database();
    let (from, to) = (database.clone(), database.with_file_name("db.ringd"));
    simulation
        .disk()
        .call(Operation::Rename { from, to })
        .expect("a page file");
    simulation.convert();
    let machine = simulation.machine();
    let is_committed = |disk: &FaultyDisk| disk.volume().resolve(&database.with_file_name("db.ringd")).is_err();
    for (seed, (operation, disk)) in (0..).zip(&machine.crash_points) {
        let disk = disk.after_power_cut(seed);
        assert!(
            !is_committed(&disk) || disk.volume().resolve(&database).is_ok(),
            "{operation}"
        );
    }
}

#[test]
fn power_cut_between_the_layouts_keeps_the_page_file() {
    let imported = Simulation::of(&load(&small_killed_etcd()));
    imported.convert();
    let wanted = tree(&imported.machine().disk);
    for has_hard_links in [true, false] {
        let simulation = Simulation::of(&imported.machine().disk);
        simulation.machine().has_hard_links = has_hard_links;
        simulation.directories().downgrade_layout().expect("layout 1");
        simulation.directories().upgrade_layout().expect("layout 2");
        for (operation, disk) in &simulation.machine().crash_points {
            for seed in 0..16 {
                let cut = Simulation::of(&disk.after_power_cut(seed));
                let keeps_etcd_out = cut.status(&cut.directories().database()).is_ok();
                assert!(keeps_etcd_out || !has_hard_links, "{operation}");
                cut.directories().upgrade_layout().expect("layout 2");
                assert_eq!(in_use(&tree(&cut.machine().disk)), in_use(&wanted), "{operation}");
            }
        }
    }
}

/// The canary: the checks above notice each kind of sync that is left out.
#[test]
fn omitted_sync_is_detected() {
    let of_etcd = load(&small_killed_etcd());
    let imported = Simulation::of(&of_etcd);
    imported.convert();
    let of_ringd = imported.machine().disk.after_power_cut(0);
    for (disk, omitted) in [
        (&of_etcd, ("sync", ".wal")),
        (&of_etcd, ("sync", "plan.new")),
        (&of_etcd, ("sync directory", "snap/converting")),
        (&of_etcd, ("sync directory", "wal/converting")),
        (&of_etcd, ("sync directory", "snap/saved-1-etcd")),
        (&of_etcd, ("sync directory", "member/wal")),
        (&of_ringd, ("sync", "converting/db")),
        (&of_ringd, ("sync directory", "member/snap")),
    ] {
        let simulation = Simulation::of(disk);
        simulation.machine().omitted = Some(omitted);
        assert!(check_conversion(&simulation).is_err(), "{omitted:?} is not detected");
    }
}
