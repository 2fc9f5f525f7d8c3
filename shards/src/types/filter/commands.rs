//! What the BF and CF commands share. As in Redis, they publish no keyspace events of their own, and some errors have no code.

use super::{Added, Filter};
use crate::command::{Arg, ArgFlags, ArgKind, Args, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::Exec;
use crate::keyspace::{Expiry, Key};
use crate::number::parse_i64;
use crate::reply::{Aggregate, Reply};
use crate::types::{Allowance, Identity};
use std::ops::RangeInclusive;

/// The longest chunk of SCANDUMP, as in Redis.
const CHUNK_BYTES_MAX: usize = 16 << 20;
/// The items of a command that are prefetched together.
const BATCH_ITEMS: usize = 16;

pub(crate) const KEY: Arg = Arg::new("key", ArgKind::Key(0));
pub(crate) const ITEM: Arg = Arg::new("item", ArgKind::String);
pub(crate) const ITEMS: Arg = ITEM.flags(ArgFlags::MULTIPLE);
pub(crate) const CAPACITY: Arg = Arg::new("capacity", ArgKind::Integer);
pub(crate) const EXPANSION: Arg = Arg::option("expansion", "EXPANSION", ArgKind::Integer);
pub(crate) const NOCREATE: Arg = Arg::option("nocreate", "NOCREATE", ArgKind::PureToken);
pub(crate) const ITERATOR: Arg = Arg::new("iterator", ArgKind::Integer);
pub(crate) const DATA: Arg = Arg::new("data", ArgKind::String);

pub(crate) const NOT_FOUND: Error = Error::Text("ERR not found");
pub(crate) const KEY_EXISTS: Error = Error::Text("ERR item exists");
pub(crate) const BAD_CAPACITY: Error = Error::Text("Bad capacity");
pub(crate) const UNKNOWN_ARGUMENT: Error = Error::Text("Unknown argument received");

/// The spec of a command that looks for one item.
pub(crate) const fn reading(identity: &'static Identity) -> Spec {
    Spec {
        group: Group::Extension(identity),
        complexity: "O(N) for each item, where N is the number of sub-filters",
        arity: 3,
        flags: Flags::READONLY.with(Flags::MODULE).with(Flags::FAST),
        keys: const { &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))] },
        args: &[KEY, ITEM],
        ..Spec::DEFAULT
    }
}

/// The spec of a command that adds one item.
pub(crate) const fn writing(identity: &'static Identity) -> Spec {
    let flags = Flags::WRITE.with(Flags::DENYOOM).with(Flags::MODULE);
    Spec { flags, keys: const { &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))] }, ..reading(identity) }
}

pub(crate) fn within(number: i64, range: RangeInclusive<u64>) -> Option<u64> {
    u64::try_from(number).ok().filter(|number| range.contains(number))
}

pub(crate) fn parse_within(word: &[u8], range: RangeInclusive<u64>) -> Option<u64> {
    within(parse_i64(word)?, range)
}

/// Where an option of RESERVE first occurs. As in Redis, unknown words do not matter.
pub(crate) fn find_option(a: Args<'_>, name: &str) -> Option<usize> {
    (2..a.len()).find(|at| a.is(*at, name))
}

/// The filter at the command's key, which must exist.
pub(crate) fn existing<'x, F: Filter>(x: &'x mut Exec<'_>, a: Args<'_>) -> Result<&'x F, Error> {
    x.extension(&x.key(a.at(1)))?.ok_or(NOT_FOUND)
}

/// As in Redis, a key of another type has no items.
pub(crate) fn exists<F: Filter>(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let filter = existing::<F>(x, a).ok();
    for at in 2..a.len() {
        filter.into_iter().for_each(|filter| prefetch_batch(filter, a, 2, at));
        r.boolean(filter.is_some_and(|filter| filter.contains(a.at(at))));
    }
    Ok(())
}

pub(crate) fn mexists<F: Filter>(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    r.array(a.len() - 2);
    exists::<F>(x, a, r)
}

/// Replies to SCANDUMP. False, with nothing written, if the iterator is at no chunk.
pub(crate) fn write_chunk(filter: &impl Filter, iterator: i64, r: &mut Reply<'_>) -> Result<bool, Error> {
    if iterator == 0 {
        r.array(2);
        r.integer(1);
        r.bulk(&filter.header());
        return Ok(true);
    }
    let Some((array, start)) = usize::try_from(iterator).ok().and_then(|at| filter.locate(at - 1)) else { return Ok(false) };
    let len = CHUNK_BYTES_MAX.min(array.len() - start);
    r.array(2);
    r.integer(iterator + len as i64);
    r.bulk_with::<Error>(|out| {
        array.parts(start..start + len).for_each(|part| out.extend_from_slice(part));
        Ok(())
    })?;
    Ok(true)
}

/// Creates an empty filter at the command's key, which must not exist.
pub(crate) fn reserve<F: Filter>(
    x: &mut Exec<'_>,
    a: Args<'_>,
    r: &mut Reply<'_>,
    new: impl FnOnce(Allowance) -> Result<F, Error>,
) -> CommandResult {
    let key = x.key(a.at(1));
    if x.extension_mut::<F>(&key)?.is_some() {
        return Err(KEY_EXISTS);
    }
    let filter = new(x.allowance())?;
    log_creation(x, &key, &filter);
    x.store_extension(&key, filter, Expiry::Clear);
    x.changed(&key);
    r.ok();
    Ok(())
}

/// The header has all parameters, so a replay does not depend on the directives.
fn log_creation<F: Filter>(x: &mut Exec<'_>, key: &Key<'_>, filter: &F) {
    if x.wants_effects() {
        x.effect(&[F::LOADCHUNK, key.bytes, b"1", &filter.header()]);
    }
}

/// Where a command has its items.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Items {
    /// The argument after the key.
    One,
    /// All arguments from this one on. The reply is an array.
    From(usize),
}

/// Adds a command's items. `new` makes the filter if the key does not exist, and `check` may refuse the whole command. `add`
/// adds one item and replies for it; if it fails, its error ends the array, and the remaining items are left out.
#[inline]
pub(crate) fn add_items<F: Filter>(
    x: &mut Exec<'_>,
    (a, items): (Args<'_>, Items),
    r: &mut Reply<'_>,
    new: impl FnOnce(&Exec<'_>) -> Result<F, Error>,
    check: impl FnOnce(&F) -> CommandResult,
    add: impl Fn(&mut F, &[u8], &mut Reply<'_>) -> Result<Added, Error>,
) -> CommandResult {
    let (key, mut is_created) = (x.key(a.at(1)), false);
    let filter = if let Some(filter) = x.extension_mut(&key)? {
        check(filter)?;
        filter
    } else {
        let filter = new(x)?;
        check(&filter)?;
        log_creation(x, &key, &filter);
        is_created = true;
        x.extension_or_create(&key, || filter)?
    };
    let (mut is_changed, mut end) = (false, a.len());
    // An empty filter has room for an item, so a command that creates one also changes it.
    match items {
        Items::One => is_changed = add(filter, a.at(2), r)? == Added::New,
        Items::From(first) => {
            let array = r.deferred();
            for at in first..a.len() {
                prefetch_batch(filter, a, first, at);
                match add(filter, a.at(at), r) {
                    Ok(added) => is_changed |= added == Added::New,
                    Err(error) => {
                        r.error(&error);
                        end = at;
                        break;
                    }
                }
            }
            r.finish(array, Aggregate::Array, a.len().min(end + 1) - first);
        }
    }
    if is_changed {
        // A replay ignores `maxmemory`, and must not get the items that were refused.
        if (is_created || end < a.len()) && x.wants_effects() {
            x.effect(&a.iter().take(end).collect::<Vec<_>>());
        }
        x.changed(&key);
    }
    Ok(())
}

/// If argument `at` begins a batch of the items from `first` on, prefetches the others of that batch.
#[inline]
fn prefetch_batch(filter: &impl Filter, a: Args<'_>, first: usize, at: usize) {
    if (at - first).is_multiple_of(BATCH_ITEMS) {
        (at + 1..a.len().min(at + BATCH_ITEMS)).for_each(|later| filter.prefetch_item(a.at(later)));
    }
}
