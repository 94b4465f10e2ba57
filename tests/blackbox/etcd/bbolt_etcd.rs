//! Interoperability with bbolt: it reads and modifies files that ringd wrote, and ringd reads files that it wrote.
//! `tests/blackbox/bbolt-tool` is the Go helper that wraps bbolt; it is built on first use.

use ringd_storage::bbolt::{Bucket, File, FileSizingPass, ValueOrBucket, Writer};
use std::fmt::Write;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use support::go;

/// Runs the Go program and returns what it printed.
fn bbolt(command: &str, file: &Path, seed: Option<u64>) -> String {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    let program = PROGRAM.get_or_init(|| go::build("bbolt-tool"));
    let mut run = Command::new(program);
    run.arg(command).arg(file).args(seed.map(|seed| seed.to_string()));
    let output = run.output().expect("the program was just built");
    assert!(
        output.status.success(),
        "{command} {}: {}",
        file.display(),
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Reads a file with ringd and describes it in the Go helper's output format.
fn describe(path: &Path) -> String {
    let mut source = std::fs::File::open(path).unwrap();
    let file = File::open(&mut source, &path.display().to_string()).unwrap();
    let mut text = String::new();
    let mut cursor = file.cursor(&file.root());
    while let Some(element) = cursor.next(&mut source).unwrap() {
        let ValueOrBucket::Bucket(bucket) = element.content else {
            panic!("a value outside of a bucket")
        };
        let name = element.key.to_vec();
        describe_bucket(&file, &name, &bucket, &mut source, &mut text);
    }
    text
}

fn describe_bucket(file: &File, path: &[u8], bucket: &Bucket, source: &mut std::fs::File, text: &mut String) {
    let (mut count, mut sum) = (0, 0);
    let mut add = |bytes: &[u8]| {
        sum = crc32c::crc32c_append(sum, &(bytes.len() as u32).to_be_bytes());
        sum = crc32c::crc32c_append(sum, bytes);
    };
    let mut cursor = file.cursor(bucket);
    while let Some(element) = cursor.next(source).unwrap() {
        count += 1;
        add(element.key);
        match element.content {
            ValueOrBucket::Value(value) => add(value),
            ValueOrBucket::Bucket(inner) => {
                add(&[]);
                let path = [path, b"/", element.key].concat();
                describe_bucket(file, &path, &inner, source, text);
            }
        }
    }
    path.iter().for_each(|byte| write!(text, "{byte:02x}").unwrap());
    writeln!(text, " {} {count} {sum:08x}", bucket.sequence).unwrap();
}

/// A bucket: name, key count, key length, and range of value lengths.
type BucketShape<'a> = (&'a str, u32, usize, Range<usize>);

/// Writes a bbolt file with ringd's writer.
fn write_file(path: &Path, buckets: &[BucketShape]) {
    let key = |at: u32, length: usize| [&at.to_be_bytes()[..], &vec![b'k'; length - 4]].concat();
    let value = |at: u32, lengths: &Range<usize>| vec![at as u8; lengths.start + at as usize * 7919 % lengths.len()];
    let mut measure = FileSizingPass::new();
    for (name, count, key_length, lengths) in buckets {
        measure.bucket(name.as_bytes()).unwrap();
        for at in 0..*count {
            measure.put(&key(at, *key_length), value(at, lengths).len()).unwrap();
        }
    }
    let mut writer = Writer::new(measure.finish());
    let mut bytes = Vec::new();
    for (name, count, key_length, lengths) in buckets {
        writer.bucket(name.as_bytes()).unwrap();
        for at in 0..*count {
            writer.put(&key(at, *key_length), &value(at, lengths)).unwrap();
            bytes.append(&mut writer.take());
        }
    }
    bytes.append(&mut writer.finish().unwrap());
    std::fs::write(path, bytes).unwrap();
}

#[test]
fn bbolt_reads_and_modifies_files_written_by_ringd() {
    let directory = support::TestDirectory::create().unwrap();
    let shapes: &[&[BucketShape]] = &[
        &[],
        &[("key", 0, 17, 0..1)],
        &[("key", 1, 17, 0..1)],
        &[("key", 240, 17, 0..1), ("meta", 3, 5, 0..10)],
        // The `key` bucket's tree has three levels.
        &[
            ("key", 15_000, 17, 0..40),
            ("lease", 2_000, 8, 0..30),
            ("meta", 3, 5, 0..10),
        ],
        // The `key` bucket's tree has three levels, with longer values.
        &[("key", 24_000, 17, 0..3_000), ("meta", 3, 5, 0..10)],
        &[("key", 300, 17, 0..200_000)],
        &[("long", 200, 30_000, 0..100), ("longer", 60, 32_768, 0..9_000)],
    ];
    for (number, shape) in shapes.iter().enumerate() {
        let path = directory.path().join(format!("{number}.db"));
        write_file(&path, shape);
        assert_eq!(bbolt("describe", &path, None), describe(&path), "shape {number}");
        for seed in 0..2 {
            bbolt("change", &path, Some(seed));
            assert_eq!(
                bbolt("describe", &path, None),
                describe(&path),
                "shape {number}, changed"
            );
        }
    }
}

#[test]
fn ringd_reads_what_bbolt_wrote() {
    let directory = support::TestDirectory::create().unwrap();
    for seed in 0..8 {
        let path = directory.path().join(format!("{seed}.db"));
        bbolt("write", &path, Some(seed));
        let expected = bbolt("describe", &path, None);
        assert!(expected.lines().count() > 4, "{expected}");
        assert_eq!(describe(&path), expected, "seed {seed}");
    }
}

/// Tries each leaf count around the capacity of a branch page: no branch may be left with a single child.
#[test]
fn branch_pages_are_valid_at_split_boundaries() {
    let directory = support::TestDirectory::create().unwrap();
    let path = directory.path().join("x.db");
    for leaves in (120..128).chain(243..250) {
        // Two values of this size fill a leaf page.
        write_file(&path, &[("key", leaves * 2, 17, 16_000..16_001)]);
        assert_eq!(bbolt("describe", &path, None), describe(&path), "{leaves} leaves");
        bbolt("change", &path, Some(u64::from(leaves)));
        assert_eq!(
            bbolt("describe", &path, None),
            describe(&path),
            "{leaves} leaves, changed"
        );
    }
}
