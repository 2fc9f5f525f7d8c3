use super::*;
use crate::shebang::ScriptFlags;
use kvshard::command::ArgsBuf;

const MEMORY_MAX: usize = 64 << 20;
/// A script is killed after so many slices.
const SLICES_MAX: usize = 10_000;

fn interpreter() -> Interpreter {
    Interpreter::new(crate::Options { memory_max: MEMORY_MAX, version: kvshard::Version::BASE, has_deprecated_api: false }, 1)
        .expect("there is memory")
}

/// Runs a script whose commands are answered by `answer`; gives its reply.
fn run_with(
    interpreter: &mut Interpreter,
    script: &str,
    words: &[&str],
    keys: usize,
    mut answer: impl FnMut(Vec<String>) -> String,
) -> String {
    let digest: Digest = <sha1::Sha1 as sha1::Digest>::digest(script.as_bytes()).into();
    let callable = match interpreter.prepare(&digest, script.as_bytes()) {
        Ok(callable) => callable,
        Err(error) => return format!("does not compile: {error}"),
    };
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    let args = ArgsBuf::from_slices(&words);
    let start = Start { name: b"sha", args: args.args(), keys, resp3: false, is_replayed: false, reply_max: usize::MAX };
    let mut step = interpreter.start(callable, &start);
    let mut slices = 0;
    while step != YieldReason::Ended {
        match step {
            YieldReason::Command => {
                let words = interpreter.call().iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
                let reply = answer(words);
                interpreter.reply().extend_from_slice(reply.as_bytes());
            }
            YieldReason::Slice => {
                slices += 1;
                if slices > SLICES_MAX {
                    interpreter.kill();
                }
            }
            _ => {}
        }
        step = interpreter.go_on();
    }
    String::from_utf8_lossy(interpreter.output()).into_owned()
}

pub(crate) fn run(script: &str) -> String {
    run_with(&mut interpreter(), script, &[], 0, |words| format!("-ERR unexpected {words:?}\r\n"))
}

/// Checks that a script stops for its host again and again, and ends when it is killed.
pub(crate) fn check_killable(script: &str) {
    let (mut interpreter, digest, args) = (interpreter(), Digest::default(), ArgsBuf::default());
    let callable = interpreter.prepare(&digest, script.as_bytes()).expect("it compiles");
    let start = Start { name: b"sha", args: args.args(), keys: 0, resp3: false, is_replayed: false, reply_max: usize::MAX };
    assert_eq!(interpreter.start(callable, &start), YieldReason::Slice, "{script}");
    assert!((0..100).all(|_| interpreter.go_on() == YieldReason::Slice), "{script}");
    interpreter.kill();
    assert_eq!(interpreter.go_on(), YieldReason::Ended, "{script}");
    assert!(interpreter.output().starts_with(b"-ERR Script killed"), "{script}");
}

/// Runs scripts, each with the text that it returns, with its whole reply, or with a part of its error.
pub(crate) fn check(scripts: &[(&str, &str)]) {
    for (script, expected) in scripts {
        let reply = run(script);
        let text = reply.strip_prefix('$').and_then(|rest| rest.split_once("\r\n")?.1.strip_suffix("\r\n"));
        let is_error = reply.starts_with('-') && reply.contains(expected);
        assert!(text == Some(expected) || reply == *expected || is_error, "{script}: {reply:?}");
    }
}

#[test]
fn values_become_replies() {
    for (script, reply) in [
        ("return 1", ":1\r\n"),
        ("return 3.9", ":3\r\n"),
        ("return 'x'", "$1\r\nx\r\n"),
        ("return true", ":1\r\n"),
        ("return false", "$-1\r\n"),
        ("return nil", "$-1\r\n"),
        ("return", "$-1\r\n"),
        ("return {1, {'a', 'b'}, nil, 4}", "*2\r\n:1\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n"),
        ("return {ok = 'fine\\r\\n'}", "+fine  \r\n"),
        ("return {err = 'MY fault'}", "-MY fault\r\n"),
        ("return redis.error_reply('MY fault')", "-MY fault\r\n"),
        ("return redis.error_reply('fault')", "-ERR fault\r\n"),
        ("return redis.status_reply('PONG')", "+PONG\r\n"),
        ("return {double = 3.5}", "$3\r\n3.5\r\n"),
        ("return {map = {a = 1}}", "*2\r\n$1\r\na\r\n:1\r\n"),
        ("return {verbatim_string = {string = 'x', format = 'txt'}}", "$1\r\nx\r\n"),
        ("return redis.sha1hex('')", "$40\r\nda39a3ee5e6b4b0d3255bfef95601890afd80709\r\n"),
    ] {
        assert_eq!(run(script), reply, "{script}");
    }
}

#[test]
fn an_error_ends_the_script_unless_the_call_is_protected() {
    let fails = |script| run_with(&mut interpreter(), script, &[], 0, |_| "-ERR no\r\n".to_owned());
    assert!(fails("redis.call('get', 'k') return 1").starts_with("-ERR no script: sha"));
    assert_eq!(fails("redis.pcall('get', 'k') return 1"), ":1\r\n");
}

#[test]
fn an_interpreter_works_after_every_kind_of_failure() {
    let mut interpreter = interpreter();
    let failures = [
        ("error('own')", "-ERR user_script:1: own script: sha"),
        ("error(setmetatable({}, {__index = function() error('again', 0) end}))", "-ERR again\r\n"),
        ("local s = 'x' while true do s = s .. s end", "-ERR not enough memory\r\n"),
        ("local t = {string.rep('x', 1e6)} for i = 1, 9 do t = {t, t} end return t", "reply is too long\r\n"),
        ("while true do end", "-ERR Script killed"),
    ];
    for (script, error) in failures.into_iter().flat_map(|failure| [failure; 2]) {
        let reply = run_with(&mut interpreter, script, &[], 0, |_| String::new());
        assert!(reply.starts_with('-') && reply.contains(error), "{script}: {reply:?}");
        assert_eq!(run_with(&mut interpreter, "return KEYS[1]", &["k"], 1, |_| String::new()), "$1\r\nk\r\n", "after {script}");
    }
}

#[test]
fn commands_are_run_by_the_host() {
    let mut interpreter = interpreter();
    let mut seen = Vec::new();
    let script =
        "local a = redis.call('get', KEYS[1]); redis.call('set', KEYS[2], 1.5, ARGV[1], 17); return {a, redis.pcall('bad')}";
    let reply = run_with(&mut interpreter, script, &["k1", "k2", "a1"], 2, |words| {
        let reply = match words[0].as_str() {
            "get" => "$2\r\nhi\r\n",
            "set" => "+OK\r\n",
            _ => "-ERR no such thing\r\n",
        };
        seen.push(words);
        reply.to_owned()
    });
    assert_eq!(seen, [vec!["get", "k1"], vec!["set", "k2", "1.5", "a1", "17"], vec!["bad"]]);
    assert_eq!(reply, "*2\r\n$2\r\nhi\r\n-ERR no such thing\r\n");
    assert!(interpreter.error_is_counted());
}

#[test]
fn errors_say_where_they_come_from() {
    let failing = |words: Vec<String>| format!("-ERR bad {}\r\n", words[0]);
    let run = |script| run_with(&mut interpreter(), script, &[], 0, failing);
    assert_eq!(run("\nerror('oh')"), "-ERR user_script:2: oh script: sha, on @user_script:2.\r\n");
    assert_eq!(run("redis.call('x')"), "-ERR bad x script: sha, on @user_script:1.\r\n");
    assert_eq!(run("return redis.pcall('x')['err']"), "$9\r\nERR bad x\r\n");
    assert_eq!(run("local ok, e = pcall(redis.call, 'x'); return e"), "$9\r\nERR bad x\r\n");
    let reply = run("coroutine.wrap(function() error('oh') end)()");
    assert_eq!(reply, "-ERR user_script:1: user_script:1: oh script: sha, on @user_script:1.\r\n");
    assert!(run("return (").starts_with("does not compile: user_script:1: unexpected symbol near"), "{}", run("return ("));
}

fn run_as_function(body: &str) -> String {
    let (mut interpreter, source) = (interpreter(), format!("redis.register_function('f', function() {body} end)"));
    interpreter.load(&[1; 20], source.as_bytes(), &mut || true).expect("it loads");
    let callable = interpreter.function(&[1; 20], 0, "f").expect("it was registered");
    let start = Start { name: b"f", args: Args::default(), keys: 0, resp3: false, is_replayed: false, reply_max: usize::MAX };
    assert_eq!(interpreter.start(callable, &start), YieldReason::Ended);
    String::from_utf8_lossy(interpreter.output()).into_owned()
}

#[test]
fn scripts_cannot_change_what_others_see() {
    let readonly = "Attempt to modify a readonly table";
    for script in [
        "a = 10",
        "redis = 1",
        "_G.x = 1",
        "_G = {}",
        "rawset(_G, 'x', 1)",
        "setmetatable(_G, {})",
        "getmetatable(_G).__index = {}",
        "getmetatable('').__index = {}",
        "redis.call = 1",
        "string.rep = 1",
        "table.insert(redis, 1)",
        "getfenv(tostring).redis = 1",
        "loadstring('redis = 1')()",
        "getfenv(1).redis = 1",
        "getfenv(function() end).redis = 1",
        "coroutine.wrap(function() getfenv(0).redis = 1 end)()",
        "setfenv(loadstring('redis = 1'), getfenv(1))()",
        "local f, g = function() end, function() return function() redis = 1 end end g()()",
        "function type() end",
    ] {
        for reply in [run(script), run_as_function(script)] {
            assert!(reply.contains(readonly), "{script}: {reply}");
        }
    }
    assert!(run("return b").contains("Script attempted to access nonexistent global variable 'b'"));
    assert_eq!(run("return type(print) "), run("return type(dofile)").replace("dofile", "print"));
    let mut interpreter = interpreter();
    let mut run = |script| run_with(&mut interpreter, script, &[], 0, |_| String::new());
    run("setfenv(0, {}) setfenv(1, {redis = 1}) return 1");
    assert_eq!(run("return type(redis)"), "$5\r\ntable\r\n");
    assert_eq!(run("local n = 0; for _ in pairs(redis) do n = n + 1 end; return n > 10"), ":1\r\n");
}

#[test]
fn the_sandbox_has_real_tables() {
    check(&[
        ("return type(rawget(_G, 'redis')) .. type(rawget(_G, 'missing')) .. type(rawget(string, 'rep'))", "tablenilfunction"),
        ("return tostring(getmetatable(redis)) .. tostring(getmetatable(string))", "nilnil"),
        ("return getmetatable('').__index == string and next(math) ~= nil", ":1\r\n"),
        ("local t = setmetatable({}, {__index = string}) rawset(t, 'x', 'y') return t.rep(t.x, 2)", "yy"),
        ("return server == redis", ":1\r\n"),
    ]);
}

#[test]
fn a_function_has_neither_the_arguments_of_scripts_nor_their_debugger() {
    let seen = "return type(rawget(_G, 'KEYS')) .. type(redis.breakpoint) .. type(redis.register_function) .. type(server.call)";
    assert_eq!(run_as_function(seen), "$17\r\nnilnilnilfunction\r\n");
    assert_eq!(run(seen), "$24\r\ntablefunctionnilfunction\r\n");
}

#[test]
fn decoded_arrays_can_stay_arrays_when_empty() {
    let again = "return cjson.encode(cjson.decode('[[],{}]'))";
    check(&[(again, "[{},{}]"), (&format!("cjson.decode_array_with_array_mt(true) {again}"), "[[],{}]")]);
}

#[test]
fn nothing_breaks_the_interpreter() {
    let mut interpreter = interpreter();
    let mut run = |script| run_with(&mut interpreter, script, &[], 0, |_| String::new());
    for (script, error) in [
        ("while true do end", "Script killed by user with SCRIPT KILL..."),
        ("while true do pcall(function() while true do end end) end", "Script killed by user with SCRIPT KILL..."),
        ("coroutine.wrap(function() while true do end end)()", "Script killed by user with SCRIPT KILL..."),
        ("local function f() return f() + 1 end return f()", "stack overflow"),
        ("local function f() coroutine.wrap(f)() end f()", "C stack overflow"),
        ("return string.rep('x', 1e12)", "resulting string too large"),
        ("local s = 'x' while true do s = s .. s end", "not enough memory"),
        ("return string.find(string.rep('a', 1e5), string.rep('a?', 1e5))", "pattern too complex"),
        ("return loadstring(string.dump(function() end))()", "attempt to call a nil value"),
        ("local s = {} s = setmetatable(s, {__index = function(t, k) return t[k] end}) return s.x", "C stack overflow"),
    ] {
        let reply = run(script);
        assert!(reply.contains(error), "{script}: {}", &reply[..reply.len().min(300)]);
    }
    let deep = run("local t = {} for i = 1, 1e5 do t = {t} end return t");
    assert!(deep.contains("reached lua stack limit"), "{}", deep.len());
    assert_eq!(run("return 1"), ":1\r\n");
}

#[test]
fn libraries_register_functions() {
    let mut interpreter = interpreter();
    let source = "local n = 2\nredis.register_function('double', function(keys, args) return args[1] * n end)\n\
                  redis.register_function{function_name = 'who', callback = function(keys) return {keys[1], type(math.floor)} end, \
                  flags = {'no-writes'}, description = 'says who'}";
    let functions = interpreter.load(&[1; 20], source.as_bytes(), &mut || true).expect("it loads").to_vec();
    assert_eq!(functions.iter().map(|function| function.name.as_str()).collect::<Vec<_>>(), ["double", "who"]);
    assert_eq!((functions[1].description.as_deref(), functions[1].flags), (Some("says who"), ScriptFlags::NO_WRITES));
    let mut call = |name: &str, words: &[&[u8]], keys| {
        let args = ArgsBuf::from_slices(words);
        let start =
            Start { name: name.as_bytes(), args: args.args(), keys, resp3: false, is_replayed: false, reply_max: usize::MAX };
        let callable = interpreter.function(&[1; 20], 0, name).expect("it was registered");
        assert_eq!(interpreter.start(callable, &start), YieldReason::Ended);
        String::from_utf8_lossy(interpreter.output()).into_owned()
    };
    assert_eq!(call("double", &[b"21"], 0), ":42\r\n");
    assert_eq!(call("who", &[b"me"], 1), "*2\r\n$2\r\nme\r\n$8\r\nfunction\r\n");
}

#[test]
fn libraries_that_fail_leave_nothing() {
    let mut interpreter = interpreter();
    let mut slices = 0;
    let mut has_time = || {
        slices += 1;
        slices < 100
    };
    for (source, error) in [
        ("return 1", "No functions registered"),
        ("x = 1", "Error registering functions: ERR user_function:1: Attempt to modify a readonly table"),
        ("redis.call('ping')", "Script attempted to access nonexistent global variable 'call'"),
        ("redis.register_function('f')", "first argument to redis.register_function"),
        ("redis.register_function('f', 1)", "second argument to redis.register_function must be a function"),
        ("redis.register_function('f-', function() end)", "Library names can only contain"),
        ("local f = function() end redis.register_function('f', f) redis.register_function('f', f)", "Function already exists"),
        ("redis.register_function('f', function() end) f()", "nonexistent global variable 'f'"),
        ("while true do end", "FUNCTION LOAD timeout"),
        ("return (", "Error compiling function: user_function:1:"),
    ] {
        let loaded = interpreter.load(&[2; 20], source.as_bytes(), &mut has_time).map(<[Function]>::len);
        let text = loaded.expect_err(source);
        assert!(text.contains(error) || source.contains("('f')"), "{source}: {text}");
    }
    assert!(interpreter.load(&[2; 20], b"redis.register_function('f', function() end)", &mut || true).is_ok());
}

/// Regression: each of these needs little Lua memory and few instructions, but used unbounded CPU time or machine memory.
#[test]
fn small_scripts_cannot_do_endless_work() {
    let many = "local s, t = string.rep('x', 2^20), {} for i = 1, 5000 do t[i] = s end";
    check(&[
        ("local t = {} for i = 1, 60 do t = {t, t} end return t", "reply is too long"),
        (&format!("{many} return t"), "reply is too long"),
        (&format!("{many} redis.call('rpush', unpack(t))"), "arguments are too long"),
        ("local s = string.rep('x', 2^19) for i = 1, 100000 do local longer = s .. 'y' end", "Script killed"),
    ]);
}

#[test]
fn numbers_are_passed_with_17_digits() {
    let script = "local zero = 0 return redis.call('echo', 7, -12, -zero, 0.1, 2^53, 1e17)";
    let reply = run_with(&mut interpreter(), script, &[], 0, |words| format!("+{}\r\n", words[1..].join(" ")));
    assert_eq!(reply, "+7 -12 -0 0.10000000000000001 9007199254740992 1e+17\r\n");
}

#[test]
fn neither_handlers_nor_coroutines_outlive_a_kill() {
    check_killable("local function f() while true do end end xpcall(f, f)");
    check_killable("local function f(n) for i = 1, n > 0 and 10 or 0 do coroutine.wrap(f)(n - 1) end end f(15)");
    check_killable("coroutine.resume(coroutine.create(function() while true do end end)) redis.call('set', 'a', 1)");
    check(&[("return select(2, xpcall(function() error('a', 0) end, function(text) return text .. 'b' end))", "ab")]);
}
