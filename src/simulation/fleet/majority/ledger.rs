//! What clients have learned about a few keys, and the check that one order of writes explains it.
//!
//! A write appends its own number to some of the keys, so a value lists the writes that made it, and the length that APPEND
//! returns is the write's position in that list. Once a reply has shown a write at a position, it must stay there. A write without
//! a reply may show at any later time, or never.

use std::ops::Range;

pub(crate) const KEYS: usize = 3;
/// The bytes that a write appends: five digits and a comma.
const ENTRY_BYTES: usize = 6;

/// For each key, a number of entries.
pub(crate) type Lengths = [usize; KEYS];

pub(crate) struct Ledger {
    /// What the keys' names begin with.
    prefix: String,
    writes: Vec<Write>,
    /// For each key, the write at each position. `None`: replies have only shown later positions.
    entries: [Vec<Option<usize>>; KEYS],
}

struct Write {
    keys: Range<usize>,
    /// The entries that were known when the write was sent.
    floor: Lengths,
    positions: [Option<usize>; KEYS],
    is_refused: bool,
}

/// The text that a write appends.
pub(crate) fn entry(write: usize) -> String {
    format!("{write:05},")
}

impl Ledger {
    pub(crate) fn new(prefix: &str) -> Ledger {
        Ledger { prefix: prefix.to_owned(), writes: Vec::new(), entries: Default::default() }
    }

    pub(crate) fn name(&self, key: usize) -> String {
        format!("{}{key}", self.prefix)
    }

    /// The keys as the arguments of a command.
    pub(crate) fn names(&self, keys: Range<usize>) -> String {
        keys.map(|key| self.name(key)).collect::<Vec<_>>().join(" ")
    }

    /// The entries that a command must find if it is sent now.
    pub(crate) fn floor(&self) -> Lengths {
        self.entries.each_ref().map(Vec::len)
    }

    /// Records that a write is sent, and returns its number.
    pub(crate) fn begin(&mut self, keys: Range<usize>) -> usize {
        self.writes.push(Write { keys, floor: self.floor(), positions: [None; KEYS], is_refused: false });
        self.writes.len() - 1
    }

    pub(crate) fn refuse(&mut self, write: usize) -> Result<(), String> {
        self.writes[write].is_refused = true;
        match self.writes[write].positions.iter().position(Option::is_some) {
            Some(key) => Err(format!("write {write} is refused after it was read in {}", self.name(key))),
            None => Ok(()),
        }
    }

    /// Checks and records the lengths that a write's APPENDs have returned.
    pub(crate) fn acknowledge(&mut self, write: usize, lengths_bytes: &[usize]) -> Result<(), String> {
        let keys = self.writes[write].keys.clone();
        if lengths_bytes.len() != keys.len() || lengths_bytes.iter().any(|bytes| *bytes == 0 || bytes % ENTRY_BYTES != 0) {
            return Err(format!("write {write} to {} returns the lengths {lengths_bytes:?}", self.names(keys)));
        }
        keys.zip(lengths_bytes).try_for_each(|(key, bytes)| self.pin(write, key, bytes / ENTRY_BYTES - 1))
    }

    /// Checks and records the values that one command has read from a primary. `floor` is from when the command was sent.
    pub(crate) fn observe(&mut self, keys: Range<usize>, floor: Lengths, values: &[&[u8]]) -> Result<(), String> {
        if values.len() != keys.len() {
            return Err(format!("{} values for {}", values.len(), self.names(keys)));
        }
        let mut found = [0; KEYS];
        for (key, value) in keys.clone().zip(values) {
            found[key] = value.len() / ENTRY_BYTES;
            if found[key] < floor[key] {
                return Err(format!("stale or lost: {} has {} of {} known writes", self.name(key), found[key], floor[key]));
            }
            for (position, entry) in value.chunks(ENTRY_BYTES).enumerate() {
                let write = str::from_utf8(entry).ok().and_then(|entry| entry.strip_suffix(',')?.parse::<usize>().ok());
                let write = write.filter(|write| self.writes.get(*write).is_some_and(|write| write.keys.contains(&key)));
                let write = write.ok_or_else(|| format!("nobody has written {} to {}", entry.escape_ascii(), self.name(key)))?;
                self.pin(write, key, position)?;
            }
        }
        let is_torn = |write: &Write| {
            let mut read = write.keys.clone().filter(|key| keys.contains(key));
            let shows = |key: usize| write.positions[key].is_some_and(|position| position < found[key]);
            read.clone().any(shows) && !read.all(shows)
        };
        match self.writes.iter().position(is_torn) {
            Some(write) => Err(format!("half a transaction: write {write} to {}", self.names(self.writes[write].keys.clone()))),
            None => Ok(()),
        }
    }

    /// Records that a reply has shown the write with this `number` at a `position` of a key.
    fn pin(&mut self, number: usize, key: usize, position: usize) -> Result<(), String> {
        let write = &mut self.writes[number];
        let entries = &mut self.entries[key];
        entries.resize(entries.len().max(position + 1), None);
        let why = if write.is_refused {
            "it was answered with an error".to_owned()
        } else if let Some(other) = entries[position].replace(number).filter(|other| *other != number) {
            format!("write {other} was there, so one of them is lost")
        } else if let Some(other) = write.positions[key].replace(position).filter(|other| *other != position) {
            format!("it was also applied at {other}")
        } else if position < write.floor[key] {
            format!("{} writes were known before it was sent", write.floor[key])
        } else {
            return Ok(());
        };
        Err(format!("write {number} is at {position} of {}, but {why}", self.name(key)))
    }
}

#[test]
fn a_majority_ledger_rejects_each_anomaly() {
    // Write 0 is acknowledged, 1 is a transaction without a reply, 2 is refused, and 3 has no reply.
    let read = |reads: &[[&[usize]; 2]]| {
        let mut ledger = Ledger::new("key");
        for keys in [0..1, 0..2, 0..1, 0..1] {
            ledger.begin(keys);
        }
        ledger.acknowledge(0, &[ENTRY_BYTES])?;
        ledger.refuse(2)?;
        reads.iter().try_for_each(|lists| {
            let values = lists.map(|writes| writes.iter().copied().map(entry).collect::<String>());
            ledger.observe(0..2, ledger.floor(), &values.each_ref().map(String::as_bytes))
        })
    };
    assert_eq!(read(&[[&[0], &[]], [&[0, 3], &[]], [&[0, 3, 1], &[1]]]), Ok(()));
    let fails = |reads: &[[&[usize]; 2]], words: &str| assert!(read(reads).is_err_and(|why| why.contains(words)), "{words}");
    fails(&[[&[], &[]]], "has 0 of 1");
    fails(&[[&[0, 3], &[]], [&[0], &[]]], "has 1 of 2");
    fails(&[[&[3], &[]]], "one of them is lost");
    fails(&[[&[0, 2], &[]]], "answered with an error");
    fails(&[[&[0, 1], &[]]], "half a transaction");
    fails(&[[&[0, 3, 3], &[]]], "also applied");
    fails(&[[&[0], &[3]]], "nobody has written");
}
