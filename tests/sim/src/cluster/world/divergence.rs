//! Gives one member another value for a key, with valid checksums, and updates that key through it or through another
//! member. No member may exit, raise an alarm or get the odd value, and a delta entry must raise the warning and take
//! the odd member out of service. Also plays the transport's part when members compare their values and hashes.
//!
//! Seeded runs do this under load, but after the other faults: a member that needs a snapshot while the healthy ones
//! are down rightly takes the odd one's.

use super::snapshots::{SnapshotTransfer, directory};
use crate::cluster::member::Member;
use crate::cluster::{InjectedBug, SimulatedCluster};
use crate::member::{page_file, page_options};
use crate::model::{Op, Put, TxnCompareCondition};
use crate::observe::{KeyVersionReader, published};
use bytes::Bytes;
use raft::eraftpb::Message;
use ringd_disk::medium::SeededRng;
use ringd_injected_bugs::ServerBug;
use ringd_log_core::boot::{applied, read_state};
use ringd_log_core::mailbox::messages::Request;
use ringd_log_core::peer_protocol::hashes::{Difference, MemberHashes};
use ringd_log_core::peer_protocol::messages::{HashRequest, TransportEvent, VersionQuery, VersionReply};
use ringd_log_core::snapshots::receiver::{self, SnapshotReceiver};
use ringd_state_machine::mvcc::compactions::KvHash;
use ringd_state_machine::mvcc::record::KeyValueView;
use ringd_state_machine::state::backend::EtcdDbExporter;
use ringd_state_machine::state::delta::find_version;
use ringd_state_machine::state::hash::KvHasher;
use ringd_state_machine::state::range::ReadableRevisions;
use ringd_state_machine::state_table::Operation;
use ringd_storage::pages::PageStore;
use std::error::Error;
use std::time::Duration;

/// A key that the workload does not touch.
const KEY: &str = "odd";
/// A second one, whose difference outlasts an update and a compaction of the first.
const UNTOUCHED_KEY: &str = "odd too";
const VALUE_BYTES: usize = 2_000;
/// The most time that a request for a peer's values, or its reply, takes.
const DELAY_MAX_US: u64 = 300_000;

/// A request for a peer's values, or its reply.
struct VersionExchange {
    due_us: u64,
    requester: u64,
    peer: u64,
    query: VersionQuery,
    reply: Option<VersionReply>,
}

/// The exchanges in flight. One in five requests and replies is lost.
pub(super) struct VersionExchanges {
    random: SeededRng,
    in_flight: Vec<VersionExchange>,
}

impl Default for VersionExchanges {
    fn default() -> VersionExchanges {
        VersionExchanges::new(SeededRng::new(0))
    }
}

impl VersionExchanges {
    pub fn new(random: SeededRng) -> VersionExchanges {
        let in_flight = Vec::new();
        VersionExchanges { random, in_flight }
    }

    pub fn send(
        &mut self,
        (requester, peer): (u64, u64),
        query: VersionQuery,
        reply: Option<VersionReply>,
        now_us: u64,
    ) {
        if self.random.below(5) > 0 {
            self.in_flight.push(VersionExchange {
                due_us: now_us + self.random.below(DELAY_MAX_US),
                requester,
                peer,
                query,
                reply,
            });
        }
    }
}

/// Responds as the peer endpoint does; `None` if a value cannot be read.
fn respond(member: &mut Member, query: &VersionQuery, reports_difference: bool) -> Option<VersionReply> {
    let core = member.core.as_ref()?;
    let view = published(core);
    let reply = |applied_index, base, next| {
        Some(VersionReply {
            query: query.clone(),
            applied_index,
            base,
            next,
        })
    };
    if member.features().is_empty() {
        return reply(u64::MAX, None, None);
    } else if view.revision < query.base_revision {
        return None;
    }
    let value = |revision: i64| {
        let found = find_version(&core.state().index().pin(), &query.key, revision);
        let Some(found) = found.filter(|_| revision <= view.revision) else {
            return Some(None);
        };
        let stored = KeyVersionReader::new(&member.disk).record(&view, found).ok()?;
        Some(Some(Bytes::copy_from_slice(KeyValueView::decode(&stored)?.value)))
    };
    let (base, next) = (value(query.base_revision)?, value(query.next_revision)?);
    if base.as_deref().is_some_and(|own| crc32c::crc32c(own) != query.checksum) && reports_difference {
        member.requests.push(Request::DataDiffers);
    }
    reply(view.applied_index, base, next)
}

/// The hash that member `asking` gets. An outvoted member gives its peers none, but still computes its own.
fn hash_at(member: &Member, revision: i64, asking: u64) -> Option<(u64, KvHash)> {
    let is_own = asking == member.id && member.difference == Some(Difference::Outvoted);
    let core = (member.core.as_ref()).filter(|core| is_own || core.states().allows(Operation::PeerHash))?;
    let (view, index) = (published(core), core.state().index());
    let readable = ReadableRevisions {
        revision: view.revision,
        compact_revision: view.compact_revision,
    };
    let (mut hasher, keys) = (KvHasher::new(revision, readable).ok()?, index.pin());
    while !hasher.prepare(&keys) {}
    for (revision, tombstone, stored) in KeyVersionReader::new(&member.disk).records_after(&view, 0).ok()? {
        hasher.feed(&keys, revision, tombstone, KeyValueView::decode(&stored)?.key, &stored);
    }
    Some((member.id, hasher.finish()))
}

/// The right and the wrong value of a key in a script.
fn scripted_values(key: &str) -> [Vec<u8>; 2] {
    let mut random = SeededRng::new(key.len() as u64);
    let right = Vec::from_iter((0..VALUE_BYTES).map(|_| b'a' + random.below(4) as u8));
    let mut wrong = right.clone();
    wrong[VALUE_BYTES / 2] = b'!';
    [right, wrong]
}

/// Replaces a value in the page file of a stopped member, by way of etcd's format, which has no checksums. The file
/// must have one of the `old` values.
fn replace_value(member: &mut Member, old: &[&[u8]], new: &[u8]) -> Result<(), Box<dyn Error>> {
    let compression = member.compression();
    let store = PageStore::open(&mut member.disk, &page_file(), page_options())?;
    let (state, applied) = (
        read_state(&mut member.disk, &store)?,
        applied(store.root(), &page_file())?,
    );
    let mut message = Message::default();
    let metadata = message.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (applied.position.index, applied.position.term);
    metadata.conf_state = Some(applied.conf_state);
    let exporter = EtcdDbExporter::new(store.root().clone(), state.removed_records());
    let (mut transfer, mut bytes) = (SnapshotTransfer::bbolt(message.clone(), exporter, 0, 0), Vec::new());
    while let Some(part) = transfer.part(Some(&member.disk))? {
        bytes.extend(part);
    }
    let find = |value: &&[u8]| bytes.windows(value.len()).position(|window| window == *value);
    let at = old.iter().find_map(find).ok_or("no checkpoint has the value")?;
    bytes[at..at + new.len()].copy_from_slice(new);
    member.disk.close_cleanly();
    let disk = &mut member.disk.helper(u64::MAX);
    let mut receiver = SnapshotReceiver::begin(disk, &directory(), message)?;
    receiver.append(disk, &bytes)?;
    receiver.finish(disk, compression)?;
    receiver::stage(disk, &directory());
    Ok(())
}

impl SimulatedCluster {
    pub(super) fn restore_warning(&mut self, id: u64) {
        let member = self.member(id);
        member
            .inbox
            .extend(member.difference.map(TransportEvent::DifferenceRecorded));
    }

    /// Whether a member has other data, and is out of service for that reason.
    pub(super) fn is_outvoted(&self, id: u64) -> bool {
        self.members.get(&id).is_some_and(|member| {
            let is_out_of_service = member.core.as_ref().is_some_and(|core| !core.is_ready());
            member.is_diverged && member.difference == Some(Difference::Outvoted) && is_out_of_service
        })
    }

    pub(super) fn ask_peers(
        &mut self,
        id: u64,
        queries: Vec<VersionQuery>,
        comparison: Option<HashRequest>,
    ) -> Result<(), String> {
        for query in queries {
            if !self.members.values().any(|member| member.is_diverged) {
                return Err(format!(
                    "member {id} cannot expand an entry, although none has diverged"
                ));
            }
            for peer in self.members.keys().filter(|peer| **peer != id) {
                self.mixed.versions.send((id, *peer), query.clone(), None, self.now_us);
            }
        }
        let Some(HashRequest { voters, includes_own }) = comparison else {
            return Ok(());
        };
        let is_peer = |other: &Member| other.cluster_id == self.members[&id].cluster_id && self.can_talk(id, other.id);
        let asked =
            || (self.members.values()).filter(|other| if other.id == id { includes_own } else { is_peer(other) });
        let mut hashes = MemberHashes {
            voters,
            hashes: asked().filter_map(|member| hash_at(member, 0, id)).collect(),
        };
        for revision in hashes.common_revisions(id) {
            let missing = Vec::from_iter(asked().filter(|member| hashes.lacks(member.id, revision)));
            hashes.add_earlier(missing.into_iter().filter_map(|member| hash_at(member, revision, id)));
        }
        let (took, now_us) = (Duration::ZERO, self.now_us);
        // A member that ignores the hashes tells nobody either, so the odd member stays available as a source.
        let tells = self.canary != InjectedBug::Server(ServerBug::IgnoresHashes);
        let outvoted = asked()
            .map(|member| member.id)
            .filter(|peer| tells && *peer != id && hashes.outvote(*peer));
        for peer in Vec::from_iter(outvoted) {
            self.member(peer).requests.push(Request::DataDiffers);
            self.member(peer).wake(now_us);
        }
        self.member(id).requests.push(Request::Hashes { hashes, took });
        self.member(id).wake(now_us);
        Ok(())
    }

    /// Creates two keys, and gives member `id` other values for them.
    pub(super) fn alter(&mut self, id: u64) -> Result<(), String> {
        for key in [KEY, UNTOUCHED_KEY] {
            let [right, wrong] = scripted_values(key);
            self.execute(Op::put(key, right.clone()))?;
            self.restart_with_value(id, &right, &wrong, None)?;
        }
        self.wait("deltas are in use again", |world| world.makes_deltas(id))
    }

    /// Updates the first of those keys, as a client does that has read the wrong value.
    pub(super) fn update_altered(&mut self, via: u64) -> Result<(), String> {
        let [_, mut value] = scripted_values(KEY);
        value[0] = b'+';
        (self.update_odd_key(via, value)?.map(drop)).ok_or_else(|| "the update has failed".to_string())
    }

    /// Checks that only member `id` has the wrong values, and ends its difference.
    pub(super) fn mend(&mut self, id: u64) -> Result<(), String> {
        self.await_calm()?;
        let odd = hash_at(&self.members[&id], 0, id)
            .ok_or("the odd member has no hash")?
            .1;
        let hashes = self.members.values().filter_map(|member| hash_at(member, 0, id));
        if hashes.filter(|(_, hash)| *hash == odd).count() > 1 {
            return Err("the wrong value has spread".to_string());
        }
        for key in [KEY, UNTOUCHED_KEY] {
            self.execute(Op::put(key, Vec::new()))?;
        }
        self.compact_all()?;
        self.await_checkpoint(id)?;
        self.await_agreement(id)
    }

    fn await_agreement(&mut self, odd: u64) -> Result<(), String> {
        self.wait("the warnings have ended", |world| {
            world.current().iter().all(|id| world.members[id].difference.is_none())
        })?;
        let member = self.member(odd);
        (member.is_diverged, member.is_tainted) = (false, false);
        self.await_calm()
    }

    pub(super) fn deliver_versions(&mut self) {
        let (now_us, exchanges) = (self.now_us, &mut self.mixed.versions);
        for exchange in Vec::from_iter(exchanges.in_flight.extract_if(.., |exchange| exchange.due_us <= now_us)) {
            let VersionExchange {
                requester, peer, query, ..
            } = exchange;
            if !self.can_talk(requester, peer) {
                continue;
            }
            let receiver = if exchange.reply.is_some() { requester } else { peer };
            let member = self.members.get_mut(&receiver).expect("the member is up");
            member.wake(now_us);
            if let Some(reply) = exchange.reply {
                let reply = Box::new(reply);
                member.inbox.push(TransportEvent::Versions { from: peer, reply });
            } else if let Some(reply) = respond(member, &query, self.canary != InjectedBug::UnreportedDifference) {
                self.mixed.versions.send((requester, peer), query, Some(reply), now_us);
            }
        }
    }

    /// Call this when the cluster has recovered from the other faults.
    pub(super) fn diverge_a_member(&mut self) -> Result<(), String> {
        let Some(mut random) = self.mixed.divergence.take() else {
            return Ok(());
        };
        (self.members.values_mut()).for_each(|member| member.disk.clear_faults());
        self.await_autopilot()?;
        self.wait("the fence is removed", |world| world.ledger.model().fence.is_none())?;
        self.await_settled()?;
        let members = self.current();
        // Only a delta entry reveals the difference to the log core, and only a quorum of the others can decide it.
        if self.voters().len() < 3 || !members.iter().all(|id| self.makes_deltas(*id)) {
            return Ok(());
        }
        let [odd, other] = [(); 2].map(|()| members[random.below(members.len() as u64) as usize]);
        let via = if random.coin() { odd } else { other };
        self.diverge([odd, via, other])
    }

    /// Creates the key through `other`, gives `odd` another value for it, and updates it through `via`.
    pub(super) fn diverge(&mut self, [odd, via, other]: [u64; 3]) -> Result<(), String> {
        (self.is_load_running, self.load_target) = (true, None);
        let value: Vec<u8> = (0..VALUE_BYTES).map(|_| b'a' + self.random.below(4) as u8).collect();
        // A compaction would remove the difference, which would end the warning.
        let compactions = std::mem::take(&mut self.plan.profile.compactions);
        if self.update_odd_key(other, value.clone())?.is_some() {
            self.update_diverged_key(odd, via, value)?;
        }
        self.plan.profile.compactions = compactions;
        Ok(())
    }

    fn await_calm(&mut self) -> Result<(), String> {
        if self.is_load_running {
            return self.await_settled();
        }
        self.await_followers()
    }

    fn makes_deltas(&self, id: u64) -> bool {
        (self.members[&id].core.as_ref()).is_some_and(|core| core.raft_status().uses_deltas())
    }

    /// Makes a guarded put of [`KEY`]. Returns its token, unless it is lost or refused.
    fn update_odd_key(&mut self, via: u64, value: Vec<u8>) -> Result<Option<u64>, String> {
        let live = self.ledger.model().alive_at(KEY, i64::MAX);
        let (key, revision) = (KEY.to_string(), live.map_or(0, |live| live.revision.main));
        let op = Op::Txn {
            key: key.clone(),
            condition: TxnCompareCondition::ModRevision(revision),
            then: vec![Op::Put(Put { key, value, lease: 0 })],
            otherwise: Vec::new(),
        };
        let patient = self.mixed.cancellations.take();
        self.send_op(0, via, op);
        self.mixed.cancellations = patient;
        let (token, until_us) = (self.tokens, self.now_us + 10_000_000);
        self.wait("a guarded put is applied", |world| {
            world.ledger.answer(token).is_some() || world.now_us > until_us
        })?;
        Ok(self.ledger.answer(token).filter(|answer| answer.is_ok).map(|_| token))
    }

    fn update_diverged_key(&mut self, odd: u64, via: u64, value: Vec<u8>) -> Result<(), String> {
        let mut other = value.clone();
        other[VALUE_BYTES / 2] = b'!';
        let installed = self.report.installed;
        self.restart_with_value(odd, &value, &other, None)?;
        // A member that has already found the difference makes no delta entries.
        self.wait("deltas are in use again", |world| {
            world.makes_deltas(via) || world.members[&via].difference.is_some()
        })?;
        // The client has read the value from the member that it writes to.
        let mut update = if via == odd { other.clone() } else { value.clone() };
        update[0] = b'+';
        if (self.update_odd_key(via, update)?).is_some_and(|token| self.ledger.was_delta(token)) {
            self.wait("the difference is reported", |world| {
                world.members[&odd].difference.is_some()
                    && world
                        .current()
                        .iter()
                        .any(|id| *id != odd && world.members[id].difference.is_some())
            })?;
            self.wait("the odd member is out of service", |world| {
                world.is_outvoted(odd) || world.members[&odd].difference.is_none()
            })?;
            self.report.divergences += 1;
        }
        self.restart_with_value(odd, &other, &value, Some(installed))?;
        self.await_agreement(odd)
    }

    /// Waits until a member's checkpoint has the entries that are applied now.
    pub(super) fn await_checkpoint(&mut self, id: u64) -> Result<(), String> {
        let index = self.ledger.applied();
        self.wait("a checkpoint has the applied entries", |world| {
            let core = world.members.get_mut(&id).and_then(|member| member.core.as_mut());
            core.is_some_and(|core| {
                let is_stored = core.pages().root().fields().applied_index >= index;
                if !is_stored && core.is_checkpoint_done() {
                    core.request_checkpoint();
                }
                is_stored
            })
        })
    }

    /// If `new` is the right value, a snapshot beyond the `installed` ones may have brought it back already.
    fn restart_with_value(&mut self, id: u64, old: &[u8], new: &[u8], installed: Option<u64>) -> Result<(), String> {
        self.await_calm()?;
        self.await_checkpoint(id)?;
        let may_be_right = installed.is_some_and(|installed| self.report.installed > installed);
        let old: &[&[u8]] = if may_be_right { &[old, new] } else { &[old] };
        let member = self.members.get_mut(&id).expect("the member exists");
        member.exit_cleanly();
        replace_value(member, old, new).map_err(|error| format!("failed to alter member {id}: {error}"))?;
        (member.is_diverged, member.is_tainted) = (true, true);
        // The member keeps its `--value-deltas`.
        let switches_deltas = std::mem::take(&mut self.plan.switches_deltas);
        self.start(id)?;
        self.plan.switches_deltas = switches_deltas;
        self.await_calm()
    }
}
