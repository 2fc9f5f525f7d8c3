//! XNACK: a consumer gives pending entries back to its group.

use super::consume::no_key_or_group;
use super::{integer, parse_id};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::reply::Reply;

pub(crate) static XNACK: ShardCommand = Command {
    spec: Spec {
        name: "xnack",
        group: Group::Stream,
        since: "8.8.0",
        summary: "Takes pending entries from their consumers, so that any consumer can claim them at once.",
        complexity: "O(log N) for N pending entries, for each that is named",
        arity: -7,
        flags: Flags::WRITE.with(Flags::FAST),
        acl: AclCategory::STREAM,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("group", ArgKind::String),
            Arg::new(
                "mode",
                ArgKind::OneOf(&[
                    Arg::new("silent", ArgKind::PureToken).token("SILENT"),
                    Arg::new("fail", ArgKind::PureToken).token("FAIL"),
                    Arg::new("fatal", ArgKind::PureToken).token("FATAL"),
                ]),
            ),
            Arg::new(
                "ids",
                ArgKind::Block(&[
                    Arg::new("numids", ArgKind::Integer),
                    Arg::new("id", ArgKind::String).flags(ArgFlags::MULTIPLE),
                ]),
            )
            .token("IDS"),
            Arg::new("count", ArgKind::Integer).token("RETRYCOUNT").flags(ArgFlags::OPTIONAL),
            Arg::new("force", ArgKind::PureToken).token("FORCE").flags(ArgFlags::OPTIONAL),
        ],
        ..Spec::DEFAULT
    },
    run: xnack,
};

/// What becomes of an entry's number of deliveries.
#[derive(Clone, Copy)]
enum Deliveries {
    /// The last one does not count.
    Decrement,
    Keep,
    Set(u32),
}

struct Options<'a> {
    deliveries: Deliveries,
    ids: Args<'a>,
    /// FORCE: also entries that are not pending.
    is_forced: bool,
}

impl<'a> Options<'a> {
    fn parse(a: Args<'a>) -> Result<Self, Error> {
        let modes = [("silent", Deliveries::Decrement), ("fail", Deliveries::Keep), ("fatal", Deliveries::Set(u32::MAX))];
        let mode = modes.into_iter().find(|(name, _)| a.is(3, name));
        let mut deliveries = mode.ok_or(Error::Text("ERR mode must be SILENT, FAIL, or FATAL"))?.1;
        let (mut at, mut ids, mut is_forced) = (4, None, false);
        while at < a.len() {
            let value = a.get(at + 1);
            if a.is(at, "force") {
                (is_forced, at) = (true, at + 1);
            } else if let Some(count) = value.filter(|_| a.is(at, "ids")) {
                let count =
                    integer(count).ok().filter(|count| *count > 0).ok_or(Error::Text("ERR numids must be a positive integer"))?;
                if count as u64 > (a.len() - at - 2) as u64 {
                    return Err(Error::Text("ERR number of IDs doesn't match numids"));
                }
                let end = at + 2 + count as usize;
                (ids, at) = (Some(a.slice(at + 2, end)), end);
            } else if let Some(count) = value.filter(|_| a.is(at, "retrycount")) {
                let count =
                    u64::try_from(integer(count)?).map_err(|_| Error::Text("ERR Invalid RETRYCOUNT value, must be >= 0"))?;
                (deliveries, at) = (Deliveries::Set(count.try_into().unwrap_or(u32::MAX)), at + 2);
            } else {
                return Err(Error::repeating("ERR Unrecognized XNACK option '", a.at(at), "'"));
            }
        }
        Ok(Options { deliveries, ids: ids.ok_or(Error::Text("ERR syntax error, expected IDS keyword"))?, is_forced })
    }
}

fn xnack(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (key, missing) = (x.key(a.at(1)), || no_key_or_group(a.at(1), a.at(2)));
    let stream = x.stream_mut(&key)?.ok_or_else(missing)?;
    let group = stream.groups.get_mut(a.at(2)).ok_or_else(missing)?;
    let options = Options::parse(a)?;
    let mut released = 0;
    for id in options.ids.iter().map(|id| parse_id(id, 0)).collect::<Result<Vec<_>, _>>()? {
        let forced = || (options.is_forced && stream.log.get(id).is_some()).then_some(0);
        let Some(before) = group.pending().get(id).map(|pending| pending.deliveries).or_else(forced) else { continue };
        let deliveries = match options.deliveries {
            Deliveries::Decrement if before < u32::MAX => before.saturating_sub(1),
            Deliveries::Decrement | Deliveries::Keep => before,
            Deliveries::Set(count) => count,
        };
        group.release(id, deliveries);
        released += 1;
    }
    if released > 0 && !std::mem::replace(&mut stream.may_have_released, true) {
        x.database().list_version_14(&key);
    }
    x.changed_quietly(&key, released);
    r.integer(released as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;
    use crate::keyspace::NewerForm;

    #[test]
    fn released_entries_are_claimed_at_once_in_the_order_of_their_release() {
        let mut s = Session::new();
        ["XADD x 1 a b", "XADD x 2 a b", "XADD x 3 a b", "XGROUP CREATE x g 0"].into_iter().for_each(|line| drop(s.run(line)));
        s.run("XREADGROUP GROUP g c COUNT 2 STREAMS x >");
        s.check(&[
            ("XNACK x g FATAL IDS 2 2 3", ":1"),
            ("XNACK x g SILENT IDS 1 1", ":1"),
            ("XNACK x g FAIL RETRYCOUNT 7 FORCE IDS 2 3 4", ":1"),
            ("XPENDING x g", "*4 :3 $3 1-0 $3 3-0 *0"),
            ("XPENDING x g IDLE 999 - + 2", "*2 *4 $3 1-0 $0  :-1 :0 *4 $3 2-0 $0  :-1 :9223372036854775807"),
            (
                "XREADGROUP GROUP g d COUNT 1 CLAIM 999 STREAMS x >",
                "*1 *2 $1 x *1 *4 $3 2-0 *2 $1 a $1 b :1700000000000 :9223372036854775807",
            ),
        ]);
        assert_eq!(s.shard.dbs[0].newest_form(), Some((NewerForm::ReleasedEntries, Some(&b"x"[..]))));
        s.check(&[("XCLAIM x g d 999 1 JUSTID", "*1 $3 1-0"), ("XACK x g 3", ":1")]);
        assert_eq!(s.shard.dbs[0].newest_form(), None);
    }
}
