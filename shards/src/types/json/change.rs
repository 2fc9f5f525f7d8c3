//! How a writing command changes a document: it finds the matches, checks all of them, and only then edits them.
//!
//! The edits go from the document's end to its start, inner values first, which keeps the other matches' locations valid.

use super::IDENTITY;
use super::reading::matches_max;
use super::replies::write_each;
use super::syntax::{NO_KEY, OTHER_TYPE, limits};
use crate::error::{CommandResult, Error};
use crate::exec::Exec;
use crate::keyspace::Key;
use crate::reply::Reply;
use crate::types::Allowance;
use crate::undo::Image;
use kvjson::{Budget, Document, Edit, Editor, Limits, Location, Matches, Node, Path, Revert, View};
use smallvec::SmallVec;

/// A document that a command is changing.
pub(crate) struct Change<'a> {
    pub document: &'a mut Document,
    pub limits: &'static Limits,
    /// Removed values, which are freed in slices if they are large.
    pub garbage: Vec<Document>,
    /// What takes the edits back. `None`: the command is never rolled back.
    pub reverts: Option<Vec<Revert>>,
    pub has_changed: bool,
    pub room: Room,
}

/// What `maxmemory` leaves to a command.
#[derive(Clone, Copy)]
pub(crate) struct Room {
    allowance: Allowance,
    matches_max: usize,
    /// The size of the copies that were admitted so far. The value for a path's first match is not a copy.
    copied: usize,
}

impl Room {
    /// For changes that were admitted before.
    pub(crate) const UNLIMITED: Room = Room { allowance: Allowance::LOADING, matches_max: usize::MAX, copied: 0 };

    pub(crate) fn of(x: &Exec<'_>) -> Room {
        Room { allowance: x.allowance(), matches_max: matches_max(&x.repeats()), copied: 0 }
    }

    /// Checks copies of `size` for a document that has `held` bytes.
    pub(crate) fn admit(&mut self, held: usize, size: usize) -> CommandResult {
        self.copied += size;
        self.allowance.admit_expansion(held, self.copied)
    }
}

impl Change<'_> {
    /// Runs `work` on a key's document, and reports a change with `event`. `None`: the key does not exist.
    #[inline]
    pub(crate) fn run<T>(
        x: &mut Exec<'_>,
        key: &Key<'_>,
        event: &'static str,
        work: impl FnOnce(&mut Change<'_>) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        let limits = limits(x);
        let room = Room::of(x);
        let reverts = x.shard.inverses.are_wanted().then(Vec::new);
        let Some(document) = x.extension_mut(key).map_err(|_| OTHER_TYPE)? else { return Ok(None) };
        let mut change = Change { document, limits, garbage: Vec::new(), reverts, has_changed: false, room };
        let result = work(&mut change)?;
        let Change { garbage, reverts, has_changed, .. } = change;
        for revert in reverts.into_iter().flatten() {
            x.shard.inverses.changed(x.db, key.bytes, || Image::of_extension(revert.size(), |document| revert.apply(document)));
        }
        garbage.into_iter().for_each(|value| x.discard_extension(value));
        if has_changed {
            report(x, key, event);
        }
        Ok(Some(result))
    }

    #[inline]
    pub(crate) fn locate(&self, path: &Path) -> Result<Matches<'_>, Error> {
        Ok(path.locate(
            self.document.root(),
            &mut Budget::new(self.document.size(), self.limits).with_matches(self.room.matches_max),
        )?)
    }

    /// Checks that the document may grow by `size`, in equal parts at so many `locations`, and may have this depth.
    pub(crate) fn admit(&mut self, Growth { size, depth }: Growth, locations: usize) -> CommandResult {
        if depth > self.limits.depth {
            Err(kvjson::Error::TooDeep.into())
        } else if size > self.limits.size.saturating_sub(self.document.size()) {
            Err(kvjson::Error::TooLarge.into())
        } else {
            self.room.admit(self.document.size(), size - size / locations.max(1))
        }
    }

    pub(crate) fn edit(&mut self, location: &[u32], edit: Edit<'_>) {
        self.editor().edit(location, edit);
        self.has_changed = true;
    }

    pub(crate) fn editor(&mut self) -> Editor<'_> {
        Editor::new(self.document, &mut self.garbage, self.reverts.as_mut())
    }
}

pub(crate) fn report(x: &mut Exec<'_>, key: &Key<'_>, event: &'static str) {
    x.changed(key);
    x.event(IDENTITY.event_class, event, key);
}

/// The size and the levels of containers that an edit adds at its location.
#[derive(Clone, Copy, Default)]
pub(crate) struct Growth {
    pub size: usize,
    pub depth: usize,
}

impl Growth {
    /// The growth of a document with this edit at each of the locations.
    pub(crate) fn at<'a>(self, locations: impl Iterator<Item = &'a Location>) -> Growth {
        let add = |sum: Growth, location: &Location| Growth {
            size: sum.size.saturating_add(self.size),
            depth: sum.depth.max(location.len() + self.depth),
        };
        locations.fold(Growth::default(), add)
    }
}

/// A command that edits each match of one type.
pub(crate) struct Update<'a> {
    pub key: &'a [u8],
    pub path: &'a [u8],
    pub event: &'static str,
    pub growth: Growth,
}

/// The edit for a match, and its result. `None`: the match has another type.
pub(crate) type Planned<'a, T> = Result<Option<(Edit<'a>, T)>, Error>;

/// For each match its result, or `None` if it has another type.
pub(crate) struct Results<T> {
    pub each: SmallVec<Option<T>, 1>,
    pub is_legacy: bool,
}

impl Update<'_> {
    pub(crate) fn run<'e, T>(&self, x: &mut Exec<'_>, plan: impl Fn(View<'_>) -> Planned<'e, T>) -> Result<Results<T>, Error> {
        let update = |change: &mut Change<'_>| {
            let path = Path::from_bytes(self.path)?;
            let (mut each, mut edits) = (SmallVec::<Option<T>, 1>::new(), SmallVec::<(Location, usize), 1>::new());
            let mut last = None;
            for (location, node) in change.locate(&path)? {
                if let Some(planned) = plan(node.view())? {
                    edits.push((location, each.len()));
                    last = Some(planned);
                }
                each.push(None);
            }
            change.admit(self.growth.at(edits.iter().map(|(location, _)| location)), edits.len())?;
            edits.sort_by(|one, other| other.0.cmp(&one.0));
            // Several matches are planned again: one may lie inside another, or occur twice.
            let mut only = last.filter(|_| edits.len() == 1);
            for (location, at) in edits {
                let again = || plan(change.document.root().at(&location).map(Node::view)?).ok()?;
                if let Some((edit, result)) = only.take().or_else(again) {
                    change.edit(&location, edit);
                    each[at] = Some(result);
                }
            }
            Ok(Results { each, is_legacy: path.is_legacy() })
        };
        Change::run(x, &x.key(self.key), self.event, update)?.ok_or(NO_KEY)
    }
}

impl<T> Results<T> {
    /// Writes all results; for a legacy path the last one, or fails with `missing`.
    pub(crate) fn write(self, r: &mut Reply<'_>, missing: Error, write: impl Fn(T, &mut Reply<'_>)) -> CommandResult {
        if self.is_legacy {
            write(self.each.into_iter().flatten().next_back().ok_or(missing)?, r);
        } else {
            write_each(self.each.into_iter(), r, write);
        }
        Ok(())
    }
}
