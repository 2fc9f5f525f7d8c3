//! JSON.SET, JSON.MSET and JSON.MERGE. Each changes the values that its path matches. If there are none, it adds the member that
//! the path names, or creates the key.

use super::change::{Change, Growth, Room, report};
use super::syntax::{GROWS, KEY, PATH, UPDATE, VALUE, limits, word};
use crate::command::{Arg, ArgFlags, ArgKind, Args, Command, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::{Expiry, Key};
use crate::reply::Reply;
use crate::types::sketch::looked_up;
use kvjson::{Document, Edit, Location, Path, Precision, Target, View};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

const NOT_AT_ROOT: Error = Error::Text("ERR new objects must be created at the root");

pub(crate) static SET: ShardCommand = Command {
    spec: Spec {
        name: "json.set",
        summary: "Sets the JSON values at a path.",
        arity: -4,
        args: &[
            KEY,
            PATH,
            VALUE,
            Arg::new("condition", ArgKind::OneOf(&[word("nx", "NX"), word("xx", "XX")])).flags(ArgFlags::OPTIONAL),
            Arg::new(
                "fpha",
                ArgKind::OneOf(&[word("bf16", "BF16"), word("fp16", "FP16"), word("fp32", "FP32"), word("fp64", "FP64")]),
            )
            .token("FPHA")
            .flags(ArgFlags::OPTIONAL),
        ],
        ..GROWS
    },
    run: |x, a, r| set_or_merge(x, a, r, Action::Set),
};

pub(crate) static MERGE: ShardCommand = Command {
    spec: Spec {
        name: "json.merge",
        since: "2.6.0",
        summary: "Applies a merge patch to the JSON values at a path.",
        arity: -4,
        args: &[KEY, PATH, VALUE],
        ..GROWS
    },
    run: |x, a, r| set_or_merge(x, a, r, Action::Merge),
};

fn set_or_merge(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, action: Action) -> CommandResult {
    let ((condition, precision), key) = (options(x.spec, a, action)?, x.key(a.at(1)));
    let event = if action == Action::Set { "json.set" } else { "json.merge" };
    let value = match Document::parse_with(a.at(3), limits(x), precision) {
        Ok(value) => value,
        // A key of another type is the first error.
        Err(error) => return Change::run(x, &key, event, |_| Ok(())).and(Err(error.into())),
    };
    if (Write { path: a.at(2), action, condition, event, room: Room::of(x) }).run(x, &key, value)? {
        r.ok()
    } else {
        r.null()
    }
    Ok(())
}

fn options(spec: &Spec, a: Args<'_>, action: Action) -> Result<(Condition, Option<Precision>), Error> {
    let (mut condition, mut precision, mut words) = (Condition::Always, None, a.from(4).iter());
    while let Some(option) = words.next() {
        let mut value = || words.next().ok_or_else(|| Error::wrong_arity(spec.name));
        match (&option.to_ascii_uppercase()[..], action, condition) {
            (b"NX", Action::Set, Condition::Always) => condition = Condition::Missing,
            (b"XX", Action::Set, Condition::Always) => condition = Condition::Exists,
            (b"FPHA", Action::Set, _) => {
                precision = Some(match &value()?.to_ascii_uppercase()[..] {
                    b"BF16" => Precision::Bf16,
                    b"FP16" => Precision::F16,
                    b"FP32" => Precision::F32,
                    b"FP64" => Precision::F64,
                    _ => return Err(Error::Text("ERR invalid FPHA type")),
                });
            }
            (b"FORMAT", ..) => match value()? {
                b"JSON" | b"STRING" => {}
                b"BSON" => return Err(Error::Text("ERR FORMAT BSON is not supported")),
                _ => return Err(Error::Text("ERR wrong format")),
            },
            _ => return Err(Error::Syntax),
        }
    }
    Ok((condition, precision))
}

pub(crate) static MSET: ShardCommand = Command {
    spec: Spec {
        name: "json.mset",
        since: "2.6.0",
        summary: "Sets JSON values in several keys.",
        arity: -4,
        keys: &[KeySpec::range(1, -1, 3, UPDATE)],
        args: &[Arg::new("triplet", ArgKind::Block(&[KEY, PATH, VALUE])).flags(ArgFlags::MULTIPLE)],
        ..GROWS
    },
    run: mset,
};

/// As in Redis, the documents before the command decide whether a triplet replaces, adds or does nothing.
fn mset(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.len() % 3 != 1 {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let (mut writes, mut added, limits) = (Vec::new(), BTreeMap::new(), limits(x));
    let mut room = Room::of(x);
    let mut dependent = BTreeSet::new();
    for at in (1..a.len()).step_by(3) {
        let (key, value) = (x.key(a.at(at)), Document::parse_with(a.at(at + 2), limits, None));
        let write = Write {
            path: a.at(at + 1),
            action: Action::Set,
            condition: Condition::Always,
            event: "json.mset",
            room: Room::UNLIMITED,
        };
        let check = |change: &mut Change<'_>| {
            let path = Path::from_bytes(write.path)?;
            let Some(destination) = write.destination(change, &path)? else { return Ok(None) };
            if !path.is_definite() && added.contains_key(key.bytes) {
                dependent.insert(key.bytes);
            }
            let (growth, added) =
                (destination.growth(value.as_ref().map_err(Clone::clone)?), added.entry(key.bytes).or_insert(0));
            *added = growth.size.saturating_add(*added);
            change.admit(Growth { size: *added, ..growth }, 1)?;
            room.admit(change.document.size(), growth.size - growth.size / destination.locations.len())?;
            Ok(Some(if destination.name.is_some() { Condition::Missing } else { Condition::Exists }))
        };
        let condition = match Change::run(x, &key, write.event, check)? {
            None if !Path::is_root_text(write.path) => return Err(NOT_AT_ROOT),
            checked => checked.unwrap_or(Some(Condition::Always)),
        };
        let value = value?;
        writes.extend(condition.map(|condition| (key, Write { condition, ..write }, value)));
    }
    if x.limits_expansion() && !dependent.is_empty() {
        rehearse(x, writes.iter().filter(|(key, ..)| dependent.contains(key.bytes)))?;
    }
    for (key, write, value) in writes {
        // A triplet fails only if an earlier one has changed what its path matches. It then does nothing.
        _ = write.run(x, &key, value);
    }
    r.ok();
    Ok(())
}

/// Tries triplets on copies of their documents. An earlier triplet can give a later one any number of matches, and the command must
/// not stop halfway for memory: a replica would run all of it.
fn rehearse<'a>(x: &Exec<'_>, writes: impl Iterator<Item = &'a (Key<'a>, Write<'a>, Document)>) -> CommandResult {
    let mut room = Room::of(x);
    let mut copies = BTreeMap::new();
    for (key, write, value) in writes {
        let Some(original) = looked_up::<Document>(x, key.bytes) else { continue };
        let document = match copies.entry(key.bytes) {
            Entry::Occupied(copy) => copy.into_mut(),
            Entry::Vacant(vacant) => room.admit(0, original.size()).map(|()| vacant.insert(original.clone()))?,
        };
        let mut change = Change { document, limits: limits(x), garbage: Vec::new(), reverts: None, has_changed: false, room };
        write.apply(&mut change, value.clone())?;
        room = change.room;
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Set,
    Merge,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Always,
    Missing,
    Exists,
}

struct Write<'a> {
    path: &'a [u8],
    action: Action,
    condition: Condition,
    event: &'static str,
    room: Room,
}

/// Where a value goes.
struct Destination<'a> {
    /// In the order of their edits.
    locations: SmallVec<Location, 1>,
    /// The member to add to the object at the location. `None`: the values at the locations change.
    name: Option<&'a [u8]>,
    /// At least this much of the document's size is replaced.
    replaced: usize,
}

impl Write<'_> {
    /// False: the condition does not hold, or the path leads nowhere.
    #[inline]
    fn run(&self, x: &mut Exec<'_>, key: &Key<'_>, value: Document) -> Result<bool, Error> {
        let mut unused = Some(value);
        let is_written = Change::run(x, key, self.event, |change| {
            change.room = self.room;
            unused.take().map_or(Ok(()), |value| self.apply(change, value))?;
            Ok(change.has_changed)
        })?;
        let Some(value) = unused.filter(|_| self.condition != Condition::Exists) else { return Ok(is_written == Some(true)) };
        if !Path::is_root_text(self.path) {
            return Err(NOT_AT_ROOT);
        }
        x.store_extension(key, value, Expiry::Clear);
        report(x, key, self.event);
        Ok(true)
    }

    fn apply(&self, change: &mut Change<'_>, value: Document) -> CommandResult {
        if self.action == Action::Set && Path::is_root_text(self.path) {
            if self.condition != Condition::Missing {
                change.edit(&[], Edit::Replace(value));
            }
            return Ok(());
        }
        let path = Path::from_bytes(self.path)?;
        let Some(mut destination) = self.destination(change, &path)? else { return Ok(()) };
        change.admit(destination.growth(&value), destination.locations.len())?;
        match (destination.name, self.action) {
            (Some(name), _) => change.edit(&destination.locations[0], Edit::Add(name, value)),
            (None, Action::Set) => {
                let copies = std::iter::repeat_n(value, destination.locations.len());
                destination.locations.iter().zip(copies).for_each(|(location, copy)| change.edit(location, Edit::Replace(copy)));
            }
            (None, Action::Merge) => {
                destination.locations.iter_mut().for_each(|location| change.editor().merge(location, value.root()));
                change.has_changed = true;
            }
        }
        Ok(())
    }

    fn destination<'p>(&self, change: &Change<'_>, path: &'p Path) -> Result<Option<Destination<'p>>, Error> {
        let matches = change.locate(path)?;
        if let Some((_, first)) = matches.first()
            && self.condition != Condition::Missing
        {
            let replaced = if self.action == Action::Set && matches.len() == 1 { first.size() } else { 0 };
            let mut locations: SmallVec<Location, 1> = matches.into_iter().map(|(location, _)| location).collect();
            locations.sort_unstable_by(|one, other| other.cmp(one));
            return Ok(Some(Destination { locations, name: None, replaced }));
        }
        match path.target() {
            _ if self.condition == Condition::Exists => Ok(None),
            Target::Several => Err(Error::Text("Err wrong static path")),
            Target::Element if matches.is_empty() => Err(Error::Text("ERR array index out of range")),
            Target::Member(name) if matches.is_empty() => {
                let object = change.locate(&path.parent())?.pop().filter(|(_, parent)| matches!(parent.view(), View::Object(_)));
                Ok(object.map(|(location, _)| Destination { locations: [location].into(), name: Some(name), replaced: 0 }))
            }
            _ => Ok(None),
        }
    }
}

impl Destination<'_> {
    fn growth(&self, value: &Document) -> Growth {
        let size = value.size().saturating_sub(self.replaced) + self.name.map_or(0, <[u8]>::len);
        Growth { size, depth: value.root().depth() + usize::from(self.name.is_some()) }.at(self.locations.iter())
    }
}
