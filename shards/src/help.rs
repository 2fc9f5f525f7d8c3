//! The HELP replies of container commands, in Redis's layout, and the error for an unknown subcommand.

use crate::{Args, Error, Reply};

/// Writes `container`'s help: the heading, `lines` (each subcommand's syntax, then its indented description), and the entry for
/// HELP itself.
pub fn write_help(r: &mut Reply<'_>, container: &str, lines: &[&str]) {
    r.array(lines.len() + 3);
    r.simple(&format!("{container} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    lines.iter().for_each(|line| r.simple(line));
    r.simple("HELP");
    r.simple("    Prints this help.");
}

/// The error for an unknown subcommand, or for too many arguments where the arity sets no maximum.
pub fn wrong_form(args: Args<'_>) -> Error {
    const SHOWN_MAX: usize = 128;
    let subcommand = args.at(1).get(..SHOWN_MAX).unwrap_or(args.at(1));
    // The name as the client wrote it; `rename-command` may have changed it.
    let container = String::from_utf8_lossy(args.at(0)).to_uppercase();
    let before = "ERR unknown subcommand or wrong number of arguments for '";
    Error::repeating(before, subcommand, &format!("'. Try {container} HELP."))
}
