//! TS.ADD, MADD, INCRBY, DECRBY and DEL.

use super::create::{DEFINITION, MAY_CREATE};
use super::editor::{Editor, UNKNOWN_RULE};
use super::rule::Edit;
use super::samples::Sample;
use super::syntax::{Keywords, refusal, sample_time, sample_value, span};
use super::value::{Outputs, Series};
use super::{FROM, IDENTITY, TO, WRITING, WRONG_TYPE};
use crate::command::{Arg, ArgKind, Args, Command, Flags, KeyAccess, KeySpec, Linking, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::Key;
use crate::number::parse_f64;
use crate::reply::Reply;
use crate::series_settings::DuplicatePolicy;
use crate::types::sketch::{KEY, several};

const NO_SERIES: Error = Error::Text("ERR TSDB: the key is not a TSDB key");
const TIME: Arg = Arg::new("timestamp", ArgKind::String);
const VALUE: Arg = Arg::new("value", ArgKind::Double);

/// What has become of a sample.
enum Added {
    Stored,
    /// IGNORE has dropped it in favour of the one at this time.
    Ignored(u64),
    NoKey,
}

impl Added {
    fn time(&self, sample: Sample) -> i64 {
        (if let Added::Ignored(time) = *self { time } else { sample.time }) as i64
    }
}

impl Editor<'_, '_> {
    fn add(&mut self, key: &Key<'_>, sample: Sample, policy: Option<DuplicatePolicy>) -> Result<Added, Error> {
        let known = self.x.known_links;
        let is_replayed = self.x.is_replayed();
        let Some(mut series) = self.x.extension_mut::<Series>(key).map_err(|_| NO_SERIES)? else { return Ok(Added::NoKey) };
        let policy = policy.unwrap_or(series.options.duplicates);
        let last = series.last().map_or(sample.time, |last| last.time);
        if sample.time < series.earliest() {
            return Err(refusal("Timestamp is older than retention"));
        } else if !is_replayed && series.ignores(sample, policy) {
            return Ok(Added::Ignored(last));
        }
        if series.rules.iter().any(|rule| !rule.destination.is_known(known) && rule.may_output(sample.time, last)) {
            return Err(UNKNOWN_RULE);
        }
        if sample.time < last && !is_replayed {
            let buckets = series.empty_buckets(sample.time);
            self.check_unwritten(key, &buckets)?;
            series = self.series(key)?;
        }
        let mut outputs = Outputs::new();
        series.add(sample, Some(policy), &mut outputs)?;
        self.edited(key, outputs);
        Ok(Added::Stored)
    }

    /// Fails if a destination has one of these buckets, of which the source has no samples left. That happens after the retention
    /// was raised, and the bucket would be computed from the late sample alone.
    fn check_unwritten(&self, source: &Key<'_>, buckets: &[(Box<[u8]>, u64)]) -> CommandResult {
        for (destination, start) in buckets {
            let destination = self.x.looked_up(&self.x.shard.hasher.key(destination)).and_then(Series::of);
            if destination.is_some_and(|series| series.source() == Some(source.bytes) && series.has_sample_at(*start)) {
                return Err(refusal("Timestamp is in a compacted bucket whose samples have expired"));
            }
        }
        Ok(())
    }
}

fn sample(time: &[u8], value: &[u8], now: i64) -> Result<Sample, Error> {
    Ok(Sample { value: sample_value(value)?, time: sample_time(time, now)? })
}

pub(super) static ADD: ShardCommand = Command {
    spec: Spec {
        name: "ts.add",
        summary: "Adds a sample to a time series, which is created if it does not exist.",
        complexity: "O(N) where N is the number of rules",
        arity: -4,
        linking: Some(MAY_CREATE),
        args: &[KEY, TIME, VALUE, Arg::option("policy", "ON_DUPLICATE", ArgKind::String), DEFINITION],
        ..WRITING
    },
    run: add,
};

fn add(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let sample = sample(a.at(2), a.at(3), x.now)?;
    let policy = Keywords::of(x, a.from(4)).duplicate_policy("on_duplicate")?;
    let mut editor = Editor::new(x);
    let mut added = editor.add(&key, sample, policy)?;
    if let Added::NoKey = added {
        editor.create_with_rules(&key, a.from(4))?;
        added = editor.add(&key, sample, policy)?;
    }
    if let Added::Stored = added {
        editor.x.event(IDENTITY.event_class, "ts.add", &key);
        if editor.x.wants_effects() {
            let mut digits = itoa::Buffer::new();
            let name = policy.map_or("", DuplicatePolicy::name);
            let effect = [b"TS.ADD", key.bytes, digits.format(sample.time).as_bytes(), a.at(3), b"ON_DUPLICATE", name.as_bytes()];
            editor.x.effect_of(&ADD.spec, &effect[..if policy.is_some() { 6 } else { 4 }]);
        }
    }
    r.integer(added.time(sample));
    Ok(())
}

pub(super) static MADD: ShardCommand = Command {
    spec: Spec {
        name: "ts.madd",
        summary: "Adds samples to time series that exist.",
        complexity: "O(N) where N is the number of samples",
        arity: -4,
        keys: &[KeySpec::range(1, -1, 3, KeyAccess::RW.with(KeyAccess::INSERT))],
        linking: Some(Linking::FOLLOWS),
        args: &[several("samples", ArgKind::Block(&[KEY, TIME, VALUE]))],
        ..WRITING
    },
    run: add_many,
};

fn add_many(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.len() % 3 != 1 {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let mut digits = itoa::Buffer::new();
    let now = digits.format(x.now).as_bytes();
    let mut effect = x.wants_effects().then(|| vec![&b"TS.MADD"[..]]);
    let mut editor = Editor::new(x);
    r.array(a.len() / 3);
    for at in (1..a.len()).step_by(3) {
        let key = editor.x.key(a.at(at));
        let time = if a.is(at + 1, "*") { now } else { a.at(at + 1) };
        match sample(time, a.at(at + 2), 0).and_then(|sample| Ok((editor.add(&key, sample, None)?, sample))) {
            Err(error) => r.error(&error),
            Ok((Added::NoKey, _)) => r.error(&NO_SERIES),
            Ok((Added::Ignored(time), _)) => r.integer(time as i64),
            Ok((Added::Stored, sample)) => {
                editor.x.event(IDENTITY.event_class, "ts.add", &key);
                effect.iter_mut().for_each(|effect| effect.extend([key.bytes, time, a.at(at + 2)]));
                r.integer(sample.time as i64);
            }
        }
    }
    effect.iter().filter(|effect| effect.len() > 1).for_each(|effect| editor.x.effect_of(&MADD.spec, effect));
    Ok(())
}

pub(super) static INCRBY: ShardCommand = Command {
    spec: Spec {
        name: "ts.incrby",
        summary: "Adds a sample that is greater than the last one by a number.",
        arity: -3,
        args: &[KEY, VALUE, Arg::option("timestamp", "TIMESTAMP", ArgKind::String), DEFINITION],
        ..ADD.spec
    },
    run: |x, a, r| increment(x, a, r, 1.0),
};

pub(super) static DECRBY: ShardCommand = Command {
    spec: Spec { name: "ts.decrby", summary: "Adds a sample that is less than the last one by a number.", ..INCRBY.spec },
    run: |x, a, r| increment(x, a, r, -1.0),
};

fn increment(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, sign: f64) -> CommandResult {
    let key = x.key(a.at(1));
    let spec = x.spec;
    let last = x.extension_mut::<Series>(&key).map_err(|_| WRONG_TYPE)?.map(|series| series.last().unwrap_or_default());
    let step = parse_f64(a.at(2)).filter(|step| !step.is_nan()).ok_or_else(|| refusal("invalid increase/decrease value"))?;
    let time = sample_time(Keywords::of(x, a.from(3)).behind("timestamp").map_or(b"*", |rest| rest.at(0)), x.now)?;
    let mut editor = Editor::new(x);
    match last {
        None => editor.create_with_rules(&key, a.from(3))?,
        Some(last) if time < last.time => {
            return Err(Error::Text("TSDB: timestamp must be equal to or higher than the maximum existing timestamp"));
        }
        Some(last) if last.value.is_nan() => return Err(refusal("cannot increment/decrement NaN value")),
        Some(_) => {}
    }
    let sample = Sample { time, value: last.unwrap_or_default().value + sign * step };
    let added = editor.add(&key, sample, Some(DuplicatePolicy::Last))?;
    if let Added::Stored = added {
        editor.x.event(IDENTITY.event_class, spec.name, &key);
        editor.x.effect_of(
            spec,
            &[spec.name.as_bytes(), key.bytes, a.at(2), b"TIMESTAMP", itoa::Buffer::new().format(time).as_bytes()],
        );
    }
    r.integer(added.time(sample));
    Ok(())
}

pub(super) static DEL: ShardCommand = Command {
    spec: Spec {
        name: "ts.del",
        summary: "Removes the samples between two times.",
        complexity: "O(N) where N is the number of removed samples",
        arity: 4,
        flags: Flags::WRITE.with(Flags::MODULE),
        linking: Some(Linking::FOLLOWS),
        args: &[KEY, FROM, TO],
        ..WRITING
    },
    run: delete,
};

fn delete(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let span = span(a.from(2))?;
    let mut editor = Editor::new(x);
    let live = editor.partners(&key)?.destinations;
    let series = editor.series(&key)?;
    if live.iter().filter_map(|key| series.rule_for(key)).any(|rule| rule.buckets.around(span[0])[0] < series.earliest()) {
        return Err(refusal(
            "When a series has compactions, deleting samples or compaction buckets beyond the series retention period is not possible",
        ));
    }
    let mut outputs = Outputs::new();
    let removed = series.apply(Edit::Remove(span), &mut outputs);
    if removed > 0 {
        editor.edited(&key, outputs);
        editor.x.event(IDENTITY.event_class, "ts.del", &key);
    }
    r.integer(removed as i64);
    Ok(())
}
