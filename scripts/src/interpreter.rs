//! One interpreter: compiles scripts, runs one at a time, and stops when the script needs its host.

use crate::functions::Function;
use crate::host::{Host, KILLED, LOADS_TOO_LONG, Step, Turn, Way, allocate, begin_slices, end_slices};
use crate::{convert, functions, sandbox, stack};
use ahash::HashMap;
use corosensei::stack::{DefaultStack, Stack};
use corosensei::{Coroutine, CoroutineResult};
use kvshard::effects::Hidden;
use kvshard::{Args, Error, Reply};
use mlua_sys::*;
use std::ffi::{c_int, c_void};
use std::mem::ManuallyDrop;

/// Address space for the interpreter's stack. Memory is used as far as the stack has ever been filled.
const STACK_BYTES: usize = 4 << 20;

/// A garbage collection step runs after this many scripts, as in Redis.
const GC_PERIOD: u32 = 50;
/// Up to this heap size, collection is left to Lua: each step would traverse the whole heap, costing an eighth of a short
/// script's time.
const SMALL_HEAP_BYTES: usize = 256 << 10;

/// SHA-1 of a script's text: its name.
pub type Digest = [u8; 20];

/// The digest that 40 hexadecimal digits, in upper or lower case, stand for.
pub fn digest_of_hex(text: &[u8]) -> Option<Digest> {
    let text: &[u8; 40] = text.try_into().ok()?;
    // Without a branch for each digit: EVALSHA comes here every time.
    let value = |digit: u8| (digit & 0xF) + 9 * (digit >> 6);
    let is_hex = text.iter().fold(true, |is_hex, digit| is_hex & digit.is_ascii_hexdigit());
    is_hex.then(|| std::array::from_fn(|at| value(text[2 * at]) << 4 | value(text[2 * at + 1])))
}

/// How a script is started.
pub struct Start<'a> {
    /// The script's name in error messages.
    pub name: &'a [u8],
    /// The keys, and behind them the other arguments.
    pub args: Args<'a>,
    pub keys: usize,
    /// Protocol of the script's client.
    pub resp3: bool,
    /// Bytes that the reply may have at most.
    pub reply_max: usize,
}

pub struct Interpreter {
    lua: *mut lua_State,
    host: *mut Host,
    /// Never unwound: nothing on this stack needs to be dropped.
    fiber: ManuallyDrop<Coroutine<Turn, Step, (), DefaultStack>>,
    scripts: HashMap<Digest, c_int>,
    /// Functions of libraries, by the digests of the libraries' texts.
    libraries: HashMap<Digest, Vec<Function>>,
}

impl Interpreter {
    /// `memory_max`: bytes that all scripts of this interpreter may have together. `seed`: for `math.random`.
    /// `None`: there is no memory for it.
    pub fn new(memory_max: usize, seed: u64) -> Option<Interpreter> {
        let fiber_stack = DefaultStack::new(STACK_BYTES).ok()?;
        let host = Box::into_raw(Box::new(Host::new(usize::MAX / 2, seed, fiber_stack.limit().get())));
        // SAFETY: the host lives until `drop` has closed the state.
        let lua = unsafe { lua_newstate(allocate, host.cast::<c_void>()) };
        if lua.is_null() {
            // SAFETY: no other pointer to the host exists.
            drop(unsafe { Box::from_raw(host) });
            return None;
        }
        let fiber = Coroutine::with_stack(fiber_stack, move |way: &Way, mut turn: Turn| {
            // SAFETY: the state and the host live as long as this stack, which nobody else runs on. Lua runs here only.
            unsafe {
                (*host).way = Some(way);
                loop {
                    work(lua, host, turn);
                    turn = way.suspend(Step::Ended);
                }
            }
        });
        let mut interpreter = Interpreter {
            lua,
            host,
            fiber: ManuallyDrop::new(fiber),
            scripts: HashMap::default(),
            libraries: HashMap::default(),
        };
        interpreter.resume(Turn::Open);
        interpreter.host().memory_max = memory_max;
        Some(interpreter)
    }

    fn host(&mut self) -> &mut Host {
        // SAFETY: the interpreter is suspended, so nothing else uses the host.
        unsafe { &mut *self.host }
    }

    fn resume(&mut self, turn: Turn) -> Step {
        match self.fiber.resume(turn) {
            CoroutineResult::Yield(step) => step,
            CoroutineResult::Return(()) => unreachable!("the interpreter's loop has no end"),
        }
    }

    /// Compiles a script, unless it is compiled already. `source`: its text without the shebang, but with that line's newline.
    /// The error is Lua's message.
    pub fn prepare(&mut self, digest: &Digest, source: &[u8]) -> Result<(), String> {
        if self.scripts.contains_key(digest) {
            return Ok(());
        }
        self.host().compiled = None;
        self.host().out.clear();
        self.resume(Turn::Compile { source });
        match self.host().compiled.take() {
            Some(function) => {
                self.scripts.insert(*digest, function);
                Ok(())
            }
            None => Err(String::from_utf8_lossy(&self.host().out).into_owned()),
        }
    }

    /// Loads a function library, unless it is loaded already, and returns its functions. `source` as for
    /// [`Interpreter::prepare`]. `has_time` is polled to decide whether loading may continue. The error is the text for the
    /// client.
    pub fn load(&mut self, digest: &Digest, source: &[u8], has_time: &mut dyn FnMut() -> bool) -> Result<&[Function], String> {
        if !self.libraries.contains_key(digest) {
            let host = self.host();
            host.out.clear();
            host.functions.clear();
            (host.killed, host.end) = (false, LOADS_TOO_LONG);
            let mut step = self.resume(Turn::Load { source });
            while step != Step::Ended {
                if !has_time() {
                    self.kill();
                }
                step = self.go_on();
            }
            let host = self.host();
            host.end = KILLED;
            let functions = std::mem::take(&mut host.functions);
            let error = match host.out.is_empty() {
                true if functions.is_empty() => Some("No functions registered".to_owned()),
                true => None,
                false => Some(String::from_utf8_lossy(&host.out).into_owned()),
            };
            if let Some(error) = error {
                functions.iter().for_each(|function| _ = self.resume(Turn::Forget { function: function.reference }));
                return Err(error);
            }
            self.libraries.insert(*digest, functions);
        }
        Ok(&self.libraries[digest])
    }

    pub fn has_library(&self, digest: &Digest) -> bool {
        self.libraries.contains_key(digest)
    }

    /// Unloads the libraries for which `stays` returns false.
    pub fn keep_libraries(&mut self, stays: impl Fn(&Digest) -> bool) {
        let gone: Vec<Function> =
            self.libraries.extract_if(|digest, _| !stays(digest)).flat_map(|(_, functions)| functions).collect();
        gone.iter().for_each(|function| _ = self.resume(Turn::Forget { function: function.reference }));
    }

    /// Forgets a script that nobody will run any more.
    pub fn forget(&mut self, digest: &Digest) {
        if let Some(function) = self.scripts.remove(digest) {
            self.resume(Turn::Forget { function });
        }
    }

    /// Starts a script that was [prepared](Interpreter::prepare); none is running.
    pub fn start(&mut self, digest: &Digest, start: &Start<'_>) -> Step {
        self.begin(self.scripts[digest], start, true)
    }

    /// Starts a function of a library that was [loaded](Interpreter::load). `None`: the library has none of this name.
    pub fn start_function(&mut self, library: &Digest, start: &Start<'_>) -> Option<Step> {
        let function = self
            .libraries
            .get(library)?
            .iter()
            .find(|function| function.name.as_bytes().eq_ignore_ascii_case(start.name))?
            .reference;
        Some(self.begin(function, start, false))
    }

    fn begin(&mut self, function: c_int, start: &Start<'_>, is_script: bool) -> Step {
        let Start { name, args, keys, resp3, reply_max } = start;
        let host = self.host();
        host.name.clear();
        host.name.extend_from_slice(name);
        host.out.clear();
        (host.call_resp3, host.out_resp3, host.out_max) = (false, *resp3, *reply_max);
        (host.killed, host.is_counted, host.replicates) = (false, false, 3);
        // The arguments are read before the script stops for the first time.
        let args: *const Args<'_> = args;
        self.resume(Turn::Run { function, args: args.cast(), keys: *keys, is_script })
    }

    /// Resumes the script. After [`Step::Command`], the reply must be in [`Interpreter::reply`].
    pub fn go_on(&mut self) -> Step {
        self.resume(Turn::GoOn)
    }

    /// Makes the script end with an error when it is resumed.
    pub fn kill(&mut self) {
        self.host().killed = true;
    }

    /// Discards a suspended script, as if it had never started.
    pub fn abandon(&mut self) {
        self.kill();
        while self.go_on() != Step::Ended {}
    }

    /// The command that the script wants to run.
    pub fn call(&mut self) -> Args<'_> {
        self.host().call.args()
    }

    /// The buffer for the reply to the script's command, initially empty. Also holds the message of `redis.log`.
    pub fn reply(&mut self) -> &mut Vec<u8> {
        &mut self.host().reply
    }

    /// The command and the place for its reply at once.
    pub fn exchange(&mut self) -> (Args<'_>, &mut Vec<u8>) {
        let Host { call, reply, .. } = self.host();
        (call.args(), reply)
    }

    /// Whether replies to the script's commands are to be RESP3.
    pub fn wants_resp3(&mut self) -> bool {
        self.host().call_resp3
    }

    /// The destinations from which the next command's effects are withheld (`redis.set_repl`).
    pub fn hidden(&mut self) -> Hidden {
        let flags = self.host().replicates;
        Hidden { from_files: flags & 1 == 0, from_replicas: flags & 2 == 0 }
    }

    /// The reply of the script that has ended. Empty: it was longer than allowed.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.host().out
    }

    /// Whether the script's reply is a command's error that the error statistics have already counted.
    pub fn error_is_counted(&mut self) -> bool {
        self.host().is_counted
    }

    /// Bytes that Lua has allocated.
    pub fn memory(&self) -> usize {
        // SAFETY: the interpreter is suspended.
        unsafe { (*self.host).memory_used }
    }
}

impl Drop for Interpreter {
    fn drop(&mut self) {
        // SAFETY: what is left of a script on the stack needs no destructor. No userdata has a finalizer, so closing the state runs no code of scripts.
        unsafe {
            self.fiber.force_reset();
            ManuallyDrop::drop(&mut self.fiber);
            lua_close(self.lua);
            drop(Box::from_raw(self.host));
        }
    }
}

/// What Lua does in protected mode.
struct Task {
    host: *mut Host,
    turn: Turn,
}

/// Runs one task. Any error is written to the output.
///
/// # Safety
/// `lua` and `host` belong together and live; called on the interpreter's stack.
unsafe fn work(lua: *mut lua_State, host: *mut Host, turn: Turn) {
    let mut task = Task { host, turn };
    // SAFETY: the caller's promise.
    unsafe {
        (*host).runs = matches!(task.turn, Turn::Run { .. });
        let status = if let Turn::Open = task.turn {
            lua_cpcall(lua, protected, (&raw mut task).cast())
        } else {
            // `lua_cpcall` would make a new closure each time.
            lua_rawgeti_(lua, LUA_REGISTRYINDEX, (*host).protected);
            lua_pushlightuserdata(lua, (&raw mut task).cast());
            lua_pcall(lua, 1, 0, 0)
        };
        if status != LUA_OK {
            // Outside of the script's own call: memory has run out, or the script was ended while its reply was made.
            let text = stack::bytes(lua, -1).unwrap_or(b"not enough memory");
            let error = if (*host).killed { (*host).end.to_vec() } else { [b"ERR ", text].concat() };
            (*host).out = Vec::new();
            Reply::new(&mut (*host).out, false).error(&Error::Bytes(error));
        }
        end_slices(lua, host);
        (*host).runs = false;
        lua_settop(lua, 0);
        // Collect in small steps: Lua's own collection starts late and does much at once.
        (*host).works = (*host).works.wrapping_add(1);
        if (*host).works.is_multiple_of(GC_PERIOD) && (*host).memory_used > SMALL_HEAP_BYTES {
            lua_gc(lua, LUA_GCSTEP, GC_PERIOD as c_int);
        }
        // Lua 5.1 does not collect garbage when an allocation fails, so make room for the next script.
        if (*host).memory_used > (*host).memory_max / 2 {
            lua_gc(lua, LUA_GCCOLLECT, 0);
        }
    }
}

unsafe extern "C-unwind" fn protected(lua: *mut lua_State) -> c_int {
    // SAFETY: `lua_cpcall` passes on the pointer from `work`. The task's data lives until the script stops for the first time.
    unsafe {
        let task = lua_touserdata(lua, 1).cast::<Task>();
        let host = (*task).host;
        lua_settop(lua, 0);
        match (*task).turn {
            Turn::Open => {
                sandbox::open(lua, host);
                lua_pushcclosure(lua, protected, 0);
                (*host).protected = luaL_ref(lua, LUA_REGISTRYINDEX);
                lua_pushcclosure(lua, describe_error, 0);
                (*host).describe_error = luaL_ref(lua, LUA_REGISTRYINDEX);
            }
            Turn::Compile { source } => compile(lua, host, &*source),
            Turn::Run { function, args, keys, is_script } => run(lua, host, function, &*args, keys, is_script),
            Turn::Load { source } => functions::load(lua, host, &*source),
            Turn::Forget { function } => luaL_unref(lua, LUA_REGISTRYINDEX, function),
            Turn::GoOn => {}
        }
    }
    0
}

unsafe fn compile(lua: *mut lua_State, host: *mut Host, source: &[u8]) {
    // SAFETY: as for `protected`. Compiled Lua is refused: it can break the interpreter.
    unsafe {
        if source.starts_with(&LUA_SIGNATURE[..1]) {
            (*host).out.extend_from_slice(b"user_script:1: unexpected symbol near 'char(27)'");
        } else if luaL_loadbuffer(lua, source.as_ptr().cast(), source.len(), c"@user_script".as_ptr()) != LUA_OK {
            (*host).out.extend_from_slice(stack::bytes(lua, -1).unwrap_or_default());
        } else {
            (*host).compiled = Some(luaL_ref(lua, LUA_REGISTRYINDEX));
        }
    }
}

/// Runs a script (arguments in globals) or a function (arguments as parameters).
unsafe fn run(lua: *mut lua_State, host: *mut Host, function: c_int, args: &Args<'_>, keys: usize, is_script: bool) {
    // SAFETY: as for `protected`.
    unsafe {
        lua_rawgeti_(lua, LUA_REGISTRYINDEX, (*host).describe_error);
        lua_rawgeti_(lua, LUA_REGISTRYINDEX, function);
        let passed = if is_script {
            prepare_globals(lua, host, args, keys);
            0
        } else {
            functions::push_arguments(lua, host, args, keys);
            2
        };
        begin_slices(lua);
        let status = lua_pcall(lua, passed, 1, 1);
        let mut reply = Reply::bounded(&mut (*host).out, (*host).out_resp3, (*host).out_max);
        if status == LUA_OK {
            convert::write_reply(lua, host, &mut reply);
            if reply.is_dropped() {
                (*host).out.clear();
            }
            return;
        }
        let error = error_text(lua, host);
        reply.error(&Error::Bytes(error));
    }
}

/// Sets the globals of the script on top of the stack.
unsafe fn prepare_globals(lua: *mut lua_State, host: *mut Host, args: &Args<'_>, keys: usize) {
    // SAFETY: as for `protected`.
    unsafe {
        lua_rawgeti_(lua, LUA_REGISTRYINDEX, (*host).globals);
        stack::push_words(lua, args.slice(0, keys));
        lua_setfield(lua, -2, c"KEYS".as_ptr());
        stack::push_words(lua, args.from(keys));
        lua_setfield(lua, -2, c"ARGV".as_ptr());
        lua_pop(lua, 1);
        // An earlier run may have changed what the script sees as its globals.
        lua_rawgeti_(lua, LUA_REGISTRYINDEX, (*host).seen_globals);
        lua_pushvalue(lua, -1);
        lua_replace(lua, LUA_GLOBALSINDEX);
        lua_setfenv(lua, -2);
    }
}

/// The error on top of the stack, as clients see it.
unsafe fn error_text(lua: *mut lua_State, host: *mut Host) -> Vec<u8> {
    // SAFETY: as for `protected`. The fields were made by `describe_error` or by `push_error`; nothing is allocated while the text lives.
    unsafe {
        if lua_type(lua, -1) != LUA_TTABLE {
            return [b"ERR ", stack::bytes(lua, -1).unwrap_or(b"unknown error")].concat();
        }
        lua_getfield_(lua, -1, convert::COUNTED.as_ptr());
        (*host).is_counted = lua_toboolean(lua, -1) != 0;
        lua_pop(lua, 1);
        for field in [c"err", c"source", c"line"] {
            lua_getfield_(lua, -1, field.as_ptr());
            // Numbers become text here, which allocates.
            lua_tolstring(lua, -1, std::ptr::null_mut());
            lua_insert(lua, -2);
        }
        let field = |index| stack::bytes(lua, index).unwrap_or_default();
        let (text, source, line) = (field(-4), field(-3), field(-2));
        if source.is_empty() || line.is_empty() {
            return text.to_vec();
        }
        [text, b" script: ", &(*host).name, b", on ", source, b":", line, b"."].concat()
    }
}

/// Error handler: converts an error to a table with its message and location.
unsafe extern "C-unwind" fn describe_error(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua with the error as the only argument. `lua_Debug` is filled by Lua before it is read, and needs no destructor.
    unsafe {
        let mut place: lua_Debug = std::mem::zeroed();
        let mut is_known = lua_getstack(lua, 1, &raw mut place) != 0 && lua_getinfo(lua, c"nSl".as_ptr(), &raw mut place) != 0;
        // A library function raised the error: report the location of its caller.
        if is_known && *place.what == b'C' as _ {
            is_known = lua_getstack(lua, 2, &raw mut place) != 0 && lua_getinfo(lua, c"nSl".as_ptr(), &raw mut place) != 0;
        }
        if lua_type(lua, 1) != LUA_TTABLE {
            lua_createtable(lua, 0, 3);
            lua_pushstring_(lua, c"ERR ".as_ptr());
            match lua_type(lua, 1) {
                LUA_TSTRING | LUA_TNUMBER => lua_pushvalue(lua, 1),
                LUA_TBOOLEAN if lua_toboolean(lua, 1) != 0 => lua_pushstring_(lua, c"true".as_ptr()),
                LUA_TBOOLEAN => lua_pushstring_(lua, c"false".as_ptr()),
                kind => lua_pushstring_(lua, lua_typename(lua, kind)),
            }
            lua_concat(lua, 2);
            lua_setfield(lua, -2, c"err".as_ptr());
            lua_replace(lua, 1);
        }
        if is_known {
            lua_pushstring_(lua, place.source);
            lua_setfield(lua, 1, c"source".as_ptr());
            lua_pushinteger(lua, place.currentline as lua_Integer);
            lua_setfield(lua, 1, c"line".as_ptr());
        }
        lua_settop(lua, 1);
    }
    1
}

#[cfg(test)]
pub(crate) mod tests;
