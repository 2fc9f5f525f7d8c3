//! PHSET, PHMSET, PHDEL and PHPATHDEL, and how a script takes them back.

use super::IDENTITY;
use super::syntax::{FIELD, KEY, NUMFIELDS, PATH, READING, counted_fields, groups};
use super::value::PathHash;
use crate::command::{Arg, ArgFlags, ArgKind, Args, Command, Flags, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::Key;
use crate::reply::Reply;
use crate::undo::{Image, Recorder};

const SETTING: Spec = Spec {
    flags: Flags::WRITE.with(Flags::DENYOOM),
    keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))],
    complexity: "O(log N) for each field",
    ..READING
};
const DELETING: Spec = Spec { flags: Flags::WRITE, keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::DELETE))], ..READING };

const PAIRS: Arg = Arg::new("data", ArgKind::Block(&[FIELD, Arg::new("value", ArgKind::String)])).flags(ArgFlags::MULTIPLE);

pub(super) static PHSET: ShardCommand = Command {
    spec: Spec {
        name: "phset",
        summary: "Sets fields of a path in a path hash.",
        arity: -7,
        args: &[
            KEY,
            PATH,
            Arg::new(
                "condition",
                ArgKind::OneOf(&[
                    Arg::new("fnx", ArgKind::PureToken).token("FNX"),
                    Arg::new("fxx", ArgKind::PureToken).token("FXX"),
                ]),
            )
            .flags(ArgFlags::OPTIONAL),
            NUMFIELDS,
            PAIRS,
        ],
        before_image: Some(|before, a| image_of_fields(before, &[(a.at(2), assignment(a).ok()?.1)], 2)),
        ..SETTING
    },
    run: phset,
};

/// PHSET's arguments: whether all fields must exist (FXX) or none (FNX), and the names and values.
fn assignment(a: Args<'_>) -> Result<(Option<bool>, Args<'_>), Error> {
    let must_exist = (a.is(3, "fnx") || a.is(3, "fxx")).then(|| a.is(3, "fxx"));
    let at = 3 + usize::from(must_exist.is_some());
    let words = counted_fields(a, at, 2)?;
    if at + 2 + words.len() == a.len() { Ok((must_exist, words)) } else { Err(Error::Syntax) }
}

fn pairs(words: Args<'_>) -> impl Iterator<Item = (&[u8], &[u8])> {
    words.iter().step_by(2).zip(words.iter().skip(1).step_by(2))
}

fn phset(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (must_exist, words) = assignment(a)?;
    let key = x.key(a.at(1));
    if let Some(must_exist) = must_exist {
        let path = x.extension_mut::<PathHash>(&key)?.and_then(|value| value.get(a.at(2)));
        if pairs(words).any(|(name, _)| path.and_then(|path| path.get(name)).is_some() != must_exist) {
            r.null();
            return Ok(());
        }
    }
    set(x, &key, &[(a.at(2), words)], "phset")?;
    r.ok();
    Ok(())
}

pub(super) static PHMSET: ShardCommand = Command {
    spec: Spec {
        name: "phmset",
        summary: "Sets fields of several paths in a path hash.",
        arity: -7,
        args: &[KEY, Arg::new("group", ArgKind::Block(&[PATH, NUMFIELDS, PAIRS])).flags(ArgFlags::MULTIPLE)],
        before_image: Some(|before, a| image_of_fields(before, &groups(a, 2).ok()?, 2)),
        ..SETTING
    },
    run: |x, a, r| {
        set(x, &x.key(a.at(1)), &groups(a, 2)?, "phmset")?;
        r.ok();
        Ok(())
    },
};

fn set(x: &mut Exec<'_>, key: &Key<'_>, groups: &[(&[u8], Args<'_>)], event: &'static str) -> CommandResult {
    let value = x.extension_or_create(key, PathHash::default)?;
    for (path, words) in groups {
        value.set(path, pairs(*words));
    }
    x.changed_by(key, groups.iter().map(|(_, words)| words.len() as u64 / 2).sum());
    x.event(IDENTITY.event_class, event, key);
    Ok(())
}

pub(super) static PHDEL: ShardCommand = Command {
    spec: Spec {
        name: "phdel",
        summary: "Removes fields of a path in a path hash, or the whole path.",
        complexity: "O(log N) for each field",
        arity: -3,
        args: &[KEY, PATH, FIELD.flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE))],
        before_image: Some(|before, a| match a.len() {
            3 => image_of_paths(before, a.at(2), false),
            _ => image_of_fields(before, &[(a.at(2), a.from(3))], 1),
        }),
        ..DELETING
    },
    run: |x, a, r| {
        remove(x, a, r, "phdel", |value| match a.len() {
            3 => remove_paths(value, a.at(2), false),
            _ => (value.remove_fields(a.at(2), a.from(3).iter()), None),
        })
    },
};

pub(super) static PHPATHDEL: ShardCommand = Command {
    spec: Spec {
        name: "phpathdel",
        summary: "Removes a path from a path hash, or all paths that begin with it.",
        complexity: "O(log N + M) for M removed paths",
        arity: -3,
        args: &[KEY, PATH, Arg::option("withsubpaths", "WITHSUBPATHS", ArgKind::PureToken)],
        before_image: Some(|before, a| image_of_paths(before, a.at(2), a.len() == 4)),
        ..DELETING
    },
    run: |x, a, r| {
        let with_subpaths = a.is(3, "withsubpaths");
        if a.len() != 3 + usize::from(with_subpaths) {
            return Err(Error::Syntax);
        }
        remove(x, a, r, "phpathdel", |value| remove_paths(value, a.at(2), with_subpaths))
    },
};

/// How many fields or paths a command has removed, and the paths that are still to be freed.
type Removal = (usize, Option<PathHash>);

fn remove_paths(value: &mut PathHash, path: &[u8], with_subpaths: bool) -> Removal {
    let removed = value.split_off(value.selected(path, with_subpaths));
    (removed.paths().len(), Some(removed).filter(|removed| removed.field_count() > 0))
}

fn remove(
    x: &mut Exec<'_>,
    a: Args<'_>,
    r: &mut Reply<'_>,
    event: &'static str,
    change: impl FnOnce(&mut PathHash) -> Removal,
) -> CommandResult {
    let key = x.key(a.at(1));
    let Some(value) = x.extension_mut::<PathHash>(&key)? else {
        r.integer(0);
        return Ok(());
    };
    let (count, removed) = change(value);
    let is_empty = value.field_count() == 0;
    r.integer(count as i64);
    if let Some(removed) = removed {
        x.discard_extension(removed);
    }
    if count > 0 {
        x.event(IDENTITY.event_class, event, &key);
        if is_empty {
            x.delete_emptied(&key);
        }
        x.changed_by(&key, count as u64);
    }
    Ok(())
}

/// What an image takes for a field or a path, beside its bytes.
const IMAGE_ENTRY_BYTES: usize = 48;

/// The old values of the fields that `groups` name in every `stride`th word.
fn image_of_fields(before: &mut Recorder<'_>, groups: &[(&[u8], Args<'_>)], stride: usize) -> Option<Image> {
    let value = before.extension::<PathHash>()?;
    let mut paths = Vec::new();
    for &(path, words) in groups {
        before.spend(IMAGE_ENTRY_BYTES + path.len())?;
        let stored = value.get(path);
        let mut fields = Vec::new();
        for name in words.iter().step_by(stride) {
            let old = stored.and_then(|stored| stored.get(name));
            before.spend(IMAGE_ENTRY_BYTES + name.len() + old.map_or(0, <[u8]>::len))?;
            fields.push((name.to_vec(), old.map(<[u8]>::to_vec)));
        }
        paths.push((path.to_vec(), fields));
    }
    Some(Image::of_extension(0, move |value: &mut PathHash| {
        for (path, fields) in &paths {
            for (name, old) in fields {
                match old {
                    Some(old) => value.set(path, [(&**name, &**old)]),
                    None => value.remove_fields(path, [&**name]),
                };
            }
        }
    }))
}

fn image_of_paths(before: &mut Recorder<'_>, path: &[u8], with_subpaths: bool) -> Option<Image> {
    let value = before.extension::<PathHash>()?;
    let (from, to) = value.selected(path, with_subpaths);
    let selected = value.paths().iter_from(from).take(value.paths().distance(from, to));
    let paths: Vec<_> = selected.map(|path| before.spend(path.memory()).map(|()| path.clone())).collect::<Option<_>>()?;
    Some(Image::of_extension(0, move |value: &mut PathHash| {
        // A command that has failed has left them in place.
        for path in paths {
            if value.get(path.name()).is_none() {
                value.put(path);
            }
        }
    }))
}
