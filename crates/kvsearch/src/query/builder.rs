//! Builds the tree of a query for the parser: resolves fields and parameters, expands words, and enforces the limits.

use super::lexer::{Class, Token, unescape};
use super::options::{Expander, Options};
use super::tree::{Kind, Lookup, Node, NodeId, Query, Source, Target};
use crate::index::{FieldMask, text_fields};
use crate::schema::{Definition, Field, Language, TextOptions};
use crate::settings::Settings;
use crate::text::{Derived, Pattern, fold, sound, stem};
use kvshard::Error;
use std::sync::Arc;

/// The most bytes of a query, with each use of a parameter or of a group of synonyms counted.
pub(crate) const QUERY_BYTES_MAX: usize = 8 << 20;
/// The most patterns, shapes and vector clauses. The client's core merges the terms of all patterns in one step.
pub(crate) const COSTLY_CLAUSES_MAX: usize = 512;
/// The longest wildcard or fuzzy pattern. Testing a term costs the product of both lengths.
pub(crate) const PATTERN_BYTES_MAX: usize = 256;

pub(crate) const NO_EMPTY: Error =
    Error::Text("Use `INDEXEMPTY` in field creation in order to index and query for empty strings");

pub(crate) struct Builder<'a> {
    pub query: Query,
    pub definition: &'a Definition,
    pub options: &'a Options,
    /// The TEXT fields that the query names at this point; all bits if it names none.
    pub scope: FieldMask,
    pub is_negated: bool,
    /// The words to expand, each with its attribute `$phonetic`.
    pub words: Vec<(NodeId, Option<bool>)>,
    /// INFIELDS.
    allowed: FieldMask,
    bytes: usize,
    costly_clauses: usize,
}

impl<'a> Builder<'a> {
    pub(crate) fn new(definition: &'a Arc<Definition>, options: &'a Options, settings: &Settings) -> Self {
        let query = Query {
            definition: definition.clone(),
            nodes: Vec::new(),
            root: 0,
            lookups: Vec::new(),
            vectors: Vec::new(),
            nearest: None,
            scorer: options.is_scored.then_some(options.scorer),
            hides_scores: false,
            explains_scores: false,
            tanh_factor: options.tanh_factor,
            payload: options.payload.clone(),
            expansions_max: settings.max_prefix_expansions,
            affix_bytes_min: settings.min_prefix,
        };
        let allowed = match &options.in_fields[..] {
            [] => FieldMask::MAX,
            names => mask_of(definition, |field, _| names.iter().any(|name| **name == *field.name)),
        };
        Builder {
            query,
            definition,
            options,
            scope: FieldMask::MAX,
            is_negated: false,
            words: Vec::new(),
            allowed,
            bytes: 0,
            costly_clauses: 0,
        }
    }

    pub(crate) fn push(&mut self, kind: Kind) -> NodeId {
        self.query.nodes.push(Node { kind, weight: 1.0, fields: self.scope });
        self.query.nodes.len() - 1
    }

    pub(crate) fn count_bytes(&mut self, bytes: usize) -> Result<(), Error> {
        self.bytes += bytes;
        if self.bytes > QUERY_BYTES_MAX {
            return Err(Error::Owned(format!("The query has more than {QUERY_BYTES_MAX} bytes, with its parameters")));
        }
        Ok(())
    }

    pub(crate) fn count_costly_clause(&mut self) -> Result<(), Error> {
        self.costly_clauses += 1;
        if self.costly_clauses > COSTLY_CLAUSES_MAX {
            return Err(Error::Owned(format!(
                "The query has more than {COSTLY_CLAUSES_MAX} patterns, shapes and vector clauses"
            )));
        }
        Ok(())
    }

    /// The text of a token, or the value of its parameter.
    pub(crate) fn value(&mut self, token: Token<'a>) -> Result<&'a [u8], Error> {
        let name = match (token.class, token.text) {
            (Class::Parameter, _) if self.options.dialect == 1 => return Err(token.error("Syntax error")),
            (Class::Parameter, name) | (Class::Wildcard, [b'$', name @ ..]) => name,
            _ => return Ok(token.text),
        };
        let value = self.options.parameter(name).ok_or_else(|| Error::repeating("No such parameter `", name, "`"))?;
        self.count_bytes(value.len()).map(|()| value)
    }

    /// The position of a field of the kind. `None`: it has NOINDEX, or dialect 1 overlooks that there is no such field.
    pub(crate) fn field(&self, token: Token<'_>, kind: &str) -> Result<Option<usize>, Error> {
        match self.definition.field(&unescape(token.text)) {
            Some((at, field)) if field.kind.name() == kind => Ok((!field.no_index).then_some(at)),
            _ if self.options.dialect == 1 => Ok(None),
            Some(_) => Err(token.error(&format!("Expected a {kind} field"))),
            None => Err(token.error("Unknown field")),
        }
    }

    pub(crate) fn language(&self) -> Language {
        self.options.language.unwrap_or(self.definition.language)
    }

    pub(crate) fn is_stop_word(&self, word: &[u8]) -> bool {
        !self.options.keeps_stop_words && self.definition.is_stop_word(word)
    }

    /// The term or pattern of a token, in lower case unless `keeps_case`.
    pub(crate) fn target(&mut self, token: Token<'a>, keeps_case: bool) -> Result<Target, Error> {
        let text = self.value(token)?;
        let text = if keeps_case { text.into() } else { fold(text) };
        Ok(match token.stars {
            _ if token.class == Class::Wildcard => Target::Pattern(Pattern::Wildcard(text.into_owned())),
            (false, false) => Target::Term(unescape(&text)),
            (false, true) => Target::Pattern(Pattern::Prefix(unescape(&text))),
            (true, false) => Target::Pattern(Pattern::Suffix(unescape(&text))),
            (true, true) => Target::Pattern(Pattern::Infix(unescape(&text))),
        })
    }

    pub(crate) fn lookup(&mut self, source: Source, target: Target) -> Result<usize, Error> {
        if let Target::Pattern(pattern) = &target {
            self.count_costly_clause()?;
            if matches!(pattern, Pattern::Wildcard(text) | Pattern::Fuzzy(text, _) if text.len() > PATTERN_BYTES_MAX) {
                return Err(Error::Owned(format!("A wildcard or fuzzy pattern has more than {PATTERN_BYTES_MAX} bytes")));
            }
        }
        self.query.lookups.push(Lookup { source, target, is_expansion: false, is_negated: self.is_negated });
        Ok(self.query.lookups.len() - 1)
    }

    pub(crate) fn text(&mut self, target: Target) -> Result<NodeId, Error> {
        let is_named = self.scope != FieldMask::MAX && self.scope != 0;
        if target.text().is_empty() && is_named && self.scope & mask_of(self.definition, |field, _| field.index_empty) == 0 {
            return Err(NO_EMPTY);
        }
        let fields = if self.definition.options.no_fields { FieldMask::MAX } else { self.scope & self.allowed };
        let lookup = self.lookup(Source::Text(fields), target)?;
        Ok(self.push(Kind::Text { lookup }))
    }

    /// Replaces each word by the union of itself, its groups of synonyms, its sound and its stem.
    pub(crate) fn expand_words(&mut self) -> Result<(), Error> {
        let (definition, options) = (self.definition, self.options);
        let uses = |expander| options.expander == Expander::All || options.expander == expander;
        let (phonetic, unstemmed) = (mask_of(definition, |_, text| text.phonetic), mask_of(definition, |_, text| text.no_stem));
        for (node, wants_sound) in std::mem::take(&mut self.words) {
            let Node { kind: Kind::Text { lookup }, fields, .. } = self.query.nodes[node] else { continue };
            if wants_sound.is_some() && fields & phonetic == 0 {
                return Err(Error::Text("field does not support phonetics"));
            }
            let (word, mut terms) = (self.query.lookups[lookup].target.text(), Vec::new());
            if uses(Expander::Synonyms) {
                terms.extend(definition.synonyms.groups_of(word).map(|group| (Derived::SynonymGroup.term(group), fields)));
            }
            let synonym_bytes = terms.iter().map(|(term, _)| term.len() + size_of::<Node>()).sum();
            if uses(Expander::Sounds) && wants_sound.unwrap_or(fields & phonetic != 0) {
                terms.extend(sound(word).map(|sound| (Derived::Sound.term(&sound), fields)));
            }
            let stemmed = if fields == FieldMask::MAX { fields } else { fields & !unstemmed };
            if uses(Expander::Stems) && stemmed != 0 && !word.is_empty() {
                let stem = stem(word, self.language());
                terms.push((Derived::Stem.term(&stem), stemmed));
                terms.extend((stem != word).then(|| (stem.into_owned(), stemmed)));
            }
            self.count_bytes(synonym_bytes)?;
            self.is_negated = self.query.lookups[lookup].is_negated;
            self.add_alternatives(node, terms)?;
        }
        self.scope = FieldMask::MAX;
        Ok(())
    }

    /// The word keeps its weight, and its alternatives have the weight 1, as in Redis.
    fn add_alternatives(&mut self, word: NodeId, terms: Vec<(Vec<u8>, FieldMask)>) -> Result<(), Error> {
        if terms.is_empty() {
            return Ok(());
        }
        self.scope = self.query.nodes[word].fields;
        let first = self.query.nodes.len();
        self.push(Kind::Or((first..=first + terms.len()).collect()));
        self.query.nodes.swap(word, first);
        for (term, fields) in terms {
            self.scope = fields;
            self.text(Target::Term(term))?;
            self.query.lookups.last_mut().expect("a text has a lookup").is_expansion = true;
        }
        Ok(())
    }
}

fn mask_of(definition: &Definition, is_wanted: impl Fn(&Field, TextOptions) -> bool) -> FieldMask {
    let wanted = text_fields(definition).enumerate().filter(|&(_, (at, options))| is_wanted(&definition.fields[at], options));
    wanted.fold(0, |mask, (bit, _)| mask | 1 << bit)
}
