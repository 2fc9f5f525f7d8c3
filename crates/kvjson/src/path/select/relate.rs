//! The tests of a filter on expressions: comparisons, membership, relations of sets, and sizes.
//!
//! A test with an operand that is Nothing fails. The right operand is sorted, and only once if it does not depend on `@`.

use super::{BYTES_PER_STEP, Walk, any};
use crate::error::Error;
use crate::node::{Node, View};
use crate::path::expression::{Expression, Function};
use crate::path::sorted::Sorted;
use crate::path::syntax::{Operand, Operator, Relation};
use crate::path::value::{Elements, Outcome, Value};
use std::rc::Rc;

impl<'a: 'b, 'b> Walk<'a, 'b> {
    /// Whether `match()` or `search()` has found its pattern, or another expression has a value.
    pub(super) fn is_true(&mut self, expression: &'b Expression, current: Node<'a>) -> Result<bool, Error> {
        let outcome = self.evaluate(expression, current)?;
        Ok(match expression.calls().last().map(|call| call.function) {
            Some(Function::Match | Function::Search) => matches!(outcome.view(), Some(View::Bool(true))),
            _ => !outcome.values().is_empty(),
        })
    }

    pub(super) fn relate(&mut self, sides: &'b [Expression; 2], relation: Relation, current: Node<'a>) -> Result<bool, Error> {
        let left = self.evaluate(&sides[0], current)?;
        let right = self.evaluate(&sides[1], current)?;
        if left.is_nothing() || right.is_nothing() {
            return Ok(false);
        }
        match (relation, right.view()) {
            (Relation::Size, size) => {
                let Some(size) = size.and_then(View::as_f64) else { return Ok(false) };
                self.has_length(&left, |length| length as f64 == size.trunc())
            }
            (Relation::Empty, Some(View::Bool(is_empty))) => self.has_length(&left, |length| (length == 0) == is_empty),
            (Relation::Empty, _) => Ok(false),
            (Relation::Compare(operator), _) => {
                let sets = self.sorted(&sides[1], || vec![Box::new(right.values().iter().cloned())])?;
                let holds = any(left.values(), |value| self.has_partner(value, operator, &sets[0]))?;
                Ok(holds != (operator == Operator::NotEqual))
            }
            (Relation::In | Relation::NotIn, _) => {
                let sets = self.sorted(&sides[1], || sets_of(&sides[1], &right))?;
                let is_member = any(left.values(), |value| {
                    self.budget.spend(1)?;
                    self.join(&sets, |walk, set| walk.has_partner(value, Operator::Equal, set))
                })?;
                Ok(is_member == (relation == Relation::In))
            }
            (Relation::SubsetOf | Relation::AnyOf | Relation::NoneOf, _) => {
                let sets = self.sorted(&sides[1], || sets_of(&sides[1], &right))?;
                self.join(&sets, |walk, set| {
                    walk.budget.spend(left.values().len())?;
                    any(sets_of(&sides[0], &left), |elements| walk.relate_sets(elements, relation, set))
                })
            }
        }
    }

    fn has_length(&mut self, outcome: &Outcome<'b>, accepts: impl Fn(usize) -> bool) -> Result<bool, Error> {
        match outcome {
            Outcome::List(items) => Ok(accepts(items.len())),
            _ => any(outcome.values(), |value| self.measure(value).map(|()| value.length().is_some_and(&accepts))),
        }
    }

    fn relate_sets(&mut self, left: Elements<'_, 'b>, relation: Relation, right: &Sorted<'b>) -> Result<bool, Error> {
        let seeks_member = relation != Relation::SubsetOf;
        let is_found = any(left, |value| Ok(self.has_partner(&value, Operator::Equal, right)? == seeks_member))?;
        Ok(is_found == (relation == Relation::AnyOf))
    }

    fn has_partner(&mut self, value: &Value<'b>, operator: Operator, set: &Sorted<'b>) -> Result<bool, Error> {
        let left = value.node();
        self.budget.spend(1)?;
        self.measure(value)?;
        self.join(set.candidates(left, operator), |walk, right| walk.compare(left, operator, right.node()))
    }

    /// Sorts each of the `sets` that an expression has given.
    fn sorted<'v>(
        &mut self,
        expression: &'b Expression,
        sets: impl FnOnce() -> Vec<Elements<'v, 'b>>,
    ) -> Result<Rc<[Sorted<'b>]>, Error> {
        if let Some(known) = self.sets.get(&std::ptr::from_ref(expression)) {
            return Ok(known.clone());
        }
        let sort = |walk: &mut Self| sets().into_iter().map(|set| walk.sort(set)).collect::<Result<Rc<[_]>, _>>();
        if !expression.is_constant() {
            return sort(self);
        }
        self.keeping(sort).inspect(|sorted| _ = self.sets.insert(expression, sorted.clone()))
    }

    fn sort(&mut self, set: Elements<'_, 'b>) -> Result<Sorted<'b>, Error> {
        let values = self.list(set)?;
        let bytes: usize = values.iter().map(|value| value.node().size()).sum();
        self.budget.spend(1 + values.len() * values.len().max(1).ilog2() as usize / 2 + bytes / BYTES_PER_STEP)?;
        Ok(Sorted::new(values))
    }
}

/// The sets for which an operand stands: a list; each match if all are arrays; or else the matches of a path that can have several.
fn sets_of<'v, 'a>(expression: &Expression, outcome: &'v Outcome<'a>) -> Vec<Elements<'v, 'a>> {
    let values = outcome.values();
    let whole = || vec![Box::new(values.iter().cloned()) as Elements<'v, 'a>];
    if let Outcome::List(_) = outcome {
        return whole();
    }
    let is_node_list = match expression.first() {
        Operand::Current(path) | Operand::Root(path) => expression.calls().is_empty() && !path.iter().all(|at| at.is_definite()),
        Operand::Literal(_) | Operand::Literals(_) => false,
    };
    let arrays: Option<Vec<_>> = values.iter().map(|value| value.elements_from(0)).collect();
    arrays.unwrap_or_else(|| if is_node_list { whole() } else { Vec::new() })
}
