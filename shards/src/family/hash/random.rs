//! HRANDFIELD: fields drawn at random.

use super::READ;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::elements::{Draws, bulk_item, check_draws};
use crate::number::parse_i64;
use crate::random::Random;
use crate::reply::Reply;
use crate::value::Fields;
use crate::value::item::Item;

pub(crate) static HRANDFIELD: ShardCommand = Command {
    spec: Spec {
        name: "hrandfield",
        group: Group::Hash,
        since: "6.2.0",
        summary: "Draws fields of a hash at random.",
        complexity: "O(N) by the number of fields drawn",
        arity: -2,
        flags: Flags::READONLY,
        acl: AclCategory::HASH,
        keys: &[KeySpec::one(1, READ)],
        tips: &["nondeterministic_output"],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new(
                "options",
                ArgKind::Block(&[
                    Arg::new("count", ArgKind::Integer),
                    Arg::new("withvalues", ArgKind::PureToken).token("WITHVALUES").flags(ArgFlags::OPTIONAL),
                ]),
            )
            .flags(ArgFlags::OPTIONAL),
        ],
        ..Spec::DEFAULT
    },
    run: hrandfield,
};

fn hrandfield(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let mut repeats = x.repeats();
    let wanted = if a.len() > 2 { Some(options(a)?) } else { None };
    // A separate generator, as the hash is borrowed from the shard meanwhile.
    let mut random = Random::new(x.shard.random.next());
    let key = x.key(a.at(1));
    let mut hash = x.hash(&key)?;
    if hash.is_some_and(Fields::is_overdue) {
        x.expire_before_draw(&key);
        hash = x.hash(&key)?;
    }
    let Some((draws, with_values)) = wanted else {
        match hash.and_then(|hash| hash.random(&mut random)) {
            Some((field, _)) => bulk_item(r, field),
            None => r.null(),
        }
        return Ok(());
    };
    let Some(hash) = hash.filter(|hash| !hash.is_empty()) else {
        r.array(0);
        return Ok(());
    };
    let count = match draws {
        Draws::Different(count) => count.min(hash.len()),
        Draws::Repeated(count) => {
            check_draws(count as u64, r)?;
            count
        }
    };
    r.array(if with_values && !r.resp3 { 2 * count } else { count });
    let write = |r: &mut Reply<'_>, field: Item<'_>, value: Item<'_>| {
        if with_values && r.resp3 {
            r.array(2);
        }
        bulk_item(r, field);
        if with_values {
            bulk_item(r, value);
        }
    };
    match draws {
        Draws::Different(_) if count == hash.len() => hash.for_each(&mut |field, value| write(r, field, value)),
        Draws::Different(_) => hash.sample(count, &mut random, &mut |field, value| write(r, field, value)),
        Draws::Repeated(_) => {
            let listed = hash.list_for(count);
            for _ in 0..count {
                let drawn = match &listed {
                    Some(listed) => Some(listed[random.below(listed.len() as u64) as usize]),
                    None => hash.random(&mut random),
                };
                if let Some((field, value)) = drawn {
                    write(r, field, value);
                }
                repeats.note((), r)?;
                if r.is_dropped() {
                    break;
                }
            }
        }
    }
    Ok(())
}

/// The count, and whether the reply includes values.
fn options(a: Args<'_>) -> Result<(Draws, bool), Error> {
    let draws = Draws::parse(a.at(2))?;
    let with_values = a.len() == 4 && a.is(3, "withvalues");
    if a.len() > 3 && !with_values {
        return Err(Error::Syntax);
    }
    let range = -(i64::MAX / 2)..=i64::MAX / 2;
    if with_values && parse_i64(a.at(2)).is_none_or(|count| !range.contains(&count)) {
        return Err(Error::OutOfRange);
    }
    Ok((draws, with_values))
}
