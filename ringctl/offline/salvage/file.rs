//! Reads the meta pages, nodes and extents of a corrupt page file.

use super::medium::{self, CORRECTION_BYTES_MAX, correct_bit};
use ringd_disk::buffer::is_zero;
use ringd_disk::crc::crc32c;
use ringd_storage::limits::pages::PAGE_BYTES;
use ringd_storage::pages::PageAddress;
use ringd_storage::pages::raw::{META_SECTOR_BYTES, RawCommit, RawNode};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;
use std::rc::Rc;

/// How far the bytes of an extent can be trusted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Integrity {
    Valid,
    /// Valid after one bit was flipped, but too long for that to prove much.
    Probable,
    Corrupt,
}

pub(crate) struct Extent {
    address: PageAddress,
    pub bytes: Vec<u8>,
    pub integrity: Integrity,
}

/// A page file. The default stands for a missing one.
#[derive(Default)]
pub(crate) struct PageFile {
    file: Option<File>,
    pub pages: u32,
    /// The first page of each corrupt node or extent that was read, and whether one bit has corrected it.
    corrupt: RefCell<BTreeMap<u32, bool>>,
    /// Consecutive records share an extent.
    last_extent: RefCell<Option<Rc<Extent>>>,
}

impl PageFile {
    pub(super) fn open(path: &Path) -> io::Result<PageFile> {
        let file = File::open(path)?;
        let pages = file.metadata()?.len().div_ceil(PAGE_BYTES as u64);
        Ok(PageFile {
            file: Some(file),
            pages: u32::try_from(pages).unwrap_or(u32::MAX),
            ..PageFile::default()
        })
    }

    fn read(&self, page: u32, length: usize) -> Vec<u8> {
        let read = |file| medium::read(file, u64::from(page) * PAGE_BYTES as u64, length);
        self.file.as_ref().map_or_else(|| vec![0; length], read)
    }

    /// The commits whose meta page is readable, newest first. Even a torn one will do: its pages were synced before.
    pub(super) fn commits(&self) -> Result<Vec<RawCommit>, String> {
        let mut commits = Vec::new();
        for number in 0..2 {
            let mut page = self.read(number, PAGE_BYTES);
            for sector in page.chunks_mut(META_SECTOR_BYTES).filter(|sector| !is_zero(sector)) {
                if let Some(is_corrected) = correct_sealed(sector) {
                    *self.corrupt.borrow_mut().entry(number).or_insert(true) &= is_corrected;
                }
            }
            commits.extend(RawCommit::decode(&page).map_err(|defect| defect.to_string())?);
        }
        commits.sort_by_key(|commit| std::cmp::Reverse(commit.generation));
        commits.dedup_by_key(|commit| commit.generation);
        Ok(commits)
    }

    pub(super) fn node(&self, address: PageAddress) -> Option<RawNode> {
        let number = address.page_numbers().start;
        let mut page = self.read(number, PAGE_BYTES);
        let expected = address.expected_checksum();
        let difference = expected ^ crc32c(&page[4..]);
        let is_intact = difference == 0 && page[..4] == expected.to_le_bytes();
        if !is_intact && (difference == 0 || correct_bit(&mut page[4..], difference)) {
            seal(&mut page);
        }
        let node = RawNode::at(address, page);
        if !is_intact || node.is_none() {
            self.corrupt.borrow_mut().insert(number, node.is_some());
        }
        node
    }

    /// The node that a page holds, if any. It may be one that no commit uses any more.
    pub(super) fn node_in_page(&self, number: u32) -> Option<RawNode> {
        let mut page = self.read(number, PAGE_BYTES);
        // Most pages are parts of extents, and only a node has its own number here.
        if page[8..16] != u64::from(number).to_le_bytes() {
            return None;
        }
        if correct_sealed(&mut page) == Some(true) {
            self.corrupt.borrow_mut().insert(number, true);
        }
        RawNode::in_page(number, page)
    }

    pub(super) fn extent(&self, address: PageAddress) -> Rc<Extent> {
        let mut last = self.last_extent.borrow_mut();
        if let Some(extent) = last.as_ref().filter(|extent| extent.address == address) {
            return Rc::clone(extent);
        }
        let number = address.page_numbers().start;
        let mut bytes = self.read(number, address.length());
        let difference = address.expected_checksum() ^ crc32c(&bytes);
        let mut integrity = Integrity::Valid;
        if difference != 0 {
            let is_corrected = correct_bit(&mut bytes, difference);
            self.corrupt.borrow_mut().insert(number, is_corrected);
            if !is_corrected {
                integrity = Integrity::Corrupt;
            } else if bytes.len() > CORRECTION_BYTES_MAX {
                integrity = Integrity::Probable;
            }
        }
        Rc::clone(last.insert(Rc::new(Extent {
            address,
            bytes,
            integrity,
        })))
    }

    /// Whether the file has this extent as it was written. A mismatch is not noted as corruption.
    pub(super) fn has_extent(&self, address: PageAddress) -> bool {
        crc32c(&self.read(address.page_numbers().start, address.length())) == address.expected_checksum()
    }

    /// Describes the corruption that the reads so far have met.
    pub(super) fn notes(&self) -> Vec<String> {
        let describe = |(page, is_corrected): (&u32, &bool)| {
            let offset = u64::from(*page) * PAGE_BYTES as u64;
            let outcome = if *is_corrected { "; corrected one bit" } else { "" };
            format!("page {page} at byte offset {offset} of the page file is corrupt{outcome}")
        };
        self.corrupt.borrow().iter().map(describe).collect()
    }
}

/// Corrects one bit of a block that starts with its own checksum. `None` if it is valid, else whether it is now.
fn correct_sealed(block: &mut [u8]) -> Option<bool> {
    let difference = u32::from_le_bytes([block[0], block[1], block[2], block[3]]) ^ crc32c(&block[4..]);
    if difference == 0 {
        return None;
    }
    let is_corrected = difference.is_power_of_two() || correct_bit(&mut block[4..], difference);
    if is_corrected {
        seal(block);
    }
    Some(is_corrected)
}

/// Recomputes the checksum at the start of a node or of a meta page's sector.
fn seal(block: &mut [u8]) {
    let checksum = crc32c(&block[4..]);
    block[..4].copy_from_slice(&checksum.to_le_bytes());
}
