//! Compares the generator's output with figures recorded from the pods of a Kubernetes 1.34 control plane.

use super::*;
use std::collections::HashSet;

const RECORDED_MEAN_BYTES: usize = 8725;
const OBJECTS: u64 = 9600;

fn value(generator: &KubeObjectGenerator, object: u64, version: u64) -> Vec<u8> {
    let mut value = Vec::new();
    generator.value(object, version, &mut value);
    value
}

/// The numbers of sample pods, spread over all Deployments.
fn sample() -> impl Iterator<Item = u64> {
    let mut noise = SeededRng::of(&[7]);
    (0..640).map(move |_| noise.below(OBJECTS))
}

fn zstd_bytes(value: &[u8], dictionary: &[u8]) -> usize {
    let mut compressor = zstd::bulk::Compressor::with_dictionary(1, dictionary).unwrap();
    compressor.compress(value).unwrap().len()
}

fn lz4_bytes(value: &[u8], dictionary: &[u8]) -> usize {
    lz4_flex::block::compress_with_dict(value, dictionary).len()
}

/// The compression ratios of zstd and lz4 over pairs of a value and its dictionary.
fn ratios(pairs: &[(Vec<u8>, Vec<u8>)]) -> [f64; 2] {
    let total: usize = pairs.iter().map(|(value, _)| value.len()).sum();
    [zstd_bytes, lz4_bytes].map(|compress| {
        let compressed: usize = pairs.iter().map(|(value, base)| compress(value, base)).sum();
        total as f64 / compressed as f64
    })
}

fn singly(generator: &KubeObjectGenerator) -> Vec<(Vec<u8>, Vec<u8>)> {
    sample().map(|object| (value(generator, object, 0), vec![])).collect()
}

fn updates(generator: &KubeObjectGenerator) -> Vec<(Vec<u8>, Vec<u8>)> {
    let pair = |object| (value(generator, object, 4), value(generator, object, 3));
    sample().map(pair).collect()
}

fn batches(generator: &KubeObjectGenerator, objects: Vec<u64>) -> Vec<(Vec<u8>, Vec<u8>)> {
    let batch = |objects: &[u64]| objects.iter().flat_map(|object| value(generator, *object, 0)).collect();
    objects.chunks(64).map(|objects| (batch(objects), vec![])).collect()
}

/// Asserts that each named figure is within 25% of the figure recorded from a real cluster.
fn assert_close(figures: &[(&str, f64, f64)]) {
    for (name, found, recorded) in figures {
        println!("{name}: {found:.2}, recorded {recorded}");
    }
    for (name, found, recorded) in figures {
        assert!(
            (found / recorded - 1.0).abs() <= 0.25,
            "{name}: {found}, not {recorded}"
        );
    }
}

#[test]
fn sizes_match_the_recorded_pods() {
    let generator = KubeObjectGenerator::new(1, OBJECTS, RECORDED_MEAN_BYTES, false);
    let mut sizes: Vec<_> = singly(&generator).iter().map(|(value, _)| value.len()).collect();
    sizes.sort_unstable();
    let at = |percent: usize| sizes[(sizes.len() - 1) * percent / 100] as f64;
    assert_close(&[
        ("median", at(50), 8834.0),
        ("p90", at(90), 10_310.0),
        ("max", at(100), 11_232.0),
        ("p90 - p10", at(90) - at(10), 3647.0),
    ]);
}

#[test]
fn mean_size_is_the_requested_one() {
    for mean in [*MEAN_BYTES.start(), 6000, 10_000, 20_000, 50_000] {
        let values = singly(&KubeObjectGenerator::new(1, OBJECTS, mean, false));
        let found = values.iter().map(|(value, _)| value.len()).sum::<usize>() / values.len();
        println!("mean {found} for {mean}");
        assert!(found.abs_diff(mean) < mean / 33, "{found}, not {mean}");
    }
}

#[test]
fn compression_ratios_match_the_recorded_pods() {
    for mean in [RECORDED_MEAN_BYTES, 10_000] {
        let generator = KubeObjectGenerator::new(1, OBJECTS, mean, false);
        let (single, updates) = (ratios(&singly(&generator)), updates(&generator));
        let mut patches: Vec<_> = updates.iter().map(|(value, base)| zstd_bytes(value, base)).collect();
        patches.sort_unstable();
        let update = ratios(&updates);
        let rollout = ratios(&batches(&generator, (0..1920).collect()));
        let values: Vec<_> = sample().map(|object| value(&generator, object, 0)).collect();
        let dictionary = zstd::dict::from_samples(&values[..320], 64 << 10).unwrap();
        let trained: Vec<_> = (values[320..].iter().map(|value| (value.clone(), dictionary.clone()))).collect();
        assert_close(&[
            ("singly, zstd", single[0], 3.0),
            ("singly, lz4", single[1], 2.4),
            ("update, zstd", update[0], 33.0),
            ("update, lz4", update[1], 27.0),
            ("median patch", patches[patches.len() / 2] as f64, 130.0),
            ("batches of a rollout, zstd", rollout[0], 30.8),
            ("batches of a rollout, lz4", rollout[1], 10.1),
            // The expected compression ratio was measured over all Kubernetes resource types.
            ("dictionary, zstd", ratios(&trained)[0], 6.0),
        ]);
    }
}

#[test]
fn incompressible_values_share_nothing() {
    let generator = KubeObjectGenerator::new(1, OBJECTS, 10_000, true);
    for pairs in [updates(&generator), batches(&generator, (0..128).collect())] {
        assert!(ratios(&pairs).iter().all(|ratio| *ratio < 1.01));
    }
}

#[test]
fn values_too_small_for_a_pod_have_the_exact_size_and_differ() {
    let generator = KubeObjectGenerator::new(1, OBJECTS, 512, false);
    let values = [(0, 0), (0, 1), (1, 0)].map(|(object, version)| value(&generator, object, version));
    assert!(values.iter().all(|value| value.len() == 512));
    assert_eq!(HashSet::from(values).len(), 3);
}

#[test]
fn values_depend_on_seed_object_and_version_only() {
    let generate = |seed, objects, version| value(&KubeObjectGenerator::new(seed, objects, 10_000, false), 5, version);
    assert_eq!(generate(1, 10, 3), generate(1, 1000, 3));
    assert_ne!(generate(1, 10, 3), generate(2, 10, 3));
    let versions: HashSet<_> = (0..40).map(|version| generate(1, 10, version)).collect();
    assert_eq!(versions.len(), 40);
}

#[test]
fn keys_are_distinct() {
    let generator = KubeObjectGenerator::new(1, OBJECTS, 5000, false);
    let key = |object| {
        let mut key = Vec::new();
        generator.key(object, &mut key);
        key
    };
    assert_eq!((0..OBJECTS).map(key).collect::<HashSet<_>>().len() as u64, OBJECTS);
}

#[test]
fn nodes_leases_and_events_resemble_recorded_ones() {
    let generator = KubeObjectGenerator::new(1, OBJECTS, RECORDED_MEAN_BYTES, false);
    let mut figures = Vec::new();
    type Encoder = fn(&KubeObjectGenerator, u64, u64, &mut Vec<u8>);
    let kinds: [(&str, Encoder, [f64; 3]); 3] = [
        ("node", KubeObjectGenerator::node_value, [10_088.0, 2.3, 1.7]),
        ("lease", KubeObjectGenerator::lease_value, [475.0, 1.3, 1.2]),
        ("event", KubeObjectGenerator::event_value, [652.0, 1.4, 1.3]),
    ];
    for (name, encode, [recorded_bytes, recorded_zstd, recorded_lz4]) in kinds {
        let mut values = vec![(Vec::new(), Vec::new()); 100];
        for (object, (value, _)) in sample().zip(&mut values) {
            encode(&generator, object, object, value);
        }
        let bytes = values.iter().map(|(value, _)| value.len()).sum::<usize>() as f64 / values.len() as f64;
        let [zstd, lz4] = ratios(&values);
        figures.extend([
            (name, bytes, recorded_bytes),
            (name, zstd, recorded_zstd),
            (name, lz4, recorded_lz4),
        ]);
    }
    assert_close(&figures);
}

#[test]
fn object_numbers_are_recovered_from_keys() {
    let generator = KubeObjectGenerator::new(1, OBJECTS, RECORDED_MEAN_BYTES, false);
    let mut key = Vec::new();
    for object in sample().chain([0]) {
        generator.key(object, &mut key);
        assert_eq!(pod_number(key.last_chunk().unwrap()), Some(object));
    }
    for node in [0, 9, 10, 99_999, 100_000, 2_999_999] {
        generator.lease_key(node, &mut key);
        assert!(key.ends_with(format!("/worker-{node:05}").as_bytes()));
        assert_eq!(node_number(key.last_chunk().unwrap()), Some(node));
    }
    assert_eq!((pod_number(b"foreign!"), node_number(b"foreign!")), (None, None));
}
