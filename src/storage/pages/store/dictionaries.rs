//! Reads the dictionary tree when the file is opened.

use crate::limits::pages::WRITER_CACHE_BYTES_MIN;
use crate::pages::cache::PageCache;
use crate::pages::compression::{Dictionaries, DictionaryTable};
use crate::pages::failure::FatalStoreError;
use crate::pages::meta::MetaPageContents;
use crate::pages::page::{Corrupt, ReadFailure, TreeId};
use crate::pages::resident::SharedResidentPages;
use crate::pages::root::Root;
use crate::pages::scan::{MetadataTreeScan, TreeScanProgress};
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{Disk, FileId};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

/// Bytes of one read when the compression dictionaries are loaded at startup.
const DICTIONARY_READ_BYTES: usize = 256 << 10;

pub(super) fn read(
    disk: &mut dyn Disk,
    file: FileId,
    path: &Path,
    meta: &MetaPageContents,
) -> Result<DictionaryTable, FatalStoreError> {
    let mut dictionaries = DictionaryTable::default();
    let tree = meta.trees[TreeId::Dictionaries as usize];
    let Some(top) = tree.root else {
        return Ok(dictionaries);
    };
    let corrupt = |source: Corrupt| FatalStoreError::Corrupt {
        path: path.to_path_buf(),
        source,
    };
    let fields = meta.fields.clone();
    let resident = Arc::new(SharedResidentPages::new(0));
    let root = Root::new(
        meta.generation,
        meta.trees,
        fields,
        0,
        Dictionaries::default(),
        resident,
    );
    let mut scan = MetadataTreeScan::new(TreeId::Dictionaries, b"");
    let mut cache = PageCache::new(WRITER_CACHE_BYTES_MIN);
    // Overflow pages that one checkpoint wrote are consecutive, so the last read serves most cache misses.
    let mut start = 0;
    let mut buffer = AlignedBuffer::zeroed(0);
    let mut filled = 0;
    loop {
        let load = |key: &[u8], value: &[u8]| match dictionaries.load(key, value) {
            Some(()) => ControlFlow::Continue(()),
            None => ControlFlow::Break(()),
        };
        match scan.step(&root, &mut cache, usize::MAX, load) {
            Ok(TreeScanProgress::End) if dictionaries.is_complete() => return Ok(dictionaries),
            Err(ReadFailure::Missing(address)) => {
                let offset = address.offset();
                if offset < start || offset + address.length() as u64 > start + filled as u64 {
                    let read = disk.read(file, offset, address.length().max(DICTIONARY_READ_BYTES));
                    let doing = "reading its compression dictionaries";
                    (buffer, filled) = read.map_err(|source| FatalStoreError::Disk { doing, source })?;
                    start = offset;
                }
                (cache.insert(&address, &buffer[(offset - start) as usize..filled])).map_err(corrupt)?;
            }
            Err(ReadFailure::Corrupt(source)) => return Err(corrupt(source)),
            Ok(_) | Err(ReadFailure::Expired { .. }) => {
                let address = top.address(TreeId::Dictionaries as u8, tree.height - 1);
                return Err(corrupt(address.corrupt("a compression dictionary is malformed")));
            }
        }
    }
}
