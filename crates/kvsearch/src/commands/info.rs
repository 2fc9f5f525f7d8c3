//! FT.INFO: the definition of an index, and the sums of the shards' figures.
//!
//! Clients read the reply by position, so it has all entries of Redis, in their order. Those for parts that kvcore does not have,
//! such as a garbage collector, are 0.

use super::spec::{INDEX, READS};
use crate::cluster::{Job, Role, Transfer};
use crate::command::{Context, SearchAction, SearchCommand, Slice, Task};
use crate::index::{Failures, Figures};
use crate::indexes::Reader;
use crate::lookup::no_such_index;
use crate::schema::{Definition, Field, FieldKind, Language};
use crate::wire::{Decoder, Encoder};
use kvguard::unguarded;
use kvshard::command::Command;
use kvshard::reply::Aggregate;
use kvshard::{Args, Error, Reply, Spec};

pub(crate) const COMMANDS: &[&SearchCommand] = &[&INFO];

/// How many slices FT.INFO gives to a backfill. A small index is then complete in the first reply, as clients expect.
const BACKFILL_SLICES: usize = 8;

static INFO: SearchCommand = Command {
    spec: Spec {
        name: "ft.info",
        summary: "Shows the definition and the figures of an index.",
        arity: 2,
        args: &[INDEX],
        ..READS
    },
    run: info,
};

struct Measure {
    reader: Reader,
    slices: usize,
    figures: Figures,
}

impl Task for Measure {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        self.slices += 1;
        if self.slices <= BACKFILL_SLICES {
            unguarded(|| slice.indexes.build(self.reader.definition().id, slice.shard, slice.now, &mut slice.budget));
        }
        let opened = if self.slices <= BACKFILL_SLICES { self.reader.open(slice) } else { self.reader.open_early(slice, &|| 0) };
        let documents = match opened {
            Ok(None) => return Ok(false),
            Ok(Some((view, _))) => Some(view.documents()),
            // A backfill that waits for memory or is disabled is no error here: the figures show it.
            Err(_) => None,
        };
        let definition = self.reader.definition();
        let figures = slice.indexes.figures(definition.id).ok_or_else(|| no_such_index(&definition.name))?;
        self.figures = Figures { documents: documents.unwrap_or(figures.documents), ..figures };
        Ok(true)
    }
}

impl Transfer for Measure {
    fn encode_head(&self, out: &mut Encoder) {
        self.figures.encode(out);
    }

    fn decode_head(&mut self, input: &mut Decoder<'_>) -> Result<(), Error> {
        Figures::decode(input).map(|figures| self.figures = figures)
    }
}

fn info(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let job = match context.role {
        Role::Member => Job::local(context.index(args.at(1))?),
        _ => Job::new(context, "ft.info", args, reply)?,
    };
    if job.is_local(context)? {
        context.timeout_ms = 0;
    }
    job.gather(
        context,
        Vec::new(),
        |reader| Measure { reader, slices: 0, figures: Figures::default() },
        |tasks, context, reply| {
            let definition = tasks[0].reader.definition();
            let mut figures = Figures::default();
            tasks.iter().for_each(|task| figures.add(&task.figures));
            write_map(reply, |map| {
                write_definition(map, definition);
                write_figures(map, &figures);
                write_activity(map, definition, context);
                write_failures(map, definition, &figures);
            });
            Ok(SearchAction::Done)
        },
    )
}

fn write_definition(map: &mut Map<'_, '_>, definition: &Definition) {
    map.text("index_name", &definition.name);
    write_keywords(map.entry("index_options"), definition.options.keywords());
    write_map(map.entry("index_definition"), |map| {
        let [filter, language_field, score_field, payload_field] = definition.rule_texts();
        map.text("key_type", definition.source.name());
        map.entry("prefixes").array(definition.prefixes.len());
        definition.prefixes.iter().for_each(|prefix| write_name(map.reply, prefix));
        map.optional("filter", filter);
        map.optional("default_language", (definition.language != Language::English).then(|| definition.language.name()));
        map.optional("language_field", language_field);
        map.entry("default_score").double(definition.score);
        map.optional("score_field", score_field);
        map.optional("payload_field", payload_field);
        map.text("indexes_all", definition.options.index_all.to_string());
    });
    map.entry("attributes").array(definition.fields.len());
    definition.fields.iter().for_each(|field| write_map(map.reply, |map| write_field(map, field)));
}

fn write_field(map: &mut Map<'_, '_>, field: &Field) {
    map.text("identifier", &field.identifier.text);
    map.text("attribute", &field.name);
    map.text("type", field.kind.name());
    match &field.kind {
        FieldKind::Text(text) => map.entry("WEIGHT").double(text.weight),
        FieldKind::Tag(tag) => map.text("SEPARATOR", tag.separator.as_slice()),
        FieldKind::GeoShape(system) => map.text("coord_system", system.name()),
        FieldKind::Vector(options) => map.elements += 2 * options.write_info(map.reply),
        FieldKind::Numeric | FieldKind::Geo => {}
    }
    if map.reply.resp3 {
        write_keywords(map.entry("flags"), field.keywords());
    } else {
        field.keywords().for_each(|keyword| map.reply.simple(keyword));
        map.elements += field.keywords().count();
    }
}

fn write_figures(map: &mut Map<'_, '_>, figures: &Figures) {
    const MB: usize = 1 << 20;
    map.count("num_docs", figures.documents);
    map.count("max_doc_id", figures.documents);
    map.count("num_terms", figures.terms);
    map.count("num_records", figures.records);
    map.ratio("inverted_sz_mb", figures.inverted_bytes, MB);
    map.ratio("vector_index_sz_mb", figures.vector_bytes, MB);
    map.count("total_inverted_index_blocks", 0);
    map.ratio("offset_vectors_sz_mb", figures.offset_bytes, MB);
    map.ratio("doc_table_size_mb", figures.document_bytes, MB);
    map.ratio("sortable_values_size_mb", figures.sortable_bytes, MB);
    map.zeros(&["key_table_size_mb", "tag_overhead_sz_mb", "text_overhead_sz_mb"]);
    map.ratio("total_index_memory_sz_mb", figures.bytes, MB);
    map.ratio("geoshapes_sz_mb", figures.shape_bytes, MB);
    map.ratio("records_per_doc_avg", figures.records, figures.documents);
    map.ratio("bytes_per_record_avg", figures.inverted_bytes, figures.records);
    map.zeros(&["offsets_per_term_avg"]);
    map.ratio("offset_bits_per_record_avg", 8 * figures.offset_bytes, figures.records);
    map.count("hash_indexing_failures", figures.failures.count);
    map.zeros(&["total_indexing_time"]);
    map.count("indexing", figures.is_backfilling.into());
    map.entry("percent_indexed").double(figures.progress());
}

fn write_activity(map: &mut Map<'_, '_>, definition: &Definition, context: &Context<'_>) {
    map.count("number_of_uses", 0);
    map.count("cleaning", 0);
    write_map(map.entry("gc_stats"), |map| {
        map.zeros(&["bytes_collected", "total_ms_run", "total_cycles", "average_cycle_time_ms", "last_run_time_ms"]);
        map.zeros(&["gc_numeric_trees_missed", "gc_blocks_denied"]);
    });
    write_map(map.entry("cursor_stats"), |map| {
        map.count("global_idle", context.cursors.len());
        map.count("global_total", context.cursors.len());
        map.count("index_capacity", context.settings.index_cursor_limit);
        map.count("index_total", context.cursors.count_of(definition.id));
    });
    if let Some(words) = &definition.stop_words {
        map.entry("stopwords_list").array(words.len());
        words.iter().for_each(|word| map.reply.bulk(word));
    }
    write_map(map.entry("dialect_stats"), |map| (1..=4).for_each(|dialect| map.count(&format!("dialect_{dialect}"), 0)));
}

fn write_failures(map: &mut Map<'_, '_>, definition: &Definition, figures: &Figures) {
    let write = |map: &mut Map<'_, '_>, failures: Option<&Failures>| {
        let failures = failures.filter(|failures| failures.count > 0);
        map.count("indexing failures", failures.map_or(0, |failures| failures.count));
        map.text("last indexing error", failures.map_or("N/A", |failures| &failures.last_error));
        map.entry("last indexing error key").bulk(failures.map_or(b"N/A", |failures| &failures.last_key));
    };
    write_map(map.entry("Index Errors"), |map| {
        write(map, Some(&figures.failures));
        map.text("background indexing status", "OK");
    });
    map.entry("field statistics").array(definition.fields.len());
    for (at, field) in definition.fields.iter().enumerate() {
        write_map(map.reply, |map| {
            map.text("identifier", &field.identifier.text);
            map.text("attribute", &field.name);
            write_map(map.entry("Index Errors"), |map| write(map, figures.field_failures.get(at)));
        });
    }
}

/// A simple string as in Redis, if the name can be one.
pub(super) fn write_name(reply: &mut Reply<'_>, name: &[u8]) {
    match str::from_utf8(name) {
        Ok(name) if !name.contains(['\r', '\n']) => reply.simple(name),
        _ => reply.bulk(name),
    }
}

fn write_keywords(reply: &mut Reply<'_>, keywords: impl Iterator<Item = &'static str> + Clone) {
    reply.array(keywords.clone().count());
    keywords.for_each(|keyword| reply.simple(keyword));
}

fn write_map(reply: &mut Reply<'_>, fill: impl FnOnce(&mut Map<'_, '_>)) {
    let start = reply.deferred();
    let mut map = Map { reply, elements: 0 };
    fill(&mut map);
    let (kind, len) = if map.reply.resp3 { (Aggregate::Map, map.elements / 2) } else { (Aggregate::Array, map.elements) };
    reply.finish(start, kind, len);
}

/// A map that is being written.
struct Map<'a, 'b> {
    reply: &'a mut Reply<'b>,
    /// Names and values so far.
    elements: usize,
}

impl<'b> Map<'_, 'b> {
    /// Writes a name. The caller writes its value.
    fn entry(&mut self, name: &str) -> &mut Reply<'b> {
        self.elements += 2;
        self.reply.simple(name);
        self.reply
    }

    fn text(&mut self, name: &str, text: impl AsRef<[u8]>) {
        write_name(self.entry(name), text.as_ref());
    }

    fn optional(&mut self, name: &str, text: Option<impl AsRef<[u8]>>) {
        if let Some(text) = text {
            self.text(name, text);
        }
    }

    fn count(&mut self, name: &str, count: usize) {
        self.entry(name).integer(count as i64);
    }

    fn ratio(&mut self, name: &str, dividend: usize, divisor: usize) {
        self.entry(name).double(dividend as f64 / divisor.max(1) as f64);
    }

    fn zeros(&mut self, names: &[&str]) {
        names.iter().for_each(|name| self.entry(name).double(0.0));
    }
}
