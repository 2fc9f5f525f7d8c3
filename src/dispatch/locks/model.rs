//! Model check of the transaction order: every interleaving of a few transactions on a few shards, with the real [`Locks`].
//!
//! A transaction is posted to all its shards in one step, as the mesh does. A one-shot transaction runs each part when it is
//! granted; a holding one runs when all parts are granted, and then releases them one message at a time. A barrier may be refused
//! while it waits, and is then posted again.
//!
//! Checked in every run: nothing deadlocks, no two grants overlap, and on each key the transactions run in the order of posting.

use super::{LockRequest, Locks, Ticket};
use kvshard::keyspace::KeyHasher;
use std::collections::{HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

/// Keys of one shard as letters; `*` is the whole shard.
type Keys = &'static str;

#[derive(Clone, Copy)]
struct Txn {
    holds: bool,
    /// By shard; empty: the shard is not needed.
    keys: &'static [Keys],
}

#[derive(Clone, Hash)]
enum Mail {
    Part(usize),
    Release(Ticket, usize),
}

#[derive(Clone, Default, Hash)]
struct Progress {
    /// The position of the latest posting among all postings. `None`: the transaction is to be posted.
    posted: Option<usize>,
    grants: Vec<(usize, Ticket)>,
    refusals: usize,
    has_retried: bool,
    parts_run: usize,
}

#[derive(Clone)]
struct Shard {
    mailbox: VecDeque<Mail>,
    locks: Locks<usize>,
    holders: Vec<usize>,
    /// The transactions that have run here, in order.
    history: Vec<usize>,
}

#[derive(Clone)]
struct World<'a> {
    txns: &'a [Txn],
    progress: Vec<Progress>,
    shards: Vec<Shard>,
    postings: usize,
    /// A fault for the check to find: parts of every other transaction are posted ahead of earlier mail on the last shard.
    is_disordered: bool,
}

fn conflict(one: Keys, other: Keys) -> bool {
    one == "*" || other == "*" || one.chars().any(|key| other.contains(key))
}

impl World<'_> {
    fn parts(&self, txn: usize) -> Vec<usize> {
        (0..self.shards.len()).filter(|&shard| !self.txns[txn].keys[shard].is_empty()).collect()
    }

    fn post(&mut self, txn: usize) {
        self.progress[txn].posted = Some(self.postings);
        self.postings += 1;
        for shard in self.parts(txn) {
            match self.is_disordered && txn % 2 == 1 && shard + 1 == self.shards.len() {
                true => self.shards[shard].mailbox.push_front(Mail::Part(txn)),
                false => self.shards[shard].mailbox.push_back(Mail::Part(txn)),
            }
        }
    }

    fn read_mail(&mut self, at: usize) -> Result<(), String> {
        let shard = &mut self.shards[at];
        match shard.mailbox.pop_front().expect("there is mail") {
            Mail::Part(txn) => match self.txns[txn].keys[at] {
                "*" => shard.locks.request(LockRequest::Shard, txn),
                keys => shard.locks.request(LockRequest::Keys(keys.bytes().map(|key| shard.locks.id(&[key])).collect()), txn),
            },
            Mail::Release(ticket, txn) => {
                shard.locks.release(ticket);
                let held = shard.holders.iter().position(|&holder| holder == txn).expect("it holds");
                shard.holders.remove(held);
            }
        }
        self.grant(at)
    }

    fn grant(&mut self, at: usize) -> Result<(), String> {
        while let Some((ticket, txn)) = self.shards[at].locks.grant_next() {
            if self.shards[at].holders.iter().any(|&other| conflict(self.txns[txn].keys[at], self.txns[other].keys[at])) {
                return Err(format!("{txn} is granted keys that are held"));
            }
            if self.txns[txn].holds {
                self.shards[at].holders.push(txn);
                self.progress[txn].grants.push((at, ticket));
            } else {
                self.shards[at].locks.release(ticket);
                self.run(txn, at)?;
            }
        }
        Ok(())
    }

    fn run(&mut self, txn: usize, at: usize) -> Result<(), String> {
        let is_later = |&&other: &&usize| self.progress[other].posted > self.progress[txn].posted;
        let mut later = self.shards[at].history.iter().filter(is_later);
        if let Some(other) = later.find(|&&other| conflict(self.txns[txn].keys[at], self.txns[other].keys[at])) {
            return Err(format!("{other} has overtaken {txn}"));
        }
        self.shards[at].history.push(txn);
        self.progress[txn].parts_run += 1;
        Ok(())
    }

    /// All shards have answered a holding transaction: it runs, or gives up its grants to retry.
    fn conclude(&mut self, txn: usize) -> Result<(), String> {
        let refusals = std::mem::take(&mut self.progress[txn].refusals);
        for (at, ticket) in std::mem::take(&mut self.progress[txn].grants) {
            self.shards[at].mailbox.push_back(Mail::Release(ticket, txn));
            if refusals == 0 {
                self.run(txn, at)?;
            }
        }
        if refusals > 0 {
            self.progress[txn].posted = None;
            self.progress[txn].has_retried = true;
        }
        Ok(())
    }

    fn successors(&self) -> Result<Vec<Self>, String> {
        let mut all = Vec::new();
        let mut step = |act: &dyn Fn(&mut Self) -> Result<(), String>| {
            all.push(self.clone());
            act(all.last_mut().expect("just pushed"))
        };
        for (txn, progress) in self.progress.iter().enumerate() {
            if progress.posted.is_none() {
                step(&|world| {
                    world.post(txn);
                    Ok(())
                })?;
            } else if progress.grants.len() + progress.refusals == self.parts(txn).len() {
                step(&|world| world.conclude(txn))?;
            }
        }
        for (at, shard) in self.shards.iter().enumerate() {
            if !shard.mailbox.is_empty() {
                step(&|world| world.read_mail(at))?;
            }
            let may_be_refused = |&&txn: &&usize| self.txns[txn].holds && self.txns[txn].keys[at] == "*";
            for &txn in shard.locks.waiting().filter(may_be_refused).filter(|&&txn| !self.progress[txn].has_retried) {
                step(&|world| {
                    world.progress[txn].refusals += world.shards[at].locks.withdraw(|&other| other == txn).len();
                    world.grant(at)
                })?;
            }
        }
        Ok(all)
    }

    /// The waiting requests and the order of posting determine the state of the locks.
    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.progress.hash(&mut hasher);
        for Shard { mailbox, locks, holders, history } in &self.shards {
            (mailbox, locks.waiting().collect::<Vec<_>>(), holders, history).hash(&mut hasher);
        }
        hasher.finish()
    }
}

/// Returns the number of states.
fn check(txns: &[Txn], is_disordered: bool) -> Result<usize, String> {
    let locks = Locks::new(KeyHasher::new([1, 2, 3, 4], 1));
    let shard = Shard { mailbox: VecDeque::new(), locks, holders: Vec::new(), history: Vec::new() };
    let progress = vec![Progress::default(); txns.len()];
    let shards = vec![shard; txns[0].keys.len()];
    let mut open = vec![World { txns, progress, shards, postings: 0, is_disordered }];
    let mut seen = HashSet::new();
    while let Some(world) = open.pop() {
        let next = world.successors()?;
        let has_ended = (0..txns.len()).all(|txn| world.progress[txn].parts_run == world.parts(txn).len());
        if next.is_empty() && !(has_ended && world.shards.iter().all(|shard| shard.locks.is_quiet())) {
            return Err("deadlock".to_owned());
        }
        open.extend(next.into_iter().filter(|world| seen.insert(world.fingerprint())));
    }
    Ok(seen.len())
}

const fn holding(keys: &'static [Keys]) -> Txn {
    Txn { holds: true, keys }
}

const fn one_shot(keys: &'static [Keys]) -> Txn {
    Txn { holds: false, keys }
}

#[test]
fn every_interleaving_keeps_the_order_of_posting() {
    let cases: [&[Txn]; 6] = [
        &[holding(&["a", "b"]), holding(&["a", "b"]), holding(&["aa", "bb"])],
        &[holding(&["a", "b", ""]), holding(&["", "b", "c"]), holding(&["a", "", "c"])],
        &[holding(&["a", "b"]), one_shot(&["ac", "d"]), one_shot(&["c", "d"]), one_shot(&["c", ""])],
        &[holding(&["a", "b"]), holding(&["*", "*"]), one_shot(&["c", "b"])],
        &[holding(&["*", "*"]), holding(&["*", "*"]), holding(&["a", ""])],
        &[holding(&["a", "b"]), one_shot(&["*", "*"]), one_shot(&["c", "d"]), holding(&["c", ""])],
    ];
    for (number, txns) in cases.into_iter().enumerate() {
        let states = check(txns, false).unwrap_or_else(|fault| panic!("case {number}: {fault}"));
        assert!(states > 100, "case {number} has {states} states");
    }
}

#[test]
fn the_check_finds_mailboxes_that_disagree() {
    assert!(check(&[holding(&["a", "b"]), holding(&["a", "b"])], true).is_err());
    assert!(check(&[one_shot(&["a", "b"]), one_shot(&["a", "b"])], true).is_err());
}
