//! Page streams: a copy equals its source, resumes anywhere, and no altered stream is accepted.

use super::model::{random_batch, random_options};
use super::*;
use crate::limits::pages::PAGE_BYTES;
use proptest::prelude::{ProptestConfig, any, prop, prop_assert, proptest};
use rand::SeedableRng;
use rand::rngs::StdRng;
use ringd_disk::buffer::AlignedBuffer;
use ringd_disk::disk::{OpenMode, Operation};

const START: PageStreamPosition = PageStreamPosition { pages: 0, digest: 0 };

struct Source {
    rng: StdRng,
    disk: MemoryDisk,
    store: PageStore,
    model: ExpectedStoreData,
}

impl Source {
    /// A store that random writes and deletes have fragmented.
    fn new(seed: u64, rounds: usize, size: usize) -> Source {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut disk = MemoryDisk::new();
        let store = PageStore::create(&mut disk, Path::new(PATH), random_options(&mut rng)).unwrap();
        let model = ExpectedStoreData::default();
        let mut source = Source {
            rng,
            disk,
            store,
            model,
        };
        (0..rounds).for_each(|_| source.change(size));
        source
    }

    fn change(&mut self, size: usize) {
        let batch = random_batch(&mut self.rng, &self.model, size);
        self.store.run(&mut self.disk, batch.cut()).unwrap().unwrap();
        self.model.apply(&batch);
    }

    fn exporter(&self, from: PageStreamPosition) -> PageStreamExporter {
        PageStreamExporter::new(self.store.root().clone(), self.store.format(), from)
    }

    /// Runs an exporter to its end, and calls `between` after each part.
    fn drain(
        &mut self,
        mut exporter: PageStreamExporter,
        mut between: impl FnMut(&mut Source),
    ) -> Result<(PageStreamPosition, Vec<u8>), ReadFailure> {
        let mut start = None;
        let mut bytes = Vec::new();
        loop {
            match exporter.step()? {
                PageStreamStep::Skipping => {}
                PageStreamStep::Starts(position) => assert!(start.replace(position).is_none()),
                PageStreamStep::Read(reads) => {
                    for read in reads {
                        let (buffer, length) = self.disk.read(self.store.file(), read.offset(), read.length()).unwrap();
                        exporter.insert(&read, &buffer[..length])?;
                    }
                }
                PageStreamStep::Part(part) => {
                    bytes.extend(part);
                    between(self);
                }
                PageStreamStep::End => return Ok((start.unwrap(), bytes)),
            }
        }
    }

    fn stream(&mut self, from: PageStreamPosition) -> (PageStreamPosition, Vec<u8>) {
        self.drain(self.exporter(from), |_| {}).unwrap()
    }
}

fn verify(verifier: &mut PageStreamVerifier, bytes: &[u8]) -> Result<(), InvalidPageStream> {
    bytes.as_chunks().0.iter().try_for_each(|page| verifier.push(page))
}

/// Verifies a stream, and opens it as a page file.
fn open_copy(bytes: &[u8]) -> (MemoryDisk, PageStore) {
    let mut verifier = PageStreamVerifier::default();
    verify(&mut verifier, bytes).unwrap();
    let stream = verifier.finish().unwrap();
    let metas = stream.meta_pages(stream.fields().membership.clone());
    let mut buffer = AlignedBuffer::zeroed(stream.file_bytes() as usize);
    buffer.copy_from_slice(&[&metas[..], &bytes[..bytes.len() - PAGE_BYTES]].concat());
    let mut disk = MemoryDisk::new();
    let (file, _) = disk.open(Path::new(PATH), OpenMode::CreateNew).unwrap();
    let write = Operation::Write {
        file,
        offset: 0,
        buffer,
        durable: true,
    };
    disk.call(write).unwrap();
    let store = PageStore::open(
        &mut disk,
        Path::new(PATH),
        Options::new(100..132, SamplingPolicy::ALL_KEYS),
    )
    .unwrap();
    assert!(stream.matches_dictionaries(&store));
    (disk, store)
}

#[test]
fn copy_equals_its_source_has_no_holes_and_takes_further_checkpoints() {
    let mut formats = std::collections::BTreeSet::new();
    for (seed, rounds, size) in (0..12)
        .map(|seed| (seed, seed as usize * 2, 40))
        .chain([(100, 5, 1500)])
    {
        let mut source = Source::new(seed, rounds, size);
        let (_, bytes) = source.stream(START);
        let (mut disk, mut copy) = open_copy(&bytes);
        assert_matches_model(&mut disk, &copy, &source.model);
        assert_eq!(
            (copy.size(), copy.format()),
            (copy.size_in_use(), source.store.format())
        );
        assert!(copy.size() <= source.store.root().bytes_in_use(), "seed {seed}");
        assert_eq!(copy.log_needed_after(), source.model.fields.applied_index);
        formats.insert(copy.format());
        for _ in 0..3 {
            let batch = random_batch(&mut source.rng, &source.model, 40);
            copy.run(&mut disk, batch.cut()).unwrap().unwrap();
            source.model.apply(&batch);
        }
        assert_matches_model(&mut disk, &copy, &source.model);
    }
    assert_eq!(formats.len(), 2);
}

#[test]
fn tree_of_three_levels_is_copied() {
    let mut source = Source::new(1, 0, 0);
    let mut batch = CheckpointBatch::default();
    let entry = |at| {
        (
            TreeId::Roles,
            format!("{at:01000}").into_bytes(),
            Some(vec![1; 600].into()),
        )
    };
    batch.trees = (0..300).map(entry).collect();
    source.store.run(&mut source.disk, batch.cut()).unwrap().unwrap();
    source.model.apply(&batch);
    assert!(source.store.root().inner.trees[TreeId::Roles as usize].height >= 3);
    let (mut disk, copy) = open_copy(&source.stream(START).1);
    assert_matches_model(&mut disk, &copy, &source.model);
}

#[test]
fn checkpoints_and_a_defragmentation_during_a_stream_do_not_change_it() {
    let mut source = Source::new(3, 10, 100);
    let (_, undisturbed) = source.stream(START);
    let mut parts = 0;
    let mut steps = 0;
    let disturbed = source.drain(source.exporter(START), |source| {
        parts += 1;
        source.change(20);
        if let DefragmentationProgress::Checkpoint = source.store.defragment(0, false) {
            source.store.finish_checkpoint(&mut source.disk).unwrap().unwrap();
            steps += 1;
        }
        source.store.settle(&mut source.disk).unwrap();
    });
    assert!(parts > 3 && steps > 0, "{parts} parts, {steps} steps");
    assert!(disturbed.unwrap().1 == undisturbed);
}

#[test]
fn stream_of_an_expired_commit_fails_without_reporting_corruption() {
    let mut source = Source::new(3, 10, 100);
    let generation = source.store.root().generation();
    let failed = source.drain(source.exporter(START), |source| {
        source.change(20);
        source.store.expire(generation);
    });
    assert!(matches!(failed, Err(ReadFailure::Expired { .. })));
}

#[test]
fn stream_resumes_after_any_page_and_begins_anew_if_its_start_has_changed() {
    let mut source = Source::new(5, 6, 20);
    let mut other = Source::new(6, 6, 20);
    let (_, whole) = source.stream(START);
    for cut in (0..whole.len()).step_by(PAGE_BYTES) {
        let mut verifier = PageStreamVerifier::default();
        verify(&mut verifier, &whole[..cut]).unwrap();
        verifier.rewind();
        let position = verifier.position();
        let (start, rest) = source.stream(position);
        assert_eq!(start, position);
        assert!(rest == whole[position.bytes() as usize..]);
        verify(&mut verifier, &rest).unwrap();
        assert!(verifier.has_ended());
        assert_eq!(other.stream(position).0, START);
    }
}

#[test]
fn stored_sample_of_a_stream_is_accepted() {
    let sample = include_bytes!("../../../../fuzz/corpus/page_stream/two_records");
    assert!(fuzz::stream(sample));
    assert!(!fuzz::stream(&sample[..sample.len() - 600]));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn rule_37_altered_stream_is_refused(
        at in any::<prop::sample::Index>(), other in any::<prop::sample::Index>(), change in 0..12u8,
    ) {
        static WHOLE: std::sync::LazyLock<Vec<u8>> = std::sync::LazyLock::new(|| Source::new(5, 6, 20).stream(START).1);
        let mut bytes = WHOLE.clone();
        let page = |index: prop::sample::Index| {
            let start = index.index(WHOLE.len() / PAGE_BYTES) * PAGE_BYTES;
            start..start + PAGE_BYTES
        };
        match change {
            8 => drop(bytes.drain(page(at))),
            9 => bytes.copy_within(page(other), page(at).start),
            10 => bytes[page(at)].fill(0),
            11 => bytes.extend_from_within(page(at)),
            bit => *at.get_mut(&mut bytes) ^= 1 << bit,
        }
        let mut verifier = PageStreamVerifier::default();
        let is_accepted = verify(&mut verifier, &bytes).is_ok() && verifier.has_ended();
        prop_assert!(!is_accepted || bytes == *WHOLE);
    }

    /// A peer can compute checksums, so the structure must be verified too.
    #[test]
    fn resealed_node_is_refused(at in any::<prop::sample::Index>(), offset in 4..200usize, bit in 0..8u8) {
        static WHOLE: std::sync::LazyLock<Vec<u8>> = std::sync::LazyLock::new(|| Source::new(5, 6, 20).stream(START).1);
        let mut bytes = WHOLE.clone();
        let is_node = |page: &&mut [u8]| page[..4] == crc32c::crc32c(&page[4..]).to_le_bytes();
        let mut nodes: Vec<_> = bytes.chunks_mut(PAGE_BYTES).filter(is_node).collect();
        let node = at.get_mut(&mut nodes);
        node[offset] ^= 1 << bit;
        let checksum = crc32c::crc32c(&node[4..]);
        node[..4].copy_from_slice(&checksum.to_le_bytes());
        // A leaf that announces a longer extent can turn the rest of the stream into an extent that never ends.
        let mut verifier = PageStreamVerifier::default();
        prop_assert!(verify(&mut verifier, &bytes).is_err() || verifier.finish().is_none());
    }
}
