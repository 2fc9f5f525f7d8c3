//! Turns one shard's logs into writes, each with its position, its database and its second.

use crate::Trouble;
use crate::catalog::Object;
use crate::commands::Commands;
use crate::moment::Position;
use crate::object::{Content, Kind};
use crate::vocabulary::{Meaning, NOT_LOGGED, Vocabulary};
use kvshard::Args;
use kvshard::command::{ArgsBuf, KeyAccess, key_uses};
use std::collections::VecDeque;
use std::ops::Range;

/// A write that no log dates has run within so many seconds after the last moment.
const UNDATED_SECONDS: i64 = 10;

pub(crate) struct Write<'a> {
    /// The replication id.
    pub history: &'a str,
    pub offsets: Range<u64>,
    /// The offset of the MULTI, if it is in a transaction or a script.
    pub transaction: Option<u64>,
    /// `None`: no SELECT has been read.
    pub selected: Option<u32>,
    pub second: i64,
    /// The last second in which it may have run. It is later than `second` if no log dates the write.
    pub latest: i64,
    pub meaning: Meaning,
    words: ArgsBuf,
}

impl Write<'_> {
    /// With the command's original name.
    pub(crate) fn words(&self) -> Args<'_> {
        self.words.args()
    }

    pub(crate) fn database(&self) -> u32 {
        self.selected.unwrap_or(0)
    }

    /// Just before it.
    pub(crate) fn position(&self) -> Position {
        Position::new(self.history, self.offsets.start)
    }

    /// The keys that it may change.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (&[u8], KeyAccess)> {
        let words = self.words();
        let mut uses = Vec::new();
        if let Some(spec) = self.meaning.spec.filter(|spec| spec.arity_matches(words.len())) {
            let _has_none = key_uses(spec, words, &mut uses);
        }
        uses.into_iter().filter(|used| !used.access.has(KeyAccess::RO)).map(move |used| (words.at(used.index), used.access))
    }
}

pub(crate) struct Writes<'a> {
    vocabulary: &'a Vocabulary,
    /// `None`: it is not known where a command begins.
    commands: Option<Commands>,
    selected: Option<u32>,
    transaction: Option<u64>,
    undated: VecDeque<Write<'a>>,
    /// The second of the writes that no log dates.
    last_second: i64,
}

impl<'a> Writes<'a> {
    /// `second`: for writes of which no log tells the time.
    pub(crate) fn new(vocabulary: &'a Vocabulary, second: i64) -> Writes<'a> {
        Writes { vocabulary, commands: None, selected: None, transaction: None, undated: VecDeque::new(), last_second: second }
    }

    /// The offset at which the next piece must begin, if a beginning is known.
    pub(crate) fn end(&self) -> Option<u64> {
        self.commands.as_ref().map(Commands::end)
    }

    /// A command must begin at `offset`.
    pub(crate) fn start_at(&mut self, offset: u64) {
        self.commands = Some(Commands::starting_at(offset));
    }

    /// Reads a log from [`Writes::end`] up to the offset `to`. Returns the writes whose second is known now.
    pub(crate) fn read(&mut self, log: &'a Object, content: &Content, to: u64) -> Result<Vec<Write<'a>>, Trouble> {
        let (Kind::Log(span), Some(commands)) = (&log.name.kind, &mut self.commands) else { return Ok(Vec::new()) };
        let piece = content.payload().get((commands.end() - span.from) as usize..(to - span.from) as usize).unwrap_or_default();
        commands.read(piece, |command| {
            let meaning = self.vocabulary.look_up(command.words());
            let offsets = command.end - command.bytes.len() as u64..command.end;
            match meaning.name {
                "select" => self.selected = command.arguments().next().and_then(number),
                "multi" => self.transaction = Some(offsets.start),
                "exec" => self.transaction = None,
                name if NOT_LOGGED.contains(&name) => {}
                _ => self.undated.push_back(Write {
                    history: &log.name.id,
                    offsets,
                    transaction: self.transaction,
                    selected: self.selected,
                    second: 0,
                    latest: 0,
                    meaning,
                    words: with_original_name(command.words(), meaning),
                }),
            }
            Ok(())
        })?;
        let mut dated = Vec::new();
        if span.first > 0 {
            self.date(content.header.floor, span.first - 1, &mut dated);
            for mark in &content.header.marks {
                self.date(mark.end, mark.second, &mut dated);
            }
            self.last_second = span.last;
        }
        Ok(dated)
    }

    /// The stream ends or breaks here. Returns the remaining writes, without those of an unfinished transaction.
    pub(crate) fn finish(&mut self) -> Vec<Write<'a>> {
        let mut dated = Vec::new();
        self.date(u64::MAX, self.last_second, &mut dated);
        for write in &mut dated {
            write.latest += UNDATED_SECONDS;
        }
        *self = Writes::new(self.vocabulary, self.last_second);
        dated
    }

    /// The writes up to `end` were in this second.
    fn date(&mut self, end: u64, second: i64, dated: &mut Vec<Write<'a>>) {
        let end = end.min(self.transaction.unwrap_or(u64::MAX));
        let count = self.undated.partition_point(|write| write.offsets.end <= end);
        dated.extend(self.undated.drain(..count).map(|write| Write { second, latest: second, ..write }));
    }
}

pub(crate) fn with_original_name(words: Args<'_>, meaning: Meaning) -> ArgsBuf {
    if !meaning.is_renamed {
        return words.to_buf();
    }
    let name = meaning.name.to_ascii_uppercase();
    ArgsBuf::from_slices(&[name.as_bytes()].into_iter().chain(words.from(1).iter()).collect::<Vec<_>>())
}

pub(crate) fn number<T: std::str::FromStr>(word: &[u8]) -> Option<T> {
    std::str::from_utf8(word).ok()?.parse().ok()
}
