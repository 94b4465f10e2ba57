//! The table of meetings, and the stored form of a lineage.

use super::file::{LineageWriter, Move, StoredLineage};
use super::*;
use ringd_disk::disk::{Disk, Operation};
use ringd_disk::faulty::FaultyDisk;
use std::path::Path;

const NIGHT: Origin = Origin::Restore {
    revision: 7,
    digest: Some(1),
};
const NOON: Origin = Origin::Restore {
    revision: 7,
    digest: Some(2),
};

fn by_etcdutl(revision: i64) -> Origin {
    Origin::Restore { revision, digest: None }
}

fn lineage(id: u64, origin: Origin) -> Lineage {
    Lineage {
        id,
        origin,
        founded_at: id,
        index: 5,
    }
}

/// The standing of member 1 or 2, in a cluster in which only member 2 has not run.
fn standing(member_id: u64, claim: Claim) -> Standing {
    Standing {
        member_id,
        claim,
        awaited: vec![2],
        ..Standing::default()
    }
}

#[test]
fn rule_72_both_members_of_a_pair_get_the_verdict_of_the_table() {
    use Claim::{Founded, Founding};
    let first = Founded(lineage(1, NIGHT));
    for (one, two, expected) in [
        (Claim::None, Claim::None, Ok(())),
        (Claim::None, Founding(NIGHT), Ok(())),
        (Claim::None, first, Ok(())),
        (Founding(NIGHT), Founding(NIGHT), Ok(())),
        (Founding(NIGHT), Founding(NOON), Err(Mismatch::OtherData)),
        (Founding(NIGHT), Founding(Origin::Bootstrap), Err(Mismatch::OtherData)),
        (Founding(NIGHT), Founding(by_etcdutl(7)), Ok(())),
        (Founding(NIGHT), Founding(by_etcdutl(8)), Err(Mismatch::OtherData)),
        (first, Founding(NIGHT), Ok(())),
        (first, Founding(NOON), Err(Mismatch::OtherData)),
        (Founded(lineage(1, Origin::Upgrade)), Founding(NOON), Ok(())),
        (Founding(NIGHT), first, Err(Mismatch::HasRun(1))),
        (first, first, Ok(())),
        (first, Founded(lineage(2, NIGHT)), Err(Mismatch::OtherLineage)),
    ] {
        let mut one = standing(1, one);
        let two = standing(2, two);
        assert_eq!([one.admits(&two), two.admits(&one)], [expected; 2], "{one:?} {two:?}");
        one.is_outdated = true;
        assert_eq!([one.admits(&two), two.admits(&one)], [Err(Mismatch::Outdated(1)); 2]);
    }
}

#[test]
fn rule_74_later_lineage_outranks_an_earlier_one_unless_it_is_a_bootstrap() {
    let origins = [Origin::Bootstrap, NIGHT, Origin::Recovery { parent: 1 }];
    for (earlier, later) in origins.into_iter().flat_map(|one| origins.map(|other| (one, other))) {
        let wins = later != Origin::Bootstrap;
        let [earlier, later] = [lineage(1, earlier), lineage(2, later)];
        assert_eq!([later.outranks(&earlier), earlier.outranks(&later)], [wins, !wins]);
    }
}

#[test]
fn standing_that_cannot_be_read_is_that_of_etcd() {
    let own = standing(1, Claim::Founded(lineage(u64::MAX, NIGHT)));
    assert_eq!(Standing::decode(own.encode().as_deref()), own);
    for header in [
        None,
        Some(""),
        Some("{"),
        Some(r#"{"claim":"later"}"#),
        Some(r#"{"later":1}"#),
    ] {
        assert_eq!(Standing::decode(header), Standing::default(), "{header:?}");
    }
}

fn stored() -> StoredLineage {
    StoredLineage {
        claim: Claim::Founded(lineage(3, NIGHT)),
        awaited: vec![2],
        last_move: Move {
            index: 9,
            time: 1_800_000_000_000,
            former_urls: vec!["http://old:2380".to_string()],
        },
        outdated: Some("why".to_string()),
    }
}

/// Reads a file with this line of JSON, and a checksum that is off by `error`.
fn read(json: &str, error: u32) -> Result<StoredLineage, LineageFileError> {
    let mut disk = FaultyDisk::new(1);
    let snap = Path::new("/");
    StoredLineage::default().write(&mut disk, snap).unwrap();
    let text = format!("{json}\n{:08x}\n", crc32c::crc32c(json.as_bytes()) ^ error);
    disk.tamper(&snap.join(LINEAGE_FILE), |contents| contents.write(0, text.as_bytes()));
    StoredLineage::read(&mut disk, snap)
}

#[test]
fn file_of_format_1_opens_and_a_corrupt_or_later_one_is_not_believed() {
    let sample = include_str!("sample-format-1.json").trim_end();
    assert_eq!(read(sample, 0).unwrap(), stored());
    assert_eq!(read(sample, 1).unwrap(), StoredLineage::default());
    let later = read(&sample.replace(r#""format":1"#, r#""format":2"#), 0).unwrap_err();
    assert!(later.to_string().contains("it has format 2"), "{later}");
}

#[test]
fn power_cut_during_a_write_leaves_the_old_file_or_the_new_one() {
    let snap = Path::new("/snap");
    let mut disk = FaultyDisk::new(1);
    disk.call(Operation::CreateDirectory { path: snap.into() }).unwrap();
    disk.call(Operation::SyncDirectory { path: "/".into() }).unwrap();
    let old = StoredLineage {
        claim: Claim::Founding(NIGHT),
        ..StoredLineage::default()
    };
    old.write(&mut disk, snap).unwrap();
    let mut writer = LineageWriter::new(snap.into());
    writer.begin(&stored());
    while !writer.is_idle() {
        writer.submit(&mut disk);
        let mut completions = Vec::new();
        while completions.is_empty() {
            disk.wait(&mut completions);
        }
        writer.completed(completions.remove(0).result).unwrap();
        for seed in 0..20 {
            let found = StoredLineage::read(&mut disk.after_power_cut(seed), snap).unwrap();
            assert!(found == stored() || found == old && !writer.is_idle(), "{found:?}");
        }
    }
}
