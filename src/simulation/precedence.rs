//! Checks that one order agrees with every connection's: in the replies, and in the replication stream.
//!
//! Transactions are the nodes of a graph. One precedes another if it has used a key first, or if its connection has sent it first.
//! A cycle means that no serial order explains the replies.

use kvshard::effects::{EXEC, MULTI};
use std::collections::{BTreeMap, HashMap};

#[derive(Default)]
pub(crate) struct Precedence {
    /// The transactions that follow each one directly, with the reason.
    successors: BTreeMap<usize, Vec<(usize, String)>>,
    last_user: HashMap<Vec<u8>, usize>,
    /// For each command, the number of its transaction in the stream; `None`: it stands there several times.
    streamed: HashMap<Vec<u8>, Option<usize>>,
    streamed_transactions: usize,
    is_in_multi: bool,
    /// Commands that were posted before the node had a stream have no place, and no replica gets them.
    pub is_stream_unread: bool,
    /// Pairs of writes that one connection has sent in this order.
    sent: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Precedence {
    pub(crate) fn access(&mut self, transaction: usize, key: &[u8]) {
        if let Some(earlier) = self.last_user.insert(key.to_vec(), transaction) {
            self.add(earlier, transaction, format!("key {}", String::from_utf8_lossy(key)));
        }
    }

    pub(crate) fn add(&mut self, earlier: usize, later: usize, why: String) {
        if earlier != later {
            self.successors.entry(earlier).or_default().push((later, why));
        }
    }

    /// Notes the stream's next command, in RESP.
    pub(crate) fn streamed(&mut self, command: Vec<u8>) {
        if self.is_stream_unread {
            return;
        }
        self.streamed_transactions += usize::from(!self.is_in_multi);
        self.is_in_multi = (self.is_in_multi || command == MULTI) && command != EXEC;
        self.streamed.entry(command).and_modify(|known| *known = None).or_insert(Some(self.streamed_transactions));
    }

    /// Notes two writes of one connection, in RESP. No other command may have the same text as an effect.
    pub(crate) fn sent(&mut self, earlier: Vec<u8>, later: Vec<u8>) {
        self.sent.push((earlier, later));
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        for (earlier, later) in &self.sent {
            if let [Some(Some(first)), Some(Some(second))] = [earlier, later].map(|command| self.streamed.get(command))
                && first > second
            {
                let [earlier, later] = [earlier, later].map(|command| super::workload::text(command));
                return Err(format!("the stream has two writes of a connection reversed: {earlier} and {later}"));
            }
        }
        self.find_cycle().map_or(Ok(()), |cycle| Err(format!("no one order has these steps: {}", cycle.join("; "))))
    }

    fn find_cycle(&self) -> Option<Vec<&str>> {
        // True while a transaction is on the path.
        let mut visited: HashMap<usize, bool> = HashMap::new();
        for &root in self.successors.keys() {
            let mut path = Vec::from_iter((!visited.contains_key(&root)).then_some((root, 0, "")));
            while let Some((transaction, next, _)) = path.last_mut() {
                let step = self.successors.get(transaction).and_then(|all| all.get(*next));
                visited.insert(*transaction, step.is_some());
                *next += 1;
                match step.map(|(later, why)| (*later, why.as_str(), visited.get(later))) {
                    None => _ = path.pop(),
                    Some((later, why, None)) => path.push((later, 0, why)),
                    Some((later, why, Some(true))) => {
                        let cycle = path.iter().skip_while(|(transaction, ..)| *transaction != later).skip(1);
                        return Some(cycle.map(|(.., why)| *why).chain([why]).collect());
                    }
                    Some((.., Some(false))) => {}
                }
            }
        }
        None
    }
}

#[test]
fn two_pipelines_that_cross_have_no_order() {
    let mut precedence = Precedence::default();
    for (transaction, key) in [(2, b"b"), (3, b"b"), (4, b"a"), (1, b"a")] {
        precedence.access(transaction, key);
    }
    precedence.add(1, 2, "the first client".to_owned());
    assert_eq!(precedence.check(), Ok(()));
    precedence.add(3, 4, "the second client".to_owned());
    assert!(precedence.check().is_err());
}
