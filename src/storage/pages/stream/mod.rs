//! A page stream: the live pages of one commit as the contents of a new page file without holes.
//!
//! The stream is that file from its first data page on, followed by its meta page. Values are copied as they are
//! stored, and keep the checksums that they got when they were first written. Only the page numbers change, and with
//! them the checksums of the nodes. So the receiver writes sequentially however fragmented the source is, and its
//! partial file is a prefix of the stream, from which it can resume without any other record.
//!
//! ```text
//! for each tree, in the order of their numbers:
//!     for each node of level 1:  its leaves | their extents | the node | any ancestors that are now complete
//! meta page
//! ```
//!
//! Every generation is 1, and there is no free list. Outside extents, byte 4 of a page is 1 in a node and 0 in the meta
//! page. The receiver checks the dictionaries' counts, and writes the meta page as commits 1 and 2, without `owner`.
//!
//! **A position** is a number of pages and a digest, the CRC-32C of the checksums of the nodes among them. To resume,
//! the source numbers its nodes again up to the position, and reads no extent. If its digest differs, it starts over.
//!
//! A page stream has the format of its source. `fuzz/corpus/page_stream` has a sample.

mod exporter;
mod verifier;

pub use exporter::{PageStreamExporter, PageStreamStep};
pub use verifier::{InvalidPageStream, PageStreamVerifier, StreamDefect, VerifiedPageStream};

use super::page::FIRST_DATA_PAGE;
use crate::limits::pages::PAGE_BYTES;
use ringd_disk::crc::crc32c_append;
use serde::{Deserialize, Serialize};

/// The generation of every page in a stream: the first commit of the new file.
const GENERATION: u64 = 1;

/// A position between two nodes or extents of a page stream. It identifies the pages before it by their content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageStreamPosition {
    /// The number of pages before the position.
    pub pages: u32,
    /// The checksum of the checksums of the nodes among them. Those of the leaves cover the extents.
    pub digest: u32,
}

impl PageStreamPosition {
    /// The bytes of the stream before the position.
    pub fn bytes(self) -> u64 {
        u64::from(self.pages) * PAGE_BYTES as u64
    }

    /// The number of the next page in the new file.
    fn page(self) -> u32 {
        FIRST_DATA_PAGE + self.pages
    }

    fn pass_node(&mut self, checksum: u32) {
        self.pages += 1;
        self.digest = crc32c_append(self.digest, &checksum.to_le_bytes());
    }
}
