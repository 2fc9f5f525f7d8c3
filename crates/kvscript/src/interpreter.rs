//! One interpreter: compiles scripts, runs one at a time, and stops when the script needs its host.

use crate::calls::{self, CallSite};
use crate::functions::Function;
use crate::host::{
    BUDGET_STEP_BYTES, Callable, CallableKind, Host, KILLED, LOADS_TOO_LONG, Options, Turn, Way, YieldReason, allocate,
    begin_slices, end_slices, suspend,
};
use crate::libraries::json::JsonSettings;
use crate::random::{Random, SharedRandom};
use crate::{convert, functions, sandbox, stack};
use ahash::HashMap;
use corosensei::stack::{DefaultStack, Stack};
use corosensei::{Coroutine, CoroutineResult};
use kvheap::{Account, budget};
use kvshard::effects::Hidden;
use kvshard::{Args, Error, Reply};
use mlua_sys::*;
use std::ffi::{c_int, c_void};
use std::mem::ManuallyDrop;

/// Address space for the interpreter's stack. Memory is used as far as the stack has ever been filled.
const STACK_BYTES: usize = (4 << 20) * crate::FRAME_FACTOR;

/// A garbage collection step runs after this many scripts, as in Redis.
const GC_PERIOD: u32 = 50;
/// Up to this heap size, collection is left to Lua: each step would traverse the whole heap, costing an eighth of a short
/// script's time.
const SMALL_HEAP_BYTES: usize = 256 << 10;

/// The memory limit while the interpreter works for itself.
const NO_LIMIT: usize = usize::MAX / 2;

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
    /// The script comes from a file or a primary, and must not fail for the budget of memory.
    pub is_replayed: bool,
}

pub struct Interpreter {
    lua: *mut lua_State,
    host: *mut Host,
    /// Never unwound: nothing on this stack needs to be dropped.
    fiber: ManuallyDrop<Fiber>,
    scripts: HashMap<Digest, Callable>,
    /// Functions of libraries, by the digests of the libraries' texts.
    libraries: HashMap<Digest, Vec<Function>>,
}

type Fiber = Coroutine<Turn, YieldReason, (), DefaultStack>;

/// An interpreter between two calls, which any thread may take.
pub struct Parked(Box<Interpreter>);

// SAFETY: the fiber has returned, so no frame refers to a thread's own variables. Only the interpreter has pointers to its state and
// its host, and any thread may free their memory.
unsafe impl Send for Parked {}

impl Parked {
    pub fn unpark(self) -> Box<Interpreter> {
        let Parked(mut interpreter) = self;
        // SAFETY: as in `Interpreter::new`. The old fiber has returned, so taking its stack does not panic, and it is replaced at once.
        unsafe {
            let stack = ManuallyDrop::take(&mut interpreter.fiber).into_stack();
            interpreter.fiber = ManuallyDrop::new(new_fiber(stack, interpreter.lua, interpreter.host));
        }
        interpreter
    }
}

impl Interpreter {
    /// `seed`: for `math.random`. `None`: there is no memory for it.
    pub fn new(options: Options, seed: u64) -> Option<Interpreter> {
        let _account = Account::Scripts.enter();
        let fiber_stack = DefaultStack::new(STACK_BYTES).ok()?;
        let host = Box::into_raw(Box::new(Host::new(options, NO_LIMIT, Random::new(seed), fiber_stack.limit().get())));
        // SAFETY: the host lives until `drop` has closed the state.
        let lua = unsafe { lua_newstate(allocate, host.cast::<c_void>()) };
        if lua.is_null() {
            // SAFETY: no other pointer to the host exists.
            drop(unsafe { Box::from_raw(host) });
            return None;
        }
        // SAFETY: the interpreter owns all three, and drops the fiber first.
        let fiber = unsafe { new_fiber(fiber_stack, lua, host) };
        let mut interpreter = Interpreter {
            lua,
            host,
            fiber: ManuallyDrop::new(fiber),
            scripts: HashMap::default(),
            libraries: HashMap::default(),
        };
        interpreter.resume(Turn::GoOn);
        interpreter.host().memory_max = options.memory_max;
        Some(interpreter)
    }

    /// Joins the other interpreters of a node.
    pub fn share_random(&mut self, shared: &SharedRandom) {
        self.host().random.share(shared);
    }

    /// Forgets all code but one library's, and lets the interpreter leave this thread. No script is running.
    pub fn park_with(mut self: Box<Self>, library: &Digest) -> Parked {
        let others = self.libraries.extract_if(|digest, _| digest != library).flat_map(|(_, functions)| functions);
        let scripts = self.scripts.drain().map(|(_, script)| script.reference);
        let forgotten = Vec::from_iter(others.map(|function| function.reference).chain(scripts));
        for function in forgotten {
            self.resume(Turn::Forget { function });
        }
        self.fiber.resume(Turn::Park);
        assert!(self.fiber.done(), "an interpreter without a script leaves its stack");
        Parked(self)
    }

    fn host(&mut self) -> &mut Host {
        // SAFETY: the interpreter is suspended, so nothing else uses the host.
        unsafe { &mut *self.host }
    }

    #[inline(always)]
    fn resume(&mut self, turn: Turn) -> YieldReason {
        let _account = Account::Scripts.enter();
        match self.fiber.resume(turn) {
            CoroutineResult::Yield(step) => step,
            CoroutineResult::Return(()) => unreachable!("only parking ends the interpreter's loop"),
        }
    }

    /// The settings of the global `cjson`, which scripts can change. `None`: there was no memory for that library.
    pub fn json_settings(&mut self) -> Option<&mut JsonSettings> {
        // SAFETY: the read-only library keeps its settings alive, and Lua's objects do not move. The interpreter is suspended.
        unsafe { self.host().json.as_mut() }
    }

    /// Compiles a script, unless it is compiled already. `source`: its text without the shebang, but with that line's newline.
    /// The error is Lua's message.
    pub fn prepare(&mut self, digest: &Digest, source: &[u8]) -> Result<Callable, String> {
        let known = self.scripts.get(digest).copied();
        known.map_or_else(|| self.compile(digest, source), Ok)
    }

    /// All locations where a script calls a command. `None`: they cannot be told without running it.
    pub fn call_sites(&mut self, script: Callable) -> Option<Vec<CallSite>> {
        self.host().out.clear();
        self.resume(Turn::Dump { function: script.reference });
        calls::call_sites(&std::mem::take(&mut self.host().out))
    }

    #[cold]
    fn compile(&mut self, digest: &Digest, source: &[u8]) -> Result<Callable, String> {
        self.host().compiled = None;
        self.host().out.clear();
        self.resume(Turn::Compile { source });
        let script = self.host().compiled.take().ok_or_else(|| String::from_utf8_lossy(&self.host().out).into_owned())?;
        self.scripts.insert(*digest, script);
        Ok(script)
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
            while step != YieldReason::Ended {
                if !has_time() {
                    self.kill();
                }
                step = self.go_on();
            }
            let host = self.host();
            (host.end, host.function_names) = (KILLED, Default::default());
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

    /// Unloads a library, if it is loaded.
    pub fn forget_library(&mut self, digest: &Digest) {
        let functions = self.libraries.remove(digest).unwrap_or_default();
        functions.iter().for_each(|function| _ = self.resume(Turn::Forget { function: function.reference }));
    }

    /// Forgets a script that nobody will run any more.
    pub fn forget(&mut self, digest: &Digest) {
        if let Some(script) = self.scripts.remove(digest) {
            self.resume(Turn::Forget { function: script.reference });
        }
    }

    /// A function of a library, which is expected at position `at`. `None`: the library is not [loaded](Interpreter::load), or has
    /// no function of this name.
    pub fn function(&self, library: &Digest, at: usize, name: &str) -> Option<Callable> {
        let functions = self.libraries.get(library)?;
        let function =
            functions.get(at).into_iter().chain(functions).find(|function| function.name.eq_ignore_ascii_case(name))?;
        Some(Callable { reference: function.reference, kind: CallableKind::Function })
    }

    /// Starts a script or function of this interpreter; none is running.
    ///
    /// Call this and [`Interpreter::go_on`] from the same function. If the host returns from frames while the script is suspended,
    /// the processor mispredicts the returns on both stacks.
    #[inline(always)]
    pub fn start(&mut self, callable: Callable, start: &Start<'_>) -> YieldReason {
        let Start { name, args, keys, resp3, reply_max, is_replayed } = start;
        let host = self.host();
        host.has_budget = !is_replayed;
        host.needed_budget = None;
        host.may_change_state = false;
        host.name.clear();
        host.name.extend_from_slice(name);
        host.out.clear();
        (host.call_resp3, host.out_resp3, host.out_max) = (false, *resp3, *reply_max);
        (host.killed, host.is_counted, host.replicates) = (false, false, 3);
        // The arguments are read before the script stops for the first time.
        let args: *const Args<'_> = args;
        self.resume(Turn::Run { callable, args: args.cast(), keys: *keys })
    }

    /// Resumes the script. After [`YieldReason::Command`], the reply must be in [`Interpreter::reply`].
    #[inline(always)]
    pub fn go_on(&mut self) -> YieldReason {
        self.resume(Turn::GoOn)
    }

    /// If the budget of all scripts has refused this one memory since the last call: the budget that would have sufficed, bytes.
    #[inline]
    pub fn take_needed_budget(&mut self) -> Option<u64> {
        self.host().needed_budget.take()
    }

    /// Makes the script end with an error when it is resumed.
    pub fn kill(&mut self) {
        self.host().killed = true;
    }

    /// Discards a suspended script, as if it had never started.
    pub fn abandon(&mut self) {
        self.kill();
        self.host().random.take_back();
        while self.go_on() != YieldReason::Ended {}
    }

    /// The command that the script wants to run.
    pub fn call(&mut self) -> Args<'_> {
        self.host().call.args()
    }

    /// The buffer for the reply to the script's command, initially empty. Also holds the message of `redis.log`.
    pub fn reply(&mut self) -> &mut Vec<u8> {
        &mut self.host().reply
    }

    /// The command and the buffer for its reply at once.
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

/// Upvalues of [`serve`]: what every script's start needs, without a lookup.
const GLOBALS: c_int = lua_upvalueindex(1);
const KEYS_NAME: c_int = lua_upvalueindex(2);
const ARGV_NAME: c_int = lua_upvalueindex(3);

/// The interpreter's loop, which ends with [`Turn::Park`].
///
/// # Safety
/// `lua` and `host` belong together, and live as long as the fiber. Lua runs nowhere else.
unsafe fn new_fiber(stack: DefaultStack, lua: *mut lua_State, host: *mut Host) -> Fiber {
    Coroutine::with_stack(stack, move |way: &Way, mut turn: Turn| {
        // SAFETY: the caller's promise.
        unsafe {
            if (*host).way.replace(way).is_none() {
                // If this fails, so does every task.
                lua_cpcall(lua, open, std::ptr::null_mut());
            }
            while work(lua, host, turn) {
                turn = way.suspend(YieldReason::Ended);
            }
        }
    })
}

/// Fills a new state.
unsafe extern "C-unwind" fn open(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua in protected mode.
    unsafe {
        let host = Host::of(lua);
        lua_settop(lua, 0);
        sandbox::open(lua, host);
        lua_rawgeti_(lua, LUA_REGISTRYINDEX, (*host).globals);
        stack::push(lua, b"KEYS");
        stack::push(lua, b"ARGV");
        lua_pushcclosure(lua, serve, 3);
        (*host).serve = luaL_ref(lua, LUA_REGISTRYINDEX);
        lua_pushcclosure(lua, describe_error, 0);
        (*host).describe_error = luaL_ref(lua, LUA_REGISTRYINDEX);
    }
    0
}

/// Runs tasks, beginning with `turn`, until one fails other than by a script's error. That failure is written to the output.
/// Returns false after [`Turn::Park`].
///
/// All tasks share one protected call, which only an error ends. So a script that succeeds pays for none.
///
/// # Safety
/// `lua` and `host` belong together and live; called on the interpreter's stack.
unsafe fn work(lua: *mut lua_State, host: *mut Host, mut turn: Turn) -> bool {
    // SAFETY: the caller's promise. The stack holds the error handler, and the latest error or nil. Nothing here allocates.
    unsafe {
        lua_settop(lua, 0);
        lua_rawgeti_(lua, LUA_REGISTRYINDEX, (*host).describe_error);
        lua_pushnil(lua);
        loop {
            lua_rawgeti_(lua, LUA_REGISTRYINDEX, (*host).serve);
            lua_insert(lua, 2);
            lua_pushlightuserdata(lua, (&raw mut turn).cast());
            if lua_pcall(lua, 2, 0, 1) == LUA_OK {
                return false;
            }
            if !std::mem::take(&mut (*host).is_in_script) {
                break;
            }
            turn = Turn::Fail;
        }
        // Outside of the script's own call: memory has run out, or the script was ended while its reply was made.
        let text = stack::bytes(lua, -1).unwrap_or(b"not enough memory");
        let error = if (*host).killed { (*host).end.to_vec() } else { [b"ERR ", text].concat() };
        (*host).out = Vec::new();
        Reply::new(&mut (*host).out, false).error(&Error::Bytes(error));
        clean_up(lua, host);
    }
    true
}

/// Runs one task after the other, and suspends between them, until an error or [`Turn::Park`]. Arguments: the error for
/// [`Turn::Fail`], and a pointer to the first task.
unsafe extern "C-unwind" fn serve(lua: *mut lua_State) -> c_int {
    // SAFETY: called by `work`. A task's data lives until the script stops for the first time.
    unsafe {
        let (host, mut turn) = (Host::of(lua), *lua_touserdata(lua, 2).cast::<Turn>());
        lua_settop(lua, c_int::from(matches!(turn, Turn::Fail)));
        loop {
            match turn {
                Turn::Compile { source } => compile(lua, host, &*source),
                Turn::Run { callable, args, keys } => run(lua, host, callable, &*args, keys),
                Turn::Fail => write_error(lua, host),
                Turn::Load { source } => functions::load(lua, host, &*source),
                Turn::Forget { function } => luaL_unref(lua, LUA_REGISTRYINDEX, function),
                Turn::Dump { function } => dump(lua, host, function),
                Turn::GoOn => {}
                Turn::Park => return 0,
            }
            clean_up(lua, host);
            turn = suspend(host, YieldReason::Ended);
        }
    }
}

/// Ends a task: empties Lua's stack and collects garbage.
unsafe fn clean_up(lua: *mut lua_State, host: *mut Host) {
    // SAFETY: as for `work`.
    unsafe {
        end_slices(lua, host);
        (*host).runs = false;
        (*host).random.end_run();
        lua_settop(lua, 0);
        if std::mem::take(&mut (*host).has_changed_environments) {
            crate::environments::restore(lua, host);
        }
        // The collector allocates when it shrinks Lua's string table, and that must not fail for the limit.
        let memory_max = std::mem::replace(&mut (*host).memory_max, NO_LIMIT);
        (*host).has_budget = false;
        // Collect in small steps: Lua's own collection starts late and does much at once.
        (*host).works = (*host).works.wrapping_add(1);
        if (*host).works.is_multiple_of(GC_PERIOD) && (*host).memory_used > SMALL_HEAP_BYTES {
            lua_gc(lua, LUA_GCSTEP, GC_PERIOD as c_int);
        }
        // Lua 5.1 does not collect garbage when an allocation fails, so make room for the next script.
        let may_have_garbage = (*host).memory_used > (*host).memory_live + BUDGET_STEP_BYTES;
        if (*host).memory_used > memory_max / 2 || may_have_garbage && budget::is_tight(Account::Scripts) {
            lua_gc(lua, LUA_GCCOLLECT, 0);
            (*host).memory_live = (*host).memory_used;
        }
        (*host).memory_max = memory_max;
    }
}

unsafe fn compile(lua: *mut lua_State, host: *mut Host, source: &[u8]) {
    // SAFETY: as for `serve`. Compiled Lua is refused: it can break the interpreter.
    unsafe {
        if source.starts_with(&LUA_SIGNATURE[..1]) {
            (*host).out.extend_from_slice(b"user_script:1: unexpected symbol near 'char(27)'");
        } else if luaL_loadbuffer(lua, source.as_ptr().cast(), source.len(), c"@user_script".as_ptr()) != LUA_OK {
            (*host).out.extend_from_slice(stack::bytes(lua, -1).unwrap_or_default());
        } else {
            (*host).compiled = Some(Callable { reference: luaL_ref(lua, LUA_REGISTRYINDEX), kind: CallableKind::Script });
        }
    }
}

/// Writes a function's bytecode to the host's output.
unsafe fn dump(lua: *mut lua_State, host: *mut Host, function: c_int) {
    unsafe extern "C-unwind" fn append(_: *mut lua_State, bytes: *const c_void, len: usize, host: *mut c_void) -> c_int {
        if len > 0 {
            // SAFETY: Lua passes `len` readable bytes, and the host that it was given below.
            unsafe { (*host.cast::<Host>()).out.extend_from_slice(std::slice::from_raw_parts(bytes.cast(), len)) };
        }
        0
    }
    // SAFETY: as for `serve`. Dumping allocates nothing in Lua, and so raises no error.
    unsafe {
        lua_rawgeti_(lua, LUA_REGISTRYINDEX, function);
        lua_dump_(lua, append, host.cast());
    }
}

/// Runs a script (arguments in globals) or a function (arguments as parameters). An error ends [`serve`].
unsafe fn run(lua: *mut lua_State, host: *mut Host, callable: Callable, args: &Args<'_>, keys: usize) {
    // SAFETY: as for `serve`.
    unsafe {
        (*host).runs = true;
        lua_rawgeti_(lua, LUA_REGISTRYINDEX, callable.reference);
        let passed = if callable.kind != CallableKind::Function {
            prepare_globals(lua, args, keys);
            0
        } else {
            functions::push_arguments(lua, host, args, keys);
            2
        };
        begin_slices(lua);
        (*host).is_in_script = true;
        lua_call(lua, passed, 1);
        (*host).is_in_script = false;
        let mut reply = Reply::bounded(&mut (*host).out, (*host).out_resp3, (*host).out_max);
        reply.version = (*host).options.version;
        convert::write_reply(lua, host, &mut reply);
        if reply.is_dropped() {
            (*host).out.clear();
        }
    }
}

/// Sets the globals of the script on top of the stack.
unsafe fn prepare_globals(lua: *mut lua_State, args: &Args<'_>, keys: usize) {
    // SAFETY: as for `serve`, whose upvalues are used here. If memory runs out while the globals are writable, no script runs until
    // this function has succeeded, and functions have other globals.
    unsafe {
        sandbox::lua_setreadonly(lua, GLOBALS, 0);
        for (name, words) in [(KEYS_NAME, args.slice(0, keys)), (ARGV_NAME, args.from(keys))] {
            lua_pushvalue(lua, name);
            stack::push_words(lua, words);
            lua_rawset(lua, GLOBALS);
        }
        sandbox::lua_setreadonly(lua, GLOBALS, 1);
        // A function, or an earlier run with `setfenv`, has changed what the script sees as its globals.
        lua_pushvalue(lua, GLOBALS);
        lua_replace(lua, LUA_GLOBALSINDEX);
        lua_pushvalue(lua, GLOBALS);
        lua_setfenv(lua, -2);
    }
}

/// Writes the error on top of the stack as the script's reply.
unsafe fn write_error(lua: *mut lua_State, host: *mut Host) {
    // SAFETY: as for `serve`.
    unsafe {
        let error = Error::Bytes(error_text(lua, host));
        Reply::bounded(&mut (*host).out, (*host).out_resp3, (*host).out_max).error(&error);
    }
}

/// The error on top of the stack, as clients see it.
unsafe fn error_text(lua: *mut lua_State, host: *mut Host) -> Vec<u8> {
    // SAFETY: as for `serve`. The fields were made by `describe_error` or by `push_error`; nothing is allocated while the text lives.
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
        let (text, source, line) = (stack::bytes(lua, -4).unwrap_or(b"ERR unknown error"), field(-3), field(-2));
        if source.is_empty() || line.is_empty() {
            return text.to_vec();
        }
        [text, b" script: ", &(*host).name, b", on ", source, b":", line, b"."].concat()
    }
}

/// Error handler: converts a script's error to a table with its message and location. Other errors stay as they are.
unsafe extern "C-unwind" fn describe_error(lua: *mut lua_State) -> c_int {
    // SAFETY: called by Lua with the error as the only argument. `lua_Debug` is filled by Lua before it is read, and needs no destructor.
    unsafe {
        if !(*Host::of(lua)).is_in_script {
            return 1;
        }
        // The error may be a library's constant. Its location is no state of that library.
        (*Host::of(lua)).may_change_state = true;
        let mut frame: lua_Debug = std::mem::zeroed();
        let mut is_known = lua_getstack(lua, 1, &raw mut frame) != 0 && lua_getinfo(lua, c"nSl".as_ptr(), &raw mut frame) != 0;
        // A library function raised the error: report the location of its caller.
        if is_known && *frame.what == b'C' as _ {
            is_known = lua_getstack(lua, 2, &raw mut frame) != 0 && lua_getinfo(lua, c"nSl".as_ptr(), &raw mut frame) != 0;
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
            lua_pushstring_(lua, frame.source);
            lua_setfield(lua, 1, c"source".as_ptr());
            lua_pushinteger(lua, frame.currentline as lua_Integer);
            lua_setfield(lua, 1, c"line".as_ptr());
        }
        lua_settop(lua, 1);
    }
    1
}

#[cfg(test)]
pub(crate) mod tests;
