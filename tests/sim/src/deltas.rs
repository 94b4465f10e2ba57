//! Delta entries in the simulations: the workload's guarded puts, and the serve core's part in proposing them.

use crate::model::{Op, ReferenceKvStore};
use crate::observe::{KeyVersionReader, published};
use bytes::Bytes;
use prost::Message;
use ringd_config::value_deltas::ValueDeltas;
use ringd_disk::faulty::FaultyDisk;
use ringd_disk::medium::SeededRng;
use ringd_log_core::core::{LogCore, Options};
use ringd_proto::delta::DeltaEntry;
use ringd_proto::depth;
use ringd_proto::etcdserverpb::InternalRaftRequest;
use ringd_state_machine::limits::deltas::DELTA_VALUE_BYTES_MIN;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::state::delta::{DeltaDecoder, DeltaEncoder, GuardedPut, find_base};
use ringd_state_machine::state::features::FeatureSet;

/// The longest value of a guarded put.
pub const VALUE_BYTES_MAX: u64 = 3_000;
/// The percentage of guarded puts among the requests of a run with delta entries.
pub const GUARDED_PUTS: u64 = 60;

/// An update of `key` that changes a few bytes, or its creation. Some require a revision that is no longer the key's.
pub fn guarded_put(key: String, random: &mut SeededRng, model: &ReferenceKvStore) -> Op {
    let at_main = model.revision()
        - if random.below(5) == 0 {
            random.below(30) as i64
        } else {
            0
        };
    let known = model.alive_at(&key, at_main);
    let sizes = DELTA_VALUE_BYTES_MIN as u64..VALUE_BYTES_MAX;
    let is_object = |value: &&Vec<u8>| sizes.contains(&(value.len() as u64)) && value.is_ascii();
    let mut value = match known.map(|record| &record.value).filter(is_object) {
        Some(value) => value.clone(),
        None => {
            let third = (sizes.start + random.below(sizes.end - sizes.start - 3)).div_ceil(3);
            let letters: Vec<u8> = (0..third).map(|_| b'a' + random.below(26) as u8).collect();
            letters.repeat(3)
        }
    };
    let at = random.below(value.len() as u64 - 8) as usize;
    value[at..at + 8].copy_from_slice(format!("{:08x}", random.bits() as u32).as_bytes());
    Op::guarded_put(&key, value, known.map_or(0, |record| record.revision.main))
}

/// Draws `--value-deltas` for a member's next startup.
pub fn draw_flag(options: &mut Options, random: &mut SeededRng) {
    use ValueDeltas::{Always, Auto, Never};
    options.value_deltas = [Always, Always, Always, Always, Auto, Never][random.below(6) as usize];
    options.features = FeatureSet::supported(options.value_deltas);
}

/// The delta entry that a serve core of this member could make for `entry`, even if the log core has just stopped
/// using them, or no longer has the base in memory. With `has_other_base` the member's copy of the base is wrong.
pub fn encode(core: &LogCore, disk: &FaultyDisk, entry: &Bytes, has_other_base: bool) -> Option<Bytes> {
    let request: InternalRaftRequest = depth::decode_hot(entry).ok()?;
    let put = GuardedPut::find_compressible(&request.txn?, entry)?;
    let (view, key) = (published(core), &entry[put.key.clone()]);
    let base = find_base(
        &core.state().index().pin(),
        key,
        put.revision,
        put.revision.min(view.revision),
    );
    let stored = base.and_then(|base| KeyVersionReader::new(disk).record(&view, base).ok());
    let base = stored.as_deref().and_then(KeyValueView::decode);
    let base = base.map(|base| {
        if has_other_base {
            &entry[put.value.clone()]
        } else {
            base.value
        }
    });
    DeltaEncoder::default().encode(entry, &put, base)
}

/// The request in a normal entry. A delta entry's value may be missing from it.
pub fn request_in(data: &Bytes) -> Option<InternalRaftRequest> {
    let data = match DeltaEntry::parse(data) {
        Some(delta) => DeltaDecoder::default().expand(&delta, None).ok()?,
        None => data.clone(),
    };
    InternalRaftRequest::decode(data).ok()
}
