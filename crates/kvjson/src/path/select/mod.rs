//! Finding the nodes that a path matches, depth first and within a [`Budget`].

mod compute;
mod relate;

use super::expression::Expression;
use super::pattern::{Extent, Pattern};
use super::sorted::Sorted;
use super::syntax::{Filter, Operand, Operator, Segment};
use super::value::{Outcome, Value};
use crate::error::Error;
use crate::limits::{Budget, Limits};
use crate::node::{Node, View};
use crate::packed::ENTRIES_MAX;
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::rc::Rc;

/// What keeping a match costs. It limits the memory of the matches to a multiple of the document's.
const MATCH_STEPS: usize = 16;
/// Reading or comparing this much of a value costs a step.
const BYTES_PER_STEP: usize = 8;
/// Comparing each value with so many others is no join yet.
const FEW_PARTNERS: usize = 8;
/// The levels of a path together with those of the paths in its filters. It limits the recursion.
const LEVELS_MAX: usize = Limits::REPLAY.depth + 64;

/// Takes a match and its location, and returns what that has cost.
type Found<'a, 'f> = dyn FnMut(&[u32], Node<'a>) -> usize + 'f;

pub(super) struct Walk<'a, 'b> {
    root: Node<'a>,
    budget: &'b mut Budget,
    location: SmallVec<u32, 8>,
    /// The last regular expression that came from the document, with its text.
    pattern: Option<Box<(Vec<u8>, Extent, Pattern)>>,
    /// The nodes of the operands that do not depend on `@`, by the operands' addresses.
    constants: BTreeMap<*const Operand, Rc<Sorted<'b>>>,
    /// The results of the comparisons between two such operands, by the left one.
    verdicts: BTreeMap<*const Operand, bool>,
    /// What expressions give as far as they do not depend on `@`, and the sorted sets of those that do not at all.
    outcomes: BTreeMap<*const Expression, Rc<Outcome<'b>>>,
    sets: BTreeMap<*const Expression, Rc<[Sorted<'b>]>>,
    /// The matches that the budget gets back when the running tests end.
    held: usize,
}

impl<'a: 'b, 'b> Walk<'a, 'b> {
    #[inline]
    pub(crate) fn new(root: Node<'a>, budget: &'b mut Budget) -> Self {
        Walk {
            root,
            budget,
            location: SmallVec::new(),
            pattern: None,
            constants: BTreeMap::new(),
            verdicts: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            sets: BTreeMap::new(),
            held: 0,
        }
    }

    #[inline]
    pub(crate) fn run(&mut self, segments: &'b [Segment], mut found: impl FnMut(&[u32], Node<'a>)) -> Result<(), Error> {
        self.walk(self.root, segments, &mut |location, node| {
            found(location, node);
            MATCH_STEPS + location.len() / 2 + node.size() / BYTES_PER_STEP
        })
    }

    #[inline]
    fn walk(&mut self, node: Node<'a>, segments: &'b [Segment], found: &mut Found<'a, '_>) -> Result<(), Error> {
        match segments {
            [] => {
                self.budget.keep_matches(1)?;
                self.budget.spend(found(&self.location, node))
            }
            [first, rest @ ..] => self.apply(node, first, rest, found),
        }
    }

    fn apply(
        &mut self,
        node: Node<'a>,
        segment: &'b Segment,
        rest: &'b [Segment],
        found: &mut Found<'a, '_>,
    ) -> Result<(), Error> {
        if node.kind().is_none() {
            return Ok(());
        }
        // Finding an entry passes those before it in its block.
        self.budget.spend(1 + node.size().min(ENTRIES_MAX) / BYTES_PER_STEP)?;
        let mut visit = |walk: &mut Self, (position, child)| walk.below(position, |walk| walk.walk(child, rest, found));
        let children = || node.entries().map(|(_, child)| child).enumerate();
        match (segment, node.view()) {
            (Segment::Name(name), View::Object(object)) => {
                self.budget.spend(name.len() / BYTES_PER_STEP)?;
                object.find(name).map_or(Ok(()), |member| visit(self, member))
            }
            (Segment::Index(index), View::Array(array)) => {
                let index = resolve(*index, || array.len());
                array.get(index).map_or(Ok(()), |element| visit(self, (index, element)))
            }
            (Segment::Slice { start, end, step }, View::Array(array)) => {
                let [start, end] = [start, end].map(|index| resolve(*index, || array.len()).min(array.len()));
                self.budget.spend(end.saturating_sub(start))?;
                (start..end).zip(array.iter_from(start)).step_by(*step).try_for_each(|element| visit(self, element))
            }
            (Segment::Name(_) | Segment::Index(_) | Segment::Slice { .. }, _) => Ok(()),
            (Segment::Union(items), _) => items.iter().try_for_each(|item| self.apply(node, item, rest, found)),
            (Segment::Wildcard, _) => children().try_for_each(|child| visit(self, child)),
            (Segment::Filter(filter), _) => {
                children().try_for_each(|child| if self.test(filter, child.1)? { visit(self, child) } else { Ok(()) })
            }
            (Segment::Descent, _) => {
                self.walk(node, rest, found)?;
                children().try_for_each(|(position, child)| self.below(position, |walk| walk.apply(child, segment, rest, found)))
            }
        }
    }

    /// Runs `work` at the location of an entry.
    #[inline]
    fn below(&mut self, position: usize, work: impl FnOnce(&mut Self) -> Result<(), Error>) -> Result<(), Error> {
        if self.location.len() >= LEVELS_MAX {
            return Err(Error::TooDeep);
        }
        self.budget.spend(1)?;
        self.location.push(position as u32);
        work(self)?;
        self.location.pop();
        Ok(())
    }

    /// A comparison holds if it holds for any pair of its operands' nodes. `!=` is the negation of `==`.
    fn test(&mut self, filter: &'b Filter, current: Node<'a>) -> Result<bool, Error> {
        self.budget.spend(1)?;
        match filter {
            Filter::Any(filters) => any(filters, |filter| self.test_clause(filter, current)),
            Filter::All(filters) => any(filters, |filter| Ok(!self.test_clause(filter, current)?)).map(|has_failed| !has_failed),
            Filter::Exists(operand @ Operand::Root(_)) => Ok(!self.constant(operand)?.nodes().is_empty()),
            Filter::Exists(operand) => Ok(!self.nodes(operand, current)?.is_empty()),
            Filter::Search(operand, text, compiled) => {
                let pattern = match compiled.get() {
                    Some(pattern) => pattern,
                    None => Pattern::new(text, Extent::Part, self.budget).map(|pattern| compiled.get_or_init(|| pattern))?,
                };
                let search = |walk: &mut Self| any(&walk.nodes(operand, current)?, |node| pattern.is_in(*node, walk.budget));
                if matches!(operand, Operand::Current(_)) { search(self) } else { self.once(operand, search) }
            }
            Filter::Compare(left, operator, right) => {
                let test = |walk: &mut Self| walk.holds(left, *operator, right, current);
                let is_constant = !matches!(left, Operand::Current(_)) && !matches!(right, Operand::Current(_));
                let holds = if is_constant { self.once(left, test) } else { test(self) }?;
                Ok(holds != (*operator == Operator::NotEqual))
            }
            Filter::Not(inner) => self.test(inner, current).map(|holds| !holds),
            Filter::Holds(expression) => self.releasing(|walk| walk.is_true(expression, current)),
            Filter::Relate(sides, relation) => {
                let test = |walk: &mut Self| walk.releasing(|walk| walk.relate(sides, *relation, current));
                if sides.iter().all(Expression::is_constant) { self.once(sides[0].first(), test) } else { test(self) }
            }
        }
    }

    fn test_clause(&mut self, filter: &'b Filter, current: Node<'a>) -> Result<bool, Error> {
        self.budget.allow_clause();
        self.test(filter, current)
    }

    /// The result of a test that does not depend on `@`.
    fn once(&mut self, left: *const Operand, test: impl FnOnce(&mut Self) -> Result<bool, Error>) -> Result<bool, Error> {
        if let Some(&verdict) = self.verdicts.get(&left) {
            return Ok(verdict);
        }
        test(self).inspect(|&verdict| _ = self.verdicts.insert(left, verdict))
    }

    fn holds(&mut self, left: &'b Operand, operator: Operator, right: &'b Operand, current: Node<'a>) -> Result<bool, Error> {
        match (left, right) {
            (_, Operand::Root(_) | Operand::Literals(_)) if operator != Operator::Search => {
                let sorted = self.constant(right)?;
                any(&self.nodes(left, current)?, |&left| {
                    self.join(sorted.candidates(left, operator), |walk, right| walk.compare(left, operator, right.node()))
                })
            }
            (Operand::Root(_), Operand::Current(_)) if operator != Operator::Search => {
                self.holds(right, operator.mirrored(), left, current)
            }
            (Operand::Root(_), Operand::Current(_)) => {
                let texts = self.constant(left)?;
                any(&self.nodes(right, current)?, |&right| {
                    self.join(texts.nodes(), |walk, left| walk.compare(left.node(), operator, right))
                })
            }
            _ => {
                let lefts = self.nodes(left, current)?;
                let test = |walk: &mut Self, right: Node<'_>| any(&lefts, |&left| walk.compare(left, operator, right));
                match right {
                    Operand::Root(_) => {
                        self.constant(right).and_then(|rights| self.join(rights.nodes(), |walk, right| test(walk, right.node())))
                    }
                    _ => self.nodes(right, current).and_then(|rights| self.join(&rights, |walk, right| test(walk, *right))),
                }
            }
        }
    }

    /// Whether any node passes a test that is repeated for other values. All but the first few count as a join.
    fn join<T>(&mut self, nodes: &[T], test: impl Fn(&mut Self, &T) -> Result<bool, Error>) -> Result<bool, Error> {
        let (few, further) = nodes.split_at(nodes.len().min(FEW_PARTNERS));
        Ok(any(few, |node| test(self, node))?
            || any(further, |node| {
                let before = self.budget.left();
                let holds = test(self, node)?;
                self.budget.count_join(1 + before - self.budget.left()).map(|()| holds)
            })?)
    }

    fn constant(&mut self, operand: &'b Operand) -> Result<Rc<Sorted<'b>>, Error> {
        if let Some(known) = self.constants.get(&std::ptr::from_ref(operand)) {
            return Ok(known.clone());
        }
        let nodes = self.nodes(operand, self.root)?;
        for node in &nodes {
            self.budget.keep_matches(1)?;
            self.budget.spend(MATCH_STEPS + node.size() / BYTES_PER_STEP)?;
        }
        Ok(self
            .constants
            .entry(operand)
            .or_insert(Rc::new(Sorted::new(nodes.into_iter().map(Value::Borrowed).collect())))
            .clone())
    }

    fn nodes(&mut self, operand: &'b Operand, current: Node<'a>) -> Result<SmallVec<Node<'b>, 2>, Error> {
        let mut nodes = SmallVec::new();
        let mut found = |_: &[u32], node: Node<'a>| {
            nodes.push(node);
            if nodes.spilled() { MATCH_STEPS / 4 } else { 0 }
        };
        match operand {
            Operand::Literal(literal) => return Ok(SmallVec::from([literal.root()])),
            Operand::Literals(all) => return Ok(all.iter().map(|literal| literal.root()).collect()),
            Operand::Current(segments) => self.walk(current, segments, &mut found)?,
            Operand::Root(segments) => self.walk(self.root, segments, &mut found)?,
        }
        self.budget.release_matches(nodes.len());
        Ok(nodes)
    }

    fn compare(&mut self, left: Node<'_>, operator: Operator, right: Node<'_>) -> Result<bool, Error> {
        self.budget.spend(1 + left.size().min(right.size()) / BYTES_PER_STEP)?;
        let order = order(left.view(), right.view());
        Ok(match operator {
            Operator::Equal | Operator::NotEqual => order.map_or_else(|| left == right, Ordering::is_eq),
            Operator::Less => order.is_some_and(Ordering::is_lt),
            Operator::LessOrEqual => order.is_some_and(Ordering::is_le),
            Operator::Greater => order.is_some_and(Ordering::is_gt),
            Operator::GreaterOrEqual => order.is_some_and(Ordering::is_ge),
            Operator::Search => {
                let View::Str(text) = right.view() else { return Ok(false) };
                self.find(text, Extent::Part, left)?
            }
        })
    }

    /// Whether a node matches a regular expression that is no literal.
    fn find(&mut self, text: &[u8], extent: Extent, node: Node<'_>) -> Result<bool, Error> {
        let known = match &mut self.pattern {
            Some(known) if known.0 == text && known.1 == extent => known,
            other => other.insert(Box::new((text.to_vec(), extent, Pattern::new(text, extent, self.budget)?))),
        };
        known.2.is_in(node, self.budget)
    }
}

fn resolve(index: i64, len: impl Fn() -> usize) -> usize {
    usize::try_from(index).unwrap_or_else(|_| len().saturating_sub(index.unsigned_abs() as usize))
}

fn any<T>(items: impl IntoIterator<Item = T>, test: impl FnMut(T) -> Result<bool, Error>) -> Result<bool, Error> {
    items.into_iter().map(test).find(|result| !matches!(result, Ok(false))).unwrap_or(Ok(false))
}

/// `None` for containers, and for scalars of different types.
fn order(left: View<'_>, right: View<'_>) -> Option<Ordering> {
    match (left, right) {
        (View::Null, View::Null) => Some(Ordering::Equal),
        (View::Bool(left), View::Bool(right)) => Some(left.cmp(&right)),
        (View::Int(left), View::Int(right)) => Some(left.cmp(&right)),
        (View::Str(left), View::Str(right)) => Some(left.cmp(right)),
        _ => left.as_f64()?.partial_cmp(&right.as_f64()?),
    }
}
