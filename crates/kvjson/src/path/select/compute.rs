//! Evaluating expressions. The part of one that does not depend on `@` is evaluated once.
//!
//! Lists and long computed values count as matches in the [`Budget`](crate::Budget) while they are held: until the end of a filter's
//! test, or of the command for a constant or a projection.

use super::{BYTES_PER_STEP, MATCH_STEPS, Walk, any};
use crate::document::Document;
use crate::edit::Edit;
use crate::error::Error;
use crate::limits::Limits;
use crate::node::{Node, View};
use crate::number::Number;
use crate::packed::ENTRIES_MAX;
use crate::path::expression::{Call, Expression, Function};
use crate::path::pattern::{Extent, Pattern};
use crate::path::syntax::Operand;
use crate::path::value::{Outcome, Value};
use std::rc::Rc;

/// What a call costs at least.
const CALL_STEPS: usize = 4;
/// What an item of a list costs.
const ITEM_STEPS: usize = MATCH_STEPS / 4;
/// So much of a computed value counts as one match.
const BYTES_PER_MATCH: usize = 32;

impl<'a: 'b, 'b> Walk<'a, 'b> {
    /// An array of the values of an expression.
    pub(crate) fn project(&mut self, expression: &'b Expression) -> Result<Document, Error> {
        let outcome = self.evaluate(expression, self.root)?;
        self.array_of(outcome.values())
    }

    pub(super) fn evaluate(&mut self, expression: &'b Expression, current: Node<'a>) -> Result<Rc<Outcome<'b>>, Error> {
        self.budget.spend(1)?;
        let Some(count) = expression.constant_calls() else {
            let first = self.operand(expression.first(), current)?;
            return self.call_all(first, expression.calls(), current);
        };
        let (constant, further) = expression.calls().split_at(count);
        let first = match self.outcomes.get(&std::ptr::from_ref(expression)) {
            Some(known) => known.clone(),
            None => {
                let first = self.keeping(|walk| {
                    walk.operand(expression.first(), current).and_then(|first| walk.call_all(first, constant, current))
                })?;
                self.outcomes.entry(expression).or_insert(first).clone()
            }
        };
        self.call_all(first, further, current)
    }

    /// Runs `work`, whose values stay until the walk ends.
    pub(super) fn keeping<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        let held = self.held;
        work(self).inspect(|_| self.held = held)
    }

    /// Runs `work`, whose values are gone afterwards.
    pub(super) fn releasing<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        let held = self.held;
        work(self).inspect(|_| self.budget.release_matches(std::mem::replace(&mut self.held, held) - held))
    }

    /// Pays for the list of some values, and makes it.
    pub(super) fn list(&mut self, values: impl Iterator<Item = Value<'b>>) -> Result<Vec<Value<'b>>, Error> {
        values.map(|value| self.hold(1).and_then(|()| self.budget.spend(ITEM_STEPS)).map(|()| value)).collect()
    }

    /// Pays for finding a value's length or one of its entries.
    pub(super) fn measure(&mut self, value: &Value<'_>) -> Result<(), Error> {
        let size = value.node().size();
        let is_read_whole = matches!(value, Value::Computed(_)) || value.node().kind().is_none();
        self.budget.spend(1 + if is_read_whole { size } else { size.min(ENTRIES_MAX) } / BYTES_PER_STEP)
    }

    fn operand(&mut self, operand: &'b Operand, current: Node<'a>) -> Result<Rc<Outcome<'b>>, Error> {
        let nodes = self.nodes(operand, current)?;
        self.hold(nodes.len())?;
        Ok(Rc::new(Outcome::Nodes(nodes.into_iter().map(Value::Borrowed).collect())))
    }

    fn call_all(&mut self, first: Rc<Outcome<'b>>, calls: &'b [Call], current: Node<'a>) -> Result<Rc<Outcome<'b>>, Error> {
        calls.iter().try_fold(first, |first, call| {
            self.budget.spend(CALL_STEPS)?;
            let arguments: Vec<_> =
                call.arguments.iter().map(|argument| self.evaluate(argument, current)).collect::<Result<_, _>>()?;
            if first.is_nothing() { Ok(first) } else { self.call(call, &first, &arguments).map(Rc::new) }
        })
    }

    fn call(&mut self, call: &'b Call, first: &Outcome<'b>, arguments: &[Rc<Outcome<'b>>]) -> Result<Outcome<'b>, Error> {
        if !matches!(call.function, Function::Count | Function::Value) {
            first.single().map_or(Ok(()), |value| self.measure(value))?;
        }
        let number = |outcome: &Outcome<'_>| outcome.view()?.as_number();
        let integer = |count: usize| Value::computed(Number::Int(count as i64));
        Ok(Outcome::of(match (call.function, arguments) {
            (Function::Unary(unary), []) => number(first).and_then(|first| unary.apply(first)).map(Value::computed),
            (Function::Binary(binary), [second]) => {
                number(first).zip(number(second)).and_then(|(first, second)| binary.apply(first, second)).map(Value::computed)
            }
            (Function::Aggregate(aggregate), []) => {
                self.budget.spend(2 * first.length().unwrap_or(0))?;
                let numbers = || first.elements_from(0).into_iter().flatten().map(|element| element.node().view().as_f64());
                aggregate.apply(numbers).map(Value::computed)
            }
            (Function::Length, []) => first.length().map(integer),
            (Function::Count, []) => Some(integer(first.values().len())),
            (Function::Value, []) => first.values().first().filter(|_| first.values().len() == 1).cloned(),
            (Function::First, []) => element(first, 0),
            (Function::Last, []) => element(first, -1),
            (Function::Index, [index]) => number(index).and_then(|index| element(first, index.to_f64() as i64)),
            (Function::Match | Function::Search, [pattern]) => self.search(call, first, pattern)?,
            (Function::Concat, _) => self.concat(first, arguments)?,
            (Function::Keys, []) => return self.keys(first).map(Outcome::List),
            (Function::Append, [_, ..]) => return self.append(first, arguments),
            _ => None,
        }))
    }

    fn search(&mut self, call: &'b Call, texts: &Outcome<'b>, pattern: &Outcome<'b>) -> Result<Option<Value<'b>>, Error> {
        let Some(View::Str(pattern)) = pattern.view() else { return Ok(None) };
        let extent = if call.function == Function::Match { Extent::Whole } else { Extent::Part };
        let is_literal = |argument: &Expression| argument.calls().is_empty() && matches!(argument.first(), Operand::Literal(_));
        if call.pattern.get().is_none() && call.arguments.iter().all(is_literal) {
            _ = call.pattern.set(Pattern::new(pattern, extent, self.budget)?);
        }
        let is_found = any(texts.values(), |text| {
            self.budget.spend(1)?;
            match call.pattern.get() {
                Some(compiled) => compiled.is_in(text.node(), self.budget),
                None => self.budget.spend(pattern.len() / BYTES_PER_STEP).and_then(|()| self.find(pattern, extent, text.node())),
            }
        })?;
        let has_string = texts.values().iter().any(|text| matches!(text.node().view(), View::Str(_)));
        Ok(has_string.then(|| Value::Borrowed(Node::bool(is_found))))
    }

    fn concat(&mut self, first: &Outcome<'b>, further: &[Rc<Outcome<'b>>]) -> Result<Option<Value<'b>>, Error> {
        let parts = [first].into_iter().chain(further.iter().map(|part| &**part));
        let strings = parts.map(|part| if let Some(View::Str(string)) = part.view() { Some(string) } else { None });
        let Some(strings) = strings.collect::<Option<Vec<_>>>() else { return Ok(None) };
        self.allocate(strings.iter().map(|string| string.len()).sum())?;
        Ok(Some(Value::computed(Document::string(strings.concat()))))
    }

    fn keys(&mut self, objects: &Outcome<'b>) -> Result<Vec<Value<'b>>, Error> {
        let mut names = Vec::new();
        for value in objects.values() {
            self.budget.spend(1)?;
            let View::Object(object) = value.node().view() else { continue };
            for (name, _) in object.iter() {
                self.hold(2)?;
                self.budget.spend(ITEM_STEPS)?;
                self.allocate(name.len())?;
                names.push(Value::computed(Document::string(name.to_vec())));
            }
        }
        Ok(names)
    }

    /// The elements of a single array, or else the matches, and then one item for each argument.
    fn append(&mut self, first: &Outcome<'b>, arguments: &[Rc<Outcome<'b>>]) -> Result<Outcome<'b>, Error> {
        let mut items = match first.elements_from(0) {
            Some(elements) => self.list(elements)?,
            None => self.list(first.values().iter().cloned())?,
        };
        for argument in arguments {
            items.push(match (&**argument, argument.values()) {
                (Outcome::Nothing | Outcome::Nodes(_), []) => return Ok(Outcome::Nothing),
                (Outcome::Nodes(_), [single]) => single.clone(),
                (_, several) => Value::computed(self.array_of(several)?),
            });
        }
        Ok(Outcome::List(items))
    }

    fn array_of(&mut self, values: &[Value<'_>]) -> Result<Document, Error> {
        self.allocate(values.iter().map(|value| value.node().size()).sum())?;
        let mut array = Node::EMPTY_ARRAY.to_document();
        for (index, value) in values.iter().enumerate() {
            self.budget.spend(ITEM_STEPS)?;
            array.edit(&[], Edit::Insert(index, &[value.node().to_document()]), &mut Vec::new());
        }
        Ok(array)
    }

    /// Pays for a new value of this size: a step for each byte, which bounds all such values to a multiple of the document.
    fn allocate(&mut self, bytes: usize) -> Result<(), Error> {
        self.budget.spend(bytes)?;
        if bytes > Limits::CLIENT.size { Err(Error::TooLarge) } else { self.hold(bytes / BYTES_PER_MATCH) }
    }

    fn hold(&mut self, matches: usize) -> Result<(), Error> {
        self.budget.keep_matches(matches).map(|()| self.held += matches)
    }
}

/// A negative index counts from the end.
fn element<'a>(array: &Outcome<'a>, index: i64) -> Option<Value<'a>> {
    let index = usize::try_from(index).ok().or_else(|| array.length()?.checked_sub(index.unsigned_abs() as usize))?;
    array.elements_from(index)?.next()
}
