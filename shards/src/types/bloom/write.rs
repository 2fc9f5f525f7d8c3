//! The commands that create or change a Bloom filter.

use super::IDENTITY;
use super::codec::{BAD_DATA, from_header};
use super::value::{
    Bloom, Shape,
    option::{EXACT_SIZE, NONSCALING, WIDE_HASH},
};
use crate::command::{AclCategory, Arg, ArgKind, Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::number::{parse_f64, parse_i64};
use crate::reply::Reply;
use crate::settings::FilterSettings;
use crate::types::Allowance;
use crate::types::filter::commands::{
    self, BAD_CAPACITY, CAPACITY, DATA, EXPANSION, ITEMS, ITERATOR, Items, KEY, NOCREATE, NOT_FOUND, UNKNOWN_ARGUMENT,
    find_option, parse_within, within, writing,
};
use crate::types::filter::{Added, CAPACITY_MAX, EXPANSION_MAX, Filter};

const WRITING: Spec = writing(&IDENTITY);
const FIXED: Arg = Arg::option("nonscaling", "NONSCALING", ArgKind::PureToken);

/// A higher error rate is taken as this one, as in Redis.
const ERROR_RATE_MAX: f64 = 0.25;

/// The parameters of a new filter.
struct Plan {
    capacity: u64,
    error_rate: f64,
    expansion: u64,
    /// An expansion of 0 overrides this.
    scales: bool,
}

impl Plan {
    fn of_directives(x: &Exec<'_>) -> Plan {
        let FilterSettings { bf_initial_size: capacity, bf_error_rate: error_rate, bf_expansion_factor: expansion, .. } =
            x.settings().filters;
        Plan { capacity, error_rate, expansion, scales: expansion > 0 }
    }

    fn create(&self, allowance: Allowance) -> Result<Bloom, Error> {
        let options = EXACT_SIZE | WIDE_HASH | if self.scales && self.expansion > 0 { 0 } else { NONSCALING };
        let mut filter = Bloom { options, expansion: self.expansion as u32, chain: Default::default() };
        // The error rates of a chain add up to twice the first one.
        let error_rate = self.error_rate.min(ERROR_RATE_MAX) / if filter.scales() { 2.0 } else { 1.0 };
        let shape = Shape::new(self.capacity, error_rate, options).ok_or(Error::Text("ERR could not create filter"))?;
        filter.grow(shape, allowance)?;
        Ok(filter)
    }
}

fn is_rate(rate: &f64) -> bool {
    *rate > 0.0 && *rate < 1.0
}

pub(crate) static RESERVE: ShardCommand = Command {
    spec: Spec {
        name: "bf.reserve",
        summary: "Creates an empty Bloom filter.",
        complexity: "O(1)",
        arity: -4,
        acl: AclCategory::FAST,
        args: &[KEY, Arg::new("error_rate", ArgKind::Double), CAPACITY, EXPANSION, FIXED],
        ..WRITING
    },
    run: reserve,
};

fn reserve(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.len() > 7 {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let mut plan = Plan::of_directives(x);
    plan.error_rate = parse_f64(a.at(2)).ok_or(Error::Text("ERR bad error rate"))?;
    if !is_rate(&plan.error_rate) {
        return Err(Error::Text("ERR error rate must be in the range (0.000000, 1.000000)"));
    }
    let capacity = parse_i64(a.at(3)).ok_or(Error::Text("ERR bad capacity"))?;
    plan.capacity = within(capacity, 1..=CAPACITY_MAX).ok_or(Error::Text("ERR capacity must be in the range [1, 1073741824]"))?;
    plan.scales &= find_option(a, "nonscaling").is_none();
    if let Some(at) = find_option(a, "expansion") {
        let word = a.get(at + 1).ok_or(Error::Text("ERR no expansion"))?;
        let factor = parse_i64(word).ok_or(Error::Text("ERR bad expansion"))?;
        if factor != 0 && !plan.scales {
            return Err(Error::Text("Nonscaling filters cannot expand"));
        }
        plan.expansion = within(factor, 0..=EXPANSION_MAX).ok_or(Error::Text("ERR expansion must be in the range [0, 32768]"))?;
    }
    commands::reserve(x, a, r, |allowance| plan.create(allowance))
}

pub(crate) static ADD: ShardCommand = Command {
    spec: Spec { name: "bf.add", member_at: 2, summary: "Adds an item to a Bloom filter.", ..WRITING },
    run: |x, a, r| add(x, a, r, Items::One, Some(Plan::of_directives(x))),
};

pub(crate) static MADD: ShardCommand = Command {
    spec: Spec { name: "bf.madd", summary: "Adds items to a Bloom filter.", arity: -3, args: &[KEY, ITEMS], ..WRITING },
    run: |x, a, r| add(x, a, r, Items::From(2), Some(Plan::of_directives(x))),
};

pub(crate) static INSERT: ShardCommand = Command {
    spec: Spec {
        name: "bf.insert",
        summary: "Adds items to a Bloom filter, with parameters for a new one.",
        arity: -4,
        args: &[
            KEY,
            Arg::option("capacity", "CAPACITY", ArgKind::Integer),
            Arg::option("error", "ERROR", ArgKind::Double),
            EXPANSION,
            NOCREATE,
            FIXED,
            ITEMS.token("ITEMS"),
        ],
        ..WRITING
    },
    run: insert,
};

fn insert(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (mut plan, mut creates, mut words) = (Plan::of_directives(x), true, a.from(2).iter());
    let mut next = || words.next().ok_or_else(|| Error::wrong_arity(x.spec.name));
    loop {
        // Redis knows an option by the letters that tell it from the others.
        match next()? {
            [b'i' | b'I', ..] => break,
            [b'c' | b'C', ..] => plan.capacity = parse_within(next()?, 1..=CAPACITY_MAX).ok_or(BAD_CAPACITY)?,
            [b'e' | b'E', b'r' | b'R', ..] => {
                plan.error_rate = parse_f64(next()?).filter(is_rate).ok_or(Error::Text("Bad error rate"))?
            }
            [b'e' | b'E', ..] => plan.expansion = parse_within(next()?, 0..=EXPANSION_MAX).ok_or(Error::Text("Bad expansion"))?,
            [b'n' | b'N', _, b'c' | b'C', ..] => creates = false,
            [b'n' | b'N', ..] => plan.scales = false,
            _ => return Err(UNKNOWN_ARGUMENT),
        }
    }
    match words.len() {
        0 => Err(Error::wrong_arity(x.spec.name)),
        count => add(x, a, r, Items::From(a.len() - count), creates.then_some(plan)),
    }
}

/// Without a plan the filter must exist.
fn add(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, items: Items, plan: Option<Plan>) -> CommandResult {
    let allowance = x.allowance();
    let add_one = |filter: &mut Bloom, item: &[u8], r: &mut Reply<'_>| {
        let added = filter.add(item, allowance)?;
        match added {
            Added::NoRoom if filter.scales() => r.error_text("ERR problem inserting into filter"),
            Added::NoRoom => return Err(Error::Text("ERR non scaling filter is full")),
            _ => r.boolean(added == Added::New),
        }
        Ok(added)
    };
    commands::add_items(x, (a, items), r, |_| plan.ok_or(NOT_FOUND)?.create(allowance), |_| Ok(()), add_one)
}

pub(crate) static LOADCHUNK: ShardCommand = Command {
    spec: Spec {
        name: "bf.loadchunk",
        summary: "Loads a chunk that BF.SCANDUMP has returned.",
        complexity: "O(N) in the size of the chunk",
        arity: 4,
        args: &[KEY, ITERATOR, DATA],
        ..WRITING
    },
    run: loadchunk,
};

fn loadchunk(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (key, data) = (x.key(a.at(1)), a.at(3));
    let iterator = parse_i64(a.at(2)).ok_or(Error::Text("ERR Second argument must be numeric"))?;
    if iterator == 1 && !x.exists(&key) {
        return commands::reserve(x, a, r, |allowance| from_header(data, allowance));
    }
    let filter = x.extension_mut::<Bloom>(&key)?.ok_or(NOT_FOUND)?;
    if iterator < data.len().max(1) as i64 {
        return Err(BAD_DATA);
    }
    let (array, at) = filter.locate_chunk(iterator, data).ok_or(Error::Text("ERR invalid offset - no link found"))?;
    if at + data.len() > array.len() {
        return Err(Error::Text("ERR invalid chunk - Too big for current filter"));
    }
    array.write(at, data);
    x.changed(&key);
    r.ok();
    Ok(())
}
