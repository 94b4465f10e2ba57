//! Reads the dictionary tree when the file is opened.

use crate::io::disk::{Disk, FileId};
use crate::limits::pages::WRITER_CACHE_BYTES_MIN;
use crate::pages::cache::PageCache;
use crate::pages::compression::Dictionaries;
use crate::pages::failure::StoreFailure;
use crate::pages::meta::Meta;
use crate::pages::page::{Corrupt, ReadFailure, TreeId};
use crate::pages::resident::ResidentSet;
use crate::pages::root::Root;
use crate::pages::scan::{Scanned, TreeScan};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

pub(super) fn read(disk: &mut dyn Disk, file: FileId, path: &Path, meta: &Meta) -> Result<Dictionaries, StoreFailure> {
    let mut dictionaries = Dictionaries::default();
    let tree = meta.trees[TreeId::Dictionaries as usize];
    let Some(top) = tree.root else {
        return Ok(dictionaries);
    };
    let corrupt = |source: Corrupt| StoreFailure::Corrupt {
        path: path.to_path_buf(),
        source,
    };
    let (fields, resident) = (meta.fields.clone(), Arc::new(ResidentSet::new(0)));
    let root = Root::new(
        meta.generation,
        meta.trees,
        fields,
        0,
        Dictionaries::default(),
        resident,
    );
    let (mut scan, mut cache) = (
        TreeScan::new(TreeId::Dictionaries, b""),
        PageCache::new(WRITER_CACHE_BYTES_MIN),
    );
    loop {
        let load = |key: &[u8], value: &[u8]| match dictionaries.load(key, value) {
            Some(()) => ControlFlow::Continue(()),
            None => ControlFlow::Break(()),
        };
        match scan.step(&root, &mut cache, usize::MAX, load) {
            Ok(Scanned::End) => return Ok(dictionaries),
            Err(ReadFailure::Missing(address)) => {
                let read = disk.read(file, address.offset(), address.length());
                let doing = "reading its compression dictionaries";
                let (buffer, length) = read.map_err(|source| StoreFailure::Disk { doing, source })?;
                cache.insert(&address, &buffer[..length]).map_err(corrupt)?;
            }
            Err(ReadFailure::Corrupt(source)) => return Err(corrupt(source)),
            Ok(Scanned::More) | Err(ReadFailure::Expired { .. }) => {
                let address = top.address(TreeId::Dictionaries as u8, tree.height - 1);
                return Err(corrupt(address.corrupt("a compression dictionary is malformed")));
            }
        }
    }
}
