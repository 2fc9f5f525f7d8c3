//! DEBUG: for tests of clients and of the node itself.
//!
//! As in redis-server, DEBUG parses its subcommands itself, and COMMAND does not list them. Those about keys are in `keys`, the
//! digest is in `digest`. Subcommands that would crash, leak or restart the node are refused.

pub(crate) mod digest;
mod fetching;
mod keys;
mod sums;

use super::cluster;
use super::config::rewrite_with;
use super::help::{check_protected, write_help, wrong_form};
use crate::core::Core;
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::exchange::peers::ToPeers;
use crate::observe::log;
use kvcluster::Cluster;
use kvconfig::rewrite::Extent;
use kvconfig::values::parse_memory;
use kvguard::Work;
use kvshard::codec::SKIPS_CHECKSUMS;
use kvshard::command::Command;
use kvshard::number::{parse_f64, parse_i64};
use kvshard::reply::Aggregate;
use kvshard::{Args, Error, Flags, Group, Reply, Route, Spec};
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

pub(crate) static COMMANDS: &[&NodeCommand] = &[&DEBUG];

pub(crate) static DEBUG: NodeCommand = Command {
    spec: Spec {
        name: "debug",
        group: Group::Server,
        summary: "A container for debugging commands.",
        complexity: "Depends on subcommand.",
        arity: -2,
        flags: Flags::ADMIN
            .with(Flags::NOSCRIPT)
            .with(Flags::LOADING)
            .with(Flags::STALE)
            .with(Flags::PROTECTED)
            .with(Flags::SYSTEM),
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: debug,
};

/// A subcommand of DEBUG.
struct Subcommand {
    name: &'static str,
    /// How many arguments follow the name.
    args: std::ops::RangeInclusive<usize>,
    run: fn(&mut Call<'_>, Args<'_>, &mut Reply<'_>) -> Result<Action, Error>,
}

const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand { name: "aof-flush-sleep", args: 1..=1, run: sleep_before_writes },
    Subcommand { name: "change-repl-id", args: 0..=0, run: change_replication_id },
    Subcommand { name: "clusterlink", args: 3..=3, run: |c, _, _| cluster::tell(c, Cluster::kill_links) },
    Subcommand { name: "config-rewrite-force-all", args: 0..=0, run: rewrite_whole_file },
    Subcommand { name: "dict-resizing", args: 1..=1, run: |_, _, r| done(r) },
    Subcommand { name: "digest", args: 0..=0, run: digest::of_all },
    Subcommand { name: "digest-value", args: 0..=usize::MAX, run: digest::of_keys },
    Subcommand { name: "drop-cluster-packet-filter", args: 1..=1, run: |c, _, _| cluster::tell(c, Cluster::drop_packets) },
    Subcommand { name: "error", args: 1..=1, run: error },
    Subcommand { name: "help", args: 0..=0, run: help },
    Subcommand { name: "htstats", args: 1..=1, run: keys::table_stats },
    Subcommand { name: "htstats-key", args: 1..=1, run: keys::value_table_stats },
    Subcommand { name: "inject-panic", args: 1..=1, run: inject_panic },
    Subcommand { name: "listpack", args: 1..=1, run: keys::print_packed },
    Subcommand { name: "loadaof", args: 0..=0, run: keys::load_append_only },
    Subcommand { name: "log", args: 1..=1, run: log_message },
    Subcommand { name: "object", args: 1..=1, run: keys::object },
    Subcommand { name: "pause-cron", args: 1..=1, run: pause_cron },
    Subcommand { name: "populate", args: 1..=3, run: keys::populate },
    Subcommand { name: "protocol", args: 1..=1, run: protocol },
    Subcommand { name: "quicklist-packed-threshold", args: 1..=1, run: packed_threshold },
    Subcommand { name: "reload", args: 0..=usize::MAX, run: keys::reload },
    Subcommand { name: "replybuffer", args: 2..=2, run: |_, _, r| done(r) },
    Subcommand { name: "set-active-expire", args: 1..=1, run: set_active_expire },
    Subcommand { name: "set-disable-deny-scripts", args: 1..=1, run: allow_all_in_scripts },
    Subcommand { name: "set-skip-checksum-validation", args: 1..=1, run: skip_checksums },
    Subcommand { name: "sleep", args: 1..=1, run: sleep },
    Subcommand { name: "stringmatch-len", args: 2..=2, run: match_length },
];

/// Subcommands that would end or damage the node.
const REFUSED: &[&str] = &["assert", "crash-and-recover", "leak", "oom", "panic", "restart", "segfault"];

fn debug(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    check_protected(c, "DEBUG", "enable-debug-command", c.core.view.config().enable_debug_command)?;
    let args = c.args;
    if let Some(word) = REFUSED.iter().find(|word| args.is(1, word)) {
        return Err(Error::Owned(format!("ERR DEBUG {} is refused: it would end or damage the server", word.to_uppercase())));
    }
    let fits = |subcommand: &&Subcommand| args.is(1, subcommand.name) && subcommand.args.contains(&(args.len() - 2));
    let subcommand = SUBCOMMANDS.iter().find(fits).ok_or_else(|| wrong_form(args))?;
    (subcommand.run)(c, args.from(2), r)
}

fn done(r: &mut Reply<'_>) -> Result<Action, Error> {
    r.ok();
    Ok(Action::Done)
}

/// A gather whose job needs the core's shard. Refused in a transaction, which may hold the shards until it ends.
fn on_shards(c: &Call<'_>, gather: Gather) -> Result<Action, Error> {
    if c.in_exec {
        return Err(Error::Text("ERR This DEBUG subcommand is not allowed inside a transaction"));
    }
    Ok(Action::Gather(gather.requiring_whole_shard()))
}

/// As C's `atoi`: the number at the beginning of a word, else 0.
fn leading_number(word: &[u8]) -> i64 {
    let digits = word.iter().skip(usize::from(word.first() == Some(&b'-'))).take_while(|byte| byte.is_ascii_digit()).count();
    parse_i64(&word[..digits + usize::from(word.first() == Some(&b'-'))]).unwrap_or(0)
}

/// Sleeps for that many microseconds before each write to the append-only file, to simulate a slow disk.
fn sleep_before_writes(_c: &mut Call<'_>, args: Args<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let pause = Duration::from_micros(leading_number(args.at(0)).max(0) as u64);
    Ok(Action::Gather(Gather::all_ok(move |core| core.requests.flush_sleep = pause)))
}

fn pause_cron(_c: &mut Call<'_>, args: Args<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let is_paused = leading_number(args.at(0)) != 0;
    Ok(Action::Gather(Gather::all_ok(move |core| core.requests.is_cron_paused = is_paused)))
}

fn rewrite_whole_file(c: &mut Call<'_>, _args: Args<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    rewrite_with(c.core.view.node(), Extent { defaults: true, ..Extent::default() })?;
    done(r)
}

fn change_replication_id(c: &mut Call<'_>, _args: Args<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    log::warning("Changing replication IDs after receiving DEBUG change-repl-id");
    c.core.tell_peers(ToPeers::ChangeId);
    r.ok();
    Ok(Action::Deferred)
}

/// Replies the argument as an error.
fn error(_c: &mut Call<'_>, args: Args<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    r.out.push(b'-');
    r.out.extend(args.at(0).iter().map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    r.out.extend_from_slice(b"\r\n");
    Ok(Action::Done)
}

fn log_message(_c: &mut Call<'_>, args: Args<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    log::warning(&format!("DEBUG LOG: {}", String::from_utf8_lossy(args.at(0))));
    done(r)
}

/// Stops the whole node: all cores and the executor for other nodes sleep. The reply comes when the cores are awake again.
fn sleep(c: &mut Call<'_>, args: Args<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let seconds = parse_f64(args.at(0)).unwrap_or(0.0);
    let pause = Duration::try_from_secs_f64(seconds).unwrap_or_default();
    c.core.view.node().replication.sleep(pause);
    let answer = |_: &mut _, _, _, r: &mut Reply<'_>| {
        r.ok();
        Ok(())
    };
    Ok(Action::Gather(Gather::all(move |_| thread::sleep(pause), answer).together()))
}

fn set_active_expire(c: &mut Call<'_>, args: Args<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let on = leading_number(args.at(0)) != 0;
    let job = move |core: &mut Core| {
        let shard = core.store.shard_mut().expect("the job waits for the shard");
        shard.settings.active_expire = on;
    };
    on_shards(c, Gather::all_ok(job))
}

/// Sets whether scripts may run commands that are normally forbidden in scripts.
fn allow_all_in_scripts(c: &mut Call<'_>, args: Args<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    c.core.view.node().scripts.allows_all.store(leading_number(args.at(0)) != 0, Ordering::Relaxed);
    done(r)
}

/// Sets whether RESTORE payloads and files with wrong checksums are accepted.
fn inject_panic(_c: &mut Call<'_>, args: Args<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let work = Work::ALL.into_iter().find(|work| args.is(0, work.name()));
    if work.is_none() && !args.is(0, "none") {
        return Err(Error::Syntax);
    }
    kvguard::inject(work);
    done(r)
}

fn skip_checksums(_c: &mut Call<'_>, args: Args<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    SKIPS_CHECKSUMS.store(leading_number(args.at(0)) != 0, Ordering::Relaxed);
    done(r)
}

/// Redis keeps list elements from this size on in nodes of their own. Lists here have one form for elements of every size, so
/// there is nothing to set; the argument is checked as Redis does.
fn packed_threshold(_c: &mut Call<'_>, args: Args<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    const THRESHOLD_MAX: u64 = (1 << 32) - (1 << 20);
    match parse_memory(args.at(0)) {
        Some(..=THRESHOLD_MAX) => done(r),
        _ => Err(Error::Text("ERR argument must be a memory value bigger than 1 and smaller than 4gb")),
    }
}

/// Longest string that is made for [`match_length`].
const MATCHED_MAX: usize = 1 << 20;

/// Whether a string of that many `a` matches a pattern.
fn match_length(_c: &mut Call<'_>, args: Args<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let len = parse_i64(args.at(0)).and_then(|len| usize::try_from(len).ok()).filter(|&len| len <= MATCHED_MAX);
    let text = vec![b'a'; len.ok_or(Error::OutOfRange)?];
    r.integer(i64::from(kvshard::glob::matches(args.at(1), &text, false)));
    Ok(Action::Done)
}

/// One reply of every type, for the tests of clients.
#[allow(clippy::approx_constant, reason = "the double that redis-server answers")]
fn protocol(_c: &mut Call<'_>, args: Args<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let is = |name: &str| args.is(0, name);
    match () {
        () if is("string") => r.bulk(b"Hello World"),
        () if is("integer") => r.integer(12345),
        () if is("double") => r.double(3.141),
        () if is("bignum") => big_number(r, "1234567999999999999999999999999999999"),
        () if is("null") => r.null(),
        () if is("array") => {
            r.array(3);
            (0..3).for_each(|number| r.integer(number));
        }
        () if is("set") => {
            r.set(3);
            (0..3).for_each(|number| r.integer(number));
        }
        () if is("map") => {
            r.map(3);
            for number in 0..3 {
                r.integer(number);
                r.boolean(number == 1);
            }
        }
        () if is("attrib") => {
            if r.resp3 {
                r.out.extend_from_slice(b"|1\r\n");
                r.bulk(b"key-popularity");
                r.array(2);
                r.bulk(b"key:123");
                r.integer(90);
            }
            r.bulk(b"Some real reply following the attribute");
        }
        () if is("push") => {
            if !r.resp3 {
                return Err(Error::Text("ERR RESP2 is not supported by this command"));
            }
            let header = r.deferred();
            r.bulk(b"server-cpu-usage");
            r.integer(42);
            r.finish(header, Aggregate::Push, 2);
            r.bulk(b"Some real reply following the push reply");
        }
        () if is("verbatim") => r.verbatim("txt", b"This is a verbatim\nstring"),
        () if is("true") => r.boolean(true),
        () if is("false") => r.boolean(false),
        () => {
            return Err(Error::Text(
                "ERR Wrong protocol type name. Please use one of the following: \
                 string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
            ));
        }
    }
    Ok(Action::Done)
}

/// An integer of any length: `(` in RESP3, a bulk string in RESP2.
fn big_number(r: &mut Reply<'_>, digits: &str) {
    if r.resp3 {
        r.out.extend_from_slice(format!("({digits}\r\n").as_bytes());
    } else {
        r.bulk(digits.as_bytes());
    }
}

fn help(_c: &mut Call<'_>, _args: Args<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    const LINES: &[&str] = &[
        "AOF-FLUSH-SLEEP <microseconds>",
        "    Sleep before each write to the append-only file; 0 switches this off.",
        "CHANGE-REPL-ID",
        "    Give the node a new replication id.",
        "CONFIG-REWRITE-FORCE-ALL",
        "    As CONFIG REWRITE, with the directives that have their default values too.",
        "DICT-RESIZING <0|1>",
        "    Accepted and without effect: tables grow a page at a time.",
        "DIGEST",
        "    A fingerprint of the whole data set, the same as redis-server's for the same data.",
        "DIGEST-VALUE <key> [<key> ...]",
        "    Fingerprints of the values of these keys.",
        "ERROR <string>",
        "    Reply this error.",
        "HTSTATS <dbid>",
        "    The keys and the table of a database, shard by shard.",
        "HTSTATS-KEY <key>",
        "    The elements and the table of a key's value.",
        "INJECT-PANIC <decoder|document|path|query|word|none>",
        "    Make all computations of this kind panic. The node contains these panics.",
        "LISTPACK <key>",
        "    Print a small value on the standard output, in the form that it has in an RDB file.",
        "LOADAOF",
        "    Empty the memory and load the append-only file.",
        "LOG <message>",
        "    Write a line into the log.",
        "OBJECT <key>",
        "    How a key's value is stored.",
        "PAUSE-CRON <0|1>",
        "    Whether the cores leave out their periodic work: expiry, timeouts, save points.",
        "POPULATE <count> [<prefix>] [<size>]",
        "    Make <count> string keys <prefix>:<number> (default: key), filled up to <size> bytes.",
        "PROTOCOL <type>",
        "    Reply something of this type: string, integer, double, bignum, null, array, set, map, attrib, push, verbatim,",
        "    true, false.",
        "QUICKLIST-PACKED-THRESHOLD <size>",
        "    Checked and without effect: lists have one form for elements of all sizes.",
        "RELOAD [<option> ...]",
        "    Save the data set, empty the memory and load the file. Options: NOSAVE, NOFLUSH, MERGE (replace keys that are there).",
        "REPLYBUFFER <option> <value>",
        "    Accepted and without effect: an idle client has no buffer.",
        "SET-ACTIVE-EXPIRE <0|1>",
        "    Whether expired keys are removed in the background.",
        "SET-DISABLE-DENY-SCRIPTS <0|1>",
        "    Whether scripts may run commands that are not for them.",
        "SET-SKIP-CHECKSUM-VALIDATION <0|1>",
        "    Whether files, and payloads of RESTORE, are read although their checksums are wrong.",
        "SLEEP <seconds>",
        "    Stop all cores for this time. Decimals are allowed.",
        "STRINGMATCH-LEN <length> <pattern>",
        "    Whether a string of <length> times 'a' matches.",
    ];
    write_help(r, "DEBUG", LINES);
    Ok(Action::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_at_the_beginning() {
        for (word, number) in [("1", 1), ("0", 0), ("12x", 12), ("-3", -3), ("x1", 0), ("", 0), ("-", 0)] {
            assert_eq!(leading_number(word.as_bytes()), number, "{word}");
        }
    }

    #[test]
    fn no_subcommand_is_there_twice() {
        assert!(SUBCOMMANDS.is_sorted_by(|a, b| a.name < b.name));
        assert!(SUBCOMMANDS.iter().all(|subcommand| !REFUSED.contains(&subcommand.name)));
    }
}
