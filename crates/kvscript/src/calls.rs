//! Finds all commands that a script can call, and where their arguments come from, without running the script.
//!
//! This is abstract interpretation of the script's bytecode. It follows `redis`, `redis.call` and `KEYS` through the registers, and
//! gives up as soon as one of them could get out of sight: into a table, to another function, or into a closure. It also gives up
//! on globals that lead back to them, such as `_G` and `loadstring`. So a result is a proof, and no result says nothing.
//! `ARGV` is followed in the same way. If it gets out of sight, the script may change it, and nothing is said about its elements.
//!
//! The bytecode is in the format of Lua 5.1's `lua_dump` on this machine, and comes from the compiler, never from a client.

use std::collections::BTreeMap;

/// Scripts with more instructions are not looked at. The work is at most the instructions times the registers squared.
const INSTRUCTIONS_MAX: usize = 2048;
const HEADER_BYTES: usize = 12;
/// Globals through which a script can reach neither `redis` nor `KEYS`.
const HARMLESS: &[&str] = &[
    "assert", "bit", "cjson", "cmsgpack", "error", "ipairs", "math", "next", "pairs", "pcall", "select", "string", "struct",
    "table", "tonumber", "tostring", "type", "unpack",
];

/// A location where a script calls `redis.call` or `redis.pcall`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CallSite {
    pub command: Vec<u8>,
    /// One for each argument after the command. If the number of arguments is unknown, one `None` stands for all after the last known one.
    pub sources: Vec<Option<Source>>,
}

/// Where a command's argument comes from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Source {
    /// It is an element of `KEYS`.
    Key,
    /// It begins with an element of `KEYS`.
    KeyPrefix,
    /// It begins with the element of `ARGV` that has this index, counted from 0.
    ArgumentPrefix(usize),
}

/// What is known of a register.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Value {
    /// Anything but `Keys`, `Arguments`, `Api` or `Call`.
    Plain,
    /// The constant with this index.
    Constant(usize),
    /// A string from this source, or nil.
    Text(Source),
    Keys,
    /// The table `ARGV`.
    Arguments,
    /// The table `redis`.
    Api,
    /// `redis.call` or `redis.pcall`.
    Call,
    /// Anything at all.
    Unknown,
}

impl Value {
    fn is_harmless(self) -> bool {
        matches!(self, Value::Plain | Value::Constant(_) | Value::Text(_))
    }

    fn source(self) -> Option<Source> {
        if let Value::Text(source) = self { Some(source) } else { None }
    }

    /// The result of a concatenation that begins with this value.
    fn extended(self) -> Value {
        match self {
            Value::Text(Source::Key) => Value::Text(Source::KeyPrefix),
            Value::Text(_) => self,
            _ => Value::Plain,
        }
    }

    fn or(self, other: Value) -> Value {
        match self == other {
            true => self,
            false if self.is_harmless() && other.is_harmless() => Value::Plain,
            false => Value::Unknown,
        }
    }
}

/// The operation codes of Lua 5.1 that matter here, from `lopcodes.h`.
mod op {
    pub(crate) const MOVE: u32 = 0;
    pub(crate) const LOADK: u32 = 1;
    pub(crate) const LOADBOOL: u32 = 2;
    pub(crate) const LOADNIL: u32 = 3;
    pub(crate) const GETGLOBAL: u32 = 5;
    pub(crate) const GETTABLE: u32 = 6;
    pub(crate) const SETTABLE: u32 = 9;
    pub(crate) const NEWTABLE: u32 = 10;
    pub(crate) const SELF: u32 = 11;
    /// From here to before `CONCAT`: arithmetic, `not` and `#`.
    pub(crate) const ADD: u32 = 12;
    pub(crate) const CONCAT: u32 = 21;
    pub(crate) const JMP: u32 = 22;
    /// From here to `TEST`: conditions that skip the next instruction.
    pub(crate) const EQ: u32 = 23;
    pub(crate) const TEST: u32 = 26;
    pub(crate) const TESTSET: u32 = 27;
    pub(crate) const CALL: u32 = 28;
    pub(crate) const TAILCALL: u32 = 29;
    pub(crate) const RETURN: u32 = 30;
    pub(crate) const FORLOOP: u32 = 31;
    pub(crate) const FORPREP: u32 = 32;
    pub(crate) const TFORLOOP: u32 = 33;
    pub(crate) const SETLIST: u32 = 34;
}

/// The main function of a script.
struct Function<'a> {
    registers: usize,
    code: Vec<u32>,
    constants: Vec<Constant<'a>>,
}

#[derive(Clone, Copy)]
enum Constant<'a> {
    Text(&'a [u8]),
    Number(f64),
    Other,
}

impl<'a> Function<'a> {
    fn read(mut dump: &'a [u8]) -> Option<Function<'a>> {
        let int = |dump: &mut &[u8]| Some(u32::from_ne_bytes(*dump.split_off(..4)?.first_chunk()?));
        let string = |dump: &mut &'a [u8]| {
            let len = usize::from_ne_bytes(*dump.split_off(..size_of::<usize>())?.first_chunk()?);
            dump.split_off(..len).map(|text| &text[..len.saturating_sub(1)])
        };
        let dump = &mut dump;
        dump.split_off(..HEADER_BYTES)?;
        let (_source, _first_line, _last_line) = (string(dump)?, int(dump)?, int(dump)?);
        let &[_upvalues, _parameters, _is_vararg, registers] = dump.split_off(..4)? else { return None };
        let instructions = int(dump).filter(|count| *count as usize <= INSTRUCTIONS_MAX)?;
        let code = (0..instructions).map(|_| int(dump)).collect::<Option<_>>()?;
        let constants = (0..int(dump)?).map(|_| match dump.split_off_first()? {
            0 => Some(Constant::Other),
            1 => dump.split_off(..1).map(|_| Constant::Other),
            3 => Some(Constant::Number(f64::from_ne_bytes(*dump.split_off(..8)?.first_chunk()?))),
            _ => string(dump).map(Constant::Text),
        });
        Some(Function { registers: registers.into(), code, constants: constants.collect::<Option<_>>()? })
    }

    fn constant(&self, value: Value) -> Option<Constant<'a>> {
        if let Value::Constant(at) = value { self.constants.get(at).copied() } else { None }
    }

    fn text(&self, value: Value) -> Option<&'a [u8]> {
        if let Constant::Text(text) = self.constant(value)? { Some(text) } else { None }
    }

    /// The position from 0 that a constant names in an array.
    fn index(&self, value: Value) -> Option<usize> {
        let Constant::Number(number) = self.constant(value)? else { return None };
        (number >= 1.0 && number.fract() == 0.0).then(|| number as usize - 1)
    }

    fn global(&self, name: usize, argv: Value) -> Option<Value> {
        match self.text(Value::Constant(name))? {
            b"KEYS" => Some(Value::Keys),
            b"ARGV" => Some(argv),
            b"redis" | b"server" => Some(Value::Api),
            name => HARMLESS.iter().any(|known| known.as_bytes() == name).then_some(Value::Plain),
        }
    }

    fn element(&self, table: Value, key: Value) -> Option<Value> {
        match table {
            Value::Keys => Some(Value::Text(Source::Key)),
            Value::Arguments => Some(self.index(key).map_or(Value::Plain, |at| Value::Text(Source::ArgumentPrefix(at)))),
            Value::Api => Some(if matches!(self.text(key)?, b"call" | b"pcall") { Value::Call } else { Value::Plain }),
            table => table.is_harmless().then_some(Value::Plain),
        }
    }

    /// Applies the instruction at `at` to the registers. Returns the instructions that may follow, and the command that it calls.
    fn step(&self, at: usize, registers: &mut [Value], argv: Value) -> Option<(Vec<usize>, Option<CallSite>)> {
        let word = *self.code.get(at)?;
        let [a, b, c, bx] = [word >> 6 & 0xff, word >> 23, word >> 14 & 0x1ff, word >> 14].map(|field| field as usize);
        let target = (at + 1 + bx).wrapping_sub((1 << 17) - 1);
        let operand = |field: usize| field.checked_sub(256).map(Value::Constant).or(registers.get(field).copied());
        let harmless = |values: &[Value]| values.iter().all(|value| value.is_harmless()).then_some(());
        // B = 0 stands for all values up to the results of a call.
        let listed = |count: usize| if b == 0 { registers.get(a..) } else { registers.get(a..a + count) };
        let (mut next, mut site, all) = (vec![at + 1], None, a..registers.len());
        let (written, value) = match word & 0x3f {
            op::MOVE => (a..a + 1, operand(b)?),
            op::LOADK => (a..a + 1, Value::Constant(bx)),
            op::LOADBOOL => {
                next = vec![at + 1 + c.min(1)];
                (a..a + 1, Value::Plain)
            }
            op::LOADNIL => (a..b + 1, Value::Plain),
            op::GETGLOBAL => (a..a + 1, self.global(bx, argv)?),
            op::GETTABLE => (a..a + 1, self.element(operand(b)?, operand(c)?)?),
            op::SETTABLE => harmless(&[operand(a)?, operand(b)?, operand(c)?]).map(|()| (0..0, Value::Plain))?,
            op::NEWTABLE | op::ADD..op::CONCAT => (a..a + 1, Value::Plain),
            op::CONCAT => (a..a + 1, operand(b)?.extended()),
            op::SELF => harmless(&[operand(b)?]).map(|()| (a..a + 2, Value::Plain))?,
            op::SETLIST if c > 0 => harmless(listed(b + 1)?).map(|()| (0..0, Value::Plain))?,
            op::CALL | op::TAILCALL => {
                let (function, arguments) = listed(b)?.split_first()?;
                harmless(arguments)?;
                match function {
                    Value::Call => site = Some(self.call_site(arguments, b == 0)?),
                    other => harmless(&[*other])?,
                }
                (all, Value::Plain)
            }
            code => {
                let (followers, written) = match code {
                    op::JMP => (vec![target], 0..0),
                    op::EQ..=op::TEST => (vec![at + 1, at + 2], 0..0),
                    op::TESTSET => (vec![at + 1, at + 2], a..a + 1),
                    op::RETURN => (Vec::new(), 0..0),
                    op::FORLOOP | op::FORPREP => (vec![at + 1, target], a..a + 4),
                    op::TFORLOOP => harmless(registers.get(a..a + 3)?).map(|()| (vec![at + 1, at + 2], a + 2..all.end))?,
                    _ => return None,
                };
                next = followers;
                (written, if code == op::TESTSET { operand(a)?.or(operand(b)?) } else { Value::Plain })
            }
        };
        registers.get_mut(written)?.fill(value);
        Some((next, site))
    }

    /// `is_open`: the arguments end with the results of a call, and further registers that are no arguments.
    fn call_site(&self, arguments: &[Value], is_open: bool) -> Option<CallSite> {
        let (command, arguments) = arguments.split_first()?;
        let mut sources: Vec<_> = arguments.iter().map(|value| value.source()).collect();
        if is_open {
            sources.truncate(sources.iter().rposition(Option::is_some).map_or(0, |last| last + 1));
            sources.push(None);
        }
        Some(CallSite { command: self.text(*command)?.to_vec(), sources })
    }

    /// `argv`: what the global `ARGV` counts as.
    fn call_sites(&self, argv: Value) -> Option<Vec<CallSite>> {
        let mut known: Vec<Option<Vec<Value>>> = vec![None; self.code.len()];
        *known.first_mut()? = Some(vec![Value::Plain; self.registers]);
        let (mut due, mut sites) = (vec![0], BTreeMap::new());
        while let Some(at) = due.pop() {
            let mut registers = known[at].clone()?;
            let (followers, site) = self.step(at, &mut registers, argv)?;
            sites.extend(site.map(|site| (at, site)));
            for next in followers {
                let before = known.get_mut(next)?;
                let joined = |before: &Vec<Value>| before.iter().zip(&registers).map(|(one, other)| one.or(*other)).collect();
                let after = Some(before.as_ref().map_or_else(|| registers.clone(), joined));
                if std::mem::replace(before, after) != *before {
                    due.push(next);
                }
            }
        }
        Some(sites.into_values().collect())
    }
}

/// All locations where the script with this bytecode calls a command. `None`: they cannot be told.
pub(crate) fn call_sites(dump: &[u8]) -> Option<Vec<CallSite>> {
    let function = Function::read(dump)?;
    function.call_sites(Value::Arguments).or_else(|| function.call_sites(Value::Plain))
}

#[cfg(test)]
mod tests {
    use super::Source;
    use crate::{Interpreter, Options};

    /// Each call as its command and a letter for each argument: `k` for an element of KEYS, `p` for a text that begins with one, and
    /// a digit for one that begins with that element of ARGV.
    fn calls(script: &str) -> Option<String> {
        let options = Options { memory_max: 1 << 24, version: kvshard::Version::BASE, has_deprecated_api: false };
        let mut interpreter = Interpreter::new(options, 1).unwrap();
        let callable = interpreter.prepare(&[0; 20], script.as_bytes()).unwrap();
        let shown = interpreter.call_sites(callable)?.into_iter().map(|site| {
            let letter = |source: &Option<Source>| match source {
                Some(Source::Key) => 'k',
                Some(Source::KeyPrefix) => 'p',
                Some(Source::ArgumentPrefix(at)) => char::from(b'1' + *at as u8),
                None => '-',
            };
            let letters: String = site.sources.iter().map(letter).collect();
            format!("{} {letters}", String::from_utf8(site.command).unwrap())
        });
        Some(shown.collect::<Vec<_>>().join(", "))
    }

    #[test]
    fn keys_are_followed_through_locals_branches_and_loops() {
        for (script, right) in [
            ("return 1", ""),
            ("local n = redis.call('incr', KEYS[1]) if n == 1 then redis.pcall('expire', KEYS[1], 60) end", "incr k, expire k-"),
            ("local key, call = KEYS[1], server.call return call('set', key, ARGV[1]:upper())", "set k-"),
            ("for i = 1, #KEYS do redis.call('del', KEYS[i]) end", "del k"),
            ("local key = KEYS[1] if ARGV[1] then key = KEYS[2] end redis.call('get', key)", "get k"),
            ("for _, word in ipairs(ARGV) do redis.call('rpush', KEYS[1], word) end", "rpush k-"),
            ("redis.log(redis.LOG_DEBUG, 'x') return {redis.call('time'), cjson.encode({KEYS[1]})}", "time "),
        ] {
            assert_eq!(calls(script).as_deref(), Some(right), "{script}");
        }
    }

    #[test]
    fn the_beginning_of_a_concatenation_is_followed() {
        for (script, right) in [
            ("redis.call('get', KEYS[1] .. ':' .. ARGV[1])", "get p"),
            ("redis.call('hset', ARGV[2] .. redis.call('incr', KEYS[1]), 'data', ARGV[3])", "incr k, hset 2-3"),
            ("local key = ARGV[1] for i = 1, 3 do key = key .. i redis.call('del', key) end", "del 1"),
            ("local queue = KEYS[1] local jobs = queue .. ':jobs' redis.call('smove', queue, jobs .. 1, 'x')", "smove kp-"),
        ] {
            assert_eq!(calls(script).as_deref(), Some(right), "{script}");
        }
    }

    #[test]
    fn what_may_be_another_key_is_none() {
        for script in [
            "redis.call('get', 'x:' .. KEYS[1])",
            "redis.call('get', ARGV[#ARGV])",
            "redis.call('get', ARGV[1.5])",
            "redis.call('get', ARGV[0])",
            "redis.call('get', ARGV['1'])",
            "redis.call('get', ARGV[1] + 1)",
            "redis.call('get', ARGV[1]:sub(2))",
            "redis.call('get', ARGV[1] or ARGV[2])",
            "ARGV[1] = 'other' redis.call('get', ARGV[1])",
            "for i = 1, 2 do redis.call('get', ARGV[1]) table.remove(ARGV, 1) end",
            "local words = {ARGV} words[1][1] = 'other' redis.call('get', ARGV[1])",
            "local words = ARGV[2] and ARGV or {} words[1] = 'other' redis.call('get', ARGV[1])",
            "local key = KEYS[1] if ARGV[1] then key = ARGV[1] end redis.call('get', key)",
            "redis.call('get', KEYS[1] or 'other')",
            "redis.call('get', ARGV[1] and KEYS[1] or ARGV[2])",
            "local key = KEYS[1] for i = 1, 2 do redis.call('get', key) key = 'other' end",
            "local key = KEYS[1] repeat local done = redis.call('get', key) key = done until not done",
            "redis.call('get', unpack(ARGV))",
        ] {
            assert_eq!(calls(script).as_deref(), Some("get -"), "{script}");
        }
        assert_eq!(calls("redis.call('del', KEYS[1], unpack(ARGV))").as_deref(), Some("del k-"));
    }

    #[test]
    fn nothing_is_claimed_once_the_api_or_the_keys_get_out_of_sight() {
        for script in [
            "redis.call(ARGV[1], KEYS[1])",
            "redis.call(unpack(ARGV))",
            "KEYS[1] = 'other' redis.call('get', KEYS[1])",
            "local keys = KEYS table.insert(keys, 1, 'other') redis.call('get', KEYS[1])",
            "pcall(redis.call, 'get', 'other')",
            "local t = {redis.call} t[1]('get', 'other')",
            "local t = {} t.api = redis t.api.call('get', 'other')",
            "redis[ARGV[1]]('get', 'other')",
            "local call = ARGV[1] and redis.call or type call('get', 'other')",
            "local api = math if ARGV[1] then api = redis end api.call('get', 'other')",
            "for _, member in pairs(redis) do member('get', 'other') end",
            "for value in redis.call, 'get', 'other' do end",
            "for _, member in next, redis do end",
            "redis:call('other')",
            "_G.redis.call('get', 'other')",
            "loadstring(ARGV[1])()",
            "local function get() return redis.call('get', 'other') end get()",
            "setmetatable({}, {})",
        ] {
            assert_eq!(calls(script), None, "{script}");
        }
    }
}
