//! The grammar of queries, by recursive descent.
//!
//! ```text
//! dialects 2 to 4                           dialect 1
//! expression   = intersection ("|" ...)*    expression = union+
//! intersection = operand+                   union      = operand ("|" operand)*
//! operand      = ("-" | "~") operand        operand    = ("-" | "~") union+
//!              | fields ":" operand                    | fields ":" union
//!              | atom attributes                       | (atom | word+) attributes
//! ```
//!
//! A stop word gives no node, and neither does an expression of stop words.

use super::builder::Builder;
use super::clauses::VALUES;
use super::lexer::{Class, Token, Tokens};
use super::options::Options;
use super::tree::{Kind, NodeId, Proximity, Query, Target};
use crate::index::{FieldMask, text_fields};
use crate::schema::{Definition, Language};
use crate::settings::Settings;
use crate::text::{Pattern, fold, words};
use kvshard::Error;
use std::sync::Arc;

/// How deep parentheses and operators may nest. Parsing and matching recurse.
pub(crate) const DEPTH_MAX: usize = 256;
/// The greatest edit distance of a fuzzy term, as in Redis.
const FUZZY_MAX: usize = 3;

type Parsed = Result<Option<NodeId>, Error>;

impl Query {
    pub fn parse(text: &[u8], definition: &Arc<Definition>, options: &Options, settings: &Settings) -> Result<Query, Error> {
        let mut tree = Builder::new(definition, options, settings);
        tree.count_bytes(text.len())?;
        let mut parser = Parser { tokens: Tokens::new(text, options.dialect)?, tree, is_legacy: options.dialect == 1, depth: 0 };
        let root = parser.query()?;
        let mut tree = parser.tree;
        if !options.is_verbatim && !tree.words.is_empty() {
            tree.expand_words()?;
        }
        let mut children: Vec<NodeId> = tree.option_clauses()?.into_iter().map(|kind| tree.push(kind)).collect();
        tree.query.root = root;
        if !children.is_empty() {
            children.extend(Some(root).filter(|&root| !matches!(tree.query.nodes[root].kind, Kind::All)));
            tree.query.root = tree.push(Kind::And(children, None));
        }
        let mut query = tree.query;
        if let (Some(clause), Kind::All) = (query.nearest_clause(), &query.nodes[query.root].kind) {
            clause.query.check_unfiltered()?;
        }
        for node in &mut query.nodes {
            let Kind::And(_, proximity) = &mut node.kind else { continue };
            let own = proximity.unwrap_or_default();
            let slop = if own.is_phrase { Some(0) } else { own.slop.or(options.slop) };
            let is_in_order = own.is_phrase || own.is_in_order || options.is_in_order;
            *proximity = (slop.is_some() || is_in_order).then_some(Proximity { slop, is_in_order, ..own });
        }
        Ok(query)
    }
}

struct Parser<'a> {
    tokens: Tokens<'a>,
    tree: Builder<'a>,
    /// Dialect 1.
    is_legacy: bool,
    depth: usize,
}

impl<'a> Parser<'a> {
    fn query(&mut self) -> Result<NodeId, Error> {
        let opened = (0..).take_while(|&at| !self.is_legacy && self.tokens.ahead(at).class == Class::Sign(b'(')).count();
        let mut root = if self.tokens.ahead(opened).class == Class::Sign(b'*') {
            (0..=opened).for_each(|_| _ = self.tokens.take());
            (0..opened).try_for_each(|_| self.tokens.require(b')'))?;
            Some(self.tree.push(Kind::All))
        } else if self.tokens.peek().class == Class::End {
            None
        } else {
            self.expression()?
        };
        if !self.is_legacy && self.tokens.accept_arrow(b'[') {
            self.tree.nearest(&mut self.tokens)?;
            root = root.or_else(|| Some(self.tree.push(Kind::All)));
        }
        self.tokens.one_of(&[Class::End])?;
        Ok(root.unwrap_or_else(|| self.tree.push(Kind::Nothing)))
    }

    fn expression(&mut self) -> Parsed {
        if self.is_legacy { self.intersection(&[]) } else { self.union() }
    }

    fn union(&mut self) -> Parsed {
        let mut children = Vec::new();
        loop {
            let child = if self.is_legacy { self.operand()? } else { self.intersection(&[])? };
            if !self.tokens.accept(b'|') {
                return Ok(self.join(children, child, Kind::Or));
            }
            children.extend(child);
        }
    }

    /// Ends before a token that starts no operand, or has one of the classes in `stops`.
    fn intersection(&mut self, stops: &[Class]) -> Parsed {
        let mut children = Vec::new();
        loop {
            let child = if self.is_legacy { self.union()? } else { self.operand()? };
            let next = self.tokens.peek().class;
            if matches!(next, Class::End | Class::Arrow | Class::Sign(b')' | b'|')) || stops.contains(&next) {
                return Ok(self.join(children, child, |children| Kind::And(children, None)));
            }
            children.extend(child);
        }
    }

    /// Makes a union or an intersection. It absorbs a child of its own kind that has neither attributes nor other fields.
    fn join(&mut self, mut children: Vec<NodeId>, last: Option<NodeId>, make: fn(Vec<NodeId>) -> Kind) -> Option<NodeId> {
        if children.is_empty() || (children.len() == 1 && last.is_none()) {
            return last.or(children.pop());
        }
        let mut flat = Vec::with_capacity(children.len() + 1);
        for child in children.into_iter().chain(last) {
            let node = &mut self.tree.query.nodes[child];
            let is_plain = node.weight == 1.0 && node.fields == self.tree.scope && (!self.is_legacy || flat.is_empty());
            match (&mut node.kind, make(Vec::new())) {
                (Kind::And(inner, None), Kind::And(..)) | (Kind::Or(inner), Kind::Or(_)) if is_plain => {
                    flat.extend(std::mem::take(inner))
                }
                _ => flat.push(child),
            }
        }
        Some(self.tree.push(make(flat)))
    }

    fn operand(&mut self) -> Parsed {
        if self.depth > DEPTH_MAX {
            return Err(Error::Owned(format!("The query is nested deeper than {DEPTH_MAX} levels")));
        }
        self.depth += 1;
        let first_word = self.tree.words.len();
        let node = if self.tokens.accept(b'-') {
            self.tree.is_negated ^= true;
            let node = self.prefixed(Kind::Not, &[Class::Sign(b'-'), Class::Sign(b'~'), Class::Quoted]);
            self.tree.is_negated ^= true;
            node
        } else if self.tokens.accept(b'~') {
            self.prefixed(Kind::Optional, &[Class::Sign(b'~')])
        } else if self.tokens.accept(b'(') {
            self.expression().and_then(|node| self.tokens.require(b')').map(|()| node))
        } else if self.tokens.peek().class == Class::Field && (self.is_legacy || self.tree.scope == FieldMask::MAX) {
            self.field()
        } else {
            self.atom()
        }?;
        self.depth -= 1;
        let attributes = self.tree.attributes(&mut self.tokens)?;
        node.map(|node| self.tree.set_attributes(node, first_word, &attributes).map(|()| node)).transpose()
    }

    /// What follows `-` or `~`. In dialect 1 it reaches up to a token of `stops`.
    fn prefixed(&mut self, make: fn(NodeId) -> Kind, stops: &[Class]) -> Parsed {
        let child = if self.is_legacy { self.intersection(stops)? } else { self.operand()? };
        Ok(child.map(|child| match (make(child), &self.tree.query.nodes[child].kind) {
            (Kind::Not(_), &Kind::Not(inner)) => inner,
            (kind, _) => self.tree.push(kind),
        }))
    }

    fn field(&mut self) -> Parsed {
        let name = self.tokens.take();
        let kind = match (self.tokens.peek().class, self.tokens.ahead(1).class) {
            (Class::Comparison, _) => self.tree.comparison(name, &mut self.tokens),
            (Class::Sign(b':'), Class::Sign(bracket @ (b'{' | b'['))) => {
                self.tokens.take();
                self.tokens.take();
                if bracket == b'{' { self.tree.tags(name, &mut self.tokens) } else { self.tree.bracket(name, &mut self.tokens) }
            }
            _ => return self.in_text_fields(name),
        }?;
        Ok(Some(self.tree.push(kind)))
    }

    fn in_text_fields(&mut self, mut name: Token<'a>) -> Parsed {
        // As in Redis, a syntax error in the operand comes before a wrong field.
        let (mut fields, mut wrong) = (0, None);
        loop {
            let field = self.tree.field(name, "TEXT").map_err(|error| _ = wrong.get_or_insert(error)).unwrap_or(None);
            fields |= text_fields(self.tree.definition).position(|(at, _)| Some(at) == field).map_or(0, |bit| 1 << bit);
            if !self.tokens.accept(b'|') {
                break;
            }
            name = self.tokens.one_of(&[Class::Word, Class::Number])?;
        }
        self.tokens.require(b':')?;
        let outer = self.tree.scope;
        self.tree.scope &= fields;
        let node = if self.is_legacy { self.union() } else { self.operand() };
        self.tree.scope = outer;
        node.and_then(|node| wrong.map_or(Ok(node), Err))
    }

    fn atom(&mut self) -> Parsed {
        let token = self.tokens.peek();
        if !self.is_legacy && self.tokens.ahead(1).class == Class::Sign(b'(') && self.tokens.accept_keyword("ismissing") {
            return self.tree.missing(&mut self.tokens).map(|kind| Some(self.tree.push(kind)));
        }
        match token.class {
            Class::Sign(b'%') => self.fuzzy(),
            _ if token.is(VALUES) && self.is_legacy => self.word_list(),
            _ if token.is(VALUES) => self.word(),
            _ if token.is(&[Class::Quoted]) && !token.text.is_empty() => self.phrase(),
            Class::Word | Class::Number | Class::Parameter | Class::Quoted | Class::Wildcard => {
                let target = self.tree.target(self.tokens.take(), false)?;
                self.tree.text(target).map(Some)
            }
            _ => Err(self.tokens.syntax_error()),
        }
    }

    fn word(&mut self) -> Parsed {
        if self.tree.language() == Language::Chinese && !self.tree.value(self.tokens.peek())?.is_ascii() {
            return self.phrase();
        }
        let token = self.tokens.take();
        let target = self.tree.target(token, false)?;
        if token.class != Class::Parameter && self.tree.is_stop_word(target.text()) {
            return Ok(None);
        }
        let node = self.tree.text(target)?;
        if token.class != Class::Number || self.is_legacy {
            self.tree.words.push((node, None));
        }
        Ok(Some(node))
    }

    /// In dialect 1 adjacent words are one operand, unless one of the first two is a stop word.
    fn word_list(&mut self) -> Parsed {
        let first = self.word()?;
        if first.is_none() || self.tree.is_stop_word(&fold(self.tokens.peek().text)) {
            return Ok(first);
        }
        let mut children = Vec::from_iter(first);
        while self.tokens.peek().is(VALUES) {
            children.extend(self.word()?);
        }
        Ok(self.join(children, None, |children| Kind::And(children, None)))
    }

    /// The text is split as that of a document is, so a phrase finds the text that it was copied from.
    fn phrase(&mut self) -> Parsed {
        let mut children = Vec::new();
        for word in words(self.tree.value(self.tokens.take())?, self.tree.language()) {
            if !self.tree.is_stop_word(&word.text) {
                self.tree.count_bytes(size_of::<Kind>())?;
                children.push(self.tree.text(Target::Term(word.text.into_owned()))?);
            }
        }
        Ok(Some(match children[..] {
            [] => self.tree.push(Kind::Nothing),
            [word] if self.is_legacy => word,
            _ => self.tree.push(Kind::And(children, Some(Proximity { is_phrase: true, ..Proximity::default() }))),
        }))
    }

    fn fuzzy(&mut self) -> Parsed {
        let distance = (0..FUZZY_MAX).take_while(|_| self.tokens.accept(b'%')).count();
        let word = self.tree.target(self.tokens.one_of(VALUES)?, false)?;
        (0..distance).try_for_each(|_| self.tokens.require(b'%'))?;
        self.tree.text(Target::Pattern(Pattern::Fuzzy(word.text().to_vec(), distance))).map(Some)
    }
}
