//! Changes series for a command, and carries what their rules give to the destinations.
//!
//! Replicas and the log get the command, so its rules are applied again there.

use super::rule::{Edit, Partner};
use super::rule_codec::{read_rules, read_source};
use super::samples::Sample;
use super::value::{Outputs, Series};
use super::{IDENTITY, NO_KEY, VERSION, WRITING, WRONG_TYPE};
use crate::codec::rdb::Reader;
use crate::command::{AclCategory, Args, Command, Flags, Linking, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::Key;
use crate::keyspace::links::KnownLinks;
use crate::number::parse_u64;
use crate::reply::Reply;
use crate::types::DataType;

pub(super) const UNKNOWN_RULE: Error = Error::Text("TRYAGAIN A compaction rule was created while the command waited");

/// A change that failed has changed nothing.
pub(super) struct Editor<'x, 's> {
    pub x: &'x mut Exec<'s>,
}

impl Partner {
    /// Whether the command holds this key.
    pub(super) fn is_known(&self, known: KnownLinks) -> bool {
        self.link.as_ref().is_some_and(|link| link.is_among(known))
    }
}

impl<'x, 's> Editor<'x, 's> {
    pub(super) fn new(x: &'x mut Exec<'s>) -> Self {
        Editor { x }
    }

    pub(super) fn series(&mut self, key: &Key<'_>) -> Result<&mut Series, Error> {
        self.x.extension_mut(key).map_err(|_| WRONG_TYPE)?.ok_or(NO_KEY)
    }

    /// The key of a partner of `own`.
    pub(super) fn reach<'k>(&mut self, own: &Key<'_>, partner: &'k [u8]) -> Key<'k> {
        let key = self.x.shard.hasher.key(partner);
        // A slot's new node must not apply the rule to a copy of another age.
        [own.bytes, partner].into_iter().for_each(|key| self.x.shard.journals.break_off(self.x.db, key));
        key
    }

    /// Reports a change of samples, and makes those that follow from it.
    pub(super) fn edited(&mut self, key: &Key<'_>, outputs: Outputs) {
        self.x.changed(key);
        for (name, edit) in outputs {
            let destination = self.reach(key, &name);
            let series = self.series(&destination).ok().filter(|series| series.source() == Some(key.bytes));
            if series.is_some_and(|series| series.apply(edit, &mut Outputs::new()) > 0) {
                self.x.changed(&destination);
                if matches!(edit, Edit::Set(_)) {
                    self.x.event(IDENTITY.event_class, "ts.add:dest", &destination);
                }
            }
        }
    }

    /// Changes the source or the rules of a series.
    pub(super) fn relink(&mut self, key: &Key<'_>, change: impl FnOnce(&mut Series)) {
        let directory = self.x.shard.hasher.links().clone();
        let Ok(series) = self.series(key) else { return };
        change(series);
        series.bind(key.bytes, &directory);
        self.x.changed(key);
    }
}

/// `_TS.APPLY key SET time bits`, `DEL from to` or `LINK source rules`. Logs of formats up to 13 have it for a rule across shards.
/// It changes one key, and follows no rule.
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
