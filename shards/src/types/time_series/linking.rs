//! Makes and ends rules: TS.CREATERULE and TS.DELETERULE, and the part of RENAME and RESTORE.

use super::aggregate::{Accumulator, Buckets};
use super::editor::{Editor, UNKNOWN_RULE};
use super::rule::{Partner, Rule};
use super::rule_codec::RULES_MAX;
use super::syntax::{aggregators, refusal, unsigned};
use super::value::Series;
use super::{IDENTITY, WRITING, codec};
use crate::codec::rdb::Reader;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, KeyAccess, KeySpec, Linking, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::Key;
use crate::keyspace::slot::SlotId;
use crate::reply::Reply;
use crate::series_settings::Aggregator;

const CHANGED: KeyAccess = KeyAccess::RW.with(KeyAccess::UPDATE);
const SOURCE: Arg = Arg::new("source", ArgKind::Key(0));
const DESTINATION: Arg = Arg::new("destination", ArgKind::Key(1));

pub(super) static CREATERULE: ShardCommand = Command {
    spec: Spec {
        name: "ts.createrule",
        summary: "Has the buckets of one time series aggregated into another.",
        arity: -5,
        flags: Flags::WRITE.with(Flags::MODULE).with(Flags::FAST),
        keys: &[KeySpec::one(1, CHANGED.with(KeyAccess::ACCESS)), KeySpec::one(2, CHANGED)],
        grows: Some(|_| true),
        linking: Some(Linking { announce: |a, _, directory| vec![directory.link(a.at(1), a.at(2))], ..Linking::FOLLOWS }),
        args: &[
            SOURCE,
            DESTINATION,
            Arg::new("aggregator", ArgKind::String).token("AGGREGATION"),
            Arg::new("bucket-duration", ArgKind::Integer),
            Arg::new("alignment", ArgKind::Integer).flags(ArgFlags::OPTIONAL),
        ],
        ..WRITING
    },
    run: create_rule,
};

fn create_rule(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if !(6..=7).contains(&a.len()) || !a.is(3, "aggregation") {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let (lists, duration) = aggregators(a.from(4), 1)?;
    let alignment = a.get(6).map_or(Some(0), unsigned).ok_or_else(|| refusal("Couldn't parse alignTimestamp"))?;
    let [aggregator] = lists[0][..] else { return Err(refusal("CREATERULE requires exactly one aggregation type")) };
    if a.at(1) == a.at(2) {
        return Err(refusal("the source key and destination key should be different"));
    }
    let keys = [1, 2].map(|at| x.key(a.at(at)));
    check_slot(x, &keys[0], keys[1].bytes)?;
    Editor::new(x).add_rule(keys, aggregator, Buckets { duration, alignment })?;
    x.event(IDENTITY.event_class, "ts.createrule:src", &keys[0]);
    x.event(IDENTITY.event_class, "ts.createrule:dest", &keys[1]);
    r.ok();
    Ok(())
}

/// In a cluster, the two keys of a rule have to move together, also with `cluster-allow-cross-slot`.
fn check_slot(x: &Exec<'_>, own: &Key<'_>, partner: &[u8]) -> CommandResult {
    match x.settings().cluster_enabled && !x.is_replayed() && own.slot != SlotId::of_key(partner) {
        true => Err(Error::Text("CROSSSLOT The keys of a compaction rule must hash to the same slot")),
        false => Ok(()),
    }
}

pub(super) static DELETERULE: ShardCommand = Command {
    spec: Spec {
        name: "ts.deleterule",
        summary: "Ends a compaction rule.",
        arity: 3,
        flags: Flags::WRITE.with(Flags::MODULE),
        acl: AclCategory::FAST,
        keys: &[KeySpec::one(1, CHANGED), KeySpec::one(2, CHANGED)],
        args: &[SOURCE, DESTINATION],
        ..WRITING
    },
    run: delete_rule,
};

fn delete_rule(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let source = x.key(a.at(1));
    let mut editor = Editor::new(x);
    let destination = editor.reach(&source, a.at(2));
    if editor.series(&source)?.rule_for(destination.bytes).is_none() || !names_back(editor.x, &source, &destination, false) {
        return Err(refusal("compaction rule does not exist"));
    }
    for (key, other, event) in [(source, destination, "ts.deleterule:src"), (destination, source, "ts.deleterule:dest")] {
        editor.relink(&key, |series| series.retain_partners(|partner| partner != other.bytes));
        editor.x.event(IDENTITY.event_class, event, &key);
    }
    r.ok();
    Ok(())
}

/// Whether a partner, the source or else a destination, still has its end of the rule.
pub(super) fn names_back(x: &Exec<'_>, own: &Key<'_>, partner: &Key<'_>, is_source: bool) -> bool {
    let series = x.looked_up(partner).and_then(Series::of);
    series.is_some_and(|series| if is_source { series.rule_for(own.bytes).is_some() } else { series.source() == Some(own.bytes) })
}

/// The keys with which a series has rules that hold.
#[derive(Default)]
pub(super) struct Partners {
    source: Option<Box<[u8]>>,
    pub destinations: Vec<Box<[u8]>>,
}

impl Editor<'_, '_> {
    pub(super) fn partners(&mut self, key: &Key<'_>) -> Result<Partners, Error> {
        let series = self.series(key)?;
        let sources = usize::from(series.source.is_some());
        let mut live = Partners::default();
        for (at, partner) in Vec::from_iter(series.partners().cloned()).into_iter().enumerate() {
            if !partner.is_known(self.x.known_links) {
                return Err(UNKNOWN_RULE);
            }
            let other = self.reach(key, &partner.key);
            // The first lookup logs the deletion of an expired key.
            match self.x.exists(&other) && names_back(self.x, key, &other, at < sources) {
                true if at < sources => live.source = Some(partner.key),
                true => live.destinations.push(partner.key),
                false => {}
            }
        }
        Ok(live)
    }

    pub(super) fn add_rule(
        &mut self,
        [source, destination]: [Key<'_>; 2],
        aggregator: Aggregator,
        buckets: Buckets,
    ) -> CommandResult {
        let Partners { source: None, destinations } = self.partners(&source)? else {
            return Err(refusal("the source key already has a source rule"));
        };
        let taken = self.partners(&destination)?;
        if taken.source.is_some() || !taken.destinations.is_empty() {
            return Err(refusal(&format!(
                "the destination key already has a {} rule",
                if taken.source.is_some() { "src" } else { "dst" }
            )));
        } else if destinations.len() >= RULES_MAX {
            return Err(refusal(&format!("a key can have at most {RULES_MAX} rules")));
        }
        let partner = |key: &Key<'_>| Partner { key: key.bytes.into(), link: None };
        self.reach(&source, destination.bytes);
        self.relink(&source, |series| {
            series.retain_partners(|key| destinations.iter().any(|live| **live == *key));
            series.rules.push(Rule::new(partner(&destination), buckets, 0, Accumulator::new(aggregator)));
        });
        self.relink(&destination, |series| {
            series.rules.clear();
            series.source = Some(partner(&source));
        });
        Ok(())
    }
}

/// Calls `rename`, which moves a value of any type, and lets the keys that are linked with it follow.
pub(crate) fn rename_linked(x: &mut Exec<'_>, [from, to]: [&Key<'_>; 2], rename: impl FnOnce(&mut Exec<'_>)) -> CommandResult {
    if x.shard.hasher.links().is_empty()
        || x.looked_up(from).and_then(Series::of).is_none_or(|series| series.partners().next().is_none())
    {
        rename(x);
        return Ok(());
    }
    let mut editor = Editor::new(x);
    let Partners { source, destinations } = editor.partners(from)?;
    let live = Vec::from_iter(source.into_iter().chain(destinations).filter(|key| **key != *to.bytes));
    for partner in &live {
        check_slot(editor.x, to, partner)?;
    }
    editor.reach(from, to.bytes);
    rename(editor.x);
    editor.relink(to, |series| series.retain_partners(|key| live.iter().any(|live| **live == *key)));
    for name in &live {
        let key = editor.reach(to, name);
        editor.relink(&key, |series| {
            series.retain_partners(|key| key != to.bytes);
            series.partners_mut().filter(|partner| *partner.key == *from.bytes).for_each(|partner| partner.key = to.bytes.into());
        });
    }
    Ok(())
}

/// For RESTORE. MIGRATE and the log send a series with its rules.
pub(crate) const RESTORES_LINKS: Linking = Linking {
    follows: |_| false,
    announce: |a, settings, directory| {
        let series = a.at(3).strip_prefix(&[IDENTITY.rdb_id.value_type()]).map(Reader::new).and_then(|mut reader| {
            let version = IDENTITY.rdb_id.version_in(reader.length().ok()?)?;
            codec::read_head(&mut reader, version, settings.series.options).ok()
        });
        series.iter().flat_map(Series::partners).map(|partner| directory.link(a.at(1), &partner.key)).collect()
    },
};
