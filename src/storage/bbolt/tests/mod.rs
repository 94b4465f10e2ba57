//! Tests: written bbolt files read back correctly, and no input makes the reader panic.

mod corruption;
mod model;

use super::{File, FileByteSource, FileSizingPass, ReadError, ValueOrBucket, WriteError, Writer};
use std::collections::BTreeMap;

/// The contents of a bbolt file: for each bucket name, its keys and values.
pub(crate) type Contents = BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, Vec<u8>>>;

/// Writes `contents` as a bbolt file in two passes, draining the writer whenever it has output.
pub(crate) fn written(contents: &Contents) -> Result<Vec<u8>, WriteError> {
    let mut measure = FileSizingPass::new();
    for (name, bucket) in contents {
        measure.bucket(name)?;
        for (key, value) in bucket {
            measure.put(key, value.len())?;
        }
    }
    let plan = measure.finish();
    let mut writer = Writer::new(plan.clone());
    let mut file = Vec::new();
    for (name, bucket) in contents {
        writer.bucket(name)?;
        for (key, value) in bucket {
            writer.put(key, value)?;
            assert!(writer.ready().is_multiple_of(4096));
            file.append(&mut writer.take());
        }
    }
    file.append(&mut writer.finish()?);
    assert_eq!(file.len() as u64, plan.length());
    Ok(file)
}

/// Reads a file's contents, two levels of buckets deep.
pub(crate) fn contents(source: &mut dyn FileByteSource) -> Result<Contents, ReadError> {
    let file = File::open(source, "test.db")?;
    let mut contents = Contents::new();
    let mut buckets = file.cursor(&file.root());
    while let Some(element) = buckets.next(source)? {
        let ValueOrBucket::Bucket(bucket) = element.content else {
            panic!("the root has a value")
        };
        let keys = contents.entry(element.key.to_vec()).or_default();
        let mut cursor = file.cursor(&bucket);
        while let Some(element) = cursor.next(source)? {
            let ValueOrBucket::Value(value) = element.content else {
                continue;
            };
            keys.insert(element.key.to_vec(), value.to_vec());
        }
    }
    Ok(contents)
}

/// A bucket with `count` keys of 17 bytes, as etcd's records have.
pub(crate) fn records(count: u64, value_length: impl Fn(u64) -> usize) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let record = |at: u64| {
        let key = [&at.to_be_bytes()[..], b"_", &[0; 8]].concat();
        (key, vec![at as u8; value_length(at)])
    };
    (0..count).map(record).collect()
}
