//! A FUSE file system that forwards everything to a directory, and tracks which files were written since their last
//! sync, and so could lose data in a power cut. It ignores write flags, as virtiofs does, and can delay syncs or
//! stall altogether.

use crate::TestDirectory;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner, OpenFlags, Owner,
    RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyWrite,
    Request, WriteFlags,
};
use rustix::fs::{FallocateFlags, fallocate};
use std::collections::{BTreeSet, HashMap};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, DirEntryExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// How long the kernel may cache entries and attributes. Nothing else changes the directory.
const CACHE_TTL: Duration = Duration::from_secs(60);

/// A mounted pass-through file system. Dropping it unmounts it.
pub struct PassThroughFuseMount {
    // Dropped in this order: the mount, then the directories.
    _session: fuser::BackgroundSession,
    mounted: TestDirectory,
    _backing: TestDirectory,
    table: Arc<Mutex<FuseInodeTable>>,
}

/// Files by inode number. Except for the root, the numbers are those of the backing directory.
#[derive(Default)]
struct FuseInodeTable {
    paths: HashMap<INodeNo, PathBuf>,
    open: HashMap<u64, Arc<File>>,
    unsynced: BTreeSet<INodeNo>,
    /// The writes to WAL segments, if a test has asked for them.
    wal_writes: Option<Vec<WalWrite>>,
    sync_time: Duration,
    directory_sync_time: Duration,
    opened: u64,
    /// The file, place and error number of a bad sector.
    bad_sector: Option<(INodeNo, BadSector, i32)>,
    /// Whether reads and writes fail with EAGAIN.
    is_busy: bool,
}

/// Which reads of a file fail.
pub enum BadSector {
    /// Those of the byte at this offset.
    At(u64),
    /// Those of these bytes, wherever a checkpoint has moved them.
    Holding(Vec<u8>),
}

struct WalWrite {
    inode: INodeNo,
    data: Vec<u8>,
    is_synced: bool,
}

impl PassThroughFuseMount {
    /// Reports a skip and returns `None` if this process may not mount.
    pub fn mount() -> Option<PassThroughFuseMount> {
        Self::mount_with(&fuser::Config::default())
    }

    /// As `mount`, for a server that runs as another user.
    pub fn mount_for_all_users() -> Option<PassThroughFuseMount> {
        let mut config = fuser::Config::default();
        config.acl = fuser::SessionACL::All;
        Self::mount_with(&config)
    }

    fn mount_with(config: &fuser::Config) -> Option<PassThroughFuseMount> {
        let directory = || TestDirectory::create().expect("a temporary directory");
        let (mounted, backing) = (directory(), directory());
        let table = Arc::new(Mutex::new(FuseInodeTable::default()));
        lock(&table).paths.insert(INodeNo::ROOT, backing.path().to_path_buf());
        let files = FuseHandler { table: table.clone() };
        match fuser::spawn_mount(files, mounted.path(), config) {
            Ok(session) => Some(PassThroughFuseMount {
                _session: session,
                mounted,
                _backing: backing,
                table,
            }),
            Err(error) => {
                super::skipped(&format!("a FUSE mount: {error}"));
                None
            }
        }
    }

    pub fn path(&self) -> &Path {
        self.mounted.path()
    }

    /// Makes every later sync of a file take at least this long.
    pub fn delay_syncs(&self, time: Duration) {
        lock(&self.table).sync_time = time;
    }

    /// Fails every read of `sector` in this file with `errno`, in place of any earlier bad sector.
    pub fn fail_reads(&self, file: &Path, sector: BadSector, errno: i32) {
        let inode = INodeNo(fs::metadata(file).expect("a file").ino());
        lock(&self.table).bad_sector = Some((inode, sector, errno));
    }

    /// The same for directories.
    pub fn delay_directory_syncs(&self, time: Duration) {
        lock(&self.table).directory_sync_time = time;
    }

    /// Answers no request until the result is dropped, like a file system whose server hangs.
    pub fn stall(&self) -> impl Sized {
        lock(&self.table)
    }

    /// Makes all reads and writes fail with EAGAIN, or ends that.
    pub fn set_busy(&self, is_busy: bool) {
        lock(&self.table).is_busy = is_busy;
    }

    /// Keeps what is written to WAL segments from now on, for [`Self::wal_has_synced`].
    pub fn record_wal_writes(&self) {
        lock(&self.table).wal_writes = Some(Vec::new());
    }

    /// Whether `text` was written to a WAL segment and then synced. Later writes, such as a checkpoint's, may not be.
    pub fn wal_has_synced(&self, text: &str) -> bool {
        let table = lock(&self.table);
        let mut synced = table.wal_writes.iter().flatten().rev().filter(|write| write.is_synced);
        synced.any(|write| write.data.windows(text.len()).any(|bytes| bytes == text.as_bytes()))
    }

    /// Names of the files that were written and not synced since.
    pub fn unsynced(&self) -> Vec<String> {
        let table = lock(&self.table);
        let names = table.unsynced.iter().filter_map(|inode| table.paths.get(inode));
        names
            .filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned()))
            .collect()
    }
}

impl FuseInodeTable {
    fn record_write(&mut self, inode: INodeNo, data: &[u8]) {
        self.unsynced.insert(inode);
        let extension = self.paths.get(&inode).and_then(|path| path.extension());
        if let Some(writes) = &mut self.wal_writes
            && extension.is_some_and(|extension| extension == "wal")
        {
            writes.push(WalWrite {
                inode,
                data: data.to_vec(),
                is_synced: false,
            });
        }
    }

    fn record_sync(&mut self, inode: INodeNo) {
        self.unsynced.remove(&inode);
        for write in self.wal_writes.iter_mut().flatten() {
            write.is_synced |= write.inode == inode;
        }
    }
}

fn lock(table: &Mutex<FuseInodeTable>) -> MutexGuard<'_, FuseInodeTable> {
    // A test may fail during a stall, and its server can be killed only if the file system still responds.
    table.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The FUSE request handler.
struct FuseHandler {
    table: Arc<Mutex<FuseInodeTable>>,
}

impl FuseHandler {
    fn path(&self, inode: INodeNo) -> io::Result<PathBuf> {
        let found = lock(&self.table).paths.get(&inode).cloned();
        found.ok_or_else(|| io::Error::from_raw_os_error(libc::ENOENT))
    }

    fn below(&self, parent: INodeNo, name: &OsStr) -> io::Result<PathBuf> {
        Ok(self.path(parent)?.join(name))
    }

    fn opened(&self, handle: FileHandle) -> Arc<File> {
        lock(&self.table).open[&handle.0].clone()
    }

    fn open_file(&self, file: File) -> FileHandle {
        let mut table = lock(&self.table);
        table.opened += 1;
        let handle = table.opened;
        table.open.insert(handle, Arc::new(file));
        FileHandle(handle)
    }

    /// The attributes of a path. Also records its inode.
    fn entry(&self, path: PathBuf) -> io::Result<FileAttr> {
        let attributes = FileAttr::try_from(&fs::symlink_metadata(&path)?)?;
        lock(&self.table).paths.insert(attributes.ino, path);
        Ok(attributes)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)?;
        for path in lock(&self.table).paths.values_mut() {
            if let Ok(rest) = path.strip_prefix(from) {
                *path = if rest.as_os_str().is_empty() {
                    to.to_path_buf()
                } else {
                    to.join(rest)
                };
            }
        }
        Ok(())
    }

    /// Removes a file, and stops tracking its unsynced writes.
    fn remove(&self, path: &Path) -> io::Result<()> {
        let inode = INodeNo(fs::symlink_metadata(path)?.ino());
        fs::remove_file(path)?;
        let mut table = lock(&self.table);
        table.unsynced.remove(&inode);
        table.bad_sector.take_if(|(bad, ..)| *bad == inode);
        table.paths.remove(&inode);
        Ok(())
    }

    fn list(&self, inode: INodeNo, offset: u64, reply: &mut ReplyDirectory) -> io::Result<()> {
        for (at, entry) in fs::read_dir(self.path(inode)?)?.enumerate().skip(offset as usize) {
            let entry = entry?;
            let kind = FileType::from_std(entry.file_type()?).unwrap_or(FileType::RegularFile);
            if reply.add(INodeNo(entry.ino()), at as u64 + 1, kind, entry.file_name()) {
                break;
            }
        }
        Ok(())
    }
}

fn reply_empty(result: io::Result<()>, reply: ReplyEmpty) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error.into()),
    }
}

/// Replies from another thread if it must wait, so that other requests are served meanwhile.
fn reply_after(time: Duration, reply: ReplyEmpty) {
    if time.is_zero() {
        return reply.ok();
    }
    thread::spawn(move || {
        thread::sleep(time);
        reply.ok();
    });
}

fn reply_entry(result: io::Result<FileAttr>, reply: ReplyEntry) {
    match result {
        Ok(attributes) => reply.entry(&CACHE_TTL, &attributes, Generation(0)),
        Err(error) => reply.error(error.into()),
    }
}

fn reply_attributes(result: io::Result<FileAttr>, reply: ReplyAttr) {
    match result {
        Ok(attributes) => reply.attr(&CACHE_TTL, &attributes),
        Err(error) => reply.error(error.into()),
    }
}

impl Filesystem for FuseHandler {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        reply_entry(self.below(parent, name).and_then(|path| self.entry(path)), reply);
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = self
            .path(inode)
            .and_then(|path| FileAttr::try_from(&fs::symlink_metadata(path)?));
        reply_attributes(attributes, reply);
    }

    fn setattr(
        &self,
        _: &Request,
        inode: INodeNo,
        changes: fuser::SetAttr,
        _handle: Option<FileHandle>,
        _kill: bool,
        reply: ReplyAttr,
    ) {
        let set = |path: PathBuf| {
            if let Some(size) = changes.size {
                File::options().write(true).open(&path)?.set_len(size)?;
            }
            FileAttr::try_from(&fs::symlink_metadata(path)?)
        };
        reply_attributes(self.path(inode).and_then(set), reply);
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: fuser::Mode,
        _: fuser::Mode,
        _: Owner,
        _: &[fuser::SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let make = |path: PathBuf| {
            fs::DirBuilder::new().mode(mode.bits().into()).create(&path)?;
            self.entry(path)
        };
        reply_entry(self.below(parent, name).and_then(make), reply);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(self.below(parent, name).and_then(|path| self.remove(&path)), reply);
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(self.below(parent, name).and_then(fs::remove_dir), reply);
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        _: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let paths = || Ok((self.below(parent, name)?, self.below(new_parent, new_name)?));
        reply_empty(paths().and_then(|(from, to)| self.rename(&from, &to)), reply);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _mode: fuser::Mode,
        _umask: fuser::Mode,
        _flags: fuser::OpenFlags,
        _kill: bool,
        _: Owner,
        _: &[fuser::SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let create = |path: PathBuf| {
            let file = File::options()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .open(&path)?;
            Ok((self.entry(path)?, self.open_file(file)))
        };
        match self.below(parent, name).and_then(create) {
            Ok((entry, handle)) => {
                reply.created(&CACHE_TTL, &entry, Generation(0), handle, FopenFlags::FOPEN_DIRECT_IO)
            }
            Err(error) => reply.error(error.into()),
        }
    }

    fn open(&self, _: &Request, inode: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        let file = self
            .path(inode)
            .and_then(|path| File::options().read(true).write(true).open(path));
        match file {
            Ok(file) => reply.opened(self.open_file(file), FopenFlags::FOPEN_DIRECT_IO),
            Err(error) => reply.error(error.into()),
        }
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        if lock(&self.table).is_busy {
            return reply.error(Errno::EAGAIN);
        }
        let (file, mut bytes) = (self.opened(handle), vec![0; size as usize]);
        let read = match file.read_at(&mut bytes, offset) {
            Ok(read) => &bytes[..read],
            Err(error) => return reply.error(error.into()),
        };
        let is_read = |sector: &BadSector| match sector {
            BadSector::At(at) => (offset..offset + u64::from(size)).contains(at),
            BadSector::Holding(content) => super::corruption::is_part_of(content, read),
        };
        match &lock(&self.table).bad_sector {
            Some((bad, sector, errno)) if *bad == inode && is_read(sector) => {
                reply.error(io::Error::from_raw_os_error(*errno).into())
            }
            _ => reply.data(read),
        }
    }

    fn write(
        &self,
        _: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        if lock(&self.table).is_busy {
            return reply.error(Errno::EAGAIN);
        }
        lock(&self.table).record_write(inode, data);
        match self.opened(handle).write_all_at(data, offset) {
            Ok(()) => reply.written(data.len() as u32),
            Err(error) => reply.error(error.into()),
        }
    }

    fn fsync(&self, _: &Request, inode: INodeNo, _: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        let mut table = lock(&self.table);
        table.record_sync(inode);
        reply_after(table.sync_time, reply);
    }

    fn fsyncdir(&self, _: &Request, _: INodeNo, _: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        reply_after(lock(&self.table).directory_sync_time, reply);
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // Wait out a stall.
        drop(lock(&self.table));
        reply.ok();
    }

    fn release(
        &self,
        _: &Request,
        _inode: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        lock(&self.table).open.remove(&handle.0);
        reply.ok();
    }

    fn readdir(&self, _: &Request, inode: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        match self.list(inode, offset, &mut reply) {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(error.into()),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        _inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: fuser::FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let file = self.opened(handle);
        let mode = FallocateFlags::from_bits_retain(mode.bits() as u32);
        match fallocate(&*file, mode, offset, length) {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(Errno::from(io::Error::from(error))),
        }
    }
}
