//! SORT: the elements of a value, ordered by themselves or by the values of other keys.
//!
//! A pattern names other keys: its first `*` is replaced by the element, and `->field` after it means a field of a hash. If these
//! keys are on other shards, the node has them granted to this shard before the command runs (see [`DynamicKeys`]).

use crate::Change;
use crate::bytewise::copy_short;
use crate::command::InvalidKeys;
use crate::command::{
    AclCategory, Arg, ArgFlags, ArgKind, Args, Command, DynamicKeys, Flags, Group, KeyAccess, KeyExists, KeySpec, KeyUse, Spec,
};
use crate::error::{CommandResult, Error, until_nul};
use crate::exec::{Exec, ShardCommand};
use crate::expansion::UNCHECKED_BYTES;
use crate::family::string::plain_len;
use crate::keyspace::slot::SlotId;
use crate::keyspace::{Expiry, Key, NewValue, Value};
use crate::number::{parse_f64, parse_i64, sort_key};
use crate::partial_sort::partial_sort;
use crate::reply::Reply;
use crate::settings::Replica;
use crate::settings::{NotifyFlags, Settings};
use crate::undo::reported;
use crate::value::list::ListLimit;
use crate::value::set::LiveSet;
use crate::value::sorted_set::Direction;
use crate::value::{Fields, List, Object};
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Range;

pub(crate) static SORT: ShardCommand = Command {
    spec: Spec {
        name: "sort",
        dynamic_keys: Some(PATTERN_KEYS),
        group: Group::Generic,
        summary: "Sorts a list, set or sorted set, and answers or stores the result.",
        complexity: "O(N+M*log(M)) for N elements of which M are answered",
        arity: -2,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        acl: AclCategory::SET.with(AclCategory::SORTEDSET).with(AclCategory::LIST).with(AclCategory::DANGEROUS),
        keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS)), KeySpec::unknown(KeyAccess::RO.with(KeyAccess::ACCESS)).noted("For the optional BY/GET keyword. It is marked 'unknown' because the key names derive from the content of the key we sort"), KeySpec::unknown(KeyAccess::OW.with(KeyAccess::UPDATE)).noted("For the optional STORE keyword. It is marked 'unknown' because the keyword can appear anywhere in the argument array")],
        find_keys: Some(sort_keys),
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("pattern", ArgKind::KeyPattern(1)).qualified("by-pattern").token("BY").flags(ArgFlags::OPTIONAL), Arg::new("offset_count", ArgKind::Block(&[Arg::new("offset", ArgKind::Integer), Arg::new("count", ArgKind::Integer)])).renamed("limit").token("LIMIT").flags(ArgFlags::OPTIONAL), Arg::new("pattern", ArgKind::KeyPattern(1)).qualified("get-pattern").token("GET").flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE).with(ArgFlags::MULTIPLE_TOKEN)), Arg::new("order", ArgKind::OneOf(&[Arg::new("asc", ArgKind::PureToken).token("ASC"), Arg::new("desc", ArgKind::PureToken).token("DESC")])).flags(ArgFlags::OPTIONAL), Arg::new("sorting", ArgKind::PureToken).token("ALPHA").flags(ArgFlags::OPTIONAL), Arg::new("destination", ArgKind::Key(2)).token("STORE").flags(ArgFlags::OPTIONAL)],
        before_image: Some(reported),
..Spec::DEFAULT
    },
    run: sort,
};

pub(crate) static SORT_RO: ShardCommand = Command {
    spec: Spec {
        name: "sort_ro",
        dynamic_keys: Some(PATTERN_KEYS),
        group: Group::Generic,
        since: "7.0.0",
        summary: "Sorts a list, set or sorted set without storing the result.",
        complexity: "O(N+M*log(M)) for N elements of which M are answered",
        arity: -2,
        flags: Flags::READONLY,
        acl: AclCategory::SET.with(AclCategory::SORTEDSET).with(AclCategory::LIST).with(AclCategory::DANGEROUS),
        keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS)), KeySpec::unknown(KeyAccess::RO.with(KeyAccess::ACCESS)).noted("For the optional BY/GET keyword. It is marked 'unknown' because the key names derive from the content of the key we sort")],
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("pattern", ArgKind::KeyPattern(1)).qualified("by-pattern").token("BY").flags(ArgFlags::OPTIONAL), Arg::new("offset_count", ArgKind::Block(&[Arg::new("offset", ArgKind::Integer), Arg::new("count", ArgKind::Integer)])).renamed("limit").token("LIMIT").flags(ArgFlags::OPTIONAL), Arg::new("pattern", ArgKind::KeyPattern(1)).qualified("get-pattern").token("GET").flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE).with(ArgFlags::MULTIPLE_TOKEN)), Arg::new("order", ArgKind::OneOf(&[Arg::new("asc", ArgKind::PureToken).token("ASC"), Arg::new("desc", ArgKind::PureToken).token("DESC")])).flags(ArgFlags::OPTIONAL), Arg::new("sorting", ArgKind::PureToken).token("ALPHA").flags(ArgFlags::OPTIONAL)],
        ..Spec::DEFAULT
    },
    run: sort,
};

/// The sorted key, and the key of the last STORE option.
fn sort_keys(args: Args<'_>, out: &mut Vec<KeyUse>) -> Result<(), InvalidKeys> {
    out.push(KeyUse { index: 1, access: KeyAccess::RO.with(KeyAccess::ACCESS) });
    let (mut at, mut store) = (2, None);
    while at < args.len() {
        if args.is(at, "limit") {
            at += 2;
        } else if args.is(at, "get") || args.is(at, "by") {
            at += 1;
        } else if args.is(at, "store") && at + 1 < args.len() {
            store = Some(KeyUse { index: at + 1, access: KeyAccess::OW.with(KeyAccess::UPDATE) });
            at += 1;
        }
        at += 1;
    }
    out.extend(store);
    Ok(())
}

/// The options of a SORT.
struct Plan<'a> {
    descending: bool,
    /// Compare bytes, not numbers.
    alpha: bool,
    /// A BY without `*`: leave the order as it is.
    unsorted: bool,
    by: Option<Pattern<'a>>,
    get: Vec<Pattern<'a>>,
    offset: i64,
    count: i64,
    store: Option<&'a [u8]>,
}

/// The error for a pattern that may name keys of another slot than that of `key`.
fn refusal_in_cluster(settings: &Settings, option: &str, key: &[u8], pattern: &[u8]) -> Option<Error> {
    let literal = pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
    let tag = literal.splitn(2, |byte| *byte == b'{').nth(1).and_then(|rest| Some(&rest[..memchr::memchr(b'}', rest)?]));
    let is_same_slot =
        pattern == b"#" || tag.is_some_and(|tag| !tag.is_empty() && SlotId::of_key(literal) == SlotId::of_key(key));
    let why = match settings.version.has(Change::SortPatternsInCluster) {
        true if is_same_slot => return None,
        true => " when keys formed by the pattern may be in different slots",
        false => "",
    };
    settings.cluster_enabled.then(|| Error::Owned(format!("ERR {option} option of SORT denied in Cluster mode{why}.")))
}

impl<'a> Plan<'a> {
    /// `reads_all_keys`: the client may use keys that patterns name.
    fn parse(spec: &Spec, settings: &Settings, reads_all_keys: bool, a: Args<'a>) -> Result<Self, Error> {
        let may_store = spec.flags.has(Flags::WRITE);
        let mut plan = Plan {
            descending: false,
            alpha: false,
            unsorted: false,
            by: None,
            get: Vec::new(),
            offset: 0,
            count: -1,
            store: None,
        };
        let mut at = 2;
        while at < a.len() {
            let left = a.len() - at - 1;
            if a.is(at, "asc") {
                plan.descending = false;
            } else if a.is(at, "desc") {
                plan.descending = true;
            } else if a.is(at, "alpha") {
                plan.alpha = true;
            } else if a.is(at, "limit") && left >= 2 {
                plan.offset = parse_i64(a.at(at + 1)).ok_or(Error::NotInteger)?;
                plan.count = parse_i64(a.at(at + 2)).ok_or(Error::NotInteger)?;
                at += 2;
            } else if may_store && a.is(at, "store") && left >= 1 {
                plan.store = Some(a.at(at + 1));
                at += 1;
            } else if a.is(at, "by") && left >= 1 {
                let pattern = Pattern::parse(a.at(at + 1));
                if matches!(pattern, Pattern::Nothing | Pattern::Element) {
                    plan.unsorted = true;
                } else if let Some(error) = refusal_in_cluster(settings, "BY", a.at(1), a.at(at + 1)) {
                    return Err(error);
                } else if !reads_all_keys {
                    return Err(Error::Text("ERR BY option of SORT denied due to insufficient ACL permissions."));
                }
                plan.by = Some(pattern);
                at += 1;
            } else if a.is(at, "get") && left >= 1 {
                if let Some(error) = refusal_in_cluster(settings, "GET", a.at(1), a.at(at + 1)) {
                    return Err(error);
                }
                if !reads_all_keys {
                    return Err(Error::Text("ERR GET option of SORT denied due to insufficient ACL permissions."));
                }
                plan.get.push(Pattern::parse(a.at(at + 1)));
                at += 1;
            } else {
                return Err(Error::Syntax);
            }
            at += 1;
        }
        Ok(plan)
    }

    /// The range of elements that LIMIT selects among `len`.
    fn range(&self, len: usize) -> Range<usize> {
        let start = usize::try_from(self.offset.max(0)).map_or(len, |offset| offset.min(len));
        let count = usize::try_from(self.count).map_or(len, |count| count.min(len));
        start..(start + count).min(len)
    }
}

/// A BY or GET pattern.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Pattern<'a> {
    /// `#`
    Element,
    /// A pattern without `*`: names no key.
    Nothing,
    Key {
        before: &'a [u8],
        after: &'a [u8],
        field: Option<&'a [u8]>,
    },
}

impl<'a> Pattern<'a> {
    /// `#`, `*` and `->` have their meaning only before the first NUL. The bytes behind it still belong to the key or the field.
    fn parse(text: &'a [u8]) -> Self {
        let searched = until_nul(text);
        if searched == b"#" {
            return Pattern::Element;
        }
        let Some(star) = memchr::memchr(b'*', searched) else { return Pattern::Nothing };
        let before = &text[..star];
        let after = &text[star + 1..];
        let searched = until_nul(after);
        match memchr::memmem::find(searched, b"->") {
            Some(arrow) if arrow + 2 < searched.len() => {
                Pattern::Key { before, after: &after[..arrow], field: Some(&after[arrow + 2..]) }
            }
            _ => Pattern::Key { before, after, field: None },
        }
    }

    /// The key that the pattern names for an element.
    fn key(&self, element: &[u8]) -> Option<Vec<u8>> {
        match self {
            Pattern::Key { before, after, .. } => Some([before, element, after].concat()),
            Pattern::Element | Pattern::Nothing => None,
        }
    }

    /// The length of the value that the pattern names. This does not count as an access.
    fn len(&self, x: &Exec<'_>, element: &[u8]) -> Option<usize> {
        let Pattern::Key { field, .. } = self else { return (*self == Pattern::Element).then_some(element.len()) };
        match (x.looked_up(&x.key(&self.key(element)?))?, field) {
            (Value::Hash(hash), Some(field)) => hash.get(field).map(|item| item.len()),
            (value, field) => plain_len(value).filter(|_| field.is_none()),
        }
    }

    /// Appends the value that the pattern names. False if it does not exist.
    fn write(&self, x: &mut Exec<'_>, element: &[u8], out: &mut Vec<u8>) -> bool {
        let (name, field) = match (self, self.key(element)) {
            (Pattern::Key { field, .. }, Some(name)) => (name, *field),
            (Pattern::Element, _) => {
                out.extend_from_slice(element);
                return true;
            }
            _ => return false,
        };
        let (key, now) = (x.key(&name), x.fields_now());
        match (x.get(&key), field) {
            (Some(Value::Integer(number)), None) => out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
            (Some(Value::Short(bytes)), None) => out.extend_from_slice(bytes),
            (Some(Value::Long(bytes)), None) => out.extend_from_slice(bytes),
            (Some(Value::Compressed(string)), None) => out.extend_from_slice(&string.to_vec()),
            (Some(Value::Hash(hash)), Some(field)) => {
                let hash = Fields::new(hash, now);
                let item = hash.get(field);
                item.into_iter().for_each(|item| item.write_to(out));
                let exists = item.is_some();
                if !exists && hash.is_overdue() {
                    x.expire_fields(&key, std::iter::once(field));
                }
                return exists;
            }
            _ => return false,
        }
        true
    }
}

/// Many byte strings in one allocation.
#[derive(Default)]
struct Texts {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Texts {
    fn len(&self) -> usize {
        self.ends.len()
    }

    fn get(&self, index: usize) -> &[u8] {
        let start = if index == 0 { 0 } else { self.ends[index - 1] };
        &self.bytes[start..self.ends[index]]
    }

    fn end_text(&mut self) {
        self.ends.push(self.bytes.len());
    }

    /// Each text up to its first NUL; `None` if no text has one.
    fn cut_at_nul(&self) -> Option<Texts> {
        memchr::memchr(0, &self.bytes)?;
        let mut texts = Texts::default();
        for index in 0..self.len() {
            texts.bytes.extend_from_slice(until_nul(self.get(index)));
            texts.end_text();
        }
        Some(texts)
    }

    /// The texts in an order that depends on them alone, and that equals an intset's.
    fn in_fixed_order(&self) -> Texts {
        let mut order: Vec<_> = (0..self.len()).map(|index| (parse_i64(self.get(index)), self.get(index))).collect();
        order.sort_unstable();
        let mut texts = Texts::default();
        for (_, text) in order {
            texts.bytes.extend_from_slice(text);
            texts.end_text();
        }
        texts
    }
}

/// The values by which the elements are ordered.
enum Weights {
    Numbers(Vec<f64>),
    Elements,
    /// The texts, and for each whether its key exists.
    Texts(Texts, Vec<bool>),
}

impl Weights {
    /// The weights for a reply. Unless it stores the result, redis-server compares texts only up to their first NUL.
    fn collated(self, elements: &Texts) -> Weights {
        match self {
            Weights::Numbers(_) => self,
            Weights::Elements => elements.cut_at_nul().map_or(self, |cut| Weights::Texts(cut, vec![true; elements.len()])),
            Weights::Texts(texts, there) => Weights::Texts(texts.cut_at_nul().unwrap_or(texts), there),
        }
    }

    /// An integer that orders two elements as their weights do, unless both have the same.
    fn key(&self, elements: &Texts, index: usize) -> u64 {
        let text = match self {
            Weights::Numbers(numbers) => return sort_key(numbers[index]),
            Weights::Elements => elements.get(index),
            Weights::Texts(texts, _) => texts.get(index),
        };
        let mut first = [0; 8];
        copy_short(&text[..text.len().min(8)], &mut first);
        u64::from_be_bytes(first)
    }
}

fn sort(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let mut plan = Plan::parse(x.spec, x.settings(), x.reads_all_keys, a)?;
    let (key, may_block, mut elements) = (x.key(a.at(1)), x.may_block, Texts::default());
    if plan.store.is_some() {
        x.expire_source_members(&key);
    }
    let now = x.fields_now();
    let mut collates = plan.store.is_none();
    if let Some(value) = x.get(&key) {
        // A result that is stored or returned to a script must not depend on the order of a hash table.
        if plan.unsorted && matches!(value, Value::Set(_)) && (plan.store.is_some() || !may_block) {
            (plan.unsorted, plan.alpha, plan.by) = (false, true, None);
        }
        // Members that are equal up to a NUL would stay in the table's order. Their whole bytes decide instead.
        if plan.by.is_none() && matches!(value, Value::Set(set) if set.table().is_some()) {
            collates = false;
        }
        let is_small = matches!(value, Value::SortedSet(zset) if !zset.is_large());
        elements = load(value, plan.unsorted && plan.descending, now)?;
        // Nor may the stored order of members with equal weights depend on the table: replicas and files repeat the command.
        if plan.store.is_some() && plan.alpha && plan.by.is_some() && matches!(value, Value::Set(_)) {
            elements = elements.in_fixed_order();
        }
        if is_small && !kvheap::budget::is_overdrawn() {
            enlarge(x, &key);
        }
    }
    let range = plan.range(elements.len());
    let mut order: Vec<u32> = (0..elements.len() as u32).collect();
    if !plan.unsorted {
        let weights = weigh(x, &plan, &elements)?;
        let weights = if collates { weights.collated(&elements) } else { weights };
        let compare = |&a: &u32, &b: &u32| {
            let (a, b) = (a as usize, b as usize);
            let by_weight = match &weights {
                Weights::Numbers(numbers) => numbers[a]
                    .partial_cmp(&numbers[b])
                    .unwrap_or(Ordering::Equal)
                    .then_with(|| elements.get(a).cmp(elements.get(b))),
                Weights::Elements => elements.get(a).cmp(elements.get(b)),
                Weights::Texts(texts, there) => there[a].cmp(&there[b]).then_with(|| texts.get(a).cmp(texts.get(b))),
            };
            if plan.descending { by_weight.reverse() } else { by_weight }
        };
        // As in redis-server, elements of equal weight keep their order unless BY and LIMIT are both given.
        if plan.by.is_some() && range.len() < order.len() {
            partial_sort(&mut order, range.clone(), &compare);
        } else {
            // Most comparisons are decided by the keys, without reading the weights.
            let key = |index: u32| weights.key(&elements, index as usize) ^ if plan.descending { u64::MAX } else { 0 };
            let mut keyed: Vec<(u64, u32)> = order.iter().map(|&index| (key(index), index)).collect();
            let stable = |a: &(u64, u32), b: &(u64, u32)| a.0.cmp(&b.0).then_with(|| compare(&a.1, &b.1).then(a.1.cmp(&b.1)));
            if range.end < keyed.len() {
                keyed.select_nth_unstable_by(range.end, stable);
            }
            keyed[..range.end].sort_unstable_by(stable);
            order.iter_mut().zip(keyed).for_each(|(target, (_, index))| *target = index);
        }
    }
    let chosen = &order[range];
    match plan.store {
        None => answer(x, &plan, &elements, chosen, r),
        Some(name) => store(x, &plan, &elements, chosen, name, r),
    }
}

/// Converts a sorted set to the large form, as redis-server does when SORT reads it. Clients can see that: OBJECT ENCODING shows
/// it, and scores keep the sign of a zero.
fn enlarge(x: &mut Exec<'_>, key: &Key<'_>) {
    let hasher = x.shard.hasher.state().clone();
    if let Ok(Some(zset)) = x.sorted_set_mut(key) {
        zset.make_large(&hasher);
    }
}

/// The elements of a list, set or sorted set in their own order, or reversed (sets have no order to reverse).
/// Leaves out the members that have expired at `now`.
fn load(value: Value<'_>, backwards: bool, now: i64) -> Result<Texts, Error> {
    let mut texts = Texts::default();
    let mut put = |item: crate::value::item::Item<'_>| {
        item.write_to(&mut texts.bytes);
        texts.end_text();
    };
    match value {
        Value::List(list) if backwards => list.iter_rev().for_each(put),
        Value::List(list) => list.iter().for_each(put),
        Value::Set(set) => LiveSet::new(set, now).for_each(&mut put),
        Value::SortedSet(zset) => {
            let direction = if backwards { Direction::Descending } else { Direction::Ascending };
            zset.range(0..zset.len(), direction).for_each(|(member, _)| put(member));
        }
        _ => return Err(Error::WrongType),
    }
    Ok(texts)
}

fn weigh(x: &mut Exec<'_>, plan: &Plan<'_>, elements: &Texts) -> Result<Weights, Error> {
    // What a file or a primary of an earlier version has sorted must be sorted here too.
    let refuses_blanks = x.has(Change::SortRefusesBlanks) && !x.settings().loading && x.settings().replica == Replica::No;
    let parse_weight = |text: &[u8]| match text.first() {
        first if refuses_blanks && first.is_none_or(u8::is_ascii_whitespace) => Err(NO_SCORE),
        _ => parse_weight(text),
    };
    let Some(by) = plan.by else {
        if plan.alpha {
            return Ok(Weights::Elements);
        }
        return (0..elements.len())
            .map(|index| parse_weight(elements.get(index)))
            .collect::<Result<_, _>>()
            .map(Weights::Numbers);
    };
    let (mut texts, mut there) = (Texts::default(), Vec::with_capacity(elements.len()));
    let mut repeats = x.repeats();
    for index in 0..elements.len() {
        there.push(by.write(x, elements.get(index), &mut texts.bytes));
        repeats.note_len(elements.get(index), texts.bytes.len())?;
        texts.end_text();
    }
    if plan.alpha {
        return Ok(Weights::Texts(texts, there));
    }
    let number = |index: usize| if there[index] { parse_weight(texts.get(index)) } else { Ok(0.0) };
    (0..elements.len()).map(number).collect::<Result<_, _>>().map(Weights::Numbers)
}

const NO_SCORE: Error = Error::Text("ERR One or more scores can't be converted into double");

/// A number as C's strtod reads it: it ends with the first NUL, spaces before it are allowed, and nothing at all is 0.
fn parse_weight(text: &[u8]) -> Result<f64, Error> {
    if let Some(int) = parse_i64(text) {
        return Ok(int as f64);
    }
    let text = until_nul(text);
    if text.is_empty() {
        return Ok(0.0);
    }
    let number = parse_f64(text.trim_ascii_start());
    let out_of_range = |number: &f64| number.is_subnormal() || number.is_infinite() && text.iter().any(u8::is_ascii_digit);
    number.filter(|number| !out_of_range(number)).ok_or(NO_SCORE)
}

fn answer(x: &mut Exec<'_>, plan: &Plan<'_>, elements: &Texts, chosen: &[u32], r: &mut Reply<'_>) -> CommandResult {
    let mut repeats = x.repeats();
    r.array(chosen.len() * plan.get.len().max(1));
    let mut text = Vec::new();
    for &index in chosen {
        let element = elements.get(index as usize);
        if plan.get.is_empty() {
            r.bulk(element);
        }
        for pattern in &plan.get {
            text.clear();
            let exists = pattern.write(x, element, &mut text);
            if exists {
                r.bulk(&text)
            } else {
                r.null()
            }
            match pattern {
                _ if !exists => repeats.note((), r)?,
                Pattern::Element => repeats.note(index, r)?,
                _ => repeats.note((pattern, element), r)?,
            }
        }
    }
    Ok(())
}

/// What a list adds to a short element.
const STORED_OVERHEAD: usize = 2;

/// Checks the size of the list that the GET patterns give.
fn admit_stored(x: &Exec<'_>, plan: &Plan<'_>, elements: &Texts, chosen: &[u32]) -> CommandResult {
    let allowance = x.allowance();
    let mut bytes = 0;
    chosen.iter().try_for_each(|&index| {
        let lens = plan.get.iter().map(|pattern| pattern.len(x, elements.get(index as usize)).unwrap_or(0));
        bytes += lens.map(|len| len + STORED_OVERHEAD).sum::<usize>();
        allowance.admit_expansion(0, bytes)
    })
}

fn store(x: &mut Exec<'_>, plan: &Plan<'_>, elements: &Texts, chosen: &[u32], name: &[u8], r: &mut Reply<'_>) -> CommandResult {
    let mut is_admitted = !x.limits_expansion();
    let mut bytes = 0;
    let limit = ListLimit::new(x.settings());
    let (mut list, mut text) = (List::new(), Vec::new());
    for &index in chosen {
        let element = elements.get(index as usize);
        if plan.get.is_empty() {
            list.push_back(element, limit);
        }
        for pattern in &plan.get {
            text.clear();
            // For a missing value an empty string is stored.
            pattern.write(x, element, &mut text);
            bytes += text.len() + STORED_OVERHEAD;
            if bytes > UNCHECKED_BYTES && !std::mem::replace(&mut is_admitted, true) {
                admit_stored(x, plan, elements, chosen)?;
            }
            list.push_back(&text, limit);
        }
    }
    list.after_building(limit);
    let (key, len) = (x.key(name), list.len());
    if len > 0 {
        x.overwrite(&key, NewValue::Object(Object::List(list)), Expiry::Clear);
        x.changed_by(&key, len as u64);
        x.event(NotifyFlags::LIST, "sortstore", &key);
    } else if x.delete_even_expired(&key) {
        x.changed(&key);
        x.event(NotifyFlags::GENERIC, "del", &key);
    }
    r.integer(len as i64);
    Ok(())
}

/// The keys behind BY and GET patterns depend on the sorted elements.
const PATTERN_KEYS: DynamicKeys = DynamicKeys { possible: names_patterns, find: sort_pattern_keys };

fn names_patterns(a: Args<'_>) -> bool {
    (2..a.len()).any(|at| (a.is(at, "by") || a.is(at, "get")) && a.at(at + 1).contains(&b'*'))
}

/// The existing keys that the BY and GET patterns of a SORT name, without duplicates. None if the command would fail.
fn sort_pattern_keys(spec: &Spec, settings: &Settings, value: Value<'_>, a: Args<'_>, exists: KeyExists<'_>) -> Vec<Vec<u8>> {
    let Ok(plan) = Plan::parse(spec, settings, true, a) else { return Vec::new() };
    let patterns: Vec<Pattern<'_>> = plan.by.iter().chain(&plan.get).copied().collect();
    if !patterns.iter().any(|pattern| matches!(pattern, Pattern::Key { .. })) {
        return Vec::new();
    }
    let Ok(elements) = load(value, false, i64::MIN) else { return Vec::new() };
    let mut keys = BTreeSet::new();
    for index in 0..elements.len() {
        keys.extend(patterns.iter().filter_map(|pattern| pattern.key(elements.get(index))).filter(|key| exists(key)));
    }
    keys.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::family::testing::Session;
    use crate::value::hash::HashLimits;
    use crate::value::set::SetLimits;
    use crate::value::sorted_set::Limits;
    use crate::value::{Hash, Set, SortedSet};

    fn put(s: &mut Session, name: &str, object: Object) {
        let key = s.shard.hasher.key(name.as_bytes());
        s.shard.dbs[0].set(&key, NewValue::Object(object), Expiry::Clear, 0);
    }

    /// A list, a set and a sorted set, strings and hashes that weigh them.
    fn filled() -> Session {
        let mut s = Session::new();
        let (mut list, mut set, mut zset) = (List::new(), Set::new(), SortedSet::default());
        let hasher = s.shard.hasher.state().clone();
        let set_limits = SetLimits::new(&s.shard.settings, &hasher);
        let zset_limits = Limits { entries: 128, value: 64, hasher: hasher.clone() };
        let hash_limits = HashLimits::new(&s.shard.settings, &hasher);
        for (at, element) in ["3", "10", "1", "2"].into_iter().enumerate() {
            list.push_back(element.as_bytes(), ListLimit::default());
            set.add(element.as_bytes(), &set_limits);
            zset.insert(element.as_bytes(), [5.0, -1.0, 7.0, 0.5][at], &zset_limits);
            if element != "2" {
                s.run(&format!("SET w_{element} {}", 100 - at));
                let mut hash = Hash::new();
                hash.set(b"w", at.to_string().as_bytes(), &hash_limits);
                put(&mut s, &format!("h_{element}"), Object::Hash(hash));
            }
        }
        put(&mut s, "l", Object::List(list));
        put(&mut s, "s", Object::Set(set));
        put(&mut s, "z", Object::SortedSet(zset));
        s.effects();
        s
    }

    fn sorted(s: &mut Session, line: &str) -> String {
        let reply = s.run(line);
        let words: Vec<&str> = reply.split(' ').skip(1).filter(|word| !word.starts_with('$') || *word == "$-1").collect();
        words.join(" ")
    }

    #[test]
    fn orders() {
        let mut s = filled();
        for (line, want) in [
            ("SORT l", "1 2 3 10"),
            ("SORT l DESC", "10 3 2 1"),
            ("SORT l ALPHA", "1 10 2 3"),
            ("SORT l ALPHA DESC LIMIT 1 2", "2 10"),
            ("SORT s", "1 2 3 10"),
            ("SORT_RO z desc limit 0 2", "10 3"),
            ("SORT l BY nosort", "3 10 1 2"),
            ("SORT l BY nosort DESC", "2 1 10 3"),
            ("SORT l BY nosort DESC LIMIT 1 2", "1 10"),
            ("SORT z BY nosort", "10 2 3 1"),
            ("SORT z BY nosort DESC LIMIT 0 3", "1 3 2"),
            ("SORT z BY # LIMIT -5 -5", "10 2 3 1"),
            ("SORT l BY w_*", "2 1 10 3"),
            ("SORT l BY w_* ALPHA", "2 3 1 10"),
            ("SORT l BY h_*->w", "2 3 10 1"),
            ("SORT l BY h_*->w DESC LIMIT 0 1", "1"),
            ("SORT l BY h_*", "1 10 2 3"),
            ("SORT l LIMIT 9 5", ""),
            ("SORT none", ""),
        ] {
            assert_eq!(sorted(&mut s, line), want, "{line}");
        }
    }

    #[test]
    fn gets() {
        let mut s = filled();
        for (line, want) in [
            ("SORT l GET #", "1 2 3 10"),
            ("SORT l GET w_* GET # LIMIT 0 2", "98 1 $-1 2"),
            ("SORT l GET h_*->w", "2 $-1 0 1"),
            ("SORT l GET h_*->x LIMIT 0 1", "$-1"),
            ("SORT l GET h_*", "$-1 $-1 $-1 $-1"),
            ("SORT l GET w_1 LIMIT 0 1", "$-1"),
            ("SORT l GET w_*-> LIMIT 0 1", "$-1"),
        ] {
            assert_eq!(sorted(&mut s, line), want, "{line}");
        }
    }

    /// Regression: an empty string came before one that begins with NUL, though Redis takes them for equal.
    #[test]
    fn only_a_stored_result_is_ordered_by_the_bytes_behind_a_nul() {
        let mut s = Session::new();
        s.run(r#"RPUSH l "\x00b" "" "a\x002" a "a\x001""#);
        s.run("RPUSH n 1 2 3 4");
        s.run(r#"MSET w1 "a\x002" w2 "a\x001" w3 "\x00""#);
        s.run(r#"SADD s "a\x002" "a\x001""#);
        s.run("SORT l ALPHA STORE stored");
        s.run("SORT n BY w* ALPHA STORE weighed");
        for (line, want) in [
            ("SORT l ALPHA", "~b  a~2 a a~1"),
            ("SORT_RO l ALPHA DESC LIMIT 0 4", "a~2 a a~1 ~b"),
            ("SORT l ALPHA LIMIT 1 2", " a~2"),
            ("SORT s ALPHA", "a~2 a~1"),
            ("SORT n BY w* ALPHA", "4 3 1 2"),
            ("SORT n BY w* ALPHA LIMIT 0 3", "4 3 1"),
            ("LRANGE stored 0 -1", " ~b a a~1 a~2"),
            ("LRANGE weighed 0 -1", "4 3 2 1"),
        ] {
            assert_eq!(sorted(&mut s, line).replace('\0', "~"), want, "{line}");
        }
    }

    #[test]
    fn a_pattern_has_no_signs_behind_a_nul() {
        let key = |after, field| Pattern::Key { before: b"w", after, field };
        assert_eq!(Pattern::parse(b"#\0x"), Pattern::Element);
        assert_eq!(Pattern::parse(b"w\0*"), Pattern::Nothing);
        assert_eq!(Pattern::parse(b"w*\0->f"), key(b"\0->f", None));
        assert_eq!(Pattern::parse(b"w*->\0f"), key(b"->\0f", None));
        assert_eq!(Pattern::parse(b"w*->f\0g"), key(b"", Some(b"f\0g")));
    }

    #[test]
    fn storing() {
        let mut s = filled();
        s.check(&[
            ("SORT l STORE out", ":4"),
            ("TYPE out", "+list"),
            ("SORT l GET w_* STORE out LIMIT 0 2", ":2"),
            ("SORT out BY nosort", "*2 $2 98 $0"),
            ("SORT s BY nosort STORE out", ":4"),
            ("SORT out BY nosort LIMIT 1 1", "*1 $2 10"),
            ("SORT none STORE out", ":0"),
            ("EXISTS out", ":0"),
            ("SORT none STORE out", ":0"),
            ("SORT_RO l STORE out", "-ERR syntax error"),
        ]);
        assert_eq!(
            s.effects(),
            ["SORT l STORE out", "SORT l GET w_* STORE out LIMIT 0 2", "SORT s BY nosort STORE out", "SORT none STORE out"]
        );
    }

    #[test]
    fn errors() {
        let mut s = filled();
        s.check(&[
            ("SORT w_1", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("SORT l LIMIT 1", "-ERR syntax error"),
            ("SORT l LIMIT x 1", "-ERR value is not an integer or out of range"),
            ("SORT l FOO", "-ERR syntax error"),
            ("SORT l BY", "-ERR syntax error"),
            ("SET w_2 abc", "+OK"),
            ("SORT l BY w_*", "-ERR One or more scores can't be converted into double"),
            ("SORT l BY w_* ALPHA LIMIT 3 1", "*1 $1 2"),
        ]);
        s.shard.settings.cluster_enabled = true;
        s.check(&[
            ("SORT l BY w_*", "-ERR BY option of SORT denied in Cluster mode."),
            ("SORT l GET #", "-ERR GET option of SORT denied in Cluster mode."),
            ("SORT l BY nosort LIMIT 0 1", "*1 $1 3"),
        ]);
    }

    #[test]
    fn weights() {
        for (text, want) in [
            ("", Some(0.0)),
            ("\0a", Some(0.0)),
            ("5\0a", Some(5.0)),
            ("4e-320", None),
            (" 1", Some(1.0)),
            ("-inf", Some(f64::NEG_INFINITY)),
            ("0x10", Some(16.0)),
        ] {
            assert_eq!(parse_weight(text.as_bytes()).ok(), want, "{text:?}");
        }
        for text in [" ", "1 ", "x", "nan", "1e999", "1x"] {
            assert!(parse_weight(text.as_bytes()).is_err(), "{text:?}");
        }
    }

    #[test]
    fn keys_of_patterns_and_of_the_command() {
        let mut s = filled();
        let args = crate::command::ArgsBuf::from_line;
        let keys = |s: &mut Session, line: &str| {
            let buf = args(line);
            let value = s.shard.dbs[0].value(&s.shard.hasher.key(buf.args().at(1))).expect("a key of the test");
            let keys = sort_pattern_keys(&SORT.spec, &s.shard.settings, value, buf.args(), &|_| true);
            keys.into_iter().map(|key| String::from_utf8(key).unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(keys(&mut s, "SORT l BY w_* GET # GET h_*->w"), ["h_1", "h_10", "h_2", "h_3", "w_1", "w_10", "w_2", "w_3"]);
        assert!(keys(&mut s, "SORT l BY nosort GET #").is_empty());
        assert!(keys(&mut s, "SORT w_1 BY w_*").is_empty());
        let mut uses = Vec::new();
        let line = args("SORT store BY store STORE a GET store LIMIT store store STORE b");
        assert!(sort_keys(line.args(), &mut uses).is_ok());
        assert_eq!(uses.iter().map(|u| u.index).collect::<Vec<_>>(), [1, 12]);
        for (line, store) in [("SORT a STORE store ALPHA", 3), ("SORT a STORE by STORE b", 5)] {
            assert!(sort_keys(args(line).args(), &mut uses).is_ok() && uses.last().is_some_and(|used| used.index == store));
        }
    }

    /// Regression: a replica, or the node after a restart, stored other members.
    #[test]
    fn what_is_stored_of_a_set_does_not_depend_on_its_table() {
        let [as_intset, as_table] = [&[][..], &["SADD s x", "SREM s x"]].map(|detour| {
            let mut s = Session::new();
            (0..200).rev().for_each(|number| _ = s.run(&format!("SADD s {number}")));
            detour.iter().for_each(|line| _ = s.run(line));
            s.check(&[("SORT s BY w_* ALPHA LIMIT 0 5 STORE d", ":5")]);
            s.run("LRANGE d 0 -1")
        });
        assert_eq!(as_table, as_intset);
    }
}
