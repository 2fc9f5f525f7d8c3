//! Finding the nodes that a path matches, depth first and within a [`Budget`].

use super::pattern::Pattern;
use super::syntax::{Filter, Operand, Operator, Segment};
use crate::error::Error;
use crate::limits::{Budget, Limits};
use crate::node::{Node, View};
use crate::packed::ENTRIES_MAX;
use smallvec::{SmallVec, smallvec};
use std::cmp::Ordering;

/// What keeping a match costs. It limits the memory of the matches to a multiple of the document's.
const MATCH_STEPS: usize = 16;
/// Reading or comparing this much of a value costs a step.
const BYTES_PER_STEP: usize = 8;
/// The levels of a path together with those of the paths in its filters. It limits the recursion.
const LEVELS_MAX: usize = Limits::REPLAY.depth + 64;

/// Takes a match and its location, and returns what that has cost.
type Found<'a, 'f> = dyn FnMut(&[u32], Node<'a>) -> usize + 'f;

pub(super) struct Walk<'a, 'b> {
    root: Node<'a>,
    budget: &'b mut Budget,
    location: SmallVec<[u32; 8]>,
    /// The last regular expression that came from the document, with its text.
    pattern: Option<Box<(Vec<u8>, Pattern)>>,
}

impl<'a, 'b> Walk<'a, 'b> {
    #[inline]
    pub(crate) fn new(root: Node<'a>, budget: &'b mut Budget) -> Self {
        Walk { root, budget, location: SmallVec::new(), pattern: None }
    }

    #[inline]
    pub(crate) fn run(&mut self, segments: &[Segment], mut found: impl FnMut(&[u32], Node<'a>)) -> Result<(), Error> {
        self.walk(self.root, segments, &mut |location, node| {
            found(location, node);
            MATCH_STEPS + location.len() / 2 + node.size() / BYTES_PER_STEP
        })
    }

    #[inline]
    fn walk(&mut self, node: Node<'a>, segments: &[Segment], found: &mut Found<'a, '_>) -> Result<(), Error> {
        match segments {
            [] => {
                self.budget.keep_match()?;
                self.budget.spend(found(&self.location, node))
            }
            [first, rest @ ..] => self.apply(node, first, rest, found),
        }
    }

    fn apply(&mut self, node: Node<'a>, segment: &Segment, rest: &[Segment], found: &mut Found<'a, '_>) -> Result<(), Error> {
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
    fn test(&mut self, filter: &Filter, current: Node<'a>) -> Result<bool, Error> {
        self.budget.spend(1)?;
        match filter {
            Filter::Any(filters) => any(filters, |filter| self.test(filter, current)),
            Filter::All(filters) => any(filters, |filter| Ok(!self.test(filter, current)?)).map(|has_failed| !has_failed),
            Filter::Exists(operand) => Ok(!self.nodes(operand, current)?.is_empty()),
            Filter::Search(operand, text, compiled) => {
                let pattern = match compiled.get() {
                    Some(pattern) => pattern,
                    None => Pattern::new(text, self.budget).map(|pattern| compiled.get_or_init(|| pattern))?,
                };
                any(&self.nodes(operand, current)?, |node| pattern.is_in(*node, self.budget))
            }
            Filter::Compare(left, operator, right) => {
                let (left, right) = (self.nodes(left, current)?, self.nodes(right, current)?);
                let holds = any(&right, |right| any(&left, |left| self.compare(*left, *operator, *right)))?;
                Ok(holds != (*operator == Operator::NotEqual))
            }
        }
    }

    fn nodes<'n>(&mut self, operand: &'n Operand, current: Node<'a>) -> Result<SmallVec<[Node<'n>; 2]>, Error>
    where
        'a: 'n,
    {
        let mut nodes = SmallVec::new();
        let mut found = |_: &[u32], node: Node<'a>| {
            nodes.push(node);
            if nodes.spilled() { MATCH_STEPS / 4 } else { 0 }
        };
        match operand {
            Operand::Literal(literal) => return Ok(smallvec![literal.root()]),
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
                let known = match &mut self.pattern {
                    Some(known) if known.0 == text => known,
                    other => other.insert(Box::new((text.to_vec(), Pattern::new(text, self.budget)?))),
                };
                known.1.is_in(left, self.budget)?
            }
        })
    }
}

fn resolve(index: i64, len: impl Fn() -> usize) -> usize {
    usize::try_from(index).unwrap_or_else(|_| len().saturating_sub(index.unsigned_abs() as usize))
}

fn any<T>(items: &[T], test: impl FnMut(&T) -> Result<bool, Error>) -> Result<bool, Error> {
    items.iter().map(test).find(|result| !matches!(result, Ok(false))).unwrap_or(Ok(false))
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
