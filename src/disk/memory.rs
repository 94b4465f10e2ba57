//! An in-memory disk that never fails or loses data, and completes operations in submission order.

use super::disk::{Disk, DiskCompletion, Operation};
use super::volume::InMemoryFileSystem;

/// The in-memory disk. Clone it to take a snapshot.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    volume: InMemoryFileSystem,
    completed: Vec<(u64, Operation)>,
}

impl MemoryDisk {
    /// An empty disk that holds the root directory only.
    pub fn new() -> MemoryDisk {
        MemoryDisk::default()
    }

    /// The current files.
    pub fn volume(&self) -> &InMemoryFileSystem {
        &self.volume
    }

    /// The files, for direct modification.
    pub fn volume_mut(&mut self) -> &mut InMemoryFileSystem {
        &mut self.volume
    }
}

impl Disk for MemoryDisk {
    fn submit(&mut self, token: u64, operation: Operation) {
        self.completed.push((token, operation));
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        for (token, operation) in self.completed.drain(..) {
            let result = self.volume.run(operation);
            completions.push(DiskCompletion { token, result });
        }
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.poll(completions);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buffer::AlignedBuffer;
    use crate::disk::{DiskOpOutcome, OpenMode};
    use std::path::Path;

    #[test]
    fn files_have_names_lengths_and_contents() {
        let mut disk = MemoryDisk::new();
        disk.call(Operation::CreateDirectory { path: "/a".into() }).unwrap();
        disk.call(Operation::CreateDirectory { path: "/a".into() }).unwrap();
        let (file, length) = disk.open(Path::new("/a/x"), OpenMode::CreateNew).unwrap();
        assert_eq!(length, 0);
        assert!(disk.open(Path::new("/a/x"), OpenMode::CreateNew).is_err());
        assert!(
            disk.open(Path::new("/a/y"), OpenMode::Existing)
                .unwrap_err()
                .is_not_found()
        );

        let mut buffer = AlignedBuffer::zeroed(4096);
        buffer[7] = 7;
        let write = Operation::Write {
            file,
            offset: 4096,
            buffer,
            durable: true,
        };
        assert!(matches!(disk.call(write), Ok(DiskOpOutcome::Written { .. })));
        let (bytes, length) = disk.read(file, 4096, 8192).unwrap();
        assert_eq!((bytes[7], length), (7, 4096));

        disk.call(Operation::Rename {
            from: "/a/x".into(),
            to: "/a/z".into(),
        })
        .unwrap();
        assert_eq!(disk.list(Path::new("/a")).unwrap(), ["z"]);
        disk.call(Operation::Rename {
            from: "/a".into(),
            to: "/b".into(),
        })
        .unwrap();
        let (reopened, length) = disk.open(Path::new("/b/z"), OpenMode::ReadOnly).unwrap();
        assert_eq!(length, 8192);
        let refused = Operation::Truncate {
            file: reopened,
            length: 0,
        };
        assert!(disk.call(refused).is_err(), "opened for reading only");
        disk.call(Operation::Truncate { file, length: 100 }).unwrap();
        assert_eq!(disk.read(reopened, 0, 4096).unwrap().1, 100);
    }
}
