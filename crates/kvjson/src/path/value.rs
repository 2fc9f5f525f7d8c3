//! What an expression gives: values of the document or the path, and computed ones.

use crate::document::Document;
use crate::node::{Node, View};
use smallvec::SmallVec;
use std::rc::Rc;

#[derive(Clone)]
pub(super) enum Value<'a> {
    Borrowed(Node<'a>),
    Computed(Rc<Document>),
}

pub(super) enum Outcome<'a> {
    /// The expression cannot be evaluated, as with a division by zero or an argument of another type.
    Nothing,
    /// The matches of a path, or one computed value.
    Nodes(SmallVec<Value<'a>, 1>),
    /// The result of `keys()` or `append()`. Functions take it for an array, and a reply has its items as matches.
    List(Vec<Value<'a>>),
}

pub(super) type Elements<'v, 'a> = Box<dyn Iterator<Item = Value<'a>> + 'v>;

impl<'a> Value<'a> {
    pub(super) fn computed(document: impl Into<Document>) -> Self {
        Value::Computed(Rc::new(document.into()))
    }

    #[inline]
    pub(super) fn node(&self) -> Node<'_> {
        match self {
            Value::Borrowed(node) => *node,
            Value::Computed(document) => document.root(),
        }
    }

    /// The elements from an index on. `None`: the value is no array.
    pub(super) fn elements_from(&self, index: usize) -> Option<Elements<'_, 'a>> {
        if let Value::Borrowed(node) = self
            && let View::Array(array) = node.view()
        {
            return Some(Box::new(array.iter_from(index).map(Value::Borrowed)));
        }
        let View::Array(array) = self.node().view() else { return None };
        Some(Box::new(array.iter_from(index).map(|element| Value::computed(element.to_document()))))
    }

    /// The characters of a string, or the entries of a container.
    pub(super) fn length(&self) -> Option<usize> {
        match self.node().view() {
            View::Str(string) => Some(string.iter().filter(|byte| !(0x80..0xC0).contains(*byte)).count()),
            View::Array(array) => Some(array.len()),
            View::Object(object) => Some(object.len()),
            _ => None,
        }
    }
}

impl<'a> Outcome<'a> {
    pub(super) fn of(value: Option<Value<'a>>) -> Self {
        value.map_or(Outcome::Nothing, |value| Outcome::Nodes(SmallVec::from([value])))
    }

    pub(super) fn is_nothing(&self) -> bool {
        matches!(self, Outcome::Nothing)
    }

    pub(super) fn values(&self) -> &[Value<'a>] {
        match self {
            Outcome::Nothing => &[],
            Outcome::Nodes(values) => values,
            Outcome::List(values) => values,
        }
    }

    /// The value, if there is exactly one and it is not an item of a list.
    pub(super) fn single(&self) -> Option<&Value<'a>> {
        match self {
            Outcome::Nodes(values) if values.len() == 1 => values.first(),
            _ => None,
        }
    }

    pub(super) fn view(&self) -> Option<View<'_>> {
        self.single().map(|value| value.node().view())
    }

    pub(super) fn length(&self) -> Option<usize> {
        if let Outcome::List(items) = self { Some(items.len()) } else { self.single()?.length() }
    }

    /// The items of a list, or the elements of a single array, from an index on.
    pub(super) fn elements_from(&self, index: usize) -> Option<Elements<'_, 'a>> {
        match self {
            Outcome::List(items) => Some(Box::new(items.get(index..)?.iter().cloned())),
            _ => self.single()?.elements_from(index),
        }
    }
}
