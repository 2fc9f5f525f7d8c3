//! TS.INFO. Its chunks are those that a file would get.

use super::READING;
use super::linking::names_back;
use super::read::series;
use super::replies::{begin_entry, begin_named, write_labels};
use super::rule::Partner;
use super::samples::SampleReader;
use super::value::Series;
use crate::command::{AclCategory, Arg, ArgKind, Args, Command, Linking, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::reply::Reply;
use crate::types::DataType;
use crate::types::sketch::KEY;

pub(super) static INFO: ShardCommand = Command {
    spec: Spec {
        name: "ts.info",
        summary: "Describes a time series.",
        arity: -2,
        acl: AclCategory::FAST,
        linking: Some(Linking::FOLLOWS),
        tips: &["dont_cache"],
        args: &[KEY, Arg::option("debug", "DEBUG", ArgKind::PureToken)],
        ..READING
    },
    run: info,
};

fn info(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.len() > 3 {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let (x, series) = series(x, a.at(1))?;
    let count = series.samples.count_from(series.earliest());
    let chunks = count.div_ceil(series.chunk_samples()).max(1);
    let mut times = SampleReader::of_all(&series.samples).iter_from(series.earliest()).map(|sample| sample.time).peekable();
    r.map(if a.is(2, "debug") { 16 } else { 14 });
    number(r, "totalSamples", count as u64);
    number(r, "memoryUsage", (size_of::<Series>() + series.bytes()) as u64);
    number(r, "firstTimestamp", times.peek().copied().unwrap_or(0));
    number(r, "lastTimestamp", series.last().map_or(0, |last| last.time));
    number(r, "retentionTime", series.options.retention_ms);
    number(r, "chunkCount", chunks as u64);
    number(r, "chunkSize", series.options.chunk_bytes.into());
    let encoding = if series.options.is_compressed { "compressed" } else { "uncompressed" };
    ["chunkType", encoding, "duplicatePolicy", series.options.duplicates.name(), "labels"]
        .into_iter()
        .for_each(|word| r.simple(word));
    write_labels(r, series.labels.iter());
    write_partners(x, series, r);
    number(r, "ignoreMaxTimeDiff", series.options.ignored_ms);
    r.simple("ignoreMaxValDiff");
    r.double(series.options.ignored_difference);
    if a.is(2, "debug") {
        r.simple("keySelfName");
        r.bulk(&series.key);
        r.simple("Chunks");
        r.array(chunks);
        (0..chunks).for_each(|_| {
            write_chunk(&Vec::from_iter(times.by_ref().take(series.chunk_samples())), series.options.chunk_bytes, r)
        });
    }
    Ok(())
}

fn write_partners(x: &Exec<'_>, series: &Series, r: &mut Reply<'_>) {
    let holds = |partner: &Partner, is_source| {
        !partner.is_known(x.known_links) || names_back(x, &x.key(&series.key), &x.shard.hasher.key(&partner.key), is_source)
    };
    r.simple("sourceKey");
    match series.source.as_ref().filter(|source| holds(source, true)) {
        Some(source) => r.bulk(&source.key),
        None => r.null(),
    }
    let rules = Vec::from_iter(series.rules.iter().filter(|rule| holds(&rule.destination, false)));
    r.simple("rules");
    begin_named(r, rules.len());
    for rule in rules {
        begin_entry(r, &rule.destination.key, 3);
        r.integer(rule.buckets.duration as i64);
        r.simple(&rule.accumulator.aggregator.name().to_uppercase());
        r.integer(rule.buckets.alignment as i64);
    }
}

fn write_chunk(times: &[u64], bytes: u32, r: &mut Reply<'_>) {
    r.map(5);
    number(r, "startTimestamp", *times.first().unwrap_or(&u64::MAX));
    number(r, "endTimestamp", *times.last().unwrap_or(&u64::MAX));
    number(r, "samples", times.len() as u64);
    number(r, "size", bytes.into());
    r.simple("bytesPerSample");
    r.double(if times.is_empty() { 0.0 } else { (bytes as f32 / times.len() as f32).into() });
}

fn number(r: &mut Reply<'_>, name: &str, value: u64) {
    r.simple(name);
    r.integer(value as i64);
}
