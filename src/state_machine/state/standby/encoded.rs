//! Reads `ReplicatedChanges` in slices, one record or lease at a time.

use crate::auth::ReplicatedAccounts;
use crate::fields::{self, Malformed};
use crate::limits::APPLY_BYTES_PER_COST;
use crate::limits::standby::STANDBY_FORECAST_FIELDS_MAX;
use crate::mvcc::record::KeyValueView;
use crate::mvcc::revision::Revision;
use crate::state::lease::MAX_TTL_S;
use bytes::Bytes;
use ringd_proto::ringdpb::ReplicatedLease;
use ringd_wire_format::protobuf::Value;

// Field numbers of `ReplicatedChanges`.
pub(crate) const RECORDS: u32 = 1;
pub(crate) const LEASES: u32 = 3;
const COMPACT_REVISION: u32 = 5;

/// The position of one pass over the changes.
#[derive(Default)]
pub(crate) struct ChangesCursor(usize);

impl ChangesCursor {
    /// Returns the next field, and charges its bytes to `budget`. `None` at the end, or if the budget is spent.
    fn next<'a>(&mut self, changes: &'a [u8], budget: &mut usize) -> Result<Option<(u32, Value<'a>)>, Malformed> {
        let mut rest = &changes[self.0..];
        if rest.is_empty() || *budget == 0 {
            return Ok(None);
        }
        let field = fields::take(&mut rest)?;
        let start = std::mem::replace(&mut self.0, changes.len() - rest.len());
        *budget = budget.saturating_sub(self.0 / APPLY_BYTES_PER_COST - start / APPLY_BYTES_PER_COST);
        Ok(Some(field))
    }

    /// Like [`ChangesCursor::next`], for the elements of one list. Each costs a unit of the budget beside its bytes.
    pub(crate) fn next_of<'a>(
        &mut self,
        list: u32,
        changes: &'a [u8],
        budget: &mut usize,
    ) -> Result<Option<&'a [u8]>, Malformed> {
        while let Some((number, value)) = self.next(changes, budget)? {
            if let Value::Bytes(element) = value
                && number == list
            {
                *budget = budget.saturating_sub(1);
                return Ok(Some(element));
            }
        }
        Ok(None)
    }

    pub(crate) fn is_at_end(&self, changes: &[u8]) -> bool {
        self.0 == changes.len()
    }
}

/// The fields of the changes other than records and leases.
#[derive(Default)]
pub(crate) struct ChangesSummary {
    pub revision: i64,
    pub compact_revision: i64,
    pub bump_marker: i64,
    pub copy_compact_revision: i64,
    pub completes_copy: bool,
    /// The last set of accounts, which overrides the others.
    pub accounts: Option<ReplicatedAccounts>,
    pub has_invalid_lease: bool,
    cursor: ChangesCursor,
}

impl ChangesSummary {
    /// Continues reading within `budget`. Returns true when all of `changes` is read, and known to be well-formed.
    pub(crate) fn step(&mut self, changes: &Bytes, budget: &mut usize) -> Result<bool, Malformed> {
        while self.accounts.as_mut().map_or(Ok(true), |set| set.step(budget))? {
            let Some(field) = self.cursor.next(changes, budget)? else {
                return Ok(self.cursor.is_at_end(changes));
            };
            match field {
                (RECORDS, Value::Bytes(record)) => _ = parse_record(record)?,
                (2, Value::Number(revision)) => self.revision = revision as i64,
                (LEASES, Value::Bytes(lease)) => {
                    let lease = parse_lease(lease)?;
                    self.has_invalid_lease |= lease.id == 0 || !(0..=MAX_TTL_S).contains(&lease.ttl);
                }
                (4, Value::Bytes(set)) => self.accounts = Some(ReplicatedAccounts::new(changes.slice_ref(set))),
                (COMPACT_REVISION, Value::Number(revision)) => self.compact_revision = revision as i64,
                (6, Value::Number(revision)) => self.bump_marker = revision as i64,
                (7, Value::Number(revision)) => self.copy_compact_revision = revision as i64,
                (8, Value::Number(flag)) => self.completes_copy = flag != 0,
                _ => {}
            }
        }
        Ok(false)
    }
}

/// Reads a `ReplicatedRecord`. A deletion has version 0.
pub(crate) fn parse_record(bytes: &[u8]) -> Result<(Revision, KeyValueView<'_>), Malformed> {
    let mut record = KeyValueView::default();
    let mut sub = 0;
    for field in fields::all(bytes) {
        match field? {
            (1, Value::Bytes(key)) => record.key = key,
            (2, Value::Number(main)) => record.mod_revision = main as i64,
            (3, Value::Number(number)) => sub = number as u32,
            (4, Value::Number(revision)) => record.create_revision = revision as i64,
            (5, Value::Number(version)) => record.version = version as i64,
            (6, Value::Number(id)) => record.lease = id as i64,
            (7, Value::Bytes(value)) => record.value = value,
            _ => {}
        }
    }
    Ok((Revision::new(record.mod_revision, sub), record))
}

pub(crate) fn parse_lease(bytes: &[u8]) -> Result<ReplicatedLease, Malformed> {
    let mut lease = ReplicatedLease::default();
    for field in fields::all(bytes) {
        match field? {
            (1, Value::Number(id)) => lease.id = id as i64,
            (2, Value::Number(ttl)) => lease.ttl = ttl as i64,
            _ => {}
        }
    }
    Ok(lease)
}

/// Whether `changes` put nothing, or compact beyond `compacted`. Changes that are too many to read at once count as
/// shrinking, because only a deletion has that many records in one revision.
pub(crate) fn is_shrinking(changes: &[u8], compacted: i64) -> Result<bool, Malformed> {
    let mut has_put = false;
    let mut compacts = false;
    let mut fields = fields::all(changes);
    for field in fields.by_ref().take(STANDBY_FORECAST_FIELDS_MAX) {
        match field? {
            (RECORDS, Value::Bytes(record)) => has_put |= parse_record(record)?.1.version != 0,
            (COMPACT_REVISION, Value::Number(revision)) => compacts = revision as i64 > compacted,
            _ => {}
        }
    }
    Ok(compacts || !has_put || fields.next().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use rand::prelude::*;
    use rand_chacha::ChaCha8Rng;
    use ringd_proto::ringdpb::{ReplicatedChanges, ReplicatedRecord};
    use ringd_wire_format::varint::put_varint;

    /// Fields of any wire type, mostly with the numbers that the messages of a batch use.
    fn random_message(random: &mut ChaCha8Rng, depth: u32) -> Vec<u8> {
        let mut bytes = Vec::new();
        for _ in 0..random.random_range(0..=(3 * depth).min(5)) {
            let number = *[1, 1, 2, 2, 3, 3, 4, 4, 4, 5, 6, 7, 8, 100].choose(random).unwrap();
            let wire_type = *[0, 0, 0, 1, 2, 2, 2, 2, 2, 2, 3, 5].choose(random).unwrap();
            put_varint(&mut bytes, number << 3 | wire_type);
            match wire_type {
                0 => put_varint(&mut bytes, *[0, 1, 2, 77, 1 << 32, u64::MAX].choose(random).unwrap()),
                1 => bytes.extend([1; 8]),
                2 => {
                    let child = random_message(random, depth - 1);
                    put_varint(&mut bytes, child.len() as u64);
                    bytes.extend(child);
                }
                3 => {
                    bytes.extend(random_message(random, depth - 1));
                    put_varint(&mut bytes, number << 3 | 4);
                }
                _ => bytes.extend([1; 4]),
            }
        }
        bytes
    }

    fn read(bytes: &Bytes) -> Option<ReplicatedChanges> {
        let mut summary = ChangesSummary::default();
        while !summary.step(bytes, &mut 1).ok()? {}
        let records = fields::list(bytes, RECORDS).flat_map(parse_record);
        let records = records.map(|(revision, record)| ReplicatedRecord {
            key: bytes.slice_ref(record.key),
            main: revision.main,
            sub: revision.sub,
            create_revision: record.create_revision,
            version: record.version,
            lease: record.lease,
            value: bytes.slice_ref(record.value),
        });
        Some(ReplicatedChanges {
            records: records.collect(),
            revision: summary.revision,
            leases: fields::list(bytes, LEASES).flat_map(parse_lease).collect(),
            accounts: summary.accounts.iter().map(ReplicatedAccounts::to_message).collect(),
            compact_revision: summary.compact_revision,
            bump_marker: summary.bump_marker,
            copy_compact_revision: summary.copy_compact_revision,
            completes_copy: summary.completes_copy,
        })
    }

    fn keep_last_by_name<M>(all: &mut Vec<M>, name: fn(&M) -> &[u8]) {
        let named = all
            .drain(..)
            .map(|one| (String::from_utf8_lossy(name(&one)).into_owned(), one));
        *all = std::collections::BTreeMap::from_iter(named).into_values().collect();
    }

    /// Older members decode the whole message, and must reach the same result.
    #[test]
    fn reading_by_field_equals_decoding_the_whole() {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        let groups = [100, 101].map(|depth| [vec![0x0b; depth], vec![0x0c; depth]].concat());
        let messages = (0..30_000).map(|round| {
            let mut bytes = random_message(&mut random, 5);
            if let Some(byte) = bytes.choose_mut(&mut random).filter(|_| round % 3 == 0) {
                *byte = random.random();
            }
            bytes
        });
        for bytes in messages.chain(groups).map(Bytes::from) {
            let mut expected = ringd_proto::depth::decode::<ReplicatedChanges>(bytes.clone()).ok();
            if let Some(changes) = &mut expected {
                changes.accounts = Vec::from_iter(changes.accounts.pop());
                for set in &mut changes.accounts {
                    keep_last_by_name(&mut set.users, |user| &user.name);
                    keep_last_by_name(&mut set.roles, |role| &role.name);
                }
            }
            assert_eq!(read(&bytes), expected, "{bytes:?}");
        }
    }

    #[test]
    fn changes_shrink_unless_they_put_without_compacting() {
        for (version, compact_revision, expected) in [(0, 0, true), (1, 5, false), (1, 6, true)] {
            let records = vec![ReplicatedRecord {
                version,
                ..Default::default()
            }];
            let changes = ReplicatedChanges {
                records,
                compact_revision,
                ..Default::default()
            };
            assert_eq!(is_shrinking(&changes.encode_to_vec(), 5), Ok(expected));
        }
        let malformed_at_the_end = [[0x0a, 0].repeat(STANDBY_FORECAST_FIELDS_MAX + 1), vec![0]].concat();
        assert_eq!(is_shrinking(&malformed_at_the_end, 5), Ok(true));
    }
}
