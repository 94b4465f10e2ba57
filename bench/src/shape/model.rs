//! The contents that the store must have, according to the acknowledged writes.

use crate::noise::SeededRng;
use prost::bytes::Bytes;
use ringd_proto::mvccpb::KeyValue;
use std::fmt::Debug;
use std::io;

const PREFIX: &str = "/shape/keys/";
pub const PREFIX_END: &str = "/shape/keys0";
const NUMBER_DIGITS: usize = 8;
const VALUE_HEAD: &[u8] = b"shape/v1:";
pub const VALUE_BYTES_MIN: usize = VALUE_HEAD.len() + size_of::<u64>();

/// One version of a key.
#[derive(Clone, Copy)]
pub struct Version {
    pub revision: i64,
    pub seed: u64,
    pub bytes: usize,
}

impl Version {
    /// Values begin alike, as real ones do, and sort like their seeds.
    pub fn value(&self) -> Bytes {
        let mut value = vec![0; self.bytes];
        SeededRng::of(&[self.seed]).fill(&mut value);
        value[..VALUE_HEAD.len()].copy_from_slice(VALUE_HEAD);
        value[VALUE_HEAD.len()..VALUE_BYTES_MIN].copy_from_slice(&self.seed.to_be_bytes());
        value.into()
    }
}

#[derive(Default)]
pub struct Model {
    pub padding: String,
    /// By key number, oldest first. A deleted key has none.
    pub history: Vec<Vec<Version>>,
    /// The leases have the IDs from 1 to this.
    pub leases: usize,
}

pub fn expect_equal<T: PartialEq + Debug>(subject: &str, found: T, expected: T) -> io::Result<()> {
    if found == expected {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "wrong {subject}: {found:?} instead of {expected:?}"
    )))
}

pub fn key_number(key: &[u8]) -> io::Result<usize> {
    let digits = key.last_chunk::<NUMBER_DIGITS>();
    let number = digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
    number.ok_or_else(|| io::Error::other(format!("unknown key {}", key.escape_ascii())))
}

impl Model {
    pub fn key(&self, number: usize) -> Bytes {
        format!("{PREFIX}{}{number:0NUMBER_DIGITS$}", self.padding).into()
    }

    pub fn lease_of(&self, number: usize) -> i64 {
        number.checked_rem(self.leases).map_or(0, |lease| lease as i64 + 1)
    }

    pub fn versions(&self, number: usize) -> &[Version] {
        self.history.get(number).map_or(&[], Vec::as_slice)
    }

    pub fn live_keys(&self) -> Vec<usize> {
        Vec::from_iter((0..self.history.len()).filter(|&number| !self.history[number].is_empty()))
    }

    /// Checks that `row` is this version of this key. The first version is 1.
    pub fn check(&self, row: &KeyValue, number: usize, version: usize) -> io::Result<()> {
        let versions = self.versions(number);
        let Some(written) = versions.get(version.wrapping_sub(1)) else {
            return Err(io::Error::other(format!("key {number} has no version {version}")));
        };
        expect_equal("key", &row.key, &self.key(number))?;
        expect_equal("version", row.version, version as i64)?;
        expect_equal("create revision", row.create_revision, versions[0].revision)?;
        expect_equal("mod revision", row.mod_revision, written.revision)?;
        expect_equal("lease", row.lease, self.lease_of(number))?;
        expect_equal("value, equal to the written one", row.value == written.value(), true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_with_any_wrong_field_fails_the_check() {
        let written = Version {
            revision: 5,
            seed: 1,
            bytes: 20,
        };
        let model = Model {
            history: vec![vec![written]],
            ..Model::default()
        };
        let right = KeyValue {
            key: model.key(0),
            create_revision: 5,
            mod_revision: 5,
            version: 1,
            value: written.value(),
            lease: 0,
        };
        model.check(&right, 0, 1).unwrap();
        assert!(model.check(&right, 0, 2).is_err());
        let faults: [fn(&mut KeyValue); 6] = [
            |row| row.key.truncate(3),
            |row| row.value.truncate(19),
            |row| row.create_revision += 1,
            |row| row.mod_revision += 1,
            |row| row.version += 1,
            |row| row.lease += 1,
        ];
        for fault in faults {
            let mut row = right.clone();
            fault(&mut row);
            assert!(model.check(&row, 0, 1).is_err(), "{row:?}");
        }
    }
}
