//! Reading a file: its meta pages, its buckets, their keys in order.
//!
//! The file is untrusted. Page IDs, page types, bounds and key order are checked as they are read, so corruption causes
//! an error, never an endless loop or a panic. Requiring keys to ascend and to lie between their parents' keys also
//! prevents visiting a page repeatedly.
//!
//! The free list and unreachable pages are not read. Memory holds part of each page on the path from the root to the
//! leaf, and one value.

pub(super) mod cursor;

use super::error::ReadError;
use super::format::{META, META_PAGES, Meta, NOT_A_META, PAGE_BYTES_RANGE, PAGE_HEADER};
use super::source::FileByteSource;
use cursor::Cursor;
use std::sync::Arc;

/// An open bbolt file, as described by its newest meta page.
#[derive(Clone, Debug)]
pub struct File {
    pub(super) layout: Arc<FilePageLayout>,
    meta: Meta,
}

/// The file's name and geometry, which every page read needs.
#[derive(Debug)]
pub(super) struct FilePageLayout {
    pub name: Arc<str>,
    pub page_bytes: usize,
    /// The high-water mark: all page IDs are below it.
    pub pages: u64,
}

impl FilePageLayout {
    fn offset(&self, page: u64) -> u64 {
        page.saturating_mul(self.page_bytes as u64)
    }

    fn read(&self, source: &mut dyn FileByteSource, offset: u64, buffer: &mut [u8]) -> Result<(), ReadError> {
        let length = buffer.len();
        source.read_at(offset, buffer).map_err(|source| ReadError::Source {
            file: self.name.clone(),
            offset,
            length,
            source,
        })
    }

    fn corrupt(&self, page: u64, offset: u64, reason: &'static str) -> ReadError {
        ReadError::Corrupt {
            file: self.name.clone(),
            page,
            offset,
            reason,
        }
    }
}

/// A reference to a bucket.
#[derive(Clone, Debug)]
pub struct Bucket {
    /// The bucket's sequence number, which etcd does not use.
    pub sequence: u64,
    pub(super) root: BucketRoot,
    /// The number of enclosing buckets.
    pub(super) nesting: usize,
}

#[derive(Clone, Debug)]
pub(super) enum BucketRoot {
    Page(u64),
    /// A page stored inline in the bucket's value, with its file offset and containing page.
    Inline {
        bytes: Vec<u8>,
        offset: u64,
        page: u64,
    },
}

impl File {
    /// Opens a bbolt file. `name` is used in errors.
    pub fn open(source: &mut dyn FileByteSource, name: &str) -> Result<File, ReadError> {
        let name: Arc<str> = name.into();
        let meta = newest_meta(source, &name)?;
        let layout = FilePageLayout {
            name,
            page_bytes: meta.page_bytes as usize,
            pages: meta.pages,
        };
        let length = source.length();
        let needed = layout.offset(meta.pages);
        if length < needed {
            return Err(ReadError::Truncated {
                file: layout.name,
                length,
                needed,
            });
        }
        Ok(File {
            layout: Arc::new(layout),
            meta,
        })
    }

    /// The root bucket, which holds all top-level buckets.
    pub fn root(&self) -> Bucket {
        Bucket {
            sequence: self.meta.sequence,
            root: BucketRoot::Page(self.meta.root),
            nesting: 0,
        }
    }

    /// A cursor at the start of a bucket of this file.
    pub fn cursor(&self, bucket: &Bucket) -> Cursor {
        Cursor::new(self.layout.clone(), bucket)
    }

    /// The end of the file's last page in use: its length, unless something was appended.
    pub fn length(&self) -> u64 {
        self.layout.offset(self.meta.pages)
    }

    /// The ID of the file's newest transaction.
    pub fn transaction(&self) -> u64 {
        self.meta.transaction
    }
}

const ABSENT: &str = "past the end of the file";

/// The valid meta page with the newest transaction.
fn newest_meta(source: &mut dyn FileByteSource, name: &Arc<str>) -> Result<Meta, ReadError> {
    let first = read_meta(source, name, 0)?;
    // The first meta page has the page size, which locates the second. If it is invalid, try every page size.
    let page_sizes = match &first {
        Ok(meta) => vec![meta.page_bytes as usize],
        Err(_) => sizes().collect(),
    };
    let mut second = Err(ABSENT);
    for page_bytes in page_sizes {
        let read = read_meta(source, name, page_bytes as u64)?;
        let read = match read {
            Ok(meta) if meta.page_bytes as usize != page_bytes => Err("page size mismatch"),
            read => read,
        };
        // Among the possible offsets of the second meta page, prefer one that has a meta page, even a corrupt one.
        if read.is_ok() || second == Err(ABSENT) || second == Err(NOT_A_META) {
            second = read;
        }
    }
    match (first, second) {
        (Ok(first), Ok(second)) if second.transaction > first.transaction => Ok(second),
        (Ok(first), _) => Ok(first),
        (Err(_), Ok(second)) => Ok(second),
        (Err(first), Err(second)) => Err(ReadError::NoMeta {
            file: name.clone(),
            first,
            second,
        }),
    }
}

/// Reads the meta page at `offset`. The inner error is the reason why it is invalid.
fn read_meta(
    source: &mut dyn FileByteSource,
    name: &Arc<str>,
    offset: u64,
) -> Result<Result<Meta, &'static str>, ReadError> {
    let mut page = [0; PAGE_HEADER + META];
    if source.length() < offset + page.len() as u64 {
        return Ok(Err(ABSENT));
    }
    let layout = FilePageLayout {
        name: name.clone(),
        page_bytes: 0,
        pages: 0,
    };
    layout.read(source, offset, &mut page)?;
    let meta = page.last_chunk::<META>().expect("a page of this length");
    Ok(Meta::decode(meta).and_then(|meta| match () {
        () if !sizes().any(|size| size == meta.page_bytes as usize) => Err("invalid page size"),
        () if !(META_PAGES..meta.pages).contains(&meta.root) => Err("root page is out of range"),
        () => Ok(meta),
    }))
}

/// The valid page sizes.
fn sizes() -> impl Iterator<Item = usize> {
    let mut size = *PAGE_BYTES_RANGE.start();
    std::iter::from_fn(move || {
        let this = size;
        size *= 2;
        PAGE_BYTES_RANGE.contains(&this).then_some(this)
    })
}
