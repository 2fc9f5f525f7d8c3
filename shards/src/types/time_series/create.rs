//! TS.CREATE and TS.ALTER, and the series that a first sample creates. Their effects spell the defaults out, as a replica or a later
//! start may have other directives.

use super::aggregate::Buckets;
use super::editor::{Editor, UNKNOWN_RULE};
use super::linking::CREATERULE;
use super::syntax::{Keywords, refusal};
use super::value::Series;
use super::{IDENTITY, Labels, WRITING};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Linking, Spec};
use crate::error::CommandResult;
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::slot::SlotId;
use crate::keyspace::{Expiry, Key};
use crate::reply::Reply;
use crate::series_settings::{DefaultRule, SeriesOptions};
use crate::settings::Settings;
use crate::types::sketch::{KEY, several};

pub(super) const DEFINITION: Arg = Arg::new(
    "definition",
    ArgKind::Block(&[
        Arg::option("retention", "RETENTION", ArgKind::Integer),
        Arg::option("encoding", "ENCODING", ArgKind::String),
        Arg::option("size", "CHUNK_SIZE", ArgKind::Integer),
        Arg::option("policy", "DUPLICATE_POLICY", ArgKind::String),
        Arg::option(
            "ignore",
            "IGNORE",
            ArgKind::Block(&[Arg::new("time", ArgKind::Integer), Arg::new("difference", ArgKind::Double)]),
        ),
        Arg::option("labels", "LABELS", ArgKind::Block(&[several("label-and-value", ArgKind::String)])),
    ]),
)
.flags(ArgFlags::OPTIONAL);

/// For a command that calls [`Editor::create_with_rules`].
pub(super) const MAY_CREATE: Linking = Linking {
    announce: |a, settings, directory| default_rules(settings, a.at(1)).map(|(name, _)| directory.link(a.at(1), &name)).collect(),
    ..Linking::FOLLOWS
};

pub(super) static CREATE: ShardCommand = Command {
    spec: Spec {
        name: "ts.create",
        summary: "Creates an empty time series.",
        arity: -2,
        acl: AclCategory::FAST,
        args: &[KEY, DEFINITION],
        ..WRITING
    },
    run: create,
};

fn create(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let mut options = x.settings().series.options;
    let labels = Keywords::of(x, a.from(2)).definition(x.spec.name, &mut options)?.unwrap_or_default();
    if x.exists(&key) {
        return Err(refusal("key already exists"));
    }
    Editor::new(x).create(&key, options, labels);
    x.event(IDENTITY.event_class, "ts.create", &key);
    r.ok();
    Ok(())
}

pub(super) static ALTER: ShardCommand = Command {
    spec: Spec {
        name: "ts.alter",
        summary: "Changes the options or labels of a time series.",
        arity: -2,
        args: &[KEY, DEFINITION],
        ..WRITING
    },
    run: alter,
};

fn alter(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let keywords = Keywords::of(x, a.from(2));
    let mut editor = Editor::new(x);
    let series = editor.series(&key);
    let mut options = series.as_ref().map(|series| series.options).unwrap_or_default();
    let labels = keywords.definition(ALTER.spec.name, &mut options)?;
    let series = series?;
    series.options = SeriesOptions { is_compressed: series.options.is_compressed, ..options };
    if let Some(labels) = labels {
        series.labels = labels.clone();
        let options = series.options;
        editor.define(&ALTER.spec, &key, options, &labels);
    }
    editor.x.changed(&key);
    editor.x.event(IDENTITY.event_class, "ts.alter", &key);
    r.ok();
    Ok(())
}

/// The rules of `ts-compaction-policy` for a key, with their destinations. In a cluster these have to be in its slot.
fn default_rules(settings: &Settings, key: &[u8]) -> impl Iterator<Item = (Vec<u8>, DefaultRule)> {
    let named = settings.series.policy.rules().iter().map(move |rule| {
        let alignment = if rule.alignment_ms > 0 { format!("_{}", rule.alignment_ms) } else { String::new() };
        let suffix = format!("_{}_{}{alignment}", rule.aggregator.name().to_uppercase(), rule.bucket_ms);
        ([key, suffix.as_bytes()].concat(), *rule)
    });
    named.filter(move |(name, _)| !settings.cluster_enabled || SlotId::of_key(name) == SlotId::of_key(key))
}

impl Editor<'_, '_> {
    /// The key does not exist. A default rule whose destination exists is left out, as in Redis.
    pub(super) fn create_with_rules(&mut self, key: &Key<'_>, args: Args<'_>) -> CommandResult {
        let defaults = self.x.settings().series.options;
        let mut options = defaults;
        let labels = Keywords::of(self.x, args).definition(self.x.spec.name, &mut options)?.unwrap_or_default();
        let rules = Vec::from_iter(default_rules(self.x.settings(), key.bytes));
        if !rules.iter().all(|(name, _)| self.x.shard.hasher.links().link(key.bytes, name).is_among(self.x.known_links)) {
            return Err(UNKNOWN_RULE);
        }
        self.create(key, options, labels.clone());
        for (name, DefaultRule { aggregator, bucket_ms, retention_ms, alignment_ms }) in rules {
            let destination = self.reach(key, &name);
            if self.x.exists(&destination) {
                continue;
            }
            let words = [aggregator.name().to_uppercase(), bucket_ms.to_string(), alignment_ms.to_string()];
            let [kind, bucket, alignment] = words.each_ref().map(String::as_bytes);
            let labels = labels.iter().flatten().chain([b"aggregation", kind, b"time_bucket", bucket]).collect();
            self.create(&destination, SeriesOptions { retention_ms, ..defaults }, labels);
            if self.add_rule([*key, destination], aggregator, Buckets { duration: bucket_ms, alignment: alignment_ms }).is_ok() {
                self.x
                    .effect_of(&CREATERULE.spec, &[b"TS.CREATERULE", key.bytes, &name, b"AGGREGATION", kind, bucket, alignment]);
            }
        }
        Ok(())
    }

    fn create(&mut self, key: &Key<'_>, options: SeriesOptions, labels: Labels) {
        self.define(&CREATE.spec, key, options, &labels);
        self.x.store_extension(key, Series::new(key.bytes, options, labels), Expiry::Clear);
        self.x.changed(key);
    }

    /// Gives the effect of TS.CREATE or TS.ALTER. All options come first, so that no label is taken for one.
    fn define(&mut self, spec: &'static Spec, key: &Key<'_>, options: SeriesOptions, labels: &Labels) {
        if self.x.wants_effects() {
            let SeriesOptions { retention_ms, chunk_bytes, ignored_ms, ignored_difference, .. } = options;
            let words = format!(
                "RETENTION {retention_ms} ENCODING {} CHUNK_SIZE {chunk_bytes} DUPLICATE_POLICY {} IGNORE {ignored_ms} {ignored_difference:?} LABELS",
                if options.is_compressed { "COMPRESSED" } else { "UNCOMPRESSED" },
                options.duplicates.name()
            );
            let name = spec.name.to_uppercase();
            let command = [name.as_bytes(), key.bytes].into_iter().chain(words.split(' ').map(str::as_bytes));
            let command = Vec::from_iter(command.chain(labels.iter().flatten()));
            self.x.effect_of(spec, &command);
        }
    }
}
