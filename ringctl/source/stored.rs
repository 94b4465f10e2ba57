//! The keys of a file or a backup at one revision, which answer range requests as a server would.

use super::backup::print_warnings;
use super::index::{Index, IndexBuilder, IndexEntry};
use super::limits::INDEXED_VALUE_BYTES_MAX;
use super::spool::Spool;
use aws_lc_rs::digest::{SHA256, digest};
use ringctl_data_files::data_file::{self, DataFile, PairPlace};
use ringctl_online::failure::{Failure, Result};
use ringctl_output::progress::Activity;
use ringd_backup::restore::{KeyVersion, RestorePoint, SourceBackup};
use ringd_client::Bytes;
use ringd_client::proto::range_request::{SortOrder, SortTarget};
use ringd_client::proto::{KeyValue, RangeRequest, RangeResponse, ResponseHeader};
use ringd_proto::ringdpb::{UsageRequest, UsageResponse};
use ringd_state_machine::mvcc::revision::Revision;
use ringd_state_machine::mvcc::usage::KeyspaceUsageTotals;
use std::cell::Cell;
use std::error::Error;
use std::ops::ControlFlow;

/// What a command needs of each version.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    Sizes,
    /// All but the value.
    Fields,
    /// The fields, and the values that are asked for.
    Values,
    /// The same, for a command that asks for all values.
    AllValues,
    /// The fields, and a digest of the value.
    Digests {
        with_values: bool,
    },
}

/// Selects the keys that are indexed.
pub(crate) type KeyFilter<'a> = &'a dyn Fn(&[u8]) -> bool;

/// The first 128 bits of SHA-256.
pub(crate) type ValueDigest = [u64; 2];

pub(super) fn digest_of(value: &[u8]) -> ValueDigest {
    let hash = digest(&SHA256, value);
    let (words, _) = hash.as_ref().as_chunks();
    [u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1])]
}

pub struct StoredKeys {
    pub index: Index,
    pub revision: i64,
    pub compact_revision: i64,
    /// The first revision that `revert` can go back to.
    pub first_restorable: i64,
    /// `None` for a backup, whose values are copied to `values`, because it can only be read in order.
    pub file: Option<DataFile>,
    values: Spool,
}

/// File lock errors suggest the offline flag `--timeout`, whose equivalent here is `--command-timeout`.
pub(super) fn file_failure(error: Box<dyn Error>) -> Failure {
    Failure::error(data_file::describe(&*error, "--command-timeout"))
}

/// The revision of a file that `point` names.
pub(super) fn revision_in(file: &DataFile, point: RestorePoint) -> Result<i64> {
    let RestorePoint::Revision(revision) = point else {
        return Ok(file.revision);
    };
    let first = file.compact_revision.max(1);
    if !(first..=file.revision).contains(&revision) {
        let cause = if revision < first { "compacted" } else { "in its future" };
        return Err(Failure::error(format!(
            "{} has revisions {first} to {}; revision {revision} is {cause}",
            file.path.display(),
            file.revision
        )));
    }
    Ok(revision)
}

/// Whether a range request selects a key.
pub(super) fn is_in_range(range: &RangeRequest, key: &[u8]) -> bool {
    match &range.range_end[..] {
        [] => key == range.key,
        [0] => key >= &range.key[..],
        end => key >= &range.key[..] && key < end,
    }
}

fn entry_of(version: &KeyVersion, detail: Detail) -> IndexEntry {
    let fields = &version.fields;
    let [digest_start, digest_end] = match detail {
        Detail::Digests { .. } => digest_of(fields.value),
        Detail::Sizes | Detail::Fields | Detail::Values | Detail::AllValues => ValueDigest::default(),
    };
    let has_value = detail == Detail::AllValues && fields.value.len() <= INDEXED_VALUE_BYTES_MAX;
    IndexEntry {
        value: has_value.then(|| Bytes::copy_from_slice(fields.value)),
        key: fields.key.to_vec(),
        revision: version.revision.main,
        sub: version.revision.sub,
        create_revision: fields.create_revision,
        version: fields.version,
        lease: fields.lease,
        is_deletion: version.is_tombstone,
        value_bytes: fields.value.len() as u64,
        stored_value_bytes: fields.value.len() as u64,
        time: version.time.map(|time| time.0),
        digest_start,
        digest_end,
        ..IndexEntry::default()
    }
}

impl StoredKeys {
    /// Indexes the keys that `is_selected` accepts.
    pub(super) fn of_file(
        file: DataFile,
        point: RestorePoint,
        is_selected: KeyFilter,
        detail: Detail,
    ) -> Result<StoredKeys> {
        let revision = revision_in(&file, point)?;
        let mut builder = IndexBuilder::default();
        let mut added = Ok(());
        let read = if detail == Detail::Sizes {
            let mut previous = Revision::ZERO;
            file.for_each_size(&mut |main, key, sizes| {
                previous = Revision::new(main, if main == previous.main { previous.sub + 1 } else { 0 });
                if added.is_ok() && main <= revision && is_selected(key) {
                    added = builder.add(IndexEntry {
                        key: key.to_vec(),
                        revision: main,
                        sub: previous.sub,
                        version: sizes.live_version.unwrap_or(0),
                        is_deletion: sizes.live_version.is_none(),
                        value_bytes: sizes.value_bytes as u64,
                        stored_value_bytes: sizes.stored_value_bytes as u64,
                        ..IndexEntry::default()
                    });
                }
            })
        } else {
            file.for_each_version(revision, |version, place| {
                if is_selected(version.fields.key) {
                    added = builder.add(IndexEntry {
                        offset: place.offset,
                        pair_bytes: place.length as u64,
                        ..entry_of(version, detail)
                    });
                }
                added
                    .as_ref()
                    .map_or(ControlFlow::Break(()), |()| ControlFlow::Continue(()))
            })
        };
        added.and(read.map_err(file_failure))?;
        let _progress = Activity::timed("sorting");
        Ok(StoredKeys {
            index: builder.finish()?,
            revision,
            compact_revision: file.compact_revision,
            first_restorable: file.compact_revision,
            file: Some(file),
            values: Spool::default(),
        })
    }

    /// Like [`Self::of_file`], with the history from the last full backup before `point`.
    pub(super) async fn of_backup(
        backup: &SourceBackup,
        point: RestorePoint,
        is_selected: KeyFilter<'_>,
        detail: Detail,
    ) -> Result<StoredKeys> {
        let first_timed = Cell::new(i64::MAX);
        let add = |(builder, values): &mut (IndexBuilder, Spool), version: &KeyVersion| {
            if version.time.is_some() {
                first_timed.set(first_timed.get().min(version.revision.main));
            }
            if !is_selected(version.fields.key) {
                return Ok(());
            }
            let entry = entry_of(version, detail);
            let is_spooled = entry.value.is_none()
                && matches!(
                    detail,
                    Detail::Values | Detail::AllValues | Detail::Digests { with_values: true }
                );
            let offset = values.append(if is_spooled { version.fields.value } else { &[] });
            let added = offset.and_then(|offset| builder.add(IndexEntry { offset, ..entry }));
            added.map_err(|failure| ringd_backup::Error::Refused(failure.message))
        };
        let progress = Activity::fraction("reading the backup");
        let report = |done, total| progress.report(done, total);
        let (restored, (builder, values)) = backup.fold_versions(point, &report, add).await?;
        let index = builder.finish()?;
        drop(progress);
        print_warnings(&restored);
        // That is the revision of the full backup, because only the segments after it record times.
        let first_restorable = restored.revision.min(first_timed.get() - 1);
        Ok(StoredKeys {
            index,
            revision: restored.revision,
            // The segments keep every revision, even those that the cluster has compacted since.
            compact_revision: restored.compact_revision.min(first_restorable).max(0),
            first_restorable,
            file: None,
            values,
        })
    }

    pub fn pair(&self, entry: IndexEntry, has_value: bool) -> Result<KeyValue> {
        let value = match (entry.value, &self.file) {
            _ if !has_value || entry.is_deletion => Bytes::new(),
            (Some(value), _) => value,
            (None, Some(file)) => {
                let place = PairPlace {
                    offset: entry.offset,
                    length: entry.pair_bytes as usize,
                };
                (file.value(Revision::new(entry.revision, entry.sub), place)).map_err(file_failure)?
            }
            (None, None) => self.values.read(entry.offset, entry.value_bytes as usize)?.into(),
        };
        Ok(KeyValue {
            key: entry.key.into(),
            create_revision: entry.create_revision,
            mod_revision: entry.revision,
            version: entry.version,
            value,
            lease: entry.lease,
        })
    }

    /// Answers a request at this revision. A response in key order ends early, with `more`, after about `bytes_max`.
    pub fn range(&self, request: &RangeRequest, bytes_max: usize) -> Result<RangeResponse> {
        let (entries, before) = self.index.seek(&request.key, i64::MAX)?;
        let before_end = match &request.range_end[..] {
            [] => self.index.seek(&[&request.key[..], b"\0"].concat(), i64::MAX)?.1,
            [0] => self.index.keys,
            end => self.index.seek(end, i64::MAX)?.1,
        };
        let count = before_end.saturating_sub(before);
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        let mut found = Vec::new();
        let mut bytes = 0;
        let mut more = false;
        let live = entries.filter(|entry| !entry.as_ref().is_ok_and(|entry| !entry.is_live));
        let candidates = match limit {
            _ if request.count_only => 0,
            // Without an order or a filter, servers sort only the first keys: one more than the limit.
            Some(limit) if request.sort_order() == SortOrder::None && !has_filters(request) => limit.saturating_add(1),
            _ => usize::MAX,
        };
        for entry in live.take(candidates.min(count as usize)) {
            let entry = entry?;
            if !passes_filters(request, &entry) {
                continue;
            }
            more = is_in_key_order(request) && (Some(found.len()) == limit || bytes >= bytes_max);
            if more {
                break;
            }
            bytes += size_of::<KeyValue>() + entry.key.len();
            bytes += if request.keys_only {
                0
            } else {
                entry.value_bytes as usize
            };
            found.push(entry);
        }
        self.sort(&mut found, request)?;
        more |= limit.is_some_and(|limit| found.len() > limit);
        found.truncate(limit.unwrap_or(usize::MAX));
        // Servers answer such a request from their index, which has no leases.
        if request.keys_only && request.sort_target() != SortTarget::Value {
            found.iter_mut().for_each(|entry| entry.lease = 0);
        }
        let pairs = found.into_iter().map(|entry| self.pair(entry, !request.keys_only));
        Ok(RangeResponse {
            header: Some(ResponseHeader {
                revision: self.revision,
                ..ResponseHeader::default()
            }),
            kvs: pairs.collect::<Result<_>>()?,
            more,
            count: count as i64,
        })
    }

    fn sort(&self, entries: &mut Vec<IndexEntry>, request: &RangeRequest) -> Result {
        if is_in_key_order(request) {
            return Ok(());
        }
        let mut ranked = Vec::new();
        for entry in entries.drain(..) {
            let rank = match request.sort_target() {
                SortTarget::Key => (0, entry.key.clone().into()),
                SortTarget::Value => (0, self.pair(entry.clone(), true)?.value),
                SortTarget::Create => (entry.create_revision, Default::default()),
                SortTarget::Mod => (entry.revision, Default::default()),
                SortTarget::Version => (entry.version, Default::default()),
            };
            ranked.push((rank, entry));
        }
        ranked.sort_by(|(one, _), (other, _)| match request.sort_order() {
            SortOrder::Descend => other.cmp(one),
            SortOrder::Ascend | SortOrder::None => one.cmp(other),
        });
        entries.extend(ranked.into_iter().map(|(_, entry)| entry));
        Ok(())
    }

    /// Totals the space by prefix, as a running member does.
    pub fn usage(&self, tally: KeyspaceUsageTotals) -> Result<UsageResponse> {
        self.usage_of(&|_| true, tally)
    }

    /// Like [`Self::usage`], but the keys that are not selected count only for the size of the whole store.
    pub fn usage_of(&self, is_selected: KeyFilter, mut tally: KeyspaceUsageTotals) -> Result<UsageResponse> {
        let others = KeyspaceUsageTotals::new(&UsageRequest::default());
        let mut others = others.map_err(|error| Failure::error(error.to_string()))?;
        let _progress = Activity::timed("summing");
        for entry in self.index.entries() {
            let entry = entry?;
            let totals = if is_selected(&entry.key) {
                &mut tally
            } else {
                &mut others
            };
            totals.add(&entry.key, entry.sizes());
        }
        let mut response = tally.finish();
        response.stored_bytes += others.finish().stored_bytes;
        let (size, in_use) = (self.file.as_ref()).map_or((response.stored_bytes, None), DataFile::sizes);
        Ok(UsageResponse {
            header: Some(ringd_proto::etcdserverpb::ResponseHeader {
                revision: self.revision,
                ..Default::default()
            }),
            db_size: size as i64,
            db_size_in_use: in_use.unwrap_or(response.stored_bytes.min(size)) as i64,
            ..response
        })
    }
}

fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_target() == SortTarget::Key && request.sort_order() != SortOrder::Descend
}

fn has_filters(request: &RangeRequest) -> bool {
    let of_mod = [request.min_mod_revision, request.max_mod_revision];
    let of_create = [request.min_create_revision, request.max_create_revision];
    of_mod != [0, 0] || of_create != [0, 0]
}

fn passes_filters(request: &RangeRequest, entry: &IndexEntry) -> bool {
    let is_within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
    is_within(entry.revision, request.min_mod_revision, request.max_mod_revision)
        && is_within(
            entry.create_revision,
            request.min_create_revision,
            request.max_create_revision,
        )
}
