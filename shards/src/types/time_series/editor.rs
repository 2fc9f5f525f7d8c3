//! Changes series for a command, and carries what their rules give to the destinations.
//!
//! Replicas get the command, and apply the rules themselves. So does the log, unless a rule spans shards: segments are replayed
//! independently, so each then gets the changes of its own keys as [`APPLY`], which follows no rule.

use super::rule::{Edit, Partner};
use super::rule_codec::{read_rules, read_source, write_rules, write_source};
use super::samples::Sample;
use super::value::{Outputs, Series};
use super::{IDENTITY, NO_KEY, VERSION, WRITING, WRONG_TYPE};
use crate::codec::commands::write_value;
use crate::codec::rdb::{Compression, Reader, ValueWriter};
use crate::command::{AclCategory, Args, Command, Flags, Linking, Spec};
use crate::effects::Effects;
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::Key;
use crate::keyspace::links::KnownLinks;
use crate::number::parse_u64;
use crate::reply::Reply;
use crate::types::DataType;

pub(super) const UNKNOWN_RULE: Error = Error::Text("TRYAGAIN A compaction rule was created while the command waited");

/// A change that failed has changed nothing. The log gets its form when the editor is dropped.
pub(super) struct Editor<'x, 's> {
    pub x: &'x mut Exec<'s>,
    /// The changes key by key. `None`: the log cannot need them.
    by_key: Option<Box<Effects>>,
    spans_shards: bool,
}

impl Partner {
    /// Whether the command holds this key.
    pub(super) fn is_known(&self, known: KnownLinks) -> bool {
        self.link.as_ref().is_some_and(|link| link.is_among(known))
    }
}

impl<'x, 's> Editor<'x, 's> {
    pub(super) fn new(x: &'x mut Exec<'s>) -> Self {
        let is_scratch = x.shard.recorded.is_some() && x.shard.hasher.shards() > 1;
        Editor { by_key: (is_scratch && x.wants_effects()).then(Box::default), spans_shards: false, x }
    }

    pub(super) fn series(&mut self, key: &Key<'_>) -> Result<&mut Series, Error> {
        self.x.extension_mut(key).map_err(|_| WRONG_TYPE)?.ok_or(NO_KEY)
    }

    /// The key of a partner of `own`.
    pub(super) fn reach<'k>(&mut self, own: &Key<'_>, partner: &'k [u8]) -> Key<'k> {
        let hasher = &self.x.shard.hasher;
        let key = hasher.key(partner);
        self.spans_shards |= hasher.shard_of(key.slot) != hasher.shard_of(own.slot);
        // A slot's new node must not apply the rule to a copy of another age.
        [own.bytes, partner].into_iter().for_each(|key| self.x.shard.journals.break_off(self.x.db, key));
        key
    }

    /// Reports a change of samples, and makes those that follow from it.
    pub(super) fn edited(&mut self, key: &Key<'_>, edit: Edit, outputs: Outputs) {
        self.note_edit(key, edit);
        for (name, edit) in outputs {
            let destination = self.reach(key, &name);
            let series = self.series(&destination).ok().filter(|series| series.source() == Some(key.bytes));
            if series.is_some_and(|series| series.apply(edit, &mut Outputs::new()) > 0) {
                self.note_edit(&destination, edit);
                if matches!(edit, Edit::Set(_)) {
                    self.x.event(IDENTITY.event_class, "ts.add:dest", &destination);
                }
            }
        }
    }

    fn note_edit(&mut self, key: &Key<'_>, edit: Edit) {
        self.x.changed(key);
        if self.by_key.is_some() {
            let (kind, numbers) = match edit {
                Edit::Set(Sample { time, value }) => (b"SET", [time, value.to_bits()]),
                Edit::Remove(span) => (b"DEL", span),
            };
            let [mut first, mut second] = [itoa::Buffer::new(); 2];
            self.note(&[
                b"_TS.APPLY",
                key.bytes,
                kind,
                first.format(numbers[0]).as_bytes(),
                second.format(numbers[1]).as_bytes(),
            ]);
        }
    }

    /// Changes the source or the rules of a series.
    pub(super) fn relink(&mut self, key: &Key<'_>, change: impl FnOnce(&mut Series)) {
        let directory = self.x.shard.hasher.links().clone();
        let Ok(series) = self.series(key) else { return };
        change(series);
        series.bind(key.bytes, &directory);
        let [mut source, mut rules] = [Vec::new(), Vec::new()];
        write_source(series.source(), &mut ValueWriter::new(&mut source, Compression::None));
        write_rules(&series.rules, &mut ValueWriter::new(&mut rules, Compression::None));
        self.x.changed(key);
        self.note(&[b"_TS.APPLY", key.bytes, b"LINK", &source, &rules]);
    }

    /// Notes a command that changes one key, and follows no rule.
    pub(super) fn note(&mut self, command: &[&[u8]]) {
        self.by_key.iter_mut().for_each(|effects| effects.push(self.x.db, None, command.iter().copied()));
    }

    /// Notes all that a key holds now. Call this after the partners were reached.
    pub(super) fn note_whole(&mut self, key: &Key<'_>) {
        self.note(&[b"DEL", key.bytes]);
        if let Some(effects) = self.by_key.as_mut().filter(|_| self.spans_shards)
            && let Some(entry) = self.x.shard.dbs[self.x.db].find(key)
        {
            effects.push_written(self.x.db, |out, ended| write_value(key.bytes, entry.value(), entry.expiry(), out, ended));
        }
    }
}

impl Drop for Editor<'_, '_> {
    fn drop(&mut self) {
        if self.spans_shards {
            self.x.shard.effects_by_key = self.by_key.take();
        }
    }
}

/// `_TS.APPLY key SET time bits`, `DEL from to` or `LINK source rules`.
pub(super) static APPLY: ShardCommand = Command {
    spec: Spec {
        name: "_ts.apply",
        summary: "Repeats a logged change of one time series.",
        arity: 5,
        flags: WRITING.flags.with(Flags::SYSTEM),
        acl: AclCategory::DANGEROUS,
        linking: Some(Linking {
            follows: |_| false,
            announce: |a, _, directory| {
                links_of(a).iter().flat_map(Series::partners).map(|partner| directory.link(a.at(1), &partner.key)).collect()
            },
        }),
        ..WRITING
    },
    run: apply,
};

fn links_of(a: Args<'_>) -> Option<Series> {
    let source = a.is(2, "link").then(|| read_source(&mut Reader::new(a.at(3))))?.ok()?;
    let rules = read_rules(&mut Reader::new(a.at(4)), VERSION).ok()?;
    Some(Series { source, rules, ..Series::new(b"", Default::default(), Default::default()) })
}

fn apply(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let mut editor = Editor::new(x);
    let series = editor.series(&key)?;
    if let Some(links) = links_of(a) {
        editor.relink(&key, |series| {
            series.source = links.source;
            series.rules = links.rules;
        });
    } else {
        let edit = match parse_u64(a.at(3)).zip(parse_u64(a.at(4))) {
            Some((time, bits)) if a.is(2, "set") => Edit::Set(Sample { time, value: f64::from_bits(bits) }),
            Some(span) if a.is(2, "del") => Edit::Remove(span.into()),
            _ => return Err(Error::Syntax),
        };
        series.apply(edit, &mut Outputs::new());
        editor.x.changed(&key);
    }
    r.ok();
    Ok(())
}
