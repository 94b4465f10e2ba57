//! A table of totals by name whose size is bounded, whatever names clients choose.
//!
//! A full table evicts the half of its rows with the lowest weights. So names with high totals keep their rows even if
//! they appear late, which a table that only stops admitting names would not achieve. A name that returns after an
//! eviction starts again from zero.

use hashbrown::HashMap;

/// A row of a [`HeavyHitters`] table, with a weight that ranks it for eviction.
pub trait WeightedTableRow: Default {
    /// The row's weight. Rows with lower weights are evicted first.
    fn weight(&self) -> u64;
}

/// A table of at most `capacity` rows by name, which evicts the rows with the lowest weights.
#[derive(Debug)]
pub struct HeavyHitters<V> {
    rows: HashMap<Box<[u8]>, V>,
    capacity: usize,
}

impl<V: WeightedTableRow> HeavyHitters<V> {
    /// Creates an empty table of `capacity` rows, at least one.
    pub fn new(capacity: usize) -> HeavyHitters<V> {
        HeavyHitters {
            rows: HashMap::new(),
            capacity: capacity.max(1),
        }
    }

    /// Evicts at least half of the rows, unless `additional` new ones fit. Returns whether it did.
    pub fn reserve(&mut self, additional: usize, mut evicted: impl FnMut(V)) -> bool {
        if self.rows.is_empty() || self.rows.len() + additional <= self.capacity {
            return false;
        }
        let mut weights: Vec<u64> = self.rows.values().map(V::weight).collect();
        let (_, &mut median, _) = weights.select_nth_unstable(self.rows.len() / 2);
        let light = self.rows.extract_if(|_, row| row.weight() <= median);
        light.for_each(|(_, row)| evicted(row));
        true
    }

    /// The row of `name`, which is created if necessary. Call [`Self::reserve`] first.
    pub fn row(&mut self, name: &[u8]) -> &mut V {
        let entry = self.rows.raw_entry_mut().from_key(name);
        let (_, row) = entry.or_insert_with(|| (name.into(), V::default()));
        row
    }

    /// All rows, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &V)> {
        self.rows.iter().map(|(name, row)| (&**name, row))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl WeightedTableRow for u64 {
        fn weight(&self) -> u64 {
            *self
        }
    }

    #[test]
    fn late_heavy_name_survives_a_flood_and_nothing_is_lost() {
        let mut table = HeavyHitters::<u64>::new(16);
        let mut evicted = 0;
        for number in 0..10_000u32 {
            let is_heavy = number >= 5000 && number % 2 == 0;
            let name = if is_heavy { u32::MAX } else { number };
            table.reserve(1, |row| evicted += row);
            *table.row(&name.to_be_bytes()) += 1;
            assert!(table.iter().count() <= 16);
        }
        assert!(*table.row(&u32::MAX.to_be_bytes()) >= 2499);
        assert_eq!(table.iter().map(|(_, row)| row).sum::<u64>() + evicted, 10_000);
    }
}
