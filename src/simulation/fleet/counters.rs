//! The history of a primary whose keys are counters, and the check that a reader sees a state that the primary has had.
//!
//! Each counter has one writer, so its value says which of the writes to it a node has run. A state is valid if it has whole
//! transactions, and if with each write it has all that were acknowledged before that one was sent.

use std::ops::Range;

/// An increment of one counter.
struct Write {
    /// The moments at which it was sent and acknowledged. `u64::MAX`: it is not acknowledged.
    sent: u64,
    acknowledged: u64,
    /// The other counter of the same transaction, with the value that it has afterwards.
    partner: Option<(usize, usize)>,
}

pub(crate) struct Counters {
    /// For each counter, its writes in order.
    writes: Vec<Vec<Write>>,
    /// A logical clock that orders the writers' sends and reads.
    moment: u64,
}

pub(crate) fn key(counter: usize) -> String {
    format!("counter{counter}")
}

impl Counters {
    pub(crate) fn new(count: usize) -> Counters {
        Counters { writes: (0..count).map(|_| Vec::new()).collect(), moment: 0 }
    }

    /// The counters' values once all writes have run.
    pub(crate) fn latest(&self) -> Vec<usize> {
        self.writes.iter().map(Vec::len).collect()
    }

    /// Records an increment of `counter`, in one transaction with an increment of `partner`. Returns the commands to send.
    pub(crate) fn write(&mut self, counter: usize, partner: Option<usize>) -> Vec<String> {
        self.moment += 1;
        let after = |counter: usize| (counter, self.writes[counter].len() + 1);
        let (own, other) = (after(counter), partner.map(after));
        let write = |partner| Write { sent: self.moment, acknowledged: u64::MAX, partner };
        self.writes[counter].push(write(other));
        let Some((partner, value)) = other else { return vec![format!("INCR {}", key(counter))] };
        self.writes[partner].push(write(Some(own)));
        let (first, second) = (key(counter), key(partner));
        match self.moment % 2 {
            0 => vec![format!("MSET {first} {} {second} {value}", own.1)],
            _ => vec!["MULTI".to_owned(), format!("INCR {first}"), format!("INCR {second}"), "EXEC".to_owned()],
        }
    }

    /// Records that the writer of these counters has all its replies.
    pub(crate) fn acknowledge(&mut self, counters: Range<usize>) {
        self.moment += 1;
        for writes in &mut self.writes[counters] {
            let open = writes.iter_mut().rev().take_while(|write| write.acknowledged == u64::MAX);
            open.for_each(|write| write.acknowledged = self.moment);
        }
    }

    /// Checks the values of all counters, read in one command.
    pub(crate) fn check(&self, found: &[usize]) -> Result<(), String> {
        let mut newest = (0, 0);
        for (counter, (&value, writes)) in found.iter().zip(&self.writes).enumerate() {
            let run = writes.get(..value).ok_or_else(|| format!("{} is {value} after {} writes", key(counter), writes.len()))?;
            if let Some((partner, least)) = run.iter().filter_map(|write| write.partner).find(|(of, least)| found[*of] < *least) {
                return Err(format!("half a transaction: {} is {value}, and {} is below {least}", key(counter), key(partner)));
            }
            newest = newest.max((run.last().map_or(0, |write| write.sent), counter));
        }
        let lacks = |&counter: &usize| self.writes[counter].get(found[counter]).is_some_and(|next| next.acknowledged < newest.0);
        match (0..found.len()).find(lacks) {
            Some(counter) => {
                Err(format!("{} lacks a write that was acknowledged before the last to {} was sent", key(counter), key(newest.1)))
            }
            None => Ok(()),
        }
    }
}

#[test]
fn only_states_of_the_primary_are_valid() {
    let mut counters = Counters::new(4);
    counters.write(0, None);
    counters.write(1, None);
    counters.acknowledge(0..1);
    counters.write(2, Some(3));
    for valid in [[0, 0, 0, 0], [0, 1, 0, 0], [1, 0, 1, 1], [1, 1, 1, 1]] {
        assert_eq!(counters.check(&valid), Ok(()));
    }
    assert!(counters.check(&[0, 1, 1, 1]).is_err(), "a later write without an acknowledged one");
    assert!(counters.check(&[1, 1, 1, 0]).is_err(), "half a transaction");
    assert!(counters.check(&[2, 1, 1, 1]).is_err(), "a write has run twice");
}
