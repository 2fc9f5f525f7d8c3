//! Random members: SPOP removes them, SRANDMEMBER does not.

use super::{READ, limits};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::elements::{Draws, bulk_item, check_draws};
use crate::family::subkeys::settle;
use crate::keyspace::{Expiry, Key, NewValue, Value};
use crate::number::parse_i64;
use crate::random::Random;
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::undo::Image;
use crate::value::Object;
use crate::value::item::Item;
use crate::value::set::{LiveSet, Set};

pub(crate) static SPOP: ShardCommand = Command {
    spec: Spec {
        name: "spop",
        group: Group::Set,
        summary: "Takes random members out of a set.",
        complexity: "O(N) by the number of members taken",
        arity: -2,
        flags: Flags::WRITE.with(Flags::FAST),
        acl: AclCategory::SET,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::DELETE))],
        tips: &["nondeterministic_output"],
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("count", ArgKind::Integer).flags(ArgFlags::OPTIONAL).since("3.2.0")],
        history: &[("3.2.0", "Takes a count.")],
        before_image: Some(|before, a| before.members(a.slice(0, 0))),
        ..Spec::DEFAULT
    },
    run: spop,
};

fn spop(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let count = match a.len() {
        2 => None,
        3 => {
            let count = parse_i64(a.at(2)).and_then(|count| usize::try_from(count).ok());
            Some(count.ok_or(Error::Text("ERR value is out of range, must be positive"))?)
        }
        _ => return Err(Error::Syntax),
    };
    let key = x.key(a.at(1));
    let Some((size, has_times)) = x.set_mut(&key)?.map(|set| (set.len(), set.has_times())) else {
        if count.is_some() {
            r.set(0)
        } else {
            r.null()
        }
        return Ok(());
    };
    match count {
        _ if has_times => pop_timed(x, &key, count, r),
        None => pop_one(x, &key, r),
        Some(0) => {
            r.set(0);
            Ok(())
        }
        Some(count) => {
            x.event(NotifyFlags::SET, "spop", &key);
            x.changed_by(&key, count.min(size) as u64);
            if count >= size { pop_all(x, &key, r) } else { pop_some(x, &key, count, size - count, r) }
        }
    }
}

fn pop_one(x: &mut Exec<'_>, key: &Key<'_>, r: &mut Reply<'_>) -> CommandResult {
    let mut random = Random::new(x.shard.random.next());
    let mut popped = Vec::new();
    let Some(set) = x.set_mut(key)? else { return Ok(()) };
    set.pop(&mut random, &mut |member| member.write_to(&mut popped));
    let is_empty = set.is_empty();
    r.bulk(&popped);
    x.event(NotifyFlags::SET, "spop", key);
    x.effect(&[b"SREM", key.bytes, &popped]);
    x.shard.inverses.changed(x.db, key.bytes, || Image::of_removed_members(vec![popped]));
    if is_empty {
        x.delete_emptied(key);
    }
    x.changed(key);
    Ok(())
}

/// Removes `count` members, or one, of a set in which some expire.
#[cold]
fn pop_timed(x: &mut Exec<'_>, key: &Key<'_>, count: Option<usize>, r: &mut Reply<'_>) -> CommandResult {
    x.expire_before_draw(key);
    let mut random = Random::new(x.shard.random.next());
    let mut popped = Vec::new();
    let now = x.fields_now();
    if let Some(set) = x.set_mut(key)? {
        let live = LiveSet::new(set, now);
        let count = count.unwrap_or(1).min(live.len());
        live.sample(count, &mut random, &mut |member| popped.push(member.to_vec()));
    }
    match count {
        Some(_) => r.set(popped.len()),
        None if popped.is_empty() => r.null(),
        None => {}
    }
    popped.iter().for_each(|member| r.bulk(member));
    let wants_image = x.shard.inverses.are_wanted();
    let Some(set) = x.set_mut(key)?.filter(|_| !popped.is_empty()) else { return Ok(()) };
    let image = wants_image.then(|| Image::of_members(set, popped.iter().map(Vec::as_slice)));
    popped.iter().for_each(|member| _ = set.remove(member));
    image.into_iter().for_each(|image| x.shard.inverses.changed(x.db, key.bytes, || image));
    popped.iter().for_each(|member| x.effect(&[b"SREM", key.bytes, member]));
    x.event(NotifyFlags::SET, "spop", key);
    x.changed_by(key, popped.len() as u64);
    settle(x, key);
    Ok(())
}

/// Removes the whole set. The effect is a deletion of the key.
fn pop_all(x: &mut Exec<'_>, key: &Key<'_>, r: &mut Reply<'_>) -> CommandResult {
    if let Some(set) = x.set(key)? {
        r.set(set.len());
        set.for_each(&mut |member| bulk_item(r, member));
    }
    x.delete_emptied(key);
    x.effect(&[b"DEL", key.bytes]);
    Ok(())
}

/// If less than one in this many members stays, the remaining members are drawn instead of the removed ones.
const FEW_STAY: usize = 5;

/// Removes `count` random members. `staying` is the number of members that remain. Neither is 0.
fn pop_some(x: &mut Exec<'_>, key: &Key<'_>, count: usize, staying: usize, r: &mut Reply<'_>) -> CommandResult {
    let mut random = Random::new(x.shard.random.next());
    let mut popped: Vec<Vec<u8>> = Vec::new();
    let limits = limits(x);
    let keeps_popped = x.wants_effects() || x.shard.inverses.are_wanted();
    let Some(set) = x.set_mut(key)? else { return Ok(()) };
    r.set(count);
    let mut write = |member: Item<'_>| {
        bulk_item(r, member);
        if keeps_popped {
            popped.push(member.to_vec());
        }
    };
    if staying.saturating_mul(FEW_STAY) > count {
        (0..count).for_each(|_| _ = set.pop(&mut random, &mut write));
        x.shard.inverses.changed(x.db, key.bytes, || Image::of_removed_members(popped.clone()));
    } else {
        let mut rest = Set::new();
        set.sample(staying, &mut random, &mut |member| _ = rest.add_item(member, &limits));
        set.iter().filter(|member| !rest.contains_item(*member)).for_each(&mut write);
        x.store(key, NewValue::Object(Object::Set(rest)), Expiry::Keep);
    }
    for member in &popped {
        x.effect(&[b"SREM", key.bytes, member]);
    }
    Ok(())
}

pub(crate) static SRANDMEMBER: ShardCommand = Command {
    spec: Spec {
        name: "srandmember",
        group: Group::Set,
        summary: "Draws members of a set at random and leaves them there.",
        complexity: "O(N) by the number of members drawn",
        arity: -2,
        flags: Flags::READONLY,
        acl: AclCategory::SET,
        keys: &[KeySpec::one(1, READ)],
        tips: &["nondeterministic_output"],
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("count", ArgKind::Integer).flags(ArgFlags::OPTIONAL).since("2.6.0")],
        history: &[("2.6.0", "Takes a count.")],
        ..Spec::DEFAULT
    },
    run: srandmember,
};

fn srandmember(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let mut repeats = x.repeats();
    let draws = match a.len() {
        2 => None,
        3 => Some(Draws::parse(a.at(2))?),
        _ => return Err(Error::Syntax),
    };
    // A separate generator, as the set is borrowed from the shard meanwhile.
    let mut random = Random::new(x.shard.random.next());
    let key = x.key(a.at(1));
    let now = x.fields_now();
    let mut set = x.set(&key)?;
    if set.is_some_and(LiveSet::is_overdue) {
        x.expire_before_draw(&key);
        set = match x.looked_up(&key) {
            Some(Value::Set(set)) => Some(LiveSet::new(set, now)).filter(|set| !set.is_empty()),
            _ => None,
        };
    }
    let Some(set) = set else {
        if draws.is_some() {
            r.array(0)
        } else {
            r.null()
        }
        return Ok(());
    };
    match draws {
        None => set.random(&mut random).into_iter().for_each(|member| bulk_item(r, member)),
        Some(Draws::Repeated(count)) => {
            check_draws(count as u64, r)?;
            r.array(count);
            let listed = set.list_for(count);
            for _ in 0..count {
                let drawn = match &listed {
                    Some(listed) => Some(listed[random.below(listed.len() as u64) as usize]),
                    None => set.random(&mut random),
                };
                if let Some(member) = drawn {
                    bulk_item(r, member);
                }
                repeats.note((), r)?;
                if r.is_dropped() {
                    break;
                }
            }
        }
        Some(Draws::Different(count)) => {
            let count = count.min(set.len());
            r.array(count);
            let mut write = |member: Item<'_>| bulk_item(r, member);
            if count == set.len() { set.for_each(&mut write) } else { set.sample(count, &mut random, &mut write) }
        }
    }
    Ok(())
}
