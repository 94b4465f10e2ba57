//! Replays the fuzz corpus, including past findings, through each fuzz target without libFuzzer.

#[path = "../fuzz/src/entries.rs"]
mod entries;

use entries::{CANARY, ENTRIES};
use std::collections::BTreeSet;
use std::path::Path;

fn corpus() -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus")
}

#[test]
fn corpus_replays_without_panics() {
    for entry in ENTRIES {
        let folder = corpus().join(entry.name);
        let files = std::fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
        // A member keeps its state from one input to the next, so the order is fixed.
        let paths = BTreeSet::from_iter(files.map(|file| file.expect("an input").path()));
        assert!(!paths.is_empty(), "{} has no input", folder.display());
        for path in paths {
            let input = std::fs::read(&path).expect("a readable input");
            assert!(
                input.len() <= entry.length_max,
                "{}: the fuzzer would truncate this input",
                path.display()
            );
            // Identifies the input if the target panics.
            println!("{}", path.display());
            (entry.run)(&input);
        }
        // This makes a member replay its log and stop.
        (entry.run)(&[]);
    }
}

#[test]
fn every_input_has_a_fuzzer() {
    let known: BTreeSet<_> = ENTRIES.iter().map(|entry| entry.name).collect();
    for folder in std::fs::read_dir(corpus()).expect("the corpus") {
        let name = folder.expect("a folder").file_name();
        let name = name.to_str().expect("a plain name");
        assert!(known.contains(name), "fuzz/corpus/{name} belongs to no fuzzer");
    }
}

#[test]
#[should_panic(expected = "the canary is found")]
fn the_canary_crashes() {
    (CANARY.run)(b"cana");
    (CANARY.run)(b"canary");
}
