//! Checks that transactions whose fragments run at different moments still have a serial order.
//!
//! Whatever uses a key after a transaction comes after that transaction, as does whatever uses a key after that. A transaction must
//! never come after one that comes after it. Sets of keys are bit sets.

use std::collections::{BTreeMap, HashMap, HashSet};

#[derive(Default)]
pub(crate) struct Order {
    /// The transactions that may have fragments left.
    open: BTreeMap<usize, Followers>,
    /// The keys that each transaction has used since the oldest open one began.
    used: HashMap<usize, u64>,
}

/// What comes after a transaction.
#[derive(Default)]
struct Followers {
    transactions: HashSet<usize>,
    keys: u64,
}

impl Order {
    pub(crate) fn begin(&mut self, transaction: usize) {
        self.open.insert(transaction, Followers::default());
    }

    pub(crate) fn end(&mut self, transaction: usize) {
        self.open.remove(&transaction);
        if self.open.is_empty() {
            self.used.clear();
        }
    }

    /// Notes that a transaction, or a command on its own (`None`), uses `keys`. False: there is no serial order any more.
    pub(crate) fn access(&mut self, by: Option<usize>, keys: u64) -> bool {
        let all = by.map_or(keys, |by| *self.used.entry(by).and_modify(|used| *used |= keys).or_insert(keys));
        for (transaction, followers) in self.open.iter_mut().filter(|(transaction, _)| Some(**transaction) != by) {
            let earlier = self.used.get(transaction).unwrap_or(&0) | followers.keys;
            if keys & earlier != 0 || by.is_some_and(|by| followers.transactions.contains(&by)) {
                followers.transactions.extend(by);
                followers.keys |= all;
            }
        }
        by.and_then(|by| self.open.get(&by)).is_none_or(|followers| followers.keys & keys == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_serial(accesses: &[(Option<usize>, u64)]) -> bool {
        let mut order = Order::default();
        [1, 2].into_iter().for_each(|transaction| order.begin(transaction));
        accesses.iter().all(|&(by, keys)| order.access(by, keys))
    }

    #[test]
    fn a_cycle_is_found_and_nothing_else() {
        assert!(is_serial(&[(Some(1), 1), (Some(2), 1), (Some(1), 2), (Some(2), 2)]));
        assert!(is_serial(&[(Some(1), 1), (None, 2), (None, 1), (Some(1), 2)]));
        assert!(!is_serial(&[(Some(1), 1), (Some(2), 2), (Some(2), 1), (Some(1), 2)]));
        assert!(!is_serial(&[(Some(1), 1), (None, 1 | 4), (None, 4 | 2), (Some(1), 2)]));
    }
}
