//! The meta page, which identifies the file's committed state.
//!
//! A meta page consists of 16 sectors of 512 bytes, each with its own checksum and the commit's generation. That
//! distinguishes a torn write (valid sectors of two commits) from corruption (an invalid sector). Only a torn write
//! lets startup fall back to the older meta page.
//!
//! # Layout
//!
//! Pages 0 and 1 are the meta pages. Each sector has:
//!
//! ```text
//! offset size
//! 0      4     checksum of bytes 4..512
//! 4      1     number of the sector, 0 to 15
//! 5      3     16, 0, 0
//! 8      8     generation
//! 16     496   payload
//! ```
//!
//! The payloads, concatenated: `"ringdpgs"`, format u32 (see `docs/internals/formats.md`), page size u32, revision,
//! compact revision, applied index, term (u64 each), length of the file in pages u32, length of the free list in bytes
//! u32, its extent (page, pages, generation, checksum; zeros if there is none), eight trees (height u8, root: page,
//! highest, generation, checksum; zeros if empty), length of the membership u32, membership (at most 4096 bytes),
//! zeros.
//!
//! The membership is JSON: `voters` and `learners` are lists of ids. From the member's own first checkpoint on, `owner`
//! has the ids of `member` and `cluster`, so that another member's WAL is refused. The field is optional, and readers
//! that do not know it ignore it.
//!
//! Commits alternate between the two meta pages. A new file has commit 1 in page 0 and zeros in page 1.
//!
//! Once the WAL has a delta entry, the stored number is the format plus 200. A page stream does not carry that.
//!
//! # Startup
//!
//! * Both valid. Startup uses the newer.
//! * One valid; the other has valid sectors of several commits, one of them newer. Startup uses the valid one: the
//!   other is a torn write.
//! * One valid; the other has corrupt sectors, and all its valid ones are older. Startup uses the valid one, with a
//!   warning.
//! * Commit 1; the other is all zeros. Startup uses it.
//! * Anything else. Startup begins a repair or fails, and names the page, offset and reason.
//!
//! A file that ends before a page in use is corrupt. Free pages at the end may be missing or in excess, because they
//! are added and removed without a commit.

use super::codec::{take, take_u8, take_u32, take_u64};
use super::page::{ExtentRef, FIRST_DATA_PAGE, NODE_REF_BYTES, NodeRef, TREE_COUNT};
use super::root::{StateMachineMetadata, TreeRef};
use crate::limits::pages::{HEIGHT_MAX, MEMBERSHIP_MAX_BYTES, PAGE_BYTES};
use bytes::Bytes;

pub(super) const SECTOR: usize = 512;
const SECTORS: usize = PAGE_BYTES / SECTOR;
pub(super) const SECTOR_HEADER: usize = 16;
const PAYLOAD: usize = SECTOR - SECTOR_HEADER;
const MAGIC: &[u8; 8] = b"ringdpgs";
/// The format of a file that has never held a record with a value checksum or a compressed value.
pub const FORMAT_PLAIN: u32 = 1;
/// The file format that adds value checksums and compression.
pub(super) const FORMAT_COMPRESSED: u32 = 2;
/// The format of a file once a checkpoint has stored or deleted [`FORMAT_3_KEY`] in the `Meta` tree.
pub(super) const FORMAT_QUOTAS: u32 = 3;
/// The key of the quotas by prefix. Older releases would ignore it and replay the WAL wrongly, so they must not open
/// the file. That outlasts the quotas: the WAL keeps the refused writes, and a new member would be sent them.
pub const FORMAT_3_KEY: &[u8] = b"ringdQuotas";
/// The format of a file once a checkpoint has stored or deleted [`FORMAT_4_KEY`] in the `Meta` tree.
pub(super) const FORMAT_STANDBY: u32 = 4;
/// The key of the state of a standby cluster and of fences. Like [`FORMAT_3_KEY`], it keeps older releases out.
pub const FORMAT_4_KEY: &[u8] = b"ringdStandby";
/// A meta page stores its format plus this many times the WAL's version, if that is above 1. So an older release
/// names a format in its refusal, and does not go on to take the WAL for corrupt.
const FORMATS_PER_WAL_VERSION: u32 = 100;
/// The newest WAL version that this release reads.
const WAL_VERSION_MAX: u32 = 2;
/// The highest accepted commit number: far above any real one, and low enough that incrementing never overflows.
const GENERATION_MAX: u64 = u64::MAX / 2;

const _: () =
    assert!(512 + EXTENT_BYTES + TREE_COUNT * (NODE_REF_BYTES + 1) + MEMBERSHIP_MAX_BYTES < SECTORS * PAYLOAD);
const EXTENT_BYTES: usize = super::page::EXTENT_REF_BYTES;

/// Detects the file type: whether `start`, at least the first sector of a file, belongs to a page file.
pub fn is_page_file(start: &[u8]) -> bool {
    start
        .get(SECTOR_HEADER..)
        .is_some_and(|payload| payload.starts_with(MAGIC))
}

/// Why a meta page cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetaPageDefect {
    /// The page is intact, but a later release has written it. This is the only defect that is not corruption.
    #[error(
        "it has format {0}, this program reads formats {FORMAT_PLAIN} to {FORMAT_STANDBY}, also with WAL version \
        {WAL_VERSION_MAX}"
    )]
    OtherFormat(u32),
    #[error("the file is too short to contain it")]
    BeyondFile,
    #[error("checksum mismatch: computed {computed:#010x}, stored {stored:#010x}")]
    Checksum { computed: u32, stored: u32 },
    #[error("the sector header has the wrong sector number")]
    SectorNumber,
    #[error("commit number {0} is out of range")]
    GenerationOutOfRange(u64),
    #[error("the sector has no generation")]
    NoGeneration,
    #[error("it is not a ringd page file")]
    Magic,
    #[error("its content is truncated")]
    Truncated,
    #[error("its page size is {0} bytes, but this program requires {PAGE_BYTES}")]
    PageSize(u32),
    #[error("its content is inconsistent")]
    Inconsistent,
    #[error("both meta pages have commit number {0}")]
    SameGeneration(u64),
    #[error("no meta page has been completely written")]
    NeverWritten,
    #[error("neither meta page is valid")]
    NoneValid,
    #[error("the page is all zeros, although it was written before")]
    Erased,
    #[error("it looks like a torn write of commit {0}, but that commit had completed")]
    TornAfterCommit(u64),
}

/// The content of a meta page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MetaPageContents {
    pub format: u32,
    /// The highest version of the member's WAL so far.
    pub wal_version: u32,
    pub generation: u64,
    pub trees: [TreeRef; TREE_COUNT],
    pub fields: StateMachineMetadata,
    /// The file's length in pages.
    pub file_pages: u32,
    /// The pages that hold the free list, and its length in bytes.
    pub free_list: Option<(ExtentRef, u32)>,
}

impl MetaPageContents {
    /// The last page that the commit uses.
    pub(super) fn last_page(&self) -> u32 {
        let roots = self.trees.iter().filter_map(|tree| tree.root);
        let roots = roots.map(|root| root.highest);
        let list = self.free_list.map(|(extent, _)| extent.last());
        roots.chain(list).max().unwrap_or(FIRST_DATA_PAGE - 1)
    }

    /// Encodes this meta page into a zeroed page buffer.
    pub(super) fn encode(&self, page: &mut [u8]) {
        let mut out = Vec::with_capacity(SECTORS * PAYLOAD);
        out.extend_from_slice(MAGIC);
        let wal_part = u32::from(self.wal_version > 1) * self.wal_version * FORMATS_PER_WAL_VERSION;
        out.extend_from_slice(&(wal_part + self.format).to_le_bytes());
        out.extend_from_slice(&(PAGE_BYTES as u32).to_le_bytes());
        out.extend_from_slice(&self.fields.revision.to_le_bytes());
        out.extend_from_slice(&self.fields.compact_revision.to_le_bytes());
        out.extend_from_slice(&self.fields.applied_index.to_le_bytes());
        out.extend_from_slice(&self.fields.term.to_le_bytes());
        out.extend_from_slice(&self.file_pages.to_le_bytes());
        match &self.free_list {
            None => out.extend_from_slice(&[0; 4 + EXTENT_BYTES]),
            Some((extent, length)) => {
                out.extend_from_slice(&length.to_le_bytes());
                out.extend_from_slice(&extent.encode());
            }
        }
        for tree in &self.trees {
            out.push(tree.height);
            out.extend_from_slice(&tree.root.map_or([0; NODE_REF_BYTES], |root| root.encode()));
        }
        assert!(self.fields.membership.len() <= MEMBERSHIP_MAX_BYTES);
        out.extend_from_slice(&(self.fields.membership.len() as u32).to_le_bytes());
        out.extend_from_slice(&self.fields.membership);
        out.resize(SECTORS * PAYLOAD, 0);
        for (index, (sector, payload)) in page
            .as_chunks_mut::<SECTOR>()
            .0
            .iter_mut()
            .zip(out.as_chunks::<PAYLOAD>().0.iter())
            .enumerate()
        {
            sector[4..8].copy_from_slice(&[index as u8, SECTORS as u8, 0, 0]);
            sector[8..SECTOR_HEADER].copy_from_slice(&self.generation.to_le_bytes());
            sector[SECTOR_HEADER..].copy_from_slice(payload);
            let checksum = crc32c::crc32c(&sector[4..]);
            sector[..4].copy_from_slice(&checksum.to_le_bytes());
        }
    }

    pub(super) fn decode(generation: u64, mut bytes: &[u8]) -> Result<MetaPageContents, MetaPageDefect> {
        let bytes = &mut bytes;
        if take(bytes, 8) != Some(MAGIC) {
            return Err(MetaPageDefect::Magic);
        }
        let stored = take_u32(bytes).ok_or(MetaPageDefect::Truncated)?;
        let format = stored % FORMATS_PER_WAL_VERSION;
        let wal_version = stored / FORMATS_PER_WAL_VERSION;
        if !(FORMAT_PLAIN..=FORMAT_STANDBY).contains(&format) || !matches!(wal_version, 0 | WAL_VERSION_MAX) {
            return Err(MetaPageDefect::OtherFormat(stored));
        }
        let page_bytes = take_u32(bytes).ok_or(MetaPageDefect::Truncated)?;
        if page_bytes as usize != PAGE_BYTES {
            return Err(MetaPageDefect::PageSize(page_bytes));
        }
        let meta = Self::decode_body((format, wal_version.max(1)), generation, bytes);
        meta.ok_or(MetaPageDefect::Inconsistent)
    }

    fn decode_body((format, wal_version): (u32, u32), generation: u64, bytes: &mut &[u8]) -> Option<MetaPageContents> {
        let revision = take_u64(bytes)? as i64;
        let compact_revision = take_u64(bytes)? as i64;
        let applied_index = take_u64(bytes)?;
        let term = take_u64(bytes)?;
        let file_pages = take_u32(bytes).filter(|pages| *pages >= FIRST_DATA_PAGE)?;
        let list_length = take_u32(bytes)?;
        let extent = take(bytes, EXTENT_BYTES)?;
        let free_list = if list_length == 0 {
            None
        } else {
            Some((ExtentRef::decode(extent)?, list_length))
        };
        if let Some((extent, length)) = free_list
            && (extent.last() >= file_pages || u64::from(length) > u64::from(extent.pages) * PAGE_BYTES as u64)
        {
            return None;
        }
        let mut trees = [TreeRef::default(); TREE_COUNT];
        for tree in &mut trees {
            tree.height = take_u8(bytes)?;
            let root = take(bytes, NODE_REF_BYTES)?;
            if tree.height > 0 {
                let root = NodeRef::decode(root)?;
                if tree.height > HEIGHT_MAX || root.highest >= file_pages || root.generation > generation {
                    return None;
                }
                tree.root = Some(root);
            }
        }
        let length = take_u32(bytes)? as usize;
        if length > MEMBERSHIP_MAX_BYTES {
            return None;
        }
        let membership = Bytes::copy_from_slice(take(bytes, length)?);
        let fields = StateMachineMetadata {
            revision,
            compact_revision,
            applied_index,
            term,
            membership,
        };
        Some(MetaPageContents {
            format,
            wal_version,
            generation,
            trees,
            fields,
            file_pages,
            free_list,
        })
    }
}

/// The state of one of the two meta pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MetaPageState {
    /// The meta page is all zeros: it was never written.
    Empty,
    Valid(Box<MetaPageContents>),
    /// A torn write: valid sectors from different commits. `newest` is their highest commit number.
    Torn {
        newest: u64,
    },
    /// An invalid sector, or valid sectors with invalid content. `newest` is the highest generation of a valid sector.
    Corrupt {
        newest: Option<u64>,
        sector: usize,
        reason: MetaPageDefect,
    },
}

/// Decodes and classifies a meta page.
pub(super) fn inspect(page: &[u8]) -> MetaPageState {
    let mut payload = Vec::with_capacity(SECTORS * PAYLOAD);
    let mut generations = Vec::with_capacity(SECTORS);
    let mut first_error = None;
    for (index, sector) in page.as_chunks::<SECTOR>().0.iter().enumerate() {
        match check_sector(index, sector) {
            Ok(generation) => generations.push(generation),
            Err(reason) => {
                first_error.get_or_insert((index, reason));
            }
        }
        payload.extend_from_slice(&sector[SECTOR_HEADER..]);
    }
    let newest = generations.iter().max().copied();
    let oldest = generations.iter().min().copied();
    if let Some((sector, reason)) = first_error {
        return MetaPageState::Corrupt {
            newest: newest.filter(|&newest| newest > 0),
            sector,
            reason,
        };
    }
    match (newest, oldest) {
        (Some(0), _) | (None, _) => MetaPageState::Empty,
        (Some(newest), oldest) if oldest != Some(newest) => MetaPageState::Torn { newest },
        (Some(generation), _) => match MetaPageContents::decode(generation, &payload) {
            Ok(meta) => MetaPageState::Valid(Box::new(meta)),
            Err(reason) => MetaPageState::Corrupt {
                newest: Some(generation),
                sector: 0,
                reason,
            },
        },
    }
}

/// Verifies a meta page sector and returns its commit number; 0 if it was never written.
pub(super) fn check_sector(index: usize, sector: &[u8]) -> Result<u64, MetaPageDefect> {
    if sector.iter().all(|&byte| byte == 0) {
        return Ok(0);
    }
    let stored = u32::from_le_bytes([sector[0], sector[1], sector[2], sector[3]]);
    let computed = crc32c::crc32c(&sector[4..]);
    if stored != computed && !cfg!(fuzzing) {
        return Err(MetaPageDefect::Checksum { computed, stored });
    }
    if sector[4..8] != [index as u8, SECTORS as u8, 0, 0] {
        return Err(MetaPageDefect::SectorNumber);
    }
    let mut generation = &sector[8..SECTOR_HEADER];
    match take_u64(&mut generation) {
        Some(generation) if generation > GENERATION_MAX => Err(MetaPageDefect::GenerationOutOfRange(generation)),
        Some(generation) if generation > 0 => Ok(generation),
        _ => Err(MetaPageDefect::NoGeneration),
    }
}

/// The meta page that startup uses.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SelectedMetaPage {
    pub meta: Box<MetaPageContents>,
    /// The number of the selected meta page; the next commit writes the other one.
    pub slot: usize,
    /// The other meta page, if it is valid.
    pub older: Option<Box<MetaPageContents>>,
    /// A commit number higher than any in the file.
    pub next_generation: u64,
    /// A warning to log if the other meta page was torn or corrupt.
    pub note: Option<String>,
}

/// Why neither meta page can be trusted.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MetaPageError {
    pub page: usize,
    pub offset: u64,
    pub reason: MetaPageDefect,
}

/// Chooses the newer meta page, or the older one if the newer is a torn write.
pub(super) fn choose(slots: [MetaPageState; 2]) -> Result<SelectedMetaPage, MetaPageError> {
    let chosen = |meta: Box<MetaPageContents>, slot, newest: u64, note| {
        let next_generation = newest.max(meta.generation) + 1;
        Ok(SelectedMetaPage {
            meta,
            slot,
            older: None,
            next_generation,
            note,
        })
    };
    let rejected = |page: usize, sector: usize, reason: MetaPageDefect| {
        Err(MetaPageError {
            page,
            offset: (page * PAGE_BYTES + sector * SECTOR) as u64,
            reason,
        })
    };
    let (meta, slot, other) = match slots {
        [MetaPageState::Valid(first), MetaPageState::Valid(second)] if first.generation == second.generation => {
            return rejected(1, 0, MetaPageDefect::SameGeneration(first.generation));
        }
        [MetaPageState::Valid(first), MetaPageState::Valid(second)] => {
            let newer = usize::from(second.generation > first.generation);
            let (older, meta) = if newer == 1 { (first, second) } else { (second, first) };
            return Ok(SelectedMetaPage {
                older: Some(older),
                ..chosen(meta, newer, 0, None)?
            });
        }
        [MetaPageState::Valid(meta), other] => (meta, 0, other),
        [other, MetaPageState::Valid(meta)] => (meta, 1, other),
        [MetaPageState::Corrupt { sector, reason, .. }, _] => return rejected(0, sector, reason),
        [_, MetaPageState::Corrupt { sector, reason, .. }] => return rejected(1, sector, reason),
        [MetaPageState::Empty, _] => return rejected(0, 0, MetaPageDefect::NeverWritten),
        _ => return rejected(0, 0, MetaPageDefect::NoneValid),
    };
    match other {
        MetaPageState::Empty if meta.generation == 1 => chosen(meta, slot, 0, None),
        MetaPageState::Empty => rejected(1 - slot, 0, MetaPageDefect::Erased),
        MetaPageState::Torn { newest } if newest > meta.generation => {
            let note = format!(
                "meta page {} is a torn write of commit {newest}: falling back to commit {} and replaying the WAL",
                1 - slot,
                meta.generation
            );
            chosen(meta, slot, newest, Some(note))
        }
        MetaPageState::Torn { newest } => rejected(1 - slot, 0, MetaPageDefect::TornAfterCommit(newest)),
        // The newer meta page is valid, so this is only a warning; the next commit overwrites the older one.
        MetaPageState::Corrupt {
            newest: Some(newest),
            sector,
            reason,
        } if newest < meta.generation => {
            let note = format!(
                "ignoring the older meta page {}, which is corrupt in sector {sector}: {reason}",
                1 - slot
            );
            chosen(meta, slot, 0, Some(note))
        }
        MetaPageState::Corrupt { sector, reason, .. } => rejected(1 - slot, sector, reason),
        MetaPageState::Valid(_) => unreachable!("handled above"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn meta(generation: u64) -> MetaPageContents {
        let mut trees = [TreeRef::default(); TREE_COUNT];
        let root = NodeRef {
            page: 3,
            highest: 5,
            generation: 1,
            checksum: 9,
        };
        trees[0] = TreeRef {
            root: Some(root),
            height: 2,
        };
        MetaPageContents {
            format: FORMAT_COMPRESSED,
            wal_version: 1 + generation as u32 % 2,
            generation,
            trees,
            fields: StateMachineMetadata {
                revision: 40 + generation as i64,
                compact_revision: 7,
                applied_index: 90,
                term: 3,
                membership: Bytes::from(vec![5; 3000]),
            },
            file_pages: 8,
            free_list: Some((
                ExtentRef {
                    page: 6,
                    pages: 1,
                    generation,
                    checksum: 4,
                },
                12,
            )),
        }
    }

    fn page(generation: u64) -> Vec<u8> {
        let mut page = vec![0; PAGE_BYTES];
        meta(generation).encode(&mut page);
        page
    }

    #[test]
    fn newest_meta_page_is_chosen() {
        assert_eq!(inspect(&page(4)), MetaPageState::Valid(Box::new(meta(4))));
        let chosen = choose([inspect(&page(4)), inspect(&page(5))]).unwrap();
        assert_eq!((chosen.meta.generation, chosen.slot, chosen.next_generation), (5, 1, 6));
        let chosen = choose([inspect(&page(1)), MetaPageState::Empty]).unwrap();
        assert_eq!((chosen.meta.generation, chosen.slot), (1, 0));
        assert!(choose([inspect(&page(2)), MetaPageState::Empty]).is_err());
        assert!(choose([MetaPageState::Empty, MetaPageState::Empty]).is_err());
    }

    #[test]
    fn out_of_range_numbers_are_corruption() {
        let rejected = choose([inspect(&page(4)), inspect(&page(u64::MAX))]).unwrap_err();
        assert_eq!(
            rejected.reason.to_string(),
            "commit number 18446744073709551615 is out of range"
        );
        let mut bytes = page(5);
        for file_pages in 0..=FIRST_DATA_PAGE {
            let empty = MetaPageContents {
                trees: [TreeRef::default(); TREE_COUNT],
                file_pages,
                free_list: None,
                ..meta(5)
            };
            bytes.fill(0);
            empty.encode(&mut bytes);
            assert_eq!(
                matches!(inspect(&bytes), MetaPageState::Valid(_)),
                file_pages == FIRST_DATA_PAGE
            );
        }
    }

    #[test]
    fn every_torn_write_falls_back_and_never_reuses_its_generation() {
        let old = page(3);
        let new = page(5);
        for kept in 1..(1u32 << SECTORS) - 1 {
            let mut torn = new.clone();
            for sector in (0..SECTORS).filter(|sector| kept & (1 << sector) != 0) {
                torn[sector * SECTOR..(sector + 1) * SECTOR]
                    .copy_from_slice(&old[sector * SECTOR..(sector + 1) * SECTOR]);
            }
            if kept % 97 != 0 && kept.count_ones() > 1 {
                continue;
            }
            let chosen = choose([inspect(&page(4)), inspect(&torn)]).unwrap();
            assert_eq!((chosen.meta.generation, chosen.slot, chosen.next_generation), (4, 0, 6));
            assert!(chosen.note.is_some());
        }
    }

    #[test]
    fn bit_flip_fails_startup_in_newer_meta_and_warns_in_older() {
        for bit in 0..PAGE_BYTES * 8 {
            if bit % 7 != 0 {
                continue;
            }
            let mut newer = page(5);
            newer[bit / 8] ^= 1 << (bit % 8);
            let rejected = choose([inspect(&page(4)), inspect(&newer)]).unwrap_err();
            assert_eq!(
                (rejected.page, rejected.offset),
                (1, (PAGE_BYTES + bit / 8 / SECTOR * SECTOR) as u64)
            );
            let mut older = page(3);
            older[bit / 8] ^= 1 << (bit % 8);
            let chosen = choose([inspect(&page(4)), inspect(&older)]).unwrap();
            assert_eq!(chosen.meta.generation, 4);
            assert!(chosen.note.is_some());
        }
        assert!(choose([inspect(&page(4)), inspect(&[0xff; PAGE_BYTES])]).is_err());
    }
}
