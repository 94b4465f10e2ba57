//! Compares the membership after an import with etcd's, over generated histories of accepted and rejected changes.
//! `RINGD_MEMBERSHIP_HISTORIES` sets the number of histories for each etcd, and `RINGD_SEED` the first seed.
//!
//! The changes are written into etcd's WAL as committed entries, and etcd applies them at its next startup. So a
//! history needs no quorum, and can use an ID twice, as two requests with the same URL in the same second do.

use super::{FIRST_SEGMENT, member_path};
use prost::Message;
use raft::eraftpb::{ConfChange, EntryType};
use rand::{RngExt, SeedableRng};
use ringd_log_core::consensus::convert::kind;
use ringd_storage::wal::offline::{SegmentReader, SegmentWriter};
use ringd_storage::wal::{Entry, HardState, Metadata, SegmentName, WalRecordPayload};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufWriter, Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use support::conversion::dry_run;
use support::conversion::{LAZY_COMMITS, copy_over};
use support::server::{Program, Server};
use support::{number_from_environment, wait};

/// The IDs that a history uses are 1 to `IDS`, and its URLs have the numbers below `URLS`.
const IDS: u64 = 4;
const URLS: usize = 6;
const ROUNDS_MAX: usize = 2;
/// Each round ends by adding a voter with an ID from here on. It shows that the round is applied.
const LAST_ID: u64 = 100;

/// A change of the member with an ID, and the number of a URL.
#[derive(Clone, Copy, Debug)]
enum Change {
    AddVoter(u64, usize),
    AddLearner(u64, usize),
    Promote(u64),
    Update(u64, usize),
    Remove(u64),
}

/// One run of etcd.
#[derive(Debug, Default)]
struct Round {
    changes: Vec<Change>,
    takes_snapshot: bool,
    /// Whether etcd is killed before its database has the changes.
    is_lazy: bool,
}

#[derive(Debug)]
struct History {
    learners_max: usize,
    rounds: Vec<Round>,
}

impl History {
    fn of(learners_max: usize, changes: &[Change]) -> History {
        let round = Round {
            changes: changes.to_vec(),
            ..Default::default()
        };
        let rounds = vec![round];
        History { learners_max, rounds }
    }

    fn generate(seed: u64) -> History {
        let random = &mut rand_chacha::ChaCha8Rng::seed_from_u64(seed);
        let mut rounds = Vec::new();
        for _ in 0..random.random_range(1..=ROUNDS_MAX) {
            let length = random.random_range(2..12);
            let changes = (0..length).map(|_| {
                let id = random.random_range(1..=IDS);
                // An ID is a hash of the URL, which two IDs can share.
                let url = id as usize % 3;
                match random.random_range(0..12) {
                    0..5 => Change::AddLearner(id, url),
                    5..8 => Change::AddVoter(id, url),
                    8 => Change::Promote(id),
                    9 => Change::Remove(id),
                    _ => Change::Update(id, random.random_range(0..URLS)),
                }
            });
            rounds.push(Round {
                changes: changes.collect(),
                takes_snapshot: random.random_ratio(1, 3),
                is_lazy: random.random_ratio(1, 4),
            });
        }
        let learners_max = random.random_range(1..=2);
        History { learners_max, rounds }
    }
}

impl Change {
    fn encode(self, urls: &[String]) -> ConfChange {
        let member = |id: u64, url: usize| json!({ "id": id, "peerURLs": [urls[url]] });
        let (change_type, node_id, mut context) = match self {
            Change::AddVoter(id, url) => (kind::ADD, id, member(id, url)),
            Change::AddLearner(id, url) => (kind::ADD_LEARNER, id, member(id, url)),
            Change::Promote(id) => (kind::ADD, id, json!({ "id": id, "peerURLs": null, "isPromote": true })),
            Change::Update(id, url) => (kind::UPDATE, id, member(id, url)),
            Change::Remove(id) => (kind::REMOVE, id, json!({})),
        };
        context["isLearner"] = (change_type == kind::ADD_LEARNER).into();
        ConfChange {
            change_type,
            node_id,
            context: context.to_string().into(),
            id: 0,
        }
    }
}

/// Appends committed changes to the WAL of a stopped etcd.
fn append(server: &Server, changes: impl Iterator<Item = ConfChange>) {
    let path = member_path(server, "wal").join(FIRST_SEGMENT);
    let (name, mut records) = (SegmentName::parse(FIRST_SEGMENT).expect("a name"), Vec::new());
    let reader = SegmentReader::new(fs::File::open(&path).expect("a segment"), 1 << 20);
    let read = reader.read(name, None, true, |record| {
        records.push(record);
        Ok::<_, std::convert::Infallible>(())
    });
    read.expect("a valid segment");
    let identity = records.iter().find_map(|record| match record {
        WalRecordPayload::Metadata(identity) => Some(*identity),
        _ => None,
    });
    let identity: Metadata = identity.expect("a metadata record");
    let (file, mut state, mut index) = (fs::File::create(&path).expect("a segment"), HardState::default(), 0);
    let mut writer = SegmentWriter::begin(BufWriter::new(&file), name, 0, &identity, &state, 1).expect("a head");
    for record in records {
        match record {
            WalRecordPayload::Entry(entry) => {
                index = entry.index;
                writer.entry(&entry).expect("an entry");
            }
            WalRecordPayload::Snapshot(snapshot) if snapshot.index > 0 => writer.snapshot(&snapshot).expect("a record"),
            WalRecordPayload::State(found) => state = found,
            _ => {}
        }
    }
    for change in changes {
        index += 1;
        let entry = Entry {
            term: state.term,
            index,
            kind: EntryType::EntryConfChange as u64,
            data: change.encode_to_vec().into(),
        };
        writer.entry(&entry).expect("an entry");
    }
    state.commit = index;
    writer.hard_state(&state).expect("a hard state");
    writer.finish(0).expect("the segment is written");
    file.set_len(1 << 20).expect("space for etcd's records");
}

/// The peer URLs and the role of each member.
type MemberList = BTreeMap<u64, (Value, bool)>;

/// The member list that a server gives its peers, once that has the member `last_id`. `None` if the server exits.
fn wait_for_members(server: &mut Server, last_id: u64) -> Option<MemberList> {
    wait::until("the last member is listed", || {
        if !server.is_running() {
            return Ok(None);
        }
        let response = fetch_members(server).unwrap_or_default();
        let member = |member: &Value| {
            let is_learner = member["isLearner"] == true;
            (
                member["id"].as_u64().expect("an ID"),
                (member["peerURLs"].clone(), is_learner),
            )
        };
        let list: MemberList = response.iter().map(member).collect();
        if list.contains_key(&last_id) {
            Ok(Some(list))
        } else {
            Err(list)
        }
    })
}

fn fetch_members(server: &Server) -> Option<Vec<Value>> {
    let mut stream = TcpStream::connect(server.peer_address()).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    stream
        .write_all(b"GET /members HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()
}

/// The learners of the last configuration that etcd's raft has logged.
fn raft_learners(server: &Server) -> Vec<u64> {
    let log = server.log();
    let (_, rest) = log.rsplit_once("switched to configuration").expect("a configuration");
    let learners = rest
        .lines()
        .next()
        .and_then(|line| line.split_once("learners=(")?.1.split(')').next());
    let ids = learners.unwrap_or_default().split_whitespace();
    ids.map(|id| id.parse().expect("an ID")).collect()
}

/// Runs a history on a copy of `origin`, then imports the result. Returns whether the import accepted it.
fn check_history(origin: &Server, history: &History) -> bool {
    println!("{history:?}");
    let program = origin.program();
    // These only reserve the ports of members that never start.
    let absent = [(); URLS + ROUNDS_MAX].map(|()| Server::prepare(program, &[]));
    let urls = absent.each_ref().map(Server::peer_url);
    let mut server = Server::prepare(program, &[]);
    copy_over(&origin.data_directory(), &server.data_directory());
    let limit = (program != Program::Etcd351).then(|| format!("--max-learners={}", history.learners_max));
    let (mut wanted, mut last_id) = (MemberList::new(), 0);
    for (number, round) in history.rounds.iter().enumerate() {
        last_id = LAST_ID + number as u64;
        let changes = round
            .changes
            .iter()
            .copied()
            .chain([Change::AddVoter(last_id, URLS + number)]);
        append(&server, changes.map(|change| change.encode(&urls)));
        let mut flags = vec!["--log-level=info"];
        flags.extend(limit.as_deref());
        flags.extend(round.takes_snapshot.then_some("--snapshot-count=1"));
        flags.extend(if round.is_lazy {
            &LAZY_COMMITS[..]
        } else {
            &["--backend-batch-limit=1"]
        });
        server.set_arguments(&flags);
        let snapshots = server.log().matches("saved snapshot").count();
        server.spawn().expect("etcd starts");
        wanted = wait_for_members(&mut server, last_id).expect("etcd applies the changes");
        if round.takes_snapshot {
            wait::until("etcd takes a snapshot", || {
                server.log().matches("saved snapshot").count() != snapshots
            });
        }
        server.kill();
    }
    let learners = raft_learners(&server);
    let predicted = dry_run(&server, &[]);
    server.set_program(Program::Ringd);
    server.set_arguments(&Vec::from_iter(limit.as_deref()));
    server.spawn().expect("ringd starts");
    let Some(found) = wait_for_members(&mut server, last_id) else {
        // Only etcd 3.5.1 lists an updated learner as a voter, which ringd cannot represent.
        assert!(program == Program::Etcd351 && server.log().contains("lists it as a voter after `member update`"));
        predicted.expect(1, &["lists it as a voter after `member update`"]);
        return false;
    };
    predicted.expect(0, &[]);
    assert_eq!(found, wanted);
    let found_learners = found.iter().filter(|(_, (_, is_learner))| *is_learner);
    assert_eq!(Vec::from_iter(found_learners.map(|(id, _)| *id)), learners);
    true
}

/// A stopped etcd that has set its cluster and storage versions.
fn origin(program: Program) -> Server {
    let mut server = Server::start(program, &["--heartbeat-interval=10", "--election-timeout=100"]);
    server.stop();
    // Shorter files are faster to copy.
    append(&server, std::iter::empty());
    let _ = fs::remove_file(member_path(&server, "wal/0.tmp"));
    server
}

fn check_histories(program: Program) {
    use Change::{AddLearner, AddVoter, Promote, Remove, Update};
    let origin = origin(program);
    // The second learner is rejected, and added as a voter in the same second.
    let voter_after_rejection = [AddLearner(1, 1), AddLearner(2, 2), AddVoter(2, 2)];
    assert!(check_history(&origin, &History::of(1, &voter_after_rejection)));
    // With a higher limit it is accepted, and the voter is rejected.
    assert!(check_history(&origin, &History::of(2, &voter_after_rejection)));
    let reused_url = [
        AddLearner(1, 1),
        AddLearner(2, 1),
        Promote(1),
        Update(1, 3),
        AddVoter(2, 1),
        Remove(3),
    ];
    assert!(check_history(&origin, &History::of(1, &reused_url)));
    let is_imported = check_history(&origin, &History::of(1, &[AddLearner(1, 1), Update(1, 2)]));
    assert_eq!(is_imported, program != Program::Etcd351);

    let first = support::seed(0);
    for seed in first..first + number_from_environment("RINGD_MEMBERSHIP_HISTORIES", 3) {
        print!("{program:?}, RINGD_SEED={seed}: ");
        if !check_history(&origin, &History::generate(seed)) {
            println!("refused");
        }
    }
}

#[test]
fn imported_membership_is_that_of_etcd_3_5() {
    check_histories(Program::Etcd351);
}

#[test]
fn imported_membership_is_that_of_etcd_3_6() {
    check_histories(Program::Etcd36);
}

#[test]
fn imported_membership_is_that_of_etcd_3_7() {
    check_histories(Program::Reference);
}
