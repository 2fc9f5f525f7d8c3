//! The state shared by the interpreter and its host, and how a script is suspended.
//!
//! The host accesses a [`Host`] only while the script is suspended, and Lua only while it runs. Both use the same raw pointer,
//! which every function can get from Lua as the allocator's user data.

use crate::functions::Function;
use crate::libraries::json::JsonSettings;
use crate::random::Random;
use crate::stack;
use corosensei::Yielder;
use kvheap::{Account, budget};
use kvshard::command::ArgsBuf;
use kvshard::{Args, Version};
use mlua_sys::*;
use std::alloc::{Layout, alloc, dealloc, realloc};
use std::ffi::{c_int, c_void};

/// Instructions between two stops.
const SLICE_INSTRUCTIONS: c_int = 10_000;
/// An interpreter may always have this much memory.
pub(crate) const BUDGET_STEP_BYTES: usize = 1 << 20;
/// Instructions between two stops once the script has allocated [`LARGE_BYTES`] in one block: a single instruction may then take
/// milliseconds.
const SLOW_SLICE_INSTRUCTIONS: c_int = 16;
const LARGE_BYTES: usize = 256 << 10;
/// Bytes of stack reserved for Lua library functions, which do not check the depth.
const STACK_RESERVE_BYTES: usize = (512 << 10) * crate::FRAME_FACTOR;

/// A compiled script or a library's function. Valid for the interpreter that has returned it, until that forgets the code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Callable {
    /// The reference in the Lua registry.
    pub(crate) reference: c_int,
    pub(crate) kind: CallableKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallableKind {
    Function,
    Script,
}

/// What the interpreter is to do next. `Fail` never comes from the host: it turns the running script's error into its reply.
#[derive(Clone, Copy)]
pub(crate) enum Turn {
    GoOn,
    Compile { source: *const [u8] },
    Run { callable: Callable, args: *const Args<'static>, keys: usize },
    Fail,
    Load { source: *const [u8] },
    Forget { function: c_int },
    Dump { function: c_int },
    Park,
}

/// Why the interpreter has stopped, and what its host is to do before the script goes on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum YieldReason {
    /// Run the command in [`Interpreter::call`](crate::Interpreter::call), and put its reply into [`Interpreter::reply`](crate::Interpreter::reply).
    Command,
    /// Say whether the client may run that command: a reply of `:1`, `:0` or an error.
    MayRun,
    /// Log the text in [`Interpreter::reply`](crate::Interpreter::reply).
    Log(Log),
    /// A function is about to change its library's state, for the first time in this call. Resume it only if this interpreter is to run
    /// all later calls of that library; otherwise [abandon](crate::Interpreter::abandon) it.
    ChangesState,
    /// Nothing to do: a time slice has ended.
    Slice,
    /// The script has ended, and its reply is complete.
    Ended,
}

/// The log level of a `redis.log` line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Log {
    Debug,
    Verbose,
    Notice,
    Warning,
}

pub(crate) type Way = Yielder<Turn, YieldReason>;

/// The configuration of an interpreter.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Bytes that all scripts of the interpreter may have together.
    pub memory_max: usize,
    /// `redis-version`.
    pub version: Version,
    /// `lua-enable-deprecated-api`: what `setfenv` does to the functions of a library lasts.
    pub has_deprecated_api: bool,
}

pub(crate) struct Host {
    pub options: Options,
    /// Bytes that Lua has allocated, and the limit.
    pub memory_used: usize,
    pub memory_max: usize,
    /// The script that runs is held to the budget of all scripts.
    pub has_budget: bool,
    /// The budget that would have sufficed when the script was last refused memory, bytes.
    pub needed_budget: Option<u64>,
    /// `memory_used` after the last full collection.
    pub memory_live: usize,
    /// The settings of the global `cjson`, in Lua's memory. Null until that library is open.
    pub json: *mut JsonSettings,
    /// The handle for suspending the interpreter's coroutine; `None` before its first run.
    pub way: Option<*const Way>,
    /// The lowest address of the interpreter's stack.
    pub stack_limit: usize,
    /// The arguments of `redis.call`.
    pub call: ArgsBuf,
    /// The reply to that command, or the message of `redis.log`.
    pub reply: Vec<u8>,
    /// The script's reply, or the error message when compiling.
    pub out: Vec<u8>,
    /// Scratch buffer for library functions that build text.
    pub text: Vec<u8>,
    /// RESP3 for replies of commands to the script, and for the script's reply to its client.
    pub call_resp3: bool,
    pub out_resp3: bool,
    /// Bytes that the script's reply may have.
    pub out_max: usize,
    /// The script's name in error messages.
    pub name: Vec<u8>,
    /// The script just compiled.
    pub compiled: Option<Callable>,
    /// Instructions between two stops of the running script, and the steps of libraries' loops since the last stop.
    slice_instructions: c_int,
    steps: usize,
    /// The state whose instructions are counted; null while no script runs.
    counted: *mut lua_State,
    /// A script has started, and its reply is not complete yet.
    pub runs: bool,
    /// The script's own code is running, so an error is the script's.
    pub is_in_script: bool,
    pub killed: bool,
    /// The host has resumed this call after [`YieldReason::ChangesState`].
    pub may_change_state: bool,
    /// The script ended with a command's error reply, which the error statistics have already counted.
    pub is_counted: bool,
    /// Number of completed tasks; schedules garbage collection.
    pub works: u32,
    /// For `math.random`.
    pub random: Random,
    /// What `redis.set_repl` has set: 1 for files, 2 for replicas.
    pub replicates: u8,
    /// The registry reference of the table of [`environments`](crate::environments), and whether that has entries.
    pub environments: c_int,
    pub has_changed_environments: bool,
    /// Registry references of the interpreter's own functions: the loop over its tasks, and the error handler.
    pub serve: c_int,
    pub describe_error: c_int,
    /// The globals of scripts, and those of functions.
    pub globals: c_int,
    pub function_globals: c_int,
    /// The environment of libraries, and the globals behind it while a library loads.
    pub library_globals: c_int,
    pub library_api: c_int,
    /// Whether a library is being loaded, and the functions that it has registered so far.
    pub registers: bool,
    pub functions: Vec<Function>,
    pub function_names: ahash::HashSet<Vec<u8>>,
    /// The error with which a killed script or library ends.
    pub end: &'static [u8],
}

/// For [`Host::end`].
pub(crate) const KILLED: &[u8] = b"ERR Script killed by user with SCRIPT KILL...";
pub(crate) const LOADS_TOO_LONG: &[u8] = b"ERR FUNCTION LOAD timeout";

impl Host {
    /// Whether something of `bytes` may grow by `more` within the budget of all scripts. Looks once for each [`BUDGET_STEP_BYTES`].
    #[inline]
    pub(crate) fn affords(&mut self, bytes: usize, more: usize) -> bool {
        let looks = bytes / BUDGET_STEP_BYTES != bytes.saturating_add(more) / BUDGET_STEP_BYTES && self.has_budget;
        let lacks = looks && more as u64 > budget::room(Account::Scripts);
        if lacks {
            self.needed_budget = Some(Account::Scripts.bytes() + more as u64);
        }
        !lacks
    }

    pub(crate) fn new(options: Options, memory_max: usize, random: Random, stack_limit: usize) -> Host {
        Host {
            options,
            memory_used: 0,
            has_budget: false,
            needed_budget: None,
            memory_live: 0,
            memory_max,
            json: std::ptr::null_mut(),
            way: None,
            stack_limit,
            call: ArgsBuf::default(),
            reply: Vec::new(),
            out: Vec::new(),
            text: Vec::new(),
            call_resp3: false,
            out_resp3: false,
            out_max: usize::MAX,
            name: Vec::new(),
            compiled: None,
            slice_instructions: SLICE_INSTRUCTIONS,
            steps: 0,
            counted: std::ptr::null_mut(),
            runs: false,
            is_in_script: false,
            killed: false,
            may_change_state: false,
            is_counted: false,
            works: 0,
            random,
            replicates: 3,
            environments: LUA_REFNIL,
            has_changed_environments: false,
            serve: LUA_REFNIL,
            describe_error: LUA_REFNIL,
            globals: LUA_REFNIL,
            function_globals: LUA_REFNIL,
            library_globals: LUA_REFNIL,
            library_api: LUA_REFNIL,
            registers: false,
            functions: Vec::new(),
            function_names: Default::default(),
            end: KILLED,
        }
    }

    /// The host of the state that has called a function.
    ///
    /// # Safety
    /// `lua` is a live state made with [`allocate`] and a `Host`. Nobody holds a reference to the host while Lua runs.
    pub(crate) unsafe fn of(lua: *mut lua_State) -> *mut Host {
        let mut host = std::ptr::null_mut();
        // SAFETY: the caller's promise.
        unsafe { lua_getallocf(lua, &raw mut host) };
        host.cast()
    }
}

/// With Lua's own alignment: that of doubles and pointers.
fn layout(len: usize) -> Layout {
    Layout::from_size_align(len, align_of::<f64>()).expect("Lua asks for less than half of the address space")
}

/// Lua's allocator, which counts and limits memory.
///
/// # Safety
/// Called by Lua alone, with the host as `host`.
pub(crate) unsafe extern "C" fn allocate(host: *mut c_void, old: *mut c_void, old_len: usize, new_len: usize) -> *mut c_void {
    // SAFETY: `old` is a block of `old_len` bytes that this function has given out, or null. The host lives as long as the state.
    unsafe {
        let host = host.cast::<Host>();
        let used = (*host).memory_used;
        if new_len == 0 {
            if !old.is_null() {
                dealloc(old.cast(), layout(old_len));
                (*host).memory_used = used - old_len;
            }
            return std::ptr::null_mut();
        }
        let old_len = if old.is_null() { 0 } else { old_len };
        if new_len > old_len
            && (new_len > isize::MAX as usize / 2
                || used - old_len + new_len > (*host).memory_max
                || !(*host).affords(used, new_len - old_len))
        {
            return std::ptr::null_mut();
        }
        if new_len >= LARGE_BYTES {
            (*host).slice_instructions = SLOW_SLICE_INSTRUCTIONS;
            if !(*host).counted.is_null() {
                // Lua allows this at any time, even in a signal handler.
                lua_sethook((*host).counted, Some(slice_ends), LUA_MASKCOUNT, 1);
            }
        }
        let new = if old.is_null() { alloc(layout(new_len)) } else { realloc(old.cast(), layout(old_len), new_len) };
        if !new.is_null() {
            (*host).memory_used = used - old_len + new_len;
        }
        new.cast()
    }
}

/// Suspends the interpreter until its host resumes it, and returns what it is to do then.
///
/// # Safety
/// Called on the interpreter's stack.
#[inline(always)]
pub(crate) unsafe fn suspend(host: *mut Host, why: YieldReason) -> Turn {
    // SAFETY: `way` is set once the interpreter has started, and lives as long as its stack.
    unsafe { (*(*host).way.expect("the interpreter has begun")).suspend(why) }
}

/// Suspends the script until its host resumes it.
///
/// # Safety
/// As for [`suspend`].
pub(crate) unsafe fn stop(host: *mut Host, why: YieldReason) {
    // SAFETY: the caller's promise.
    let turn = unsafe { suspend(host, why) };
    debug_assert!(matches!(turn, Turn::GoOn));
}

/// Installs the hook that suspends the script periodically.
///
/// # Safety
/// `lua` is a live state.
pub(crate) unsafe fn begin_slices(lua: *mut lua_State) {
    // SAFETY: the caller's promise.
    unsafe {
        let host = Host::of(lua);
        (*host).counted = lua;
        lua_sethook(lua, Some(slice_ends), LUA_MASKCOUNT, (*host).slice_instructions);
    }
}

/// Ends what [`begin_slices`] began.
///
/// # Safety
/// `lua` is a live state, `host` its host.
pub(crate) unsafe fn end_slices(lua: *mut lua_State, host: *mut Host) {
    // SAFETY: the caller's promise.
    unsafe {
        ((*host).counted, (*host).slice_instructions, (*host).steps) = (std::ptr::null_mut(), SLICE_INSTRUCTIONS, 0);
        lua_sethook(lua, None, 0, 0);
    }
}

unsafe extern "C-unwind" fn slice_ends(lua: *mut lua_State, _: *mut lua_Debug) {
    // SAFETY: called by Lua on the interpreter's stack, and nothing here needs to be dropped.
    unsafe {
        lua_sethook(lua, Some(slice_ends), LUA_MASKCOUNT, (*Host::of(lua)).slice_instructions);
        look_up(lua)
    }
}

/// Yields to the host so that it can check the clock. Raises an error if the script was killed. Also used by loops in library
/// functions.
///
/// # Safety
/// As for [`stack::raise`].
pub(crate) unsafe fn look_up(lua: *mut lua_State) {
    // SAFETY: the caller's promise.
    unsafe {
        let host = Host::of(lua);
        if !(*host).killed {
            stop(host, YieldReason::Slice);
        }
        end_if_killed(lua);
    }
}

/// Raises an error if the host killed the script while it was suspended.
///
/// # Safety
/// As for [`stack::raise`].
pub(crate) unsafe fn end_if_killed(lua: *mut lua_State) {
    // SAFETY: the caller's promise.
    unsafe {
        if (*Host::of(lua)).killed {
            // Each further instruction fails: `pcall` can't keep the script alive.
            lua_sethook(lua, Some(slice_ends), LUA_MASKCOUNT, 1);
            stack::raise_error(lua, (*Host::of(lua)).end);
        }
    }
}

/// Counts loop steps in a library function, and [yields](look_up) at the same interval as for instructions.
///
/// # Safety
/// As for [`stack::raise`].
pub(crate) unsafe fn count_steps(lua: *mut lua_State, steps: usize) {
    // SAFETY: the caller's promise.
    unsafe {
        let host = Host::of(lua);
        (*host).steps += steps;
        if (*host).steps >= SLICE_INSTRUCTIONS as usize {
            (*host).steps = 0;
            look_up(lua)
        }
    }
}

/// Whether a function that calls itself, or Lua again, has used up the stack.
///
/// # Safety
/// `host` is a live host; called on the interpreter's stack.
pub(crate) unsafe fn is_deep(host: *const Host) -> bool {
    let here = 0u8;
    // SAFETY: the caller's promise.
    unsafe { (&raw const here).addr() < (*host).stack_limit + STACK_RESERVE_BYTES }
}

/// Raises an error if the stack is [used up](is_deep). Lua's own limit does not count coroutines within coroutines, nor the depth of
/// patterns and of data.
///
/// # Safety
/// As for [`stack::raise`].
pub(crate) unsafe fn check_depth(lua: *mut lua_State) {
    // SAFETY: the caller's promise.
    unsafe {
        if is_deep(Host::of(lua)) {
            stack::raise(lua, c"C stack overflow");
        }
    }
}
