//! The commands that create a catalog, for a log without an RDB preamble and for other nodes.

use super::Catalog;
use crate::schema::{Definition, Field, FieldKind};
use kvshard::command::ArgsBuf;

/// How many words of a dictionary one command adds.
const WORDS_PER_COMMAND: usize = 64;

/// In the order of FT.CREATE. A field with such a name starts a new command, or it would be an option of the field before it.
const FIELD_OPTIONS: [&str; 11] = [
    "NOSTEM",
    "WEIGHT",
    "PHONETIC",
    "SEPARATOR",
    "CASESENSITIVE",
    "WITHSUFFIXTRIE",
    "INDEXEMPTY",
    "INDEXMISSING",
    "SORTABLE",
    "UNF",
    "NOINDEX",
];

impl Catalog {
    /// Commands to follow a change of `earlier` that Redis Stack refuses. They do nothing where the change was accepted.
    pub fn fallbacks(&self, earlier: &Catalog) -> Vec<ArgsBuf> {
        let pairs = self.indexes().map(|index| (index, earlier.get(index.id).map(|former| &**former)));
        let grown = pairs.filter(|(index, former)| former.is_none_or(|former| former.fields.len() < index.fields.len()));
        grown.filter_map(|(index, former)| Some(define(&index.for_redis_stack()?, former))).flatten().collect()
    }

    pub fn rewrite(&self) -> Vec<ArgsBuf> {
        let mut commands = Vec::new();
        for definition in self.indexes() {
            commands.extend(define(definition, None));
            commands.extend(self.aliases_of(definition.id).map(|alias| add_alias(alias, &definition.name)));
        }
        for (name, words) in self.dictionaries() {
            commands.extend(edit_dictionary(b"_FT.DICTADD", name, &Vec::from_iter(words)));
        }
        commands.extend(edit_dictionary(b"_FT.DICTADD", super::versions::DICTIONARY, &self.version_words()));
        commands
    }
}

impl Definition {
    pub(crate) fn commands(&self) -> Vec<ArgsBuf> {
        define(self, None)
    }

    /// The definition with equivalents of the options that Redis Stack lacks; `None` if it has no such option.
    fn for_redis_stack(&self) -> Option<Definition> {
        let mut plain = self.clone();
        let mut differs = std::mem::take(&mut plain.options.index_all);
        for field in &mut plain.fields {
            if let FieldKind::Vector(options) = &mut field.kind {
                differs |= options.vamana.take().is_some();
            }
        }
        differs.then_some(plain)
    }
}

/// The commands that create an index, or add what an `earlier` revision lacks.
pub(super) fn define(definition: &Definition, earlier: Option<&Definition>) -> Vec<ArgsBuf> {
    let mut commands = Vec::new();
    for (at, field) in definition.fields.iter().enumerate().skip(earlier.map_or(0, |earlier| earlier.fields.len())) {
        let is_like_option = FIELD_OPTIONS.iter().any(|option| field.identifier.text.eq_ignore_ascii_case(option.as_bytes()));
        let mut command = match commands.pop_if(|_| !is_like_option) {
            Some(last) => last,
            None if at == 0 => create_command(definition),
            None => ArgsBuf::from_slices(&[b"_FT._ALTERIFNX", &definition.name, b"SCHEMA", b"ADD"]),
        };
        push_field(&mut command, field);
        commands.push(command);
    }
    commands.extend(
        synonyms_beyond(definition, earlier)
            .map(|(group, term)| ArgsBuf::from_slices(&[b"_FT.SYNUPDATE", &definition.name, group, term])),
    );
    commands
}

/// Whether a definition differs from `earlier` only by further fields and synonyms.
pub(super) fn extends(definition: &Definition, earlier: &Definition) -> bool {
    let [new, old] = [definition, earlier].map(|definition| {
        let mut command = create_command(definition);
        definition.fields.iter().take(earlier.fields.len()).for_each(|field| push_field(&mut command, field));
        command
    });
    new.args().iter().eq(old.args().iter()) && synonyms_beyond(earlier, Some(definition)).next().is_none()
}

pub(super) fn add_alias(alias: &[u8], index: &[u8]) -> ArgsBuf {
    ArgsBuf::from_slices(&[b"_FT._ALIASADDIFNX", alias, index])
}

pub(super) fn edit_dictionary(edit: &[u8], name: &[u8], words: &[impl AsRef<[u8]>]) -> Vec<ArgsBuf> {
    let chunks = words.chunks(WORDS_PER_COMMAND).map(|words| [edit, name].into_iter().chain(words.iter().map(AsRef::as_ref)));
    chunks.map(|command| ArgsBuf::from_slices(&Vec::from_iter(command))).collect()
}

/// The pairs of a group and a term that `other` lacks.
fn synonyms_beyond<'d>(definition: &'d Definition, other: Option<&Definition>) -> impl Iterator<Item = (&'d [u8], &'d [u8])> {
    let pairs = definition.synonyms.iter().flat_map(|(term, groups)| groups.iter().map(move |group| (&**group, term)));
    pairs.filter(move |(group, term)| other.is_none_or(|other| other.synonyms.groups_of(term).all(|known| known != *group)))
}

/// FT.CREATE up to its fields.
fn create_command(definition: &Definition) -> ArgsBuf {
    let mut out = ArgsBuf::from_slices(&[b"_FT._CREATEIFNX", &definition.name]);
    push_option(&mut out, "ON", definition.source.name());
    push_option(&mut out, "PREFIX", definition.prefixes.len().to_string());
    definition.prefixes.iter().for_each(|prefix| out.push(prefix));
    push_option(&mut out, "LANGUAGE", definition.language.name());
    push_option(&mut out, "SCORE", format!("{:?}", definition.score));
    for (option, text) in ["FILTER", "LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD"].iter().zip(definition.rule_texts()) {
        if let Some(text) = text {
            push_option(&mut out, option, text);
        }
    }
    definition.options.keywords().for_each(|keyword| out.push(keyword.as_bytes()));
    if definition.options.index_all {
        push_option(&mut out, "INDEXALL", "ENABLE");
    }
    if let Some(words) = &definition.stop_words {
        push_option(&mut out, "STOPWORDS", words.len().to_string());
        words.iter().for_each(|word| out.push(word));
    }
    out.push(b"SCHEMA");
    out
}

fn push_field(out: &mut ArgsBuf, field: &Field) {
    out.push(&field.identifier.text);
    if field.name != field.identifier.text {
        push_option(out, "AS", &field.name);
    }
    out.push(field.kind.name().as_bytes());
    match &field.kind {
        FieldKind::Text(text) => {
            push_option(out, "WEIGHT", format!("{:?}", text.weight));
            if text.phonetic {
                push_option(out, "PHONETIC", "dm:en");
            }
        }
        FieldKind::Tag(tag) if tag.separator.is_none() && field.identifier.path.is_some() => {}
        FieldKind::Tag(tag) => push_option(out, "SEPARATOR", [tag.separator.unwrap_or(0)]),
        FieldKind::GeoShape(system) => out.push(system.name().as_bytes()),
        FieldKind::Vector(options) => options.write_args(out),
        FieldKind::Numeric | FieldKind::Geo => {}
    }
    let in_order = FIELD_OPTIONS.iter().filter(|option| field.keywords().any(|keyword| keyword == **option));
    in_order.for_each(|option| out.push(option.as_bytes()));
}

fn push_option(out: &mut ArgsBuf, option: &str, value: impl AsRef<[u8]>) {
    out.push(option.as_bytes());
    out.push(value.as_ref());
}
