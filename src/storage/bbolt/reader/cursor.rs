//! Iterates over a bucket in key order, validating each page on the path from the root.

use crate::bbolt::error::ReadError;
use crate::bbolt::format::{
    BUCKET_FLAG, BUCKET_HEADER, BranchElement, ELEMENT, LeafElement, META_PAGES, PAGE_HEADER, PageHeader, PageKind,
    u64_at,
};
use crate::bbolt::reader::{Bucket, BucketRoot, FilePageLayout};
use crate::bbolt::source::FileByteSource;
use crate::limits::bbolt::{DEPTH_MAX, KEY_BYTES_MAX, NESTING_MAX, PAGE_READ_BYTES_MAX, VALUE_BYTES_MAX};
use std::sync::Arc;

/// A key with its value or nested bucket.
#[derive(Debug)]
pub struct BucketElement<'a> {
    pub key: &'a [u8],
    pub content: ValueOrBucket<'a>,
    /// Where the key is in the file. The value follows it.
    pub offset: u64,
}

#[derive(Debug)]
pub enum ValueOrBucket<'a> {
    /// The key's value.
    Value(&'a [u8]),
    /// A nested bucket, which needs its own cursor. In a corrupt file buckets can nest cyclically, so a caller that
    /// follows all of them must bound its work.
    Bucket(Bucket),
}

/// A position in a bucket. Buffers part of each page on the path from the root, and one value.
#[derive(Debug)]
pub struct Cursor {
    layout: Arc<FilePageLayout>,
    levels: Vec<CursorStackFrame>,
    /// The bucket's root, until the first call of `next`.
    start: Option<BucketRoot>,
    nesting: usize,
    /// The key returned last, against which the next key's order is checked.
    last: Vec<u8>,
    /// Leaves whose keys all precede this one are not read.
    skipped_before: Vec<u8>,
}

impl Cursor {
    pub(in crate::bbolt) fn new(layout: Arc<FilePageLayout>, bucket: &Bucket) -> Cursor {
        Cursor {
            layout,
            levels: Vec::new(),
            start: Some(bucket.root.clone()),
            nesting: bucket.nesting,
            last: Vec::new(),
            skipped_before: Vec::new(),
        }
    }

    /// Skips the leaves before the one that would hold `key`. Smaller keys of that leaf are still returned.
    pub fn skip_leaves_before(&mut self, key: &[u8]) {
        self.skipped_before = key.to_vec();
    }

    /// The next element, or `None` at the end. The cursor is unusable after an error.
    pub fn next(&mut self, source: &mut dyn FileByteSource) -> Result<Option<BucketElement<'_>>, ReadError> {
        match self.find(source) {
            Ok(false) => Ok(None),
            Ok(true) => {
                let Cursor {
                    layout,
                    levels,
                    nesting,
                    last,
                    ..
                } = self;
                let level = levels.last_mut().expect("an element was found in a leaf");
                level.element(layout, source, *nesting, last).map(Some)
            }
            Err(error) => {
                self.levels.clear();
                Err(error)
            }
        }
    }

    /// Advances to the next leaf that has an element left. Returns false at the end.
    fn find(&mut self, source: &mut dyn FileByteSource) -> Result<bool, ReadError> {
        if let Some(root) = self.start.take() {
            let page = match root {
                BucketRoot::Page(id) => Page::open(&self.layout, source, id)?,
                BucketRoot::Inline { bytes, offset, page } => Page::inline(&self.layout, bytes, offset, page)?,
            };
            self.levels.push(CursorStackFrame::new(page, Vec::new(), None));
        }
        loop {
            let depth = self.levels.len();
            let Some(level) = self.levels.last_mut() else {
                return Ok(false);
            };
            if level.next == level.page.count {
                self.levels.pop();
                continue;
            }
            if level.page.kind == PageKind::Leaf {
                return Ok(true);
            }
            let (id, lower, upper) = level.child(&self.layout, source)?;
            if upper.as_ref().is_some_and(|upper| *upper <= self.skipped_before) {
                continue;
            }
            if depth == DEPTH_MAX {
                return Err(level.page.corrupt(&self.layout, 0, "the tree is too deep"));
            }
            let page = Page::open(&self.layout, source, id)?;
            self.levels.push(CursorStackFrame::new(page, lower, upper));
        }
    }
}

/// A page on the cursor's path from the root to a leaf, and the bounds for its keys.
#[derive(Debug)]
struct CursorStackFrame {
    page: Page,
    /// The index of the page's next element.
    next: u16,
    /// In a branch, the next element's key, which was read ahead as the previous child's upper bound.
    next_key: Vec<u8>,
    lower: Vec<u8>,
    upper: Option<Vec<u8>>,
}

impl CursorStackFrame {
    fn new(page: Page, lower: Vec<u8>, upper: Option<Vec<u8>>) -> CursorStackFrame {
        CursorStackFrame {
            page,
            next: 0,
            next_key: Vec::new(),
            lower,
            upper,
        }
    }

    fn is_inside(&self, key: &[u8]) -> bool {
        key >= self.lower.as_slice() && self.upper.as_deref().is_none_or(|upper| key < upper)
    }

    /// The next child of a branch: its page ID and the bounds for its keys.
    #[allow(clippy::type_complexity)]
    fn child(
        &mut self,
        layout: &FilePageLayout,
        source: &mut dyn FileByteSource,
    ) -> Result<(u64, Vec<u8>, Option<Vec<u8>>), ReadError> {
        let (element, key) = self.branch_element(layout, source, self.next)?;
        // Every key but the page's first was already checked for order, as the upper bound of the previous child.
        let is_valid = match self.next {
            0 => self.is_inside(&key),
            _ => key == self.next_key,
        };
        if !is_valid {
            return Err(self.out_of_order(layout, self.next));
        }
        self.next += 1;
        let upper = match self.next < self.page.count {
            false => self.upper.clone(),
            true => {
                let (_, following) = self.branch_element(layout, source, self.next)?;
                if following <= key || !self.is_inside(&following) {
                    return Err(self.out_of_order(layout, self.next));
                }
                self.next_key.clone_from(&following);
                Some(following)
            }
        };
        Ok((element.page, key, upper))
    }

    fn out_of_order(&self, layout: &FilePageLayout, index: u16) -> ReadError {
        let at = element_position(index);
        self.page.corrupt(layout, at, "a key is out of order")
    }

    fn branch_element(
        &mut self,
        layout: &FilePageLayout,
        source: &mut dyn FileByteSource,
        index: u16,
    ) -> Result<(BranchElement, Vec<u8>), ReadError> {
        let at = element_position(index);
        let element = BranchElement::decode(&self.page.element(layout, source, at)?);
        let key_at = at + u64::from(element.position);
        check_key(element.key_length).map_err(|reason| self.page.corrupt(layout, at, reason))?;
        let key = self
            .page
            .bytes(layout, source, key_at, element.key_length as usize)?
            .to_vec();
        Ok((element, key))
    }

    /// The next element of a leaf. `last` holds the previous key and is updated.
    fn element(
        &mut self,
        layout: &FilePageLayout,
        source: &mut dyn FileByteSource,
        nesting: usize,
        last: &mut Vec<u8>,
    ) -> Result<BucketElement<'_>, ReadError> {
        let index = self.next;
        self.next += 1;
        let at = element_position(index);
        let element = LeafElement::decode(&self.page.element(layout, source, at)?);
        let corrupt = |page: &Page, reason| Err(page.corrupt(layout, at, reason));
        if let Err(reason) = check_key(element.key_length) {
            return corrupt(&self.page, reason);
        }
        let key_length = element.key_length as usize;
        let value_length = element.value_length as usize;
        if value_length > VALUE_BYTES_MAX {
            return corrupt(&self.page, "a value is too long");
        }
        if element.flags & !BUCKET_FLAG != 0 {
            return corrupt(&self.page, "an element has unknown flags");
        }
        let bytes_at = at + u64::from(element.position);
        let span = self.page.range(layout, source, bytes_at, key_length + value_length)?;
        let key = &self.page.buffer[span.start..span.start + key_length];
        if key <= last.as_slice() || !self.is_inside(key) {
            return Err(self.out_of_order(layout, index));
        }
        last.clear();
        last.extend_from_slice(key);
        let (key, value) = self.page.buffer[span].split_at(key_length);
        let content = match element.flags {
            0 => ValueOrBucket::Value(value),
            _ => match bucket(layout, &self.page, bytes_at + key_length as u64, value, nesting + 1) {
                Ok(bucket) => ValueOrBucket::Bucket(bucket),
                Err(reason) => return corrupt(&self.page, reason),
            },
        };
        let offset = self.page.start + bytes_at;
        Ok(BucketElement { key, content, offset })
    }
}

/// Decodes the value of a bucket element.
fn bucket(layout: &FilePageLayout, page: &Page, at: u64, value: &[u8], nesting: usize) -> Result<Bucket, &'static str> {
    if nesting > NESTING_MAX {
        return Err("buckets are nested too deeply");
    }
    let (header, inline) = value
        .split_at_checked(BUCKET_HEADER)
        .ok_or("a bucket's value is too short")?;
    let root = match u64_at(header, 0) {
        0 if inline.len() > layout.page_bytes => return Err("a bucket's inline page is too long"),
        0 => BucketRoot::Inline {
            bytes: inline.to_vec(),
            offset: page.start + at + BUCKET_HEADER as u64,
            page: page.id,
        },
        root => BucketRoot::Page(root),
    };
    Ok(Bucket {
        sequence: u64_at(header, 8),
        root,
        nesting,
    })
}

fn check_key(length: u32) -> Result<(), &'static str> {
    match length as usize {
        0 => Err("a key is empty"),
        1..=KEY_BYTES_MAX => Ok(()),
        _ => Err("a key is too long"),
    }
}

/// The offset of an element within its page.
fn element_position(index: u16) -> u64 {
    (PAGE_HEADER + usize::from(index) * ELEMENT) as u64
}

/// A branch or leaf page that the cursor is reading. Only a part of it may be buffered.
#[derive(Debug)]
struct Page {
    id: u64,
    kind: PageKind,
    count: u16,
    /// The page's byte offset in the file.
    start: u64,
    /// The page's length in bytes, including overflow pages.
    length: u64,
    /// The buffered bytes, which start at offset `buffer_at` of the page.
    buffer: Vec<u8>,
    buffer_at: u64,
}

impl Page {
    fn open(layout: &FilePageLayout, source: &mut dyn FileByteSource, id: u64) -> Result<Page, ReadError> {
        let start = layout.offset(id);
        let corrupt = |reason| Err(layout.corrupt(id, start, reason));
        if !(META_PAGES..layout.pages).contains(&id) {
            return corrupt("the page ID is out of range");
        }
        let mut buffer = vec![0; layout.page_bytes];
        layout.read(source, start, &mut buffer)?;
        let header = buffer.first_chunk().and_then(PageHeader::decode);
        let Some(header) = header.filter(|header| matches!(header.kind, PageKind::Branch | PageKind::Leaf)) else {
            return corrupt("the page is neither a branch nor a leaf");
        };
        if header.id != id {
            return corrupt("the page header has the wrong page ID");
        }
        let pages = 1 + u64::from(header.overflow);
        if pages > layout.pages - id {
            return corrupt("the overflow pages extend past the end of the file");
        }
        let length = pages * layout.page_bytes as u64;
        let rest = match length <= PAGE_READ_BYTES_MAX as u64 {
            true => length as usize - buffer.len(),
            false => 0,
        };
        if rest > 0 {
            let read = buffer.len();
            buffer.resize(read + rest, 0);
            layout.read(source, start + read as u64, &mut buffer[read..])?;
        }
        let page = Page {
            id,
            kind: header.kind,
            count: header.count,
            start,
            length,
            buffer,
            buffer_at: 0,
        };
        page.checked(layout)
    }

    /// The inline page in a bucket's value.
    fn inline(layout: &FilePageLayout, bytes: Vec<u8>, start: u64, id: u64) -> Result<Page, ReadError> {
        let header = bytes.first_chunk().and_then(PageHeader::decode);
        let Some(header) = header.filter(|header| header.kind == PageKind::Leaf) else {
            return Err(layout.corrupt(id, start, "a bucket's inline page is not a leaf"));
        };
        let page = Page {
            id,
            kind: header.kind,
            count: header.count,
            start,
            length: bytes.len() as u64,
            buffer: bytes,
            buffer_at: 0,
        };
        page.checked(layout)
    }

    fn checked(self, layout: &FilePageLayout) -> Result<Page, ReadError> {
        if self.kind == PageKind::Branch && self.count == 0 {
            return Err(self.corrupt(layout, 0, "a branch has no children"));
        }
        if element_position(self.count) > self.length {
            return Err(self.corrupt(layout, 0, "the element count exceeds the page size"));
        }
        Ok(self)
    }

    /// A corruption error at offset `at` of this page.
    fn corrupt(&self, layout: &FilePageLayout, at: u64, reason: &'static str) -> ReadError {
        layout.corrupt(self.id, self.start + at, reason)
    }

    fn element(
        &mut self,
        layout: &FilePageLayout,
        source: &mut dyn FileByteSource,
        at: u64,
    ) -> Result<[u8; ELEMENT], ReadError> {
        let bytes = self.bytes(layout, source, at, ELEMENT)?;
        Ok(*bytes.first_chunk().expect("`bytes` returns the requested length"))
    }

    fn bytes(
        &mut self,
        layout: &FilePageLayout,
        source: &mut dyn FileByteSource,
        at: u64,
        length: usize,
    ) -> Result<&[u8], ReadError> {
        let span = self.range(layout, source, at, length)?;
        Ok(&self.buffer[span])
    }

    /// Locates the requested bytes of a bbolt page in the read buffer, which it refills if needed.
    fn range(
        &mut self,
        layout: &FilePageLayout,
        source: &mut dyn FileByteSource,
        at: u64,
        length: usize,
    ) -> Result<std::ops::Range<usize>, ReadError> {
        if at.saturating_add(length as u64) > self.length {
            return Err(self.corrupt(layout, at, "an element extends past the end of its page"));
        }
        let is_buffered = at >= self.buffer_at && at + length as u64 <= self.buffer_at + self.buffer.len() as u64;
        if !is_buffered {
            let rest = (self.length - at) as usize;
            self.buffer.clear();
            self.buffer.resize(length.max(layout.page_bytes.min(rest)), 0);
            self.buffer_at = at;
            layout.read(source, self.start + at, &mut self.buffer)?;
        }
        let start = (at - self.buffer_at) as usize;
        Ok(start..start + length)
    }
}
