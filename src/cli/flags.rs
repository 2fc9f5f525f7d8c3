//! The definition of the program's flags, from which `--help`, the man page and the shell completions are made.
//!
//! clap reads only the flags of tools. A server's arguments are in redis-server's form, which `command_line.rs` reads; the common
//! ones are defined here to be shown.

use crate::system::Role;
use clap::builder::{PossibleValuesParser, Resettable};
use clap::{Arg, ArgAction, ArgGroup, Args, Command, Id, ValueEnum, ValueHint, value_parser};
use clap_complete::Shell;
use kvconfig::directive::Effect;
use kvconfig::{Config, DIRECTIVES, Directive};
use std::ffi::OsString;

/// The flags that make the program do something other than serve. At most one of them may be given.
pub(crate) const TOOLS: [&str; 10] =
    ["check-system", "check-rdb", "check-aof", "merge-aof", "compare", "record", "replay", "archive", "restore", "generate"];

const DESCRIPTION: &str = "\
A Redis-compatible, thread-per-core in-memory server on io_uring.

kvcore takes redis-server's configuration files, data files and arguments. Every directive can be given as --directive value, and \
counts after the file and standard input. Under the names redis-sentinel, redis-check-aof and redis-check-rdb it is that program.";

const EXAMPLES: &str = "\
Examples:
  kvcore                                    start with the defaults
  kvcore --cores 8 node.conf                (the file may also come first)
  kvcore node.conf --port 7777 --loglevel verbose
  echo 'maxmemory 128mb' | kvcore -         read the configuration from standard input
  kvcore --sentinel sentinel.conf           start a Sentinel
  kvcore --check-system --role store
  kvcore --compare old.example:6379 new.example:6379
  kvcore --record traffic.rec --from db.example:6379 --for 5m
  kvcore --replay traffic.rec --data dump.rdb --beside redis-server
  kvcore --archive s3://bucket/shop --from db.example:6379
  kvcore --restore s3://bucket/shop --to latest --dir restored
  kvcore --check-aof --fix appendonlydir/appendonly.aof.manifest";

/// What `--generate` prints.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Document {
    Man,
    CompleteBash,
    CompleteZsh,
    CompleteFish,
}

fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).help(help)
}

fn switch(name: &'static str, help: &'static str) -> Arg {
    flag(name, help).action(ArgAction::SetTrue)
}

fn file(name: &'static str, help: &'static str) -> Arg {
    flag(name, help).value_name("FILE").value_hint(ValueHint::FilePath).value_parser(value_parser!(OsString))
}

pub(crate) fn command() -> Command {
    let command = Command::new("kvcore")
        .version(env!("CARGO_PKG_VERSION"))
        .about("A Redis-compatible, thread-per-core in-memory server on io_uring")
        .long_about(DESCRIPTION)
        .override_usage("kvcore [CONFIG FILE] [--directive VALUE...] [-]")
        .after_help(EXAMPLES)
        .max_term_width(120)
        .disable_help_flag(true)
        .disable_version_flag(true)
        .arg(Arg::new("config").value_name("CONFIG FILE").value_hint(ValueHint::FilePath).help("A file as for redis-server"))
        .next_help_heading("Serving")
        .args([
            flag("cores", "Threads with a part of the keys each [default: one for each CPU the process may use]").value_name("N"),
            flag("port", "The port for clients [default: 6379]").value_name("PORT"),
            flag("dir", "The directory of the data files").value_name("DIR").value_hint(ValueHint::DirPath),
            flag("maxmemory", "The limit on memory, such as 4gb").value_name("SIZE"),
            flag("replicaof", "Be a replica of this primary").value_names(["HOST", "PORT"]),
            flag("metrics-port", "Serve metrics, probes and the status page over HTTP").value_name("PORT"),
            switch("sentinel", "Be a Sentinel, which keeps its state in the configuration file"),
        ])
        .next_help_heading("Checking the machine")
        .args([
            switch("check-system", "Compare its settings with those kvcore wants; exit code 1 on a difference"),
            flag("role", "What it is for").value_name("ROLE").value_parser(value_parser!(Role)).requires("check-system"),
        ])
        .next_help_heading("Checking files")
        .args([
            file("check-rdb", "Check a snapshot, as redis-check-rdb does; exit code 1 if something is wrong with it"),
            file("check-aof", "Check an append-only file or manifest, as redis-check-aof does"),
            switch("fix", "Between --check-aof and FILE: cut off what is unfinished or damaged, after asking")
                .requires("check-aof"),
            flag("truncate-to-timestamp", "Between --check-aof and FILE: cut off what was written after this time")
                .value_name("SECONDS")
                .requires("check-aof"),
            file("merge-aof", "Merge the segments that a stopped node's manifest lists, so that redis-server loads them"),
        ]);
    let command = kvops::compare::Options::augment_args(command);
    let command = kvops::traffic::Options::augment_args(command);
    kvarchive::Options::augment_args(command)
        // Two tools take --from.
        .mut_arg("from", |from| {
            let help = format!("{}. For --record, one server", from.get_help().cloned().unwrap_or_default());
            from.help(help).requires(Resettable::<Id>::Reset).requires("follower")
        })
        .group(ArgGroup::new("follower").args(["archive", "record"]))
        .next_help_heading("About the program")
        .args([
            flag("generate", "Print the man page, or a shell's completions")
                .value_name("WHAT")
                .value_parser(value_parser!(Document)),
            flag("help", "Print this help").short('h').action(ArgAction::HelpShort),
            switch("version", "Print the version").short('v').short_alias('V'),
        ])
        .group(ArgGroup::new("tool").args(TOOLS))
}

pub(crate) fn generate(document: Document) -> String {
    let mut text = Vec::new();
    let mut complete = |shell: Shell| clap_complete::generate(shell, &mut with_directives(command()), "kvcore", &mut text);
    match document {
        Document::CompleteBash => complete(Shell::Bash),
        Document::CompleteZsh => complete(Shell::Zsh),
        Document::CompleteFish => complete(Shell::Fish),
        Document::Man => clap_mangen::Man::new(command()).render(&mut text).expect("writing to memory does not fail"),
    }
    String::from_utf8_lossy(&text).into_owned()
}

/// Adds a flag for each directive that has an effect, with the words that it takes.
fn with_directives(command: Command) -> Command {
    let (defined, defaults) = (command.clone(), Config::default());
    let is_new = |directive: &&Directive| defined.get_arguments().all(|flag| flag.get_id() != directive.name);
    let honoured = DIRECTIVES.iter().filter(|directive| directive.spec.effect == Effect::Honoured);
    command.args(honoured.filter(is_new).map(|directive| {
        let (flag, choices) = (Arg::new(directive.name).long(directive.name), directive.choices(&defaults));
        if choices.is_empty() { flag } else { flag.value_parser(PossibleValuesParser::new(choices)) }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_has_a_group_and_stands_in_the_man_page_and_the_completions() {
        let (command, page) = (command(), generate(Document::Man).replace("\\-", "-"));
        with_directives(command.clone()).debug_assert();
        let scripts = [Document::CompleteBash, Document::CompleteZsh, Document::CompleteFish].map(generate);
        // A restore and a replay give the hidden ones to processes of their own.
        let flags = command.get_arguments().filter(|flag| !flag.is_positional() && !flag.is_hide_set());
        for flag in flags {
            let name = flag.get_long().unwrap();
            assert!(flag.get_help_heading().is_some() && page.contains(&format!("--{name}")), "{name}");
            assert!(scripts.iter().all(|script| script.contains(name)), "{name}");
        }
        assert!(scripts.iter().all(|script| script.contains("maxmemory-policy") && script.contains("allkeys-lfu")));
    }

    #[test]
    fn the_flags_for_serving_are_directives() {
        for flag in command().get_arguments().filter(|flag| flag.get_help_heading() == Some("Serving")) {
            let name = flag.get_long().unwrap();
            assert!(name == "sentinel" || Directive::find(name.as_bytes()).is_some(), "{name}");
        }
    }
}
