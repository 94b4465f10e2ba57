//! Single-key workloads, in random or sequential order.

use super::{FreeCallSlot, Workload};
use crate::load::template::{Call, RequestTemplate};

/// A workload of single-key calls that mixes up to two request templates evenly.
pub struct SingleKeyWorkload {
    pub templates: Vec<RequestTemplate>,
    pub keys: u64,
    /// The next sequential key; `None` for random keys.
    pub next: Option<u64>,
}

impl Workload for SingleKeyWorkload {
    fn templates(&self) -> &[RequestTemplate] {
        &self.templates
    }

    fn next(&mut self, turn: FreeCallSlot) -> Option<Call> {
        let second = self.templates.len() > 1 && turn.random >> 63 == 1;
        let key = match &mut self.next {
            Some(next) => std::mem::replace(next, (*next + 1) % self.keys),
            None => turn.random % self.keys,
        };
        Some(Call {
            template: usize::from(second),
            key,
            ..Call::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::turn;
    use super::*;

    #[test]
    fn sequential_keys_wrap_around() {
        let mut mix = SingleKeyWorkload {
            templates: vec![RequestTemplate::put(8)],
            keys: 2,
            next: Some(0),
        };
        let keys: Vec<_> = (0..5).map(|_| mix.next(turn(0, 99)).unwrap().key).collect();
        assert_eq!(keys, [0, 1, 0, 1, 0]);
    }
}
