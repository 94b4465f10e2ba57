//! Value compression: each large value is one LZ4 block, compressed against a dictionary of similar values.
//!
//! A value depends on its dictionary and on no other record. So reading any revision costs one block, and a compaction
//! drops or moves values without decoding them. Dictionaries are stored in a tree of their own, are always in memory,
//! and are deleted with the last record that uses them.

mod dictionaries;
mod encoder;
mod lz4;
mod writer;

pub(super) use dictionaries::{Dictionaries, NO_DICTIONARY};
pub(super) use encoder::Encoder;
pub(super) use lz4::{EXPANSION_MAX, decompress};
pub(super) use writer::ValueWriter;
pub use writer::{CompressedValues, CompressionJob};
