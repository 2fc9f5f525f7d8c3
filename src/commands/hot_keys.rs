//! HOTKEYS: the keys whose commands use the most time and bytes, over all cores. [`core::hot_keys`](crate::core::hot_keys) does
//! the counting.

use super::help::{container, write_help};
use crate::core::Core;
use crate::core::audit::scope::ROUTINE;
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::core::hot_keys::{Heaviest, HotKeys, HotKeysOptions, Sums};
use crate::observe::cpu::CpuTime;
use kvcluster::requests;
use kvshard::command::{Arg, ArgFlags, ArgKind, Command};
use kvshard::keyspace::slot::{SLOTS, SlotId};
use kvshard::number::parse_i64;
use kvshard::{Args, Error, Flags, Group, Reply, Route, Spec};
use std::ops::RangeInclusive;

pub(crate) static COMMANDS: &[&NodeCommand] = &[&HOTKEYS, &START, &STOP, &GET, &RESET, &HELP];

/// For `..SPEC` in an item; name, summary and arity are always written out.
const SPEC: Spec =
    Spec { group: Group::Server, since: "8.6.0", flags: Flags::ADMIN.with(Flags::NOSCRIPT), route: Route::Node, ..Spec::DEFAULT };

static HOTKEYS: NodeCommand = Command {
    spec: Spec {
        name: "hotkeys",
        summary: "A container for commands that find the most used keys.",
        complexity: "Depends on subcommand.",
        arity: -2,
        flags: Flags::NONE,
        ..SPEC
    },
    run: container,
};

static START: NodeCommand = Command {
    spec: Spec {
        name: "hotkeys|start",
        summary: "Begins to count the time and the bytes of commands by their keys.",
        arity: -2,
        args: &[
            Arg::new(
                "metrics",
                ArgKind::Block(&[
                    Arg::new("count", ArgKind::Integer),
                    Arg::new("cpu", ArgKind::PureToken).token("CPU").flags(ArgFlags::OPTIONAL),
                    Arg::new("net", ArgKind::PureToken).token("NET").flags(ArgFlags::OPTIONAL),
                ]),
            )
            .token("METRICS"),
            Arg::new("k", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL),
            Arg::new("seconds", ArgKind::Integer).token("DURATION").flags(ArgFlags::OPTIONAL),
            Arg::new("ratio", ArgKind::Integer).token("SAMPLE").flags(ArgFlags::OPTIONAL),
            Arg::new(
                "slots",
                ArgKind::Block(&[
                    Arg::new("count", ArgKind::Integer),
                    Arg::new("slot", ArgKind::Integer).flags(ArgFlags::MULTIPLE),
                ]),
            )
            .token("SLOTS")
            .flags(ArgFlags::OPTIONAL),
        ],
        tips: &["request_policy:special"],
        ..SPEC
    },
    run: start,
};

fn number(word: &[u8], bounds: RangeInclusive<i64>, refusal: &'static str) -> Result<i64, Error> {
    parse_i64(word).filter(|number| bounds.contains(number)).ok_or(Error::Text(refusal))
}

fn parse(core: &Core, args: Args<'_>) -> Result<HotKeysOptions, Error> {
    if args.len() < 4 || !args.is(2, "metrics") {
        return Err(Error::Text("ERR METRICS parameter is required"));
    }
    let metrics = number(args.at(3), 1..=2, "ERR METRICS count must be > 0 and <= 2")? as usize;
    let mut wanted = HotKeysOptions { by_time: false, by_bytes: false, shown: 10, duration_ms: 0, sample: 1, slots: None };
    let named = args.slice(4, 4 + metrics);
    for word in named.iter() {
        let (chosen, refusal) = match word.to_ascii_lowercase().as_slice() {
            b"cpu" => (&mut wanted.by_time, "ERR METRICS CPU defined more than once!"),
            b"net" => (&mut wanted.by_bytes, "ERR METRICS NET defined more than once!"),
            _ => continue,
        };
        if std::mem::replace(chosen, true) {
            return Err(Error::Text(refusal));
        }
    }
    if named.len() != metrics {
        return Err(Error::Text("ERR METRICS count does not match number of metric types provided"));
    }
    if !wanted.by_time && !wanted.by_bytes {
        return Err(Error::Text("ERR METRICS no valid metrics passed. Supported: CPU|NET"));
    }
    let mut at = 4 + metrics;
    while at < args.len() {
        let value = args.get(at + 1).ok_or(Error::Syntax)?;
        if args.is(at, "count") {
            wanted.shown = number(value, 1..=64, "ERR COUNT must be between 1 and 64")? as usize;
        } else if args.is(at, "duration") {
            wanted.duration_ms = 1000 * number(value, 0..=1_000_000, "ERR DURATION must be between 0 and 1000000")?;
        } else if args.is(at, "sample") {
            wanted.sample = number(value, 1..=i32::MAX.into(), "ERR SAMPLE ratio must be positive")? as u32;
        } else if args.is(at, "slots") {
            if core.view.slots().is_none() {
                return Err(Error::Text("ERR SLOTS parameter cannot be used in non-cluster mode"));
            }
            if wanted.slots.is_some() {
                return Err(Error::Text("ERR SLOTS parameter already specified"));
            }
            let count = number(value, 1..=SLOTS.into(), "ERR SLOTS count must be between 1 and 16384")? as usize;
            wanted.slots = Some(slots(core, args.slice(at + 2, at + 2 + count), count)?.into());
            at += count;
        } else {
            return Err(Error::Syntax);
        }
        at += 2;
    }
    Ok(wanted)
}

fn slots(core: &Core, words: Args<'_>, count: usize) -> Result<Vec<u16>, Error> {
    if words.len() < count {
        return Err(Error::Text("ERR not enough slot numbers provided"));
    }
    let mut slots = Vec::with_capacity(count);
    for word in words.iter() {
        let slot = requests::slot(word)?;
        if !is_here(core, slot) {
            return Err(Error::Owned(format!("ERR slot {} not handled by this node", slot.0)));
        }
        slots.push(slot.0);
    }
    slots.sort_unstable();
    let is_twice = slots.windows(2).any(|pair| pair[0] == pair[1]);
    if is_twice { Err(Error::Text("ERR duplicate slot number")) } else { Ok(slots) }
}

/// Whether the node has the slot; without a cluster it has all.
fn is_here(core: &Core, slot: SlotId) -> bool {
    core.view.slots().is_none_or(|map| map.has_channels(slot))
}

fn start(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.core.profiler.hot_keys().is_some_and(|keys| keys.is_counting()) {
        return Err(Error::Text("ERR hotkey tracking session already in progress"));
    }
    let (wanted, now) = (parse(c.core, c.args)?, c.core.view.steady());
    c.core.view.node().diagnostics.begin_hot_keys(CpuTime::of(libc::RUSAGE_SELF));
    let job = move |core: &mut Core| {
        let random = core.store.random.clone();
        core.profiler.set_hot_keys(core.view.config(), Some(HotKeys::begin(wanted.clone(), now, random)));
    };
    Ok(Action::Gather(Gather::all_ok(job)))
}

static STOP: NodeCommand = Command {
    spec: Spec {
        name: "hotkeys|stop",
        summary: "Ends the counting; what was counted stays.",
        arity: 2,
        tips: &["request_policy:special"],
        ..SPEC
    },
    run: stop,
};

fn stop(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    if !c.core.profiler.hot_keys().is_some_and(|keys| keys.is_counting()) {
        r.null();
        return Ok(Action::Done);
    }
    let now = c.core.view.steady();
    let job = move |core: &mut Core| {
        core.profiler.end_hot_keys(core.view.config(), now);
    };
    Ok(Action::Gather(Gather::all_ok(job)))
}

static RESET: NodeCommand = Command {
    spec: Spec {
        name: "hotkeys|reset",
        summary: "Forgets what was counted.",
        arity: 2,
        tips: &["request_policy:special"],
        ..SPEC
    },
    run: reset,
};

fn reset(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.core.profiler.hot_keys().is_some_and(|keys| keys.is_counting()) {
        return Err(Error::Text("ERR hotkey tracking session in progress, stop tracking first"));
    }
    Ok(Action::Gather(Gather::all_ok(|core| core.profiler.set_hot_keys(core.view.config(), None))))
}

static GET: NodeCommand = Command {
    spec: Spec {
        name: "hotkeys|get",
        summary: "Shows the keys whose commands have taken most time and most bytes.",
        complexity: "O(N) with N keys that are remembered",
        arity: 2,
        tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
        acl: ROUTINE,
        ..SPEC
    },
    run: get,
};

fn get(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.core.profiler.hot_keys().is_none() {
        r.null();
        return Ok(Action::Done);
    }
    let job = |core: &mut Core| core.profiler.hot_keys().cloned();
    Ok(Action::Gather(Gather::all(job, |core, _, parts: Vec<Option<HotKeys>>, r| {
        let parts: Vec<HotKeys> = parts.into_iter().flatten().collect();
        match parts.is_empty() {
            true => r.null(),
            false => write(core, &parts, r),
        }
        Ok(())
    })))
}

fn write(core: &Core, parts: &[HotKeys], r: &mut Reply<'_>) {
    let HotKeys { wanted, began_ms, ended_ms, .. } = &parts[0];
    let sums = |of: fn(&HotKeys) -> Sums| {
        let mut sums = Sums::default();
        parts.iter().for_each(|part| sums.add(of(part)));
        sums
    };
    let (all, selected, sampled) = (sums(|part| part.all), sums(|part| part.selected), sums(|part| part.sampled));
    let estimate = |value: u64| value.saturating_mul(wanted.sample.into()) as i64;
    let mut figures: Vec<(&str, i64)> = Vec::new();
    let (has_slots, has_sample) = (wanted.slots.is_some(), wanted.sample > 1);
    for (names, of) in [
        (
            ["sampled-commands-selected-slots-us", "all-commands-selected-slots-us", "all-commands-all-slots-us"],
            (|sums| sums.nanos / 1000) as fn(&Sums) -> u64,
        ),
        (
            [
                "net-bytes-sampled-commands-selected-slots",
                "net-bytes-all-commands-selected-slots",
                "net-bytes-all-commands-all-slots",
            ],
            |sums| sums.bytes,
        ),
    ] {
        figures.extend((has_slots && has_sample).then(|| (names[0], of(&sampled) as i64)));
        figures.extend(has_slots.then(|| (names[1], of(&selected) as i64)));
        figures.push((names[2], of(&all) as i64));
    }
    figures.push(("collection-start-time-unix-ms", began_ms.to_wall_ms()));
    figures.push(("collection-duration-ms", ended_ms.unwrap_or(core.view.steady()) - *began_ms));
    if wanted.by_time {
        let (now, before) = (CpuTime::of(libc::RUSAGE_SELF), core.view.node().diagnostics.hot_keys_cpu());
        figures.push(("total-cpu-time-user-ms", now.user.saturating_sub(before.user) as i64 / 1000));
        figures.push(("total-cpu-time-sys-ms", now.system.saturating_sub(before.system) as i64 / 1000));
    }
    if wanted.by_bytes {
        figures.push(("total-net-bytes", estimate(sampled.bytes)));
    }
    r.array(1);
    r.map(3 + figures.len() + usize::from(wanted.by_time) + usize::from(wanted.by_bytes));
    r.integer_entry("tracking-active", ended_ms.is_none().into());
    r.integer_entry("sample-ratio", wanted.sample.into());
    r.bulk(b"selected-slots");
    write_slots(core, wanted, r);
    figures.into_iter().for_each(|(name, figure)| r.integer_entry(name, figure));
    let joined = |of: fn(&HotKeys) -> &Heaviest| Heaviest::joined(parts.iter().map(of), wanted.shown);
    let by_time = wanted.by_time.then(|| ("by-cpu-time-us", joined(|part| &part.by_time), 1000));
    let by_bytes = wanted.by_bytes.then(|| ("by-net-bytes", joined(|part| &part.by_bytes), 1));
    for (name, heaviest, unit) in [by_time, by_bytes].into_iter().flatten() {
        r.bulk(name.as_bytes());
        r.array(2 * heaviest.len());
        for (key, weight) in heaviest {
            r.bulk(key);
            r.integer(estimate(weight / unit));
        }
    }
}

/// Writes the tracked slots, consecutive ones as a range.
fn write_slots(core: &Core, wanted: &HotKeysOptions, r: &mut Reply<'_>) {
    let here = || (0..SLOTS).filter(|slot| is_here(core, SlotId(*slot))).collect();
    let slots: Vec<u16> = wanted.slots.as_ref().map_or_else(here, |slots| slots.to_vec());
    let ranges: Vec<&[u16]> = slots.chunk_by(|one, next| one + 1 == *next).collect();
    r.array(ranges.len());
    for range in ranges {
        let ends = [range.first(), range.last().filter(|_| range.len() > 1)];
        r.array(ends.iter().flatten().count());
        ends.into_iter().flatten().for_each(|slot| r.integer((*slot).into()));
    }
}

static HELP: NodeCommand = Command {
    spec: Spec {
        name: "hotkeys|help",
        since: "8.6.1",
        summary: "Describes the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        ..SPEC
    },
    run: help,
};

fn help(_c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    const LINES: &[&str] = &[
        "GET",
        "    The keys whose commands have taken most time and most bytes.",
        "RESET",
        "    Forget what was counted.",
        "START METRICS <count> [CPU] [NET] [COUNT <k>] [DURATION <seconds>] [SAMPLE <ratio>]",
        "      [SLOTS <count> <slot> [<slot> ...]]",
        "    Begin to count time (CPU) or bytes (NET), of one command in <ratio>, for <seconds> or",
        "    until STOP. GET then shows <k> keys of each (default: 10).",
        "STOP",
        "    End the counting.",
    ];
    write_help(r, "HOTKEYS", LINES);
    Ok(Action::Done)
}
