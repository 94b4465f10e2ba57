//! The simulated member's configuration.

use ringd_config::value_deltas::ValueDeltas;
use ringd_disk::medium::SeededRng;
use ringd_log_core::boot::BootOptions;
use ringd_log_core::boot::directory::PAGE_FILE;
use ringd_log_core::consensus::replica::{Identity, ReplicaOptions};
use ringd_log_core::core::Options;
use ringd_log_core::limits::LOADER_READS;
use ringd_log_core::memory::MemoryLimits;
use ringd_state_machine::mvcc::readers::ActiveReadRevisions;
use ringd_state_machine::state::SKIP_SECRETS;
use ringd_state_machine::state::features::FeatureSet;
use ringd_state_machine::state::lease::LessorConfig;
use ringd_state_machine::state::members::Member;
use ringd_storage::limits::pages::OPERATIONS;
use ringd_storage::{pages, wal};
use std::path::PathBuf;
use std::time::Duration;

/// The member's data directory.
const DATA: &str = "/data";

pub const CLUSTER_ID: u64 = 0xc;
pub const MEMBER_ID: u64 = 0x7;

pub fn data_directory() -> PathBuf {
    DATA.into()
}

pub fn page_file() -> PathBuf {
    PathBuf::from(DATA).join("member").join("snap").join(PAGE_FILE)
}

pub fn page_options() -> pages::Options {
    pages::Options {
        reserve_pages: 128,
        ..pages::Options::new(100..100 + OPERATIONS as u64, SKIP_SECRETS)
    }
}

/// A random configuration with files small enough that a short run exercises segment rotation, purging and the quota.
///
/// As in production, a WAL segment is always larger than a batch.
pub fn draw(random: &mut SeededRng, value_bytes_max: u64) -> BootOptions {
    let segment_bytes = match value_bytes_max {
        ..100 => 64 << 10,
        100..4000 => 1 << 20,
        _ => 8 << 20,
    };
    let quota_bytes = draw_quota(random, value_bytes_max);
    let catchup_entries = [0, 10, 200][random.below(3) as usize];
    let wal = wal::Options {
        segment_bytes,
        max_wals: 1 + random.below(3) as usize,
        pad_batches: random.below(4) == 0,
        ..wal::Options::new(random.bits(), 0..wal::TOKENS)
    };
    let identity = Identity {
        cluster_id: CLUSTER_ID,
        member_id: MEMBER_ID,
    };
    BootOptions {
        data_directory: DATA.into(),
        wal_directory: PathBuf::from(DATA).join("member").join("wal"),
        replica: ReplicaOptions {
            identity: Some(identity),
            election_ticks: 10,
            heartbeat_ticks: 1,
            pre_vote: true,
            catchup_entries,
            force_new_cluster: false,
            wal,
            read_token: wal::TOKENS,
        },
        pages: page_options(),
        decoders: random.below(3) as usize,
        loader_tokens: 10_000..10_000 + LOADER_READS,
        options: Options {
            features: FeatureSet::ALL,
            value_deltas: ValueDeltas::Auto,
            tick: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
            first_id: MEMBER_ID << 48,
            started_at: Duration::ZERO,
            learners_max: 1,
            membership: Default::default(),
            strict_reconfiguration: true,
            catchup_entries,
            quota_bytes,
            takes_large_writes: false,
            memory: MemoryLimits {
                window: 64 << 10,
                ..MemoryLimits::default()
            },
            simple_token_ttl: Duration::from_secs(300),
            auto_compaction: Default::default(),
            protects_space: false,
            compaction_pace: Default::default(),
            disk: None,
        },
        lessor: LessorConfig::default(),
        member: own_record(),
        initial_members: vec![own_record()],
        initial_tick_advance: 0,
        cluster_version: "3.7.0".into(),
        root_password_hash: None,
        enforces_root_password: false,
        readers: ActiveReadRevisions::new(1),
        repair: Default::default(),
    }
}

fn draw_quota(random: &mut SeededRng, value_bytes_max: u64) -> Option<u64> {
    let least = match value_bytes_max {
        ..100 => 512 << 10,
        100..4000 => 2 << 20,
        _ => 8 << 20,
    };
    (random.below(4) == 0).then(|| least + random.below(least))
}

fn own_record() -> Member {
    Member {
        id: MEMBER_ID,
        name: "simulated".into(),
        peer_urls: vec!["http://127.0.0.1:2380".into()],
        ..Default::default()
    }
}
