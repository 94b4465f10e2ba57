//! Verifies an untrusted page stream in one pass, a page at a time.
//!
//! A stream has no framing. A page belongs to an extent if an earlier leaf has said so, and otherwise identifies itself
//! as a node or as the meta page. Each node must refer to exactly the pages before it that have no parent yet, so a
//! stream that reaches its meta page is a tree whose every byte is covered by the checksums of the roots.

use super::{GENERATION, PageStreamPosition};
use crate::limits::STREAM_DICTIONARIES_MAX;
use crate::limits::pages::{HEIGHT_MAX, PAGE_BYTES};
use crate::pages::compression::NO_DICTIONARY;
use crate::pages::meta::{self, MetaPageContents, MetaPageDefect, MetaPageState};
use crate::pages::node::{CAPACITY, Node, NodeDefect, OVERFLOW_REF_BYTES};
use crate::pages::page::{ExtentRef, FIRST_DATA_PAGE, NODE_REF_BYTES, NodeRef, TREE_COUNT, TreeId};
use crate::pages::record::parse;
use crate::pages::root::{StateMachineMetadata, TreeRef};
use crate::pages::store::PageStore;
use bytes::Bytes;
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::crc::crc32c_append;
use std::collections::{BTreeMap, VecDeque};

const CHILDREN_MAX: usize = CAPACITY / NODE_REF_BYTES;
/// Nodes that wait for their parents: the children of one path.
const SUBTREES_MAX: usize = HEIGHT_MAX as usize * CHILDREN_MAX;
/// Extents that are announced but have not arrived: those of one parent's leaves.
const EXTENTS_MAX: usize = CHILDREN_MAX * (CAPACITY / OVERFLOW_REF_BYTES);
/// Keeps page numbers from overflowing.
const PAGES_MAX: u32 = u32::MAX - 2 * FIRST_DATA_PAGE;

/// Why a page stream is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("page {page} of the snapshot is invalid: {reason}")]
pub struct InvalidPageStream {
    pub page: u32,
    pub reason: StreamDefect,
}

/// What is wrong with a page of a page stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StreamDefect {
    #[error(transparent)]
    Node(#[from] NodeDefect),
    #[error(transparent)]
    MetaPage(#[from] MetaPageDefect),
    #[error("a node of tree {tree} follows tree {previous}")]
    TreeOrder { tree: u8, previous: u8 },
    #[error("its child {index} is not page {page} as received")]
    WrongChild { index: usize, page: u32 },
    #[error("tree {0} is incomplete")]
    IncompleteTree(u8),
    #[error("it follows the meta page")]
    AfterMetaPage,
    #[error("the file is too long")]
    TooLong,
    #[error("checksum mismatch in an extent of values")]
    ExtentChecksum,
    #[error("a tree begins with an inner node")]
    InnerNodeFirst,
    #[error("it has an entry that is not a record")]
    NotARecord,
    #[error("it refers to an extent that is out of order")]
    ExtentOrder,
    #[error("too many leaves have no parent")]
    TooManyLeaves,
    #[error("the records use too many dictionaries")]
    TooManyDictionaries,
    #[error("it precedes pages of its subtree")]
    BeforeSubtree,
    #[error("a key is out of its parent's bounds")]
    KeyOutOfBounds,
    #[error("it is no node or meta page")]
    UnknownPage,
    #[error("the meta page does not describe the pages before it")]
    MetaPageMismatch,
}

/// A node whose parent has not arrived.
struct Subtree {
    top: NodeRef,
    level: u8,
    first_key: Vec<u8>,
    last_key: Vec<u8>,
}

/// The state of the verification. A refused page leaves [`PageStreamVerifier::position`] valid for resuming.
#[derive(Default)]
pub struct PageStreamVerifier {
    position: PageStreamPosition,
    /// The extents that leaves have announced. They are consecutive.
    extents: VecDeque<ExtentRef>,
    /// The pages of the first extent that have arrived, and their checksum.
    extent_pages: u32,
    extent_checksum: u32,
    /// The complete trees, and the one to which `subtrees` belong.
    trees: [TreeRef; TREE_COUNT],
    tree: u8,
    subtrees: Vec<Subtree>,
    /// The number of records that use each dictionary.
    references: BTreeMap<u32, u64>,
    meta: Option<Box<MetaPageContents>>,
}

/// A page stream that has ended with a meta page that matches its pages.
pub struct VerifiedPageStream {
    meta: Box<MetaPageContents>,
    references: BTreeMap<u32, u64>,
}

impl PageStreamVerifier {
    /// The end of the last complete node or extent.
    pub fn position(&self) -> PageStreamPosition {
        self.position
    }

    /// The offset in the new file at which the next page belongs. The meta page does not advance it.
    pub fn file_offset(&self) -> u64 {
        u64::from(self.position.page() + self.extent_pages) * PAGE_BYTES as u64
    }

    /// Whether the meta page has arrived.
    pub fn has_ended(&self) -> bool {
        self.meta.is_some()
    }

    /// Forgets the pages after [`Self::position`].
    pub fn rewind(&mut self) {
        (self.extent_pages, self.extent_checksum, self.meta) = (0, 0, None);
    }

    /// Verifies the next page.
    pub fn push(&mut self, page: &[u8; PAGE_BYTES]) -> Result<(), InvalidPageStream> {
        let number = self.position.page();
        let verified = match self.extents.front().copied() {
            _ if self.has_ended() => Err(StreamDefect::AfterMetaPage),
            _ if self.position.pages + self.extent_pages >= PAGES_MAX => Err(StreamDefect::TooLong),
            Some(extent) if extent.page == number => self.push_extent_page(&extent, page),
            // The byte is 1 in a node, and the number of the first sector in a meta page.
            _ if page[4] == 0 => self.push_meta_page(page),
            _ => self.push_node(page),
        };
        verified.map_err(|reason| InvalidPageStream { page: number, reason })
    }

    /// The verified stream; `None` if it has not ended.
    pub fn finish(self) -> Option<VerifiedPageStream> {
        let meta = self.meta?;
        let references = self.references;
        Some(VerifiedPageStream { meta, references })
    }

    fn push_extent_page(&mut self, extent: &ExtentRef, page: &[u8]) -> Result<(), StreamDefect> {
        self.extent_checksum = crc32c_append(self.extent_checksum, page);
        self.extent_pages += 1;
        if self.extent_pages < extent.pages {
            return Ok(());
        }
        let is_intact = self.extent_checksum == extent.checksum || cfg!(fuzzing);
        self.rewind();
        if !is_intact {
            return Err(StreamDefect::ExtentChecksum);
        }
        self.position.pages += extent.pages;
        self.extents.pop_front();
        Ok(())
    }

    fn push_node(&mut self, page: &[u8]) -> Result<(), StreamDefect> {
        let tree = page[5];
        let level = page[6];
        let top = NodeRef {
            page: self.position.page(),
            highest: self.position.page(),
            generation: GENERATION,
            checksum: u32::from_le_bytes([page[0], page[1], page[2], page[3]]),
        };
        Node::check(&top.address(tree, level), page)?;
        if tree < self.tree || usize::from(tree) >= TREE_COUNT {
            return Err(StreamDefect::TreeOrder {
                tree,
                previous: self.tree,
            });
        }
        let trees = if tree == self.tree {
            self.trees
        } else if level == 0 {
            self.complete_trees()?
        } else {
            return Err(StreamDefect::InnerNodeFirst);
        };
        let subtree = match level {
            0 => self.take_leaf(Node::new(page), top, tree)?,
            _ => self.take_inner(Node::new(page), top, level)?,
        };
        if tree != self.tree {
            self.subtrees.clear();
        }
        (self.trees, self.tree) = (trees, tree);
        self.subtrees.push(subtree);
        self.position.pass_node(top.checksum);
        Ok(())
    }

    /// Queues the extents of a leaf, and counts its uses of dictionaries.
    fn take_leaf(&mut self, leaf: Node<'_>, mut top: NodeRef, tree: u8) -> Result<Subtree, StreamDefect> {
        let mut extents = Vec::<ExtentRef>::new();
        let mut dictionaries = Vec::new();
        for entry in (0..leaf.count()).map(|index| leaf.leaf_entry(index)) {
            if tree == TreeId::Records as u8 {
                let record = parse(&entry).ok_or(StreamDefect::NotARecord)?;
                dictionaries.extend(record.dictionary.filter(|id| *id != NO_DICTIONARY));
            }
            let extent = entry.overflow.map(|overflow| overflow.extent);
            let Some(extent) = extent.filter(|extent| extents.last() != Some(extent)) else {
                continue;
            };
            let is_next = match extents.last().or(self.extents.back()) {
                Some(before) => extent.page == before.last() + 1,
                None => extent.page > top.page,
            };
            if !is_next || extent.generation != GENERATION {
                return Err(StreamDefect::ExtentOrder);
            }
            top.highest = extent.last();
            extents.push(extent);
        }
        if self.subtrees.len() >= SUBTREES_MAX || self.extents.len() + extents.len() > EXTENTS_MAX {
            return Err(StreamDefect::TooManyLeaves);
        }
        if self.references.len() > STREAM_DICTIONARIES_MAX {
            return Err(StreamDefect::TooManyDictionaries);
        }
        self.extents.extend(extents);
        for id in dictionaries {
            *self.references.entry(id).or_default() += 1;
        }
        Ok(Subtree {
            top,
            level: 0,
            first_key: leaf.leaf_entry(0).key.to_vec(),
            last_key: leaf.leaf_entry(leaf.count() - 1).key.to_vec(),
        })
    }

    /// Removes the children of an inner node from the subtrees.
    fn take_inner(&mut self, node: Node<'_>, top: NodeRef, level: u8) -> Result<Subtree, StreamDefect> {
        let start = self.subtrees.len().checked_sub(node.count());
        let start = (start.filter(|_| self.extents.is_empty())).ok_or(StreamDefect::BeforeSubtree)?;
        let children = &self.subtrees[start..];
        for (index, child) in children.iter().enumerate() {
            let (key, reference) = node.child(index);
            if reference != child.top || child.level != level - 1 {
                return Err(StreamDefect::WrongChild {
                    index,
                    page: child.top.page,
                });
            }
            if index > 0 && (key <= &children[index - 1].last_key[..] || key > &child.first_key[..]) {
                return Err(StreamDefect::KeyOutOfBounds);
            }
        }
        let subtree = Subtree {
            top,
            level,
            first_key: children[0].first_key.clone(),
            last_key: children[children.len() - 1].last_key.clone(),
        };
        self.subtrees.truncate(start);
        Ok(subtree)
    }

    /// The roots of all trees so far, if the current one is complete.
    fn complete_trees(&self) -> Result<[TreeRef; TREE_COUNT], StreamDefect> {
        if self.subtrees.len() > 1 || !self.extents.is_empty() {
            return Err(StreamDefect::IncompleteTree(self.tree));
        }
        let mut trees = self.trees;
        if let Some(subtree) = self.subtrees.first() {
            trees[usize::from(self.tree)] = TreeRef {
                root: Some(subtree.top),
                height: subtree.level + 1,
            };
        }
        Ok(trees)
    }

    fn push_meta_page(&mut self, page: &[u8]) -> Result<(), StreamDefect> {
        let meta = match meta::inspect(page) {
            MetaPageState::Valid(meta) => meta,
            MetaPageState::Corrupt { reason, .. } => return Err(reason.into()),
            MetaPageState::Empty | MetaPageState::Torn { .. } => return Err(StreamDefect::UnknownPage),
        };
        let is_dense = meta.file_pages == self.position.page() && meta.free_list.is_none();
        if !is_dense || meta.generation != GENERATION || meta.trees != self.complete_trees()? {
            return Err(StreamDefect::MetaPageMismatch);
        }
        self.meta = Some(meta);
        Ok(())
    }
}

impl VerifiedPageStream {
    /// The fields of the source's commit.
    pub fn fields(&self) -> &StateMachineMetadata {
        &self.meta.fields
    }

    /// The new file's format.
    pub fn format(&self) -> u32 {
        self.meta.format
    }

    /// The new file's length in bytes.
    pub fn file_bytes(&self) -> u64 {
        u64::from(self.meta.file_pages) * PAGE_BYTES as u64
    }

    /// The first two pages of the new file, with `membership` in place of the source's. It must fit a meta page.
    pub fn meta_pages(&self, membership: Bytes) -> AlignedBuffer {
        let mut pages = AlignedBuffer::zeroed(FIRST_DATA_PAGE as usize * PAGE_BYTES);
        let mut meta = self.meta.clone();
        meta.fields.membership = membership;
        // Both meta pages describe the complete store, so startup never needs the entries before its applied index.
        for page in pages.as_chunks_mut::<PAGE_BYTES>().0 {
            meta.encode(page);
            meta.generation += 1;
        }
        pages
    }

    /// Whether the new file, opened as `store`, has exactly the dictionaries that its records use.
    pub fn matches_dictionaries(&self, store: &PageStore) -> bool {
        self.references == store.dictionaries.references
    }
}
