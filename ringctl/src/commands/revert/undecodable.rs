//! Reads the evidence that `kubernetes::encoding` needs, and finds the earlier values that must not be written.

use super::past::Past;
use ringctl_kubernetes::encoding::{Case, Encoding, Witnesses};
use ringctl_kubernetes::keys::{DEFINITIONS, Registry};
use ringctl_kubernetes::object::Metadata;
use ringctl_kubernetes::stored::StoredValue;
use ringctl_online::failure::Result;
use ringctl_output::progress::Activity;
use ringd_backup::KeySelection;
use ringd_backup::revert::{self, Listing};
use ringd_client::Bytes;
use ringd_client::proto::RangeRequest;
use ringd_keys::printable;
use std::collections::BTreeMap;

/// The values in one page of a search for witnesses, which usually ends at the first.
const WITNESS_PAGE_KEYS: u32 = 50;

/// The keys whose earlier value the apiserver may be unable to decode, each with the cause.
pub(crate) type Doubts = BTreeMap<Bytes, String>;

/// Keys by their resource and by the encoding of their earlier value.
type Groups<'a> = BTreeMap<&'a str, BTreeMap<Encoding, Vec<&'a Bytes>>>;

pub(crate) struct DecodingCheck<'a> {
    pub past: &'a Past,
    pub registry: &'a Registry,
    /// The keys that the revert makes equal to their earlier state.
    pub reverted: &'a KeySelection,
    /// The keys that were read into `earlier`, at `revision`.
    pub read: &'a KeySelection,
    pub earlier: &'a Listing,
    pub revision: i64,
    /// Whether every value must be an object. A prefix can also belong to another application.
    pub expects_objects: bool,
}

impl<'a> DecodingCheck<'a> {
    /// Checks the earlier values of `keys`.
    pub(super) async fn run(&self, keys: Vec<&'a Bytes>) -> Result<Doubts> {
        let progress = Activity::timed("checking encodings");
        let (groups, mut doubts) = self.group(keys);
        for key in groups
            .get(DEFINITIONS)
            .into_iter()
            .flat_map(|group| group.values().flatten())
        {
            if !self.definition_fits_objects(key).await? {
                let cause = "CustomResourceDefinitions: they may lack the version of current objects";
                doubts.insert(Bytes::clone(key), cause.to_string());
            }
        }
        let mut witnesses = Vec::new();
        for (resource, group) in &groups {
            let suffice = |found: &Witnesses| group.keys().all(|encoding| found.suffice_for(encoding, self.revision));
            witnesses.push(self.find_witnesses(resource, &KeySelection::default(), suffice).await?);
        }
        let mut cases = Vec::new();
        for ((resource, group), witnesses) in groups.iter().zip(&witnesses) {
            for (encoding, keys) in group {
                let registry = self.registry;
                cases.push((
                    Case {
                        registry,
                        resource,
                        encoding,
                        witnesses,
                    },
                    keys,
                ));
            }
        }
        let needed: Vec<Bytes> = cases.iter().flat_map(|(case, _)| case.current_keys()).collect();
        let mut current = self.read_current(&needed).await?;
        drop(progress);
        let earlier = self
            .read_earlier(cases.iter().flat_map(|(case, _)| case.earlier_keys()).collect())
            .await?;
        // Definitions come first, because custom objects will be decoded by those that are reverted with them.
        cases.sort_by_key(|(case, _)| case.resource != DEFINITIONS);
        for (case, keys) in cases {
            let doubt = case.doubt(&earlier, &current);
            for &key in keys {
                if let Some(cause) = &doubt {
                    doubts.insert(key.clone(), format!("{}: {cause}", printable(case.resource.as_bytes())));
                } else if case.resource == DEFINITIONS && !doubts.contains_key(key) {
                    current.insert(key.clone(), self.earlier[key].clone());
                }
            }
        }
        Ok(doubts)
    }

    /// Also returns the objects whose resource is unknown.
    fn group(&self, keys: Vec<&'a Bytes>) -> (Groups<'a>, Doubts) {
        let mut groups = Groups::new();
        let mut doubts = Doubts::new();
        for key in keys {
            let Some(stored) = self.earlier.get(key) else { continue };
            let encoding = Encoding::of(&stored.value);
            if encoding == Encoding::Foreign && !self.expects_objects {
                continue;
            }
            if let Some(parsed) = self.registry.parse(key).filter(|parsed| !parsed.name.contains('/')) {
                groups
                    .entry(parsed.resource)
                    .or_default()
                    .entry(encoding)
                    .or_default()
                    .push(key);
            } else if encoding.is_encrypted() || Metadata::read(&stored.value).is_some() {
                let cause = "objects of an unknown resource: pass their apiserver's --etcd-prefix";
                doubts.insert(key.clone(), cause.to_string());
            }
        }
        (groups, doubts)
    }

    async fn find_witnesses(
        &self,
        resource: &str,
        ignored: &KeySelection,
        suffice: impl Fn(&Witnesses) -> bool,
    ) -> Result<Witnesses> {
        let range = RangeRequest::prefix(format!("{}{resource}/", self.registry.prefix()));
        let mut pages = self.past.client.get_pages(range, WITNESS_PAGE_KEYS);
        let mut witnesses = Witnesses::default();
        while !suffice(&witnesses) {
            let Some(page) = pages.next().await.transpose()? else {
                break;
            };
            for pair in page.kvs.iter().filter(|pair| !ignored.contains(&pair.key)) {
                witnesses.add(pair);
            }
        }
        Ok(witnesses)
    }

    /// Whether the earlier CustomResourceDefinition under `key` can decode the objects that the revert leaves alone.
    async fn definition_fits_objects(&self, key: &Bytes) -> Result<bool> {
        let Some((plural, group)) = self.registry.parse(key).and_then(|key| key.name.split_once('.')) else {
            return Ok(true);
        };
        let decode = |state: &Listing| StoredValue::decode(&state.get(key)?.value).into_object();
        let wanted = decode(self.earlier).unwrap_or_default();
        let current = decode(&self.read_current(std::slice::from_ref(key)).await?);
        let objects = self
            .find_witnesses(&format!("{group}/{plural}"), self.reverted, |_| false)
            .await?;
        Ok(objects.fit_definition(&wanted, current.as_ref()))
    }

    async fn read_current(&self, keys: &[Bytes]) -> Result<Listing> {
        let selection: KeySelection = keys.iter().map(KeySelection::key).collect();
        Ok(revert::read_revision(&self.past.client, &selection, 0, &|| {}).await?)
    }

    /// Reads a backup again only for keys that its first pass has not covered.
    async fn read_earlier(&self, keys: Vec<Bytes>) -> Result<Listing> {
        let (known, missing): (Vec<Bytes>, Vec<Bytes>) = keys.into_iter().partition(|key| self.read.contains(key));
        let mut listing = Listing::new();
        if !missing.is_empty() {
            let selection: KeySelection = missing.iter().map(KeySelection::key).collect();
            (_, listing, _) = self.past.read_without_warnings(&selection).await?;
        }
        listing.extend(
            known
                .iter()
                .filter_map(|key| Some((key.clone(), self.earlier.get(key)?.clone()))),
        );
        Ok(listing)
    }
}

/// One line for each of the `causes` of skipped keys, and the remedy.
pub(super) fn notes<'a>(causes: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut counts: BTreeMap<&String, usize> = BTreeMap::new();
    for cause in causes {
        *counts.entry(cause).or_default() += 1;
    }
    let mut notes: Vec<String> = counts
        .iter()
        .map(|(cause, count)| format!("Skipping {count} of {cause}"))
        .collect();
    let remedy = "One value that the apiserver cannot decode fails the lists of its resource in the whole cluster. \
                  Once every apiserver has that key, provider or version, --allow-undecodable writes them";
    notes.extend((!counts.is_empty()).then(|| remedy.to_string()));
    notes
}
