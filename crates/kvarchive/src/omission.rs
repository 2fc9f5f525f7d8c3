//! `--without`: which commands are left out.

use crate::Trouble;
use crate::catalog::{Catalog, Object, Plan};
use crate::expiries::Effect;
use crate::moment::{Moment, Position};
use crate::object::Kind;
use crate::selection::Selection;
use crate::writes::Write;

/// The commands of one history from the one at `first` to the one at the offset `last`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Stretch {
    pub first: Position,
    last: u64,
}

/// One value of `--without`: a stretch for each history that it names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Mistake(pub Vec<Stretch>);

impl Mistake {
    pub(crate) fn parse(text: &str) -> Result<Mistake, String> {
        let mut stretches: Vec<Stretch> = Vec::new();
        for (index, point) in text.splitn(2, "..").enumerate() {
            let positions = match Moment::parse(point) {
                Ok(Moment::At { positions, .. }) if !positions.is_empty() => positions,
                _ => return Err("give the first field of a line of --deletions or --history, or FIRST..LAST".to_owned()),
            };
            for position in positions {
                match stretches.iter_mut().find(|stretch| stretch.first.history == position.history) {
                    Some(stretch) if position.offset < stretch.first.offset => return Err("FIRST is after LAST".to_owned()),
                    Some(stretch) => stretch.last = stretch.last.max(position.offset),
                    None if index == 0 => stretches.push(Stretch { last: position.offset, first: position }),
                    None => return Err("FIRST and LAST must have the same word behind the @; give a range for each".to_owned()),
                }
            }
        }
        Ok(Mistake(stretches))
    }
}

impl Stretch {
    /// Whether the plan replays its first command.
    pub(crate) fn is_in(&self, plan: &Plan<'_>) -> bool {
        plan.logs
            .iter()
            .any(|(log, offsets)| log.name.id.starts_with(&self.first.history) && offsets.contains(&self.first.offset))
    }

    fn has(&self, write: &Write<'_>) -> bool {
        let is_inside = (self.first.offset..=self.last).contains(&write.offsets.start);
        (is_inside || write.transaction == Some(self.last)) && write.history.starts_with(&self.first.history)
    }
}

/// The catalog without the bases that have the effect of one of these stretches.
pub(crate) fn before(catalog: &Catalog, stretches: &[Stretch]) -> Catalog {
    let shard_of =
        |stretch: &Stretch| catalog.shards().into_iter().find(|shard| catalog.log_with(shard, &stretch.first).is_some());
    let limits: Vec<_> = stretches.iter().filter_map(|stretch| Some((shard_of(stretch)?, stretch.first.offset))).collect();
    let is_later = |object: &Object| match object.name.kind {
        Kind::Base { start, .. } => limits.iter().any(|(shard, offset)| object.name.shard == *shard && start.offset > *offset),
        _ => false,
    };
    let mut earlier = Catalog::default();
    for object in catalog.objects().filter(|object| !is_later(object)) {
        earlier.add(object.clone());
    }
    earlier
}

/// Picks the commands of one shard's stretches out of its writes.
pub(crate) struct Omission<'a> {
    /// Each with the kind of its first command, once that has come.
    stretches: Vec<(&'a Stretch, Option<(Effect, &'static str)>)>,
    selection: Selection<'a>,
}

impl<'a> Omission<'a> {
    /// `None`: the plan has none of the stretches.
    pub(crate) fn within(plan: &Plan<'_>, stretches: &'a [Stretch], selection: Selection<'a>) -> Option<Omission<'a>> {
        let stretches: Vec<_> = stretches.iter().filter(|stretch| stretch.is_in(plan)).map(|stretch| (stretch, None)).collect();
        (!stretches.is_empty()).then_some(Omission { stretches, selection })
    }

    pub(crate) fn beginnings(&self) -> impl Iterator<Item = &Position> {
        self.stretches.iter().map(|(stretch, _)| &stretch.first)
    }

    /// Of a range, the commands like its first are left out: between them are other clients' writes.
    pub(crate) fn has(&mut self, write: &Write<'_>, effect: Effect) -> bool {
        let name = if effect == Effect::Deletion { "del" } else { write.meaning.name };
        let mut is_named = false;
        for (stretch, first) in self.stretches.iter_mut().filter(|(stretch, _)| stretch.has(write)) {
            if [Some(write.offsets.start), write.transaction].contains(&Some(stretch.first.offset)) {
                first.get_or_insert((effect, name));
            }
            is_named |= match *first {
                None => false,
                Some(_) if stretch.first.offset == stretch.last => true,
                Some((Effect::Other, first_name)) => name == first_name,
                Some(kind) => kind == (effect, name),
            };
        }
        is_named && self.is_selected(write)
    }

    fn is_selected(&self, write: &Write<'_>) -> bool {
        let spans_databases = write.meaning.spec.is_some_and(|spec| spec.spans_databases);
        write.keys().next().is_none()
            || ((spans_databases || self.selection.has_database(write.database()))
                && write.keys().any(|(key, _)| self.selection.matches(key)))
    }

    /// Fails if a stretch has named no command.
    pub(crate) fn check(&self) -> Result<(), Trouble> {
        match self.stretches.iter().find(|(_, first)| first.is_none()) {
            Some((stretch, _)) => Err(format!("No write begins at {}. Copy a line's first field whole.", stretch.first)),
            None => Ok(()),
        }
    }
}
