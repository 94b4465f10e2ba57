//! A second handle to a simulated disk, which models a helper thread that uses it concurrently with the main loop.
//!
//! Its operations take no time: they take effect when polled, and do not disturb the main loop's in-flight operations.
//! The machine can be set to crash after a number of operations. All later ones fail, and the simulation driver notices
//! and stops the member.

use super::{Disk, DiskCompletion, FaultyDisk, InFlightDiskOp, Operation, file_of};
use crate::disk::DiskError;
use rustix::io::Errno;

/// A helper thread's handle to the disk. Created for each use.
pub struct HelperThreadDisk<'a> {
    disk: &'a mut FaultyDisk,
    /// Disk operations left until the simulated machine crashes.
    left: u64,
    in_flight: Vec<InFlightDiskOp>,
}

impl FaultyDisk {
    /// This disk as a background thread uses it. The simulated machine crashes after `left` more operations.
    pub fn helper(&mut self, left: u64) -> HelperThreadDisk<'_> {
        HelperThreadDisk {
            disk: self,
            left,
            in_flight: Vec::new(),
        }
    }

    /// Completes all in-flight operations and closes all files, as when the log core stops cleanly and restarts in the
    /// same process.
    pub fn close_cleanly(&mut self) {
        let mut completions = Vec::new();
        while self.in_flight() > 0 {
            self.wait(&mut completions);
        }
        self.volume.close_all();
        self.failed.clear();
    }
}

impl HelperThreadDisk<'_> {
    /// Whether the simulated machine has crashed.
    pub fn is_dead(&self) -> bool {
        self.left == 0
    }
}

impl Disk for HelperThreadDisk<'_> {
    fn submit(&mut self, token: u64, operation: Operation) {
        let inode = file_of(&operation).and_then(|file| self.disk.volume.inode_of(file));
        if inode.is_some_and(|inode| self.disk.failed.contains(&inode)) {
            let event = self.disk.event(token, &operation);
            self.disk.violations.push(event);
        }
        self.in_flight.push(InFlightDiskOp {
            token,
            operation,
            due_us: self.disk.now_us,
            order: 0,
            covered: self.disk.medium.now(),
        });
    }

    fn poll(&mut self, completions: &mut Vec<DiskCompletion>) {
        for in_flight in std::mem::take(&mut self.in_flight) {
            self.left = self.left.saturating_sub(1);
            completions.push(match self.is_dead() {
                false => self.disk.complete(in_flight),
                true => DiskCompletion {
                    token: in_flight.token,
                    result: Err(DiskError {
                        operation: in_flight.operation.name(),
                        path: self.disk.volume.path_of(&in_flight.operation),
                        source: Errno::IO.into(),
                    }),
                },
            });
        }
    }

    fn wait(&mut self, completions: &mut Vec<DiskCompletion>) {
        self.poll(completions);
    }
}
