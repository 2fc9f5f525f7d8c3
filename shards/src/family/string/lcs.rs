//! LCS: the longest common subsequence of two strings, by the table of prefix lengths.
//!
//! Neighbours in a row of that table differ by 0 or 1, so a row is kept as bits, and one addition computes 64 cells of the next
//! (Crochemore, Iliopoulos, Pinzon and Reid, "A fast and practical bit-vector algorithm for the longest common subsequence
//! problem", 2001).

use super::{StringBuffer, string_bytes};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::number::parse_i64;
use crate::reply::{Aggregate, Reply};

/// Lengths are counted in 32 bits.
const LEN_END: usize = u32::MAX as usize - 1;

pub(crate) static LCS: ShardCommand = Command {
    spec: Spec {
        name: "lcs",
        group: Group::String,
        since: "7.0.0",
        summary: "Longest common subsequence of two strings.",
        complexity: "O(N*M) with strings of N and M bytes",
        arity: -3,
        flags: Flags::READONLY,
        acl: AclCategory::STRING,
        keys: &[KeySpec::range(1, 1, 1, KeyAccess::RO.with(KeyAccess::ACCESS))],
        args: &[
            Arg::new("key1", ArgKind::Key(0)),
            Arg::new("key2", ArgKind::Key(0)),
            Arg::new("len", ArgKind::PureToken).token("LEN").flags(ArgFlags::OPTIONAL),
            Arg::new("idx", ArgKind::PureToken).token("IDX").flags(ArgFlags::OPTIONAL),
            Arg::new("len", ArgKind::Integer).renamed("min-match-len").token("MINMATCHLEN").flags(ArgFlags::OPTIONAL),
            Arg::new("withmatchlen", ArgKind::PureToken).token("WITHMATCHLEN").flags(ArgFlags::OPTIONAL),
        ],
        ..Spec::DEFAULT
    },
    run: lcs,
};

#[derive(Default)]
struct LcsOptions {
    len: bool,
    indexes: bool,
    with_len: bool,
    len_min: u64,
}

impl LcsOptions {
    fn parse(a: Args<'_>) -> Result<Self, Error> {
        let mut options = LcsOptions::default();
        let mut at = 3;
        while at < a.len() {
            if a.is(at, "idx") {
                options.indexes = true;
            } else if a.is(at, "len") {
                options.len = true;
            } else if a.is(at, "withmatchlen") {
                options.with_len = true;
            } else if a.is(at, "minmatchlen") && at + 1 < a.len() {
                let len_min = parse_i64(a.at(at + 1)).ok_or(Error::NotInteger)?;
                options.len_min = u64::try_from(len_min).unwrap_or(0);
                at += 1;
            } else {
                return Err(Error::Syntax);
            }
            at += 1;
        }
        if options.len && options.indexes {
            return Err(Error::Text("ERR If you want both the length and indexes, please just use IDX."));
        }
        Ok(options)
    }
}

fn lcs(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    // Both keys are looked up before an error is returned, as each counts as a hit or a miss.
    let (first, second) = (copy_of(x, a.at(1)), copy_of(x, a.at(2)));
    let not_strings = || Error::Text("ERR The specified keys must contain string values");
    let (first, second) = (first.ok_or_else(not_strings)?, second.ok_or_else(not_strings)?);
    let options = LcsOptions::parse(a)?;
    if first.len().max(second.len()) >= LEN_END {
        return Err(Error::Text("ERR String too long for LCS"));
    }
    let cells = (first.len() + 1) * (second.len() + 1);
    if cells as u64 > x.settings().proto_max_bulk_len / size_of::<u32>() as u64 {
        return Err(Error::Text("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"));
    }
    if options.len {
        r.integer(i64::from(common_len(&first, &second)));
        return Ok(());
    }
    let table = LenTable::new(&first, &second, x.repeats().left())
        .ok_or(Error::Text("ERR Insufficient memory, failed allocating transient memory for LCS"))?;
    if options.indexes {
        write_matches(&table, &options, r);
    } else {
        let mut common = Vec::with_capacity(table.len() as usize);
        table.for_each_run(&mut |run| common.extend(first[run.first..run.first + run.len].iter().rev()));
        common.reverse();
        r.bulk(&common);
    }
    Ok(())
}

/// The string of a key, empty if there is none; `None` if it holds something else.
fn copy_of(x: &mut Exec<'_>, key: &[u8]) -> Option<Vec<u8>> {
    let mut buffer = StringBuffer::default();
    match x.get(&x.key(key)) {
        None => Some(Vec::new()),
        Some(value) => string_bytes(value, &mut buffer).ok().map(<[u8]>::to_vec),
    }
}

fn write_matches(table: &LenTable<'_>, options: &LcsOptions, r: &mut Reply<'_>) {
    r.map(2);
    r.bulk(b"matches");
    let (matches, mut count) = (r.deferred(), 0);
    table.for_each_run(&mut |run| {
        if (run.len as u64) < options.len_min {
            return;
        }
        count += 1;
        r.array(if options.with_len { 3 } else { 2 });
        for start in [run.first, run.second] {
            r.array(2);
            r.integer(start as i64);
            r.integer((start + run.len - 1) as i64);
        }
        if options.with_len {
            r.integer(run.len as i64);
        }
    });
    r.finish(matches, Aggregate::Array, count);
    r.bulk(b"len");
    r.integer(table.len().into());
}

/// Bytes that follow each other in both strings: where they start in either, and how many there are.
struct Run {
    first: usize,
    second: usize,
    len: usize,
}

/// Lengths of the longest common subsequences of every pair of prefixes.
struct LenTable<'a> {
    first: &'a [u8],
    second: &'a [u8],
    /// A row (see [`Columns`]) for each prefix of the longer string, from the empty one on.
    rows: Vec<u64>,
    /// Words of a row.
    words: usize,
}

impl<'a> LenTable<'a> {
    /// `None` when there is not enough memory for it, or it would exceed `bytes_max`.
    fn new(first: &'a [u8], second: &'a [u8], bytes_max: usize) -> Option<Self> {
        let (shorter, longer) = by_len(first, second);
        let (columns, mut rows) = (Columns::new(shorter), Vec::new());
        let mut row = columns.first_row();
        let words = Some(row.len() * (longer.len() + 1)).filter(|words| *words <= bytes_max / size_of::<u64>())?;
        rows.try_reserve_exact(words).ok()?;
        rows.extend_from_slice(&row);
        for &byte in longer {
            columns.advance(&mut row, byte);
            rows.extend_from_slice(&row);
        }
        Some(LenTable { first, second, rows, words: row.len() })
    }

    /// The length for `i` bytes of the first string and `j` of the second.
    fn at(&self, i: usize, j: usize) -> u32 {
        let (column, row) = if self.first.len() <= self.second.len() { (i, j) } else { (j, i) };
        len_in(&self.rows[row * self.words..][..self.words], column)
    }

    fn len(&self) -> u32 {
        self.at(self.first.len(), self.second.len())
    }

    /// Walks the subsequence from its end to its beginning, run by run.
    fn for_each_run(&self, visit: &mut dyn FnMut(Run)) {
        let (mut i, mut j) = (self.first.len(), self.second.len());
        while i > 0 && j > 0 {
            let mut len = 0;
            while i > 0 && j > 0 && self.first[i - 1] == self.second[j - 1] {
                (i, j, len) = (i - 1, j - 1, len + 1);
            }
            if len > 0 {
                visit(Run { first: i, second: j, len });
            } else if self.at(i - 1, j) > self.at(i, j - 1) {
                i -= 1;
            } else {
                j -= 1;
            }
        }
    }
}

/// The bytes of the shorter string as the columns of a table. In a row, a bit is clear if the length grows at its column.
struct Columns {
    /// For each byte value, a row's worth of bits: the columns that have this value.
    masks: Vec<u64>,
    words: usize,
}

impl Columns {
    fn new(bytes: &[u8]) -> Columns {
        let words = bytes.len().div_ceil(64);
        let mut masks = vec![0; 256 * words];
        bytes.iter().enumerate().for_each(|(at, &byte)| masks[usize::from(byte) * words + at / 64] |= 1 << (at % 64));
        Columns { masks, words }
    }

    /// The row of the empty prefix.
    fn first_row(&self) -> Vec<u64> {
        vec![u64::MAX; self.words]
    }

    /// Turns a row into that of the prefix that is longer by `byte`.
    fn advance(&self, row: &mut [u64], byte: u8) {
        let mut carry = 0;
        for (word, mask) in row.iter_mut().zip(&self.masks[usize::from(byte) * self.words..]) {
            let sum = u128::from(*word) + u128::from(*word & mask) + carry;
            (*word, carry) = (sum as u64 | (*word & !mask), sum >> 64);
        }
    }
}

/// The length in a row after `columns` columns.
fn len_in(row: &[u64], columns: usize) -> u32 {
    let last = row.get(columns / 64).map_or(0, |word| !word & ((1 << (columns % 64)) - 1));
    row[..columns / 64].iter().map(|word| word.count_zeros()).sum::<u32>() + last.count_ones()
}

/// The shorter string, and the longer one.
fn by_len<'a>(first: &'a [u8], second: &'a [u8]) -> (&'a [u8], &'a [u8]) {
    if first.len() <= second.len() { (first, second) } else { (second, first) }
}

/// The length alone, in one row.
fn common_len(first: &[u8], second: &[u8]) -> u32 {
    let (shorter, longer) = by_len(first, second);
    let columns = Columns::new(shorter);
    let mut row = columns.first_row();
    longer.iter().for_each(|&byte| columns.advance(&mut row, byte));
    len_in(&row, shorter.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn rows_of_bits_hold_the_classic_table() {
        let mut random = Random::new(1);
        for (rows, columns) in [(0, 0), (0, 5), (5, 0), (1, 1), (64, 64), (63, 130), (200, 128), (129, 129)] {
            for alphabet in [1, 2, 20] {
                let [first, second] =
                    [rows, columns].map(|len| (0..len).map(|_| random.below(alphabet) as u8).collect::<Vec<_>>());
                let (table, mut cells) =
                    (LenTable::new(&first, &second, usize::MAX).unwrap(), vec![vec![0; columns + 1]; rows + 1]);
                for (i, j) in (0..rows).flat_map(|i| (0..columns).map(move |j| (i, j))) {
                    cells[i + 1][j + 1] =
                        if first[i] == second[j] { cells[i][j] + 1 } else { cells[i][j + 1].max(cells[i + 1][j]) };
                    assert_eq!(table.at(i + 1, j + 1), cells[i + 1][j + 1]);
                }
                assert_eq!([table.len(), common_len(&first, &second)], [cells[rows][columns]; 2]);
            }
        }
    }
}
