//! CLUSTER SLOT-STATS: key counts and resource usage per slot.
//!
//! Each core counts for itself ([`SlotUses`](crate::core::slot_use::SlotUses)); the answer has the sums.

use super::cluster::{SPEC, of_cluster};
use super::help::wrong_form;
use crate::core::Core;
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::core::slot_use::SlotUse;
use crate::exchange::ConnectionId;
use kvcluster::requests::range;
use kvcluster::slots;
use kvshard::command::{Arg, ArgFlags, ArgKind, Command};
use kvshard::keyspace::slot::{SLOTS, SlotId};
use kvshard::number::parse_i64;
use kvshard::{Args, Error, Flags, Reply, Spec};

pub(crate) static SLOT_STATS: NodeCommand = Command {
    spec: Spec {
        name: "cluster|slot-stats",
        since: "8.0.0",
        summary: "Shows the keys of this node's slots, and what commands on them have used.",
        complexity: "O(N) where N is the total number of slots based on arguments. O(N*log(N)) with ORDERBY subcommand.",
        arity: -4,
        flags: Flags::LOADING.with(Flags::STALE),
        tips: &["nondeterministic_output", "request_policy:all_shards"],
        args: &[Arg::new(
            "filter",
            ArgKind::OneOf(&[
                Arg::new(
                    "slotsrange",
                    ArgKind::Block(&[Arg::new("start-slot", ArgKind::Integer), Arg::new("end-slot", ArgKind::Integer)]),
                )
                .token("SLOTSRANGE"),
                Arg::new(
                    "orderby",
                    ArgKind::Block(&[
                        Arg::new("metric", ArgKind::String),
                        Arg::new("limit", ArgKind::Integer).token("LIMIT").flags(ArgFlags::OPTIONAL),
                        Arg::new(
                            "order",
                            ArgKind::OneOf(&[
                                Arg::new("asc", ArgKind::PureToken).token("ASC"),
                                Arg::new("desc", ArgKind::PureToken).token("DESC"),
                            ]),
                        )
                        .flags(ArgFlags::OPTIONAL),
                    ]),
                )
                .token("ORDERBY"),
            ]),
        )],
        ..SPEC
    },
    run: slot_stats,
};

/// A slot's metrics, in reply order. Without `cluster-slot-stats-enabled` only the first is reported.
const METRICS: [&str; 4] = ["key-count", "cpu-usec", "network-bytes-in", "network-bytes-out"];
type Figures = [u64; METRICS.len()];

/// Which slots are shown, and in which order.
struct Selection {
    first: u16,
    last: u16,
    /// Index into [`METRICS`]. `None`: sort by slot number.
    order_by: Option<usize>,
    is_ascending: bool,
    most: usize,
}

impl Selection {
    fn parse(args: Args<'_>, shown: usize) -> Result<Selection, Error> {
        let all = Selection { first: 0, last: SLOTS - 1, order_by: None, is_ascending: false, most: usize::from(SLOTS) };
        if args.is(2, "slotsrange") && args.len() == 5 {
            let (first, last) = range(args.at(3), args.at(4))?;
            return Ok(Selection { first, last, ..all });
        }
        if !args.is(2, "orderby") {
            return Err(wrong_form(args));
        }
        let metric = METRICS[..shown].iter().position(|metric| args.is(3, metric));
        let metric = metric.ok_or(Error::Text("ERR Unrecognized sort metric for ORDERBY."))?;
        let (mut wanted, mut at, mut limits, mut orders) = (Selection { order_by: Some(metric), ..all }, 4, 0, 0);
        while at < args.len() {
            if args.is(at, "limit") && at + 1 < args.len() {
                let most = parse_i64(args.at(at + 1)).ok_or(Error::NotInteger)?;
                let refusal = Error::Text("ERR Limit has to lie in between 1 and 16384 (maximum number of slots).");
                wanted.most = usize::try_from(most).ok().filter(|most| (1..=usize::from(SLOTS)).contains(most)).ok_or(refusal)?;
                (at, limits) = (at + 1, limits + 1);
            } else if args.is(at, "asc") || args.is(at, "desc") {
                (wanted.is_ascending, orders) = (args.is(at, "asc"), orders + 1);
            } else {
                return Err(Error::Syntax);
            }
            if limits > 1 || orders > 1 {
                return Err(Error::Text("ERR Multiple filters of the same type are disallowed."));
            }
            at += 1;
        }
        Ok(wanted)
    }
}

fn slot_stats(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    of_cluster(c)?;
    let shown = if c.core.view.config().cluster_slot_stats_enabled.are_on() { METRICS.len() } else { 1 };
    let wanted = Selection::parse(c.args, shown)?;
    let range = slots::all().skip(wanted.first.into()).take(usize::from(wanted.last - wanted.first) + 1);
    let range: Vec<SlotId> = range.collect();
    let first = wanted.first;
    // For each slot in the range: its key count and resource usage.
    let count = move |core: &mut Core| {
        let mut parts: Vec<(usize, SlotUse)> = range.iter().map(|slot| (0, core.profiler.slot_uses.of(*slot))).collect();
        let own = core.view.own_slots(range.iter().copied());
        let keys = core.store.shard().map_or_else(Vec::new, |shard| shard.count_in_slots(&own));
        own.into_iter().zip(keys).for_each(|(slot, keys)| parts[usize::from(slot.0 - first)].0 = keys);
        parts
    };
    let finish = move |core: &mut Core, _: ConnectionId, cores: Vec<Vec<(usize, SlotUse)>>, r: &mut Reply<'_>| {
        let mut sums = vec![(0, SlotUse::default()); usize::from(wanted.last - first) + 1];
        for parts in cores {
            for ((all_keys, all_used), (keys, used)) in sums.iter_mut().zip(&parts) {
                *all_keys += keys;
                all_used.add(used);
            }
        }
        let figures = sums.into_iter().map(|(keys, used)| [keys as u64, used.nanos / 1000, used.bytes_in, used.bytes_out]);
        let is_here = |slot: u16| core.view.slots().is_some_and(|map| map.has_channels(SlotId(slot)));
        let mut slots: Vec<(u16, Figures)> = (first..).zip(figures).filter(|(slot, _)| is_here(*slot)).collect();
        if let Some(metric) = wanted.order_by {
            slots.sort_by(|(_, one), (_, other)| match wanted.is_ascending {
                true => one[metric].cmp(&other[metric]),
                false => other[metric].cmp(&one[metric]),
            });
        }
        slots.truncate(wanted.most);
        r.array(slots.len());
        for (slot, figures) in slots {
            r.array(2);
            r.integer(slot.into());
            r.map(shown);
            for (metric, figure) in METRICS.iter().zip(figures).take(shown) {
                r.integer_entry(metric, figure as i64);
            }
        }
        Ok(())
    };
    Ok(Action::Gather(Gather::all(count, finish).requiring_whole_shard()))
}
