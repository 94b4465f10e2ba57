//! An in-memory file system with directories, sparse files and open handles, shared by the two test disks.
//!
//! Operations take effect immediately and nothing is lost: `medium` models durability, and `faulty` timing and faults.
//! Contents are stored in 4096-byte blocks that clones share, and zero blocks use no memory, so cloning a whole volume
//! per crash point is cheap.

use super::buffer::{ALIGNMENT, AlignedBuffer, is_zero};
use super::disk::{DiskError, DiskOpOutcome, FileId, OpenMode, Operation};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

/// Bytes of a file system block, the unit in which the in-memory volume allocates space.
const BLOCK: u64 = ALIGNMENT as u64;

/// A file or directory, independent of its name.
pub type InodeId = u64;

/// The root directory.
pub(super) const ROOT: InodeId = 0;

/// One allocated 4096-byte block of an in-memory file.
#[derive(Clone, Debug)]
enum FileBlock {
    Zeros,
    Bytes(Arc<[u8; ALIGNMENT]>),
}

/// A file's length and allocated blocks. Holes read as zeros.
#[derive(Clone, Debug, Default)]
pub struct SparseFileContents {
    length: u64,
    blocks: BTreeMap<u64, FileBlock>,
}

impl SparseFileContents {
    /// The file's length in bytes.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// The total size in bytes of the file's allocated blocks.
    pub fn allocated(&self) -> u64 {
        self.blocks.len() as u64 * BLOCK
    }

    /// Fills `into` from `offset`, with zeros for holes. Returns the number of bytes before the end of the file.
    pub fn read(&self, offset: u64, into: &mut [u8]) -> usize {
        into.fill(0);
        let length = (self.length.saturating_sub(offset)).min(into.len() as u64) as usize;
        for_each_piece(offset, length, |block, within, piece| {
            if let Some(FileBlock::Bytes(bytes)) = self.blocks.get(&block) {
                into[piece.clone()].copy_from_slice(&bytes[within..within + piece.len()]);
            }
        });
        length
    }

    /// Writes `bytes` at `offset`, growing the file as needed.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) {
        for_each_piece(offset, bytes.len(), |block, within, piece| {
            let piece = &bytes[piece];
            let slot = self.blocks.entry(block).or_insert(FileBlock::Zeros);
            if is_zero(piece) {
                match slot {
                    FileBlock::Zeros => return,
                    FileBlock::Bytes(_) if piece.len() == ALIGNMENT => return *slot = FileBlock::Zeros,
                    FileBlock::Bytes(_) => {}
                }
            }
            if matches!(slot, FileBlock::Zeros) {
                *slot = FileBlock::Bytes(Arc::new([0; ALIGNMENT]));
            }
            if let FileBlock::Bytes(shared) = slot {
                Arc::make_mut(shared)[within..within + piece.len()].copy_from_slice(piece);
            }
        });
        self.length = self.length.max(offset + bytes.len() as u64);
    }

    /// Writes `length` zeros at `offset`, growing the file as needed.
    pub fn write_zeros(&mut self, offset: u64, length: u64) {
        const ZEROS: [u8; ALIGNMENT] = [0; ALIGNMENT];
        for_each_piece(offset, length as usize, |block, within, piece| {
            self.write(block * BLOCK + within as u64, &ZEROS[..piece.len()]);
        });
    }

    /// Allocates the missing blocks of a range and grows the file to its end.
    pub(super) fn allocate(&mut self, offset: u64, length: u64) {
        for block in offset / BLOCK..(offset + length).div_ceil(BLOCK) {
            self.blocks.entry(block).or_insert(FileBlock::Zeros);
        }
        self.length = self.length.max(offset + length);
    }

    /// How many bytes `allocate` would add.
    fn missing(&self, offset: u64, length: u64) -> u64 {
        let start = offset / BLOCK;
        let end = (offset + length).div_ceil(BLOCK);
        (end - start - self.blocks.range(start..end).count() as u64) * BLOCK
    }

    /// Deallocates the whole blocks inside a range, and zeroes the partial blocks at its ends.
    pub fn punch(&mut self, offset: u64, length: u64) {
        let end = (offset + length).min(self.length);
        let mut position = offset;
        while position < end {
            let next = (position / BLOCK + 1) * BLOCK;
            let piece = next.min(end) - position;
            if piece == BLOCK {
                self.blocks.remove(&(position / BLOCK));
            } else if self.blocks.contains_key(&(position / BLOCK)) {
                self.write(position, &vec![0; piece as usize]);
            }
            position = next;
        }
    }

    /// Sets the length. An extension reads as zeros.
    pub fn truncate(&mut self, length: u64) {
        if length < self.length {
            let tail = length.next_multiple_of(BLOCK).min(self.length) - length;
            if tail > 0 && self.blocks.contains_key(&(length / BLOCK)) {
                self.write(length, &vec![0; tail as usize]);
            }
            self.blocks.split_off(&length.div_ceil(BLOCK));
        }
        self.length = length;
    }

    /// Copies the whole file into a vector.
    pub fn to_vec(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.length as usize];
        self.read(0, &mut bytes);
        bytes
    }
}

/// Splits `offset..offset + length` at block boundaries. Calls `visit` with each piece's block, its offset in the
/// block, and its range.
fn for_each_piece(offset: u64, length: usize, mut visit: impl FnMut(u64, usize, std::ops::Range<usize>)) {
    let mut done = 0;
    while done < length {
        let position = offset + done as u64;
        let within = (position % BLOCK) as usize;
        let piece = (ALIGNMENT - within).min(length - done);
        visit(position / BLOCK, within, done..done + piece);
        done += piece;
    }
}

/// A file or a directory.
#[derive(Clone, Debug)]
pub(crate) enum Inode {
    /// A file's contents.
    File(SparseFileContents),
    /// A directory's entries.
    Directory(BTreeMap<String, InodeId>),
}

/// A file held open.
#[derive(Clone, Debug)]
struct OpenFile {
    inode: InodeId,
    path: PathBuf,
    writable: bool,
}

/// An in-memory file system. Used space counts the blocks of files that have a name or are open.
#[derive(Clone, Debug)]
pub struct InMemoryFileSystem {
    inodes: BTreeMap<InodeId, Inode>,
    handles: BTreeMap<FileId, OpenFile>,
    next_inode: InodeId,
    next_file: u32,
    /// The total capacity in bytes. `None` is unlimited.
    pub capacity: Option<u64>,
}

impl Default for InMemoryFileSystem {
    fn default() -> InMemoryFileSystem {
        InMemoryFileSystem::new()
    }
}

impl InMemoryFileSystem {
    /// An empty volume with a root directory and no limit.
    pub(super) fn new() -> InMemoryFileSystem {
        InMemoryFileSystem {
            inodes: BTreeMap::from([(ROOT, Inode::Directory(BTreeMap::new()))]),
            handles: BTreeMap::new(),
            next_inode: ROOT + 1,
            next_file: 0,
            capacity: None,
        }
    }

    /// Rebuilds a volume from inodes, such as those that survived a power cut. No file is open, and inode numbers are
    /// kept.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn from_inodes(inodes: BTreeMap<InodeId, Inode>, capacity: Option<u64>) -> InMemoryFileSystem {
        assert!(matches!(inodes.get(&ROOT), Some(Inode::Directory(_))));
        let next_inode = inodes.keys().next_back().map_or(ROOT, |last| *last) + 1;
        let mut volume = InMemoryFileSystem {
            inodes,
            next_inode,
            capacity,
            ..InMemoryFileSystem::new()
        };
        volume.drop_unreachable();
        volume
    }

    /// Closes all files, as process exit does.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn close_all(&mut self) {
        self.handles.clear();
        self.drop_unreachable();
    }

    /// Bytes allocated by all files.
    pub fn allocated(&self) -> u64 {
        let allocated = |inode: &Inode| match inode {
            Inode::File(contents) => contents.allocated(),
            Inode::Directory(_) => 0,
        };
        self.inodes.values().map(allocated).sum()
    }

    /// The inode a path leads to.
    pub fn resolve(&self, path: &Path) -> io::Result<InodeId> {
        let mut inode = ROOT;
        for component in path.components() {
            let Component::Normal(name) = component else { continue };
            let entries = self.directory(inode)?;
            inode = *entries.get(&*name.to_string_lossy()).ok_or(Errno::NOENT)?;
        }
        Ok(inode)
    }

    /// The inode of a path's parent directory, and the path's last component.
    pub(super) fn parent(&self, path: &Path) -> io::Result<(InodeId, String)> {
        let name = path.file_name().ok_or(Errno::INVAL)?;
        let parent = self.resolve(path.parent().unwrap_or(Path::new("")))?;
        self.directory(parent)?;
        Ok((parent, name.to_string_lossy().into_owned()))
    }

    /// A directory's entries.
    pub fn directory(&self, inode: InodeId) -> io::Result<&BTreeMap<String, InodeId>> {
        match self.inodes.get(&inode) {
            Some(Inode::Directory(entries)) => Ok(entries),
            Some(Inode::File(_)) => Err(Errno::NOTDIR.into()),
            None => Err(Errno::NOENT.into()),
        }
    }

    fn directory_mut(&mut self, inode: InodeId) -> io::Result<&mut BTreeMap<String, InodeId>> {
        match self.inodes.get_mut(&inode) {
            Some(Inode::Directory(entries)) => Ok(entries),
            Some(Inode::File(_)) => Err(Errno::NOTDIR.into()),
            None => Err(Errno::NOENT.into()),
        }
    }

    /// A file's contents.
    pub fn contents(&self, inode: InodeId) -> io::Result<&SparseFileContents> {
        match self.inodes.get(&inode) {
            Some(Inode::File(contents)) => Ok(contents),
            Some(Inode::Directory(_)) => Err(Errno::ISDIR.into()),
            None => Err(Errno::NOENT.into()),
        }
    }

    /// A file's contents, for direct modification.
    pub fn contents_mut(&mut self, inode: InodeId) -> io::Result<&mut SparseFileContents> {
        match self.inodes.get_mut(&inode) {
            Some(Inode::File(contents)) => Ok(contents),
            Some(Inode::Directory(_)) => Err(Errno::ISDIR.into()),
            None => Err(Errno::NOENT.into()),
        }
    }

    /// All files and directories of the volume, by inode number.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn inodes(&self) -> &BTreeMap<InodeId, Inode> {
        &self.inodes
    }

    /// The inode behind an open file.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn inode_of(&self, file: FileId) -> Option<InodeId> {
        self.handles.get(&file).map(|handle| handle.inode)
    }

    /// The path that an operation targets, for errors and recorded events.
    pub fn path_of(&self, operation: &Operation) -> PathBuf {
        let handle = operation.file().and_then(|file| self.handles.get(&file));
        let path = operation.path().or(handle.map(|handle| handle.path.as_path()));
        path.unwrap_or(Path::new("(closed file)")).to_path_buf()
    }

    /// Runs one operation. Syncs succeed and do nothing.
    pub(super) fn run(&mut self, operation: Operation) -> Result<DiskOpOutcome, DiskError> {
        let name = operation.name();
        let path = self.path_of(&operation);
        self.try_run(operation).map_err(|source| DiskError {
            operation: name,
            path,
            source,
        })
    }

    fn try_run(&mut self, operation: Operation) -> io::Result<DiskOpOutcome> {
        match operation {
            Operation::Open { path, mode } => return self.open(path, mode),
            Operation::Close { file } => {
                self.handles.remove(&file).ok_or(Errno::BADF)?;
                self.drop_unreachable();
            }
            Operation::Read {
                file,
                offset,
                mut buffer,
            } => {
                assert_aligned(offset, &buffer);
                let inode = self.handle(file)?.inode;
                let length = self.contents(inode)?.read(offset, &mut buffer);
                return Ok(DiskOpOutcome::Read { buffer, length });
            }
            Operation::Write {
                file, offset, buffer, ..
            } => {
                assert_aligned(offset, &buffer);
                self.reserve(file, offset, buffer.len() as u64)?.write(offset, &buffer);
                return Ok(DiskOpOutcome::Written { buffer });
            }
            Operation::Sync { file } | Operation::ShrinkRemoved { file, .. } => drop(self.handle(file)?),
            Operation::Allocate { file, offset, length } => {
                self.reserve(file, offset, length)?.allocate(offset, length)
            }
            Operation::PunchHole { file, offset, length } => self.writable(file)?.punch(offset, length),
            Operation::Truncate { file, length } => self.writable(file)?.truncate(length),
            Operation::Rename { from, to } => self.rename(&from, &to)?,
            Operation::Link { from, to } => self.link(&from, &to)?,
            Operation::Remove { path } => self.remove(&path)?,
            Operation::RemoveDirectory { path } => self.remove_directory(&path)?,
            Operation::CreateDirectory { path } => self.create_directory(&path)?,
            Operation::SyncDirectory { path } => drop(self.directory(self.resolve(&path)?)?),
            Operation::List { path } => {
                let names = self.directory(self.resolve(&path)?)?.keys().cloned().collect();
                return Ok(DiskOpOutcome::Listed { names });
            }
        }
        Ok(DiskOpOutcome::Done)
    }

    fn open(&mut self, path: PathBuf, mode: OpenMode) -> io::Result<DiskOpOutcome> {
        let inode = if mode == OpenMode::CreateNew {
            let (parent, name) = self.parent(&path)?;
            if self.directory(parent)?.contains_key(&name) {
                return Err(Errno::EXIST.into());
            }
            let inode = self.new_inode(Inode::File(SparseFileContents::default()));
            self.directory_mut(parent)?.insert(name, inode);
            inode
        } else {
            self.resolve(&path)?
        };
        let length = self.contents(inode)?.length();
        let file = FileId(self.next_file);
        self.next_file += 1;
        let writable = mode != OpenMode::ReadOnly;
        self.handles.insert(file, OpenFile { inode, path, writable });
        Ok(DiskOpOutcome::Opened { file, length })
    }

    fn new_inode(&mut self, inode: Inode) -> InodeId {
        let id = self.next_inode;
        self.next_inode += 1;
        self.inodes.insert(id, inode);
        id
    }

    fn handle(&self, file: FileId) -> io::Result<&OpenFile> {
        self.handles.get(&file).ok_or(Errno::BADF.into())
    }

    fn writable(&mut self, file: FileId) -> io::Result<&mut SparseFileContents> {
        let handle = self.handle(file)?;
        if !handle.writable {
            return Err(Errno::BADF.into());
        }
        let inode = handle.inode;
        self.contents_mut(inode)
    }

    /// The file's contents for writing. Fails with ENOSPC if the range's missing blocks do not fit.
    fn reserve(&mut self, file: FileId, offset: u64, length: u64) -> io::Result<&mut SparseFileContents> {
        let needed = self.writable(file)?.missing(offset, length);
        if needed > 0
            && self
                .capacity
                .is_some_and(|capacity| self.allocated() + needed > capacity)
        {
            return Err(Errno::NOSPC.into());
        }
        self.writable(file)
    }

    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let (from_parent, from_name) = self.parent(from)?;
        let (to_parent, to_name) = self.parent(to)?;
        let entries = self.directory_mut(from_parent)?;
        let inode = *entries.get(&from_name).ok_or(Errno::NOENT)?;
        entries.remove(&from_name);
        self.directory_mut(to_parent)?.insert(to_name, inode);
        for handle in self.handles.values_mut() {
            if let Ok(rest) = handle.path.strip_prefix(from) {
                handle.path = if rest == Path::new("") {
                    to.to_path_buf()
                } else {
                    to.join(rest)
                };
            }
        }
        self.drop_unreachable();
        Ok(())
    }

    fn remove(&mut self, path: &Path) -> io::Result<()> {
        let (parent, name) = self.parent(path)?;
        let inode = *self.directory(parent)?.get(&name).ok_or(Errno::NOENT)?;
        if self.directory(inode).is_ok() {
            return Err(Errno::ISDIR.into());
        }
        self.directory_mut(parent)?.remove(&name);
        self.drop_unreachable();
        Ok(())
    }

    fn link(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let inode = self.resolve(from)?;
        self.contents(inode)?;
        let (parent, name) = self.parent(to)?;
        if self.directory(parent)?.contains_key(&name) {
            return Err(Errno::EXIST.into());
        }
        self.directory_mut(parent)?.insert(name, inode);
        Ok(())
    }

    fn remove_directory(&mut self, path: &Path) -> io::Result<()> {
        let (parent, name) = self.parent(path)?;
        if !self.directory(self.resolve(path)?)?.is_empty() {
            return Err(Errno::NOTEMPTY.into());
        }
        self.directory_mut(parent)?.remove(&name);
        self.drop_unreachable();
        Ok(())
    }

    fn create_directory(&mut self, path: &Path) -> io::Result<()> {
        let (parent, name) = self.parent(path)?;
        if let Some(existing) = self.directory(parent)?.get(&name) {
            return self.directory(*existing).map(|_| ());
        }
        let inode = self.new_inode(Inode::Directory(BTreeMap::new()));
        self.directory_mut(parent)?.insert(name, inode);
        Ok(())
    }

    /// Drops inodes that are neither linked nor open.
    fn drop_unreachable(&mut self) {
        // A simulation calls this for each of thousands of WAL segments, so a set would take a fifth of its time.
        let mut reachable = vec![false; self.next_inode as usize];
        let mut unvisited = Vec::from_iter(self.handles.values().map(|handle| handle.inode).chain([ROOT]));
        let directories = BTreeMap::from_iter(self.inodes.iter().filter_map(|(id, inode)| match inode {
            Inode::Directory(entries) => Some((*id, entries)),
            Inode::File(_) => None,
        }));
        while let Some(inode) = unvisited.pop() {
            if reachable
                .get_mut(inode as usize)
                .is_some_and(|seen| !std::mem::replace(seen, true))
            {
                unvisited.extend(directories.get(&inode).into_iter().flat_map(|entries| entries.values()));
            }
        }
        self.inodes.retain(|inode, _| reachable[*inode as usize]);
    }
}

fn assert_aligned(offset: u64, buffer: &AlignedBuffer) {
    assert_eq!(offset % BLOCK, 0, "offset {offset} is not a multiple of {BLOCK}");
    assert_eq!(buffer.len() % ALIGNMENT, 0);
    assert!(!buffer.is_empty());
}

#[cfg(test)]
mod tests;
