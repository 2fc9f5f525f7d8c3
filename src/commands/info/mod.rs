//! INFO: the sections of the reported version of Redis, field by field in its order, and a section about the cores.
//!
//! Each core takes its figures ([`figures`]); the asking core adds them up and writes the sections asked for: [`node`] describes
//! the node, [`activity`] what it has done. Fields of features that kvcore lacks have Redis's neutral value (0, no, -1), so that
//! programs find every field. A Sentinel has sections of its own.

mod activity;
mod figures;
mod key_sizes;
mod modules;
mod node;
mod tiering;
mod users;

use crate::core::command::{Action, Call, Gather, NodeCommand};
use figures::{CoreFigures, ExtraFigures, Figures};
use kvconfig::Mode;
use kvshard::command::{AclCategory, Arg, ArgFlags, ArgKind, Command};
use kvshard::keyspace::sizes::KeySizes;
use kvshard::{Args, Change, Error, Flags, Group, Reply, Route, Spec, Version};

pub(crate) static COMMANDS: &[&NodeCommand] = &[&INFO];

pub(crate) static INFO: NodeCommand = Command {
    spec: Spec {
        name: "info",
        group: Group::Server,
        summary: "Shows figures about the server, by sections.",
        arity: -1,
        flags: Flags::LOADING.with(Flags::STALE).with(Flags::SENTINEL).with(Flags::SHOWS_KEYSPACE),
        acl: AclCategory::DANGEROUS,
        tips: &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
        args: &[Arg::new("section", ArgKind::String).flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE))],
        history: &[("7.0.0", "Several sections in one call.")],
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: info,
};

/// A section, in the order in which they are shown.
struct Section {
    name: &'static str,
    shown: Shown,
    write: fn(&Figures, &mut String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Shown {
    /// Shown by INFO without arguments.
    ByDefault,
    /// Shown by INFO without arguments since this change, and before it only if named.
    Since(Change),
    /// Shown by INFO ALL.
    WithAll,
    /// Shown only if named: it scans every key, and monitoring tools request all sections every few seconds.
    ByName,
}

const fn section(name: &'static str, shown: Shown, write: fn(&Figures, &mut String)) -> Section {
    Section { name, shown, write }
}

static SECTIONS: &[Section] = &[
    section("server", Shown::ByDefault, node::server),
    section("clients", Shown::ByDefault, node::clients),
    section("memory", Shown::ByDefault, node::memory),
    section("persistence", Shown::ByDefault, node::persistence),
    section("threads", Shown::Since(Change::ThreadsSection), activity::threads),
    section("stats", Shown::ByDefault, activity::stats),
    section("replication", Shown::ByDefault, node::replication),
    section("cpu", Shown::ByDefault, node::cpu),
    section("hotkeys", Shown::Since(Change::HotKeysSection), activity::hot_keys),
    section("modules", Shown::ByDefault, modules::list),
    section("commandstats", Shown::WithAll, activity::command_stats),
    section("errorstats", Shown::ByDefault, activity::error_stats),
    section("latencystats", Shown::WithAll, activity::latency_stats),
    section("cluster", Shown::ByDefault, node::cluster),
    section("keyspace", Shown::ByDefault, activity::keyspace),
    section("keysizes", Shown::ByName, key_sizes::write),
    section("search", Shown::WithAll, modules::search),
    section("tiering", Shown::WithAll, tiering::write),
    section("userstats", Shown::WithAll, users::write),
    section("cores", Shown::WithAll, activity::cores),
];

static SENTINEL_SECTIONS: &[Section] = &[
    section("server", Shown::ByDefault, node::server),
    section("clients", Shown::ByDefault, node::clients),
    section("stats", Shown::ByDefault, activity::stats),
    section("cpu", Shown::ByDefault, node::cpu),
    section("sentinel", Shown::ByDefault, node::sentinel),
    section("userstats", Shown::ByName, users::write),
];

/// The sections that the arguments name: `default`, `all`, `everything` or names, in any case. Unknown names are ignored.
fn chosen(sections: &'static [Section], words: Args<'_>, version: Version) -> Vec<&'static Section> {
    let shown = |section: &Section| match section.shown {
        Shown::Since(change) if version.has(change) => Shown::ByDefault,
        Shown::Since(_) => Shown::ByName,
        shown => shown,
    };
    let names = |word: &[u8], section: &Section| match word.to_ascii_lowercase().as_slice() {
        b"default" => shown(section) == Shown::ByDefault,
        b"all" | b"everything" => shown(section) != Shown::ByName,
        b"module_list" => section.name == "modules",
        word => section.name.as_bytes() == word,
    };
    let is_chosen = |section: &&Section| match words.len() {
        0 => shown(section) == Shown::ByDefault,
        _ => words.iter().any(|word| names(word, section)),
    };
    sections.iter().filter(is_chosen).collect()
}

fn info(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let sections = match c.core.view.node().mode {
        Mode::Standalone | Mode::Cluster => SECTIONS,
        Mode::Sentinel => SENTINEL_SECTIONS,
    };
    let chosen = chosen(sections, c.args.from(1), c.core.view.config().redis_version);
    let has = |name| chosen.iter().any(|section| section.name == name);
    let users = has("userstats").then(|| users::Listed::for_call(c));
    let wanted = ExtraFigures { per_command: has("commandstats") || has("latencystats"), channels: has("stats"), users };
    Ok(Action::Gather(match (has("keysizes"), c.in_exec) {
        (false, _) => written(chosen, wanted, KeySizes::default()),
        (true, false) => key_sizes::counted(c.core.view.node().cores, move |sizes| written(chosen, wanted, sizes)),
        (true, true) => return Err(Error::Text("ERR INFO keysizes is not available inside a transaction or a script")),
    }))
}

/// Asks all cores for their figures, and writes the sections.
fn written(chosen: Vec<&'static Section>, wanted: ExtraFigures, key_sizes: KeySizes) -> Gather {
    let job = move |core: &mut crate::core::Core| CoreFigures::take(core, wanted);
    let gather = Gather::all(job, move |core, _, parts, reply| {
        let figures = Figures { key_sizes, listed_users: wanted.users, ..Figures::of(core, parts) };
        let mut text = String::with_capacity(8 << 10);
        for section in chosen {
            if !text.is_empty() {
                text.push_str("\r\n");
            }
            (section.write)(&figures, &mut text);
        }
        match core.view.node().mode {
            Mode::Standalone | Mode::Cluster => reply.verbatim("txt", text.as_bytes()),
            // As redis-sentinel does.
            Mode::Sentinel => reply.bulk(text.as_bytes()),
        }
        Ok(())
    });
    gather.up_to_date()
}

/// Appends `name:value` lines: `lines!(text, "name" => value, …)`; values implement `Display`.
macro_rules! lines {
    ($text:expr, $($name:literal => $value:expr,)*) => { $(
        $text.push_str(concat!($name, ":"));
        // Writing to a string cannot fail.
        let _infallible = std::fmt::Write::write_fmt($text, format_args!("{}", $value));
        $text.push_str("\r\n");
    )* };
}
use lines;

fn yes(on: bool) -> u8 {
    u8::from(on)
}

/// Bytes with a unit, two digits behind the point.
fn human(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["K", "M", "G", "T", "P", "E"];
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let power = (bytes.ilog2() / 10).min(UNITS.len() as u32);
    format!("{:.2}{}", bytes as f64 / 1024f64.powi(power as i32), UNITS[power as usize - 1])
}

/// `a / b` with two digits; 0 if `b` is 0.
fn ratio(a: u64, b: u64) -> String {
    format!("{:.2}", if b == 0 { 0.0 } else { a as f64 / b as f64 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvshard::command::ArgsBuf;

    fn names(words: &[&str]) -> Vec<&'static str> {
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        chosen(SECTIONS, ArgsBuf::from_slices(&words).args(), Version::BASE).iter().map(|section| section.name).collect()
    }

    #[test]
    fn sections_are_chosen_as_in_redis() {
        let default = ["server", "clients", "memory", "persistence", "stats", "replication", "cpu", "modules", "errorstats"];
        let default = [&default[..], &["cluster", "keyspace"]].concat();
        assert_eq!(names(&[]), default);
        assert_eq!(names(&["DEFAULT"]), default);
        assert_eq!(names(&["all"]).len(), SECTIONS.len() - 3);
        assert_eq!(names(&["keyspace", "Server", "nosuch", "server"]), ["server", "keyspace"]);
        assert_eq!(names(&["default", "cores"]).len(), default.len() + 1);
    }

    #[test]
    fn sizes_are_written_as_in_redis() {
        let sizes = [(0, "0B"), (1023, "1023B"), (1024, "1.00K"), (99_606_880, "94.99M"), (25_276_518_400, "23.54G")];
        for (bytes, text) in sizes {
            assert_eq!(human(bytes), text);
        }
        assert_eq!(human(u64::MAX), "16.00E");
    }
}
