//! Corrupt files: each kind of corruption is reported with its location, and nothing loops or panics.

use super::*;
use proptest::collection::vec;
use proptest::prelude::*;

const PAGE: usize = 4096;

fn valid() -> Vec<u8> {
    let contents = Contents::from([
        (b"empty".to_vec(), BTreeMap::new()),
        (b"key".to_vec(), records(40_000, |at| (at % 200) as usize)),
        (b"large".to_vec(), records(5, |at| at as usize * 30_000)),
    ]);
    written(&contents).unwrap()
}

fn failure(file: &[u8]) -> String {
    contents(&mut &file[..]).unwrap_err().to_string()
}

fn put(file: &mut [u8], at: usize, bytes: &[u8]) {
    file[at..at + bytes.len()].copy_from_slice(bytes);
}

/// The IDs of the branch pages, in file order.
fn branches(file: &[u8]) -> Vec<usize> {
    let pages = (3..file.len() / PAGE).filter(|page| {
        let page = &file[page * PAGE..];
        page[8] == 1 && page[9] == 0 && u32::from_le_bytes(page[12..16].try_into().unwrap()) == 0
    });
    // Check the page ID in the header, so that overflow pages of large values are not mistaken for branch pages.
    pages
        .filter(|page| file[page * PAGE..][..8] == (*page as u64).to_le_bytes())
        .collect()
}

/// Overwrites bytes at `at`, and expects an error with this page and reason.
fn expect(valid: &[u8], at: usize, bytes: &[u8], page: u64, reason: &str) {
    let mut file = valid.to_vec();
    put(&mut file, at, bytes);
    let message = failure(&file);
    let prefix = format!("test.db is corrupt in page {page}, at offset ");
    assert!(
        message.starts_with(&prefix) && message.contains(reason),
        "{message}, not {reason}"
    );
}

#[test]
fn corrupt_leaf_is_reported_with_its_location() {
    let valid = valid();
    let cases: &[(usize, &[u8], &str)] = &[
        (0, &[9], "wrong page ID"),
        (8, &[0x10], "neither a branch nor a leaf"),
        (10, &[0xff; 2], "element count exceeds"),
        (12, &[0xff; 4], "past the end of the file"),
        (16, &[2], "unknown flags"),
        (16, &[1], "value is too short"),
        (20, &[0xff; 2], "past the end of its page"),
        (24, &[0], "a key is empty"),
        (24, &[0xff; 4], "a key is too long"),
        (28, &[0xff; 4], "a value is too long"),
    ];
    for (at, bytes, reason) in cases {
        expect(&valid, 3 * PAGE + at, bytes, 3, reason);
    }
}

#[test]
fn corrupt_branch_is_reported_with_its_location() {
    let valid = valid();
    let branches = branches(&valid);
    let low = branches[0] as u64;
    let top = *branches.last().unwrap();
    assert_ne!(branches[0], top, "the tree has three levels");
    let at = branches[0] * PAGE;
    expect(&valid, at + 10, &[0, 0], low, "has no children");
    let child = |page: u64, reason| expect(&valid, at + 24, &page.to_le_bytes(), page, reason);
    child(1 << 40, "page ID is out of range");
    child(1, "page ID is out of range");
    child(low, "out of order");
    child(11, "out of order");
}

#[test]
fn keys_have_to_ascend() {
    let keys = ["k1", "k2", "k3"].map(|key| (key.into(), b"v".to_vec()));
    let file = written(&Contents::from([(b"b".to_vec(), keys.into())])).unwrap();
    let at = file.windows(2).position(|bytes| bytes == b"k2").unwrap() + 1;
    for last in *b"1034" {
        let mut file = file.clone();
        file[at] = last;
        assert!(failure(&file).contains("out of order"));
    }
}

/// A branch page whose only child is itself passes the key order checks, so only the depth limit stops the reader.
#[test]
fn page_cycle_hits_the_depth_limit() {
    let mut file = written(&Contents::from([(b"b".to_vec(), records(400, |_| 90))])).unwrap();
    let branch = branches(&file)[0];
    put(&mut file, branch * PAGE + 10, &[1, 0]);
    put(&mut file, branch * PAGE + 24, &(branch as u64).to_le_bytes());
    assert!(failure(&file).contains("too deep"));
}

#[test]
fn newest_valid_meta_page_is_used() {
    let valid = valid();
    let wanted = contents(&mut &valid[..]).unwrap();
    for page in [0, 1] {
        let mut file = valid.clone();
        file[page * PAGE + 40] ^= 1;
        assert!(contents(&mut &file[..]).unwrap() == wanted, "without meta page {page}");
        let opened = File::open(&mut &file[..], "test.db").unwrap();
        assert_eq!(opened.transaction(), 1 + page as u64);
    }
    let mut file = valid.clone();
    file[PAGE + 40] ^= 1;
    file[16] ^= 1;
    let message = failure(&file);
    let both = "meta page 0: not a bbolt meta page; meta page 1: checksum mismatch";
    assert!(message.contains(both), "{message}");
    assert!(failure(b"").contains("past the end of the file"));
    let truncated = failure(&valid[..valid.len() - 1]);
    assert!(
        truncated.contains("is truncated") && truncated.contains(&valid.len().to_string()),
        "{truncated}"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn corrupt_file_does_not_panic(
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..6), heads_only in any::<bool>(),
    ) {
        static VALID: std::sync::LazyLock<Vec<u8>> = std::sync::LazyLock::new(|| {
            written(&Contents::from([
                (b"a".to_vec(), records(900, |at| (at % 90) as usize)),
                (b"b".to_vec(), records(3, |at| at as usize * 5_000)),
                (b"c".to_vec(), BTreeMap::new()),
            ])).unwrap()
        });
        let mut file = VALID.clone();
        for (at, byte) in changes {
            let mut at = at.index(file.len());
            if heads_only {
                at = at / PAGE * PAGE + at % 64;
            }
            file[at] = byte;
        }
        crate::bbolt::fuzz::file(&file);
        crate::bbolt::fuzz::sealed_file(&file);
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in vec(any::<u8>(), 0..10_000)) {
        crate::bbolt::fuzz::file(&bytes);
    }
}
