//! The FT.* commands. Each file has its commands' descriptions and handlers, and lists them in `COMMANDS`.

mod aggregate;
mod aliases;
mod change;
mod definitions;
mod get;
mod hybrid;
mod info;
mod profile;
mod search;
mod spec;
mod spellcheck;
mod tag_values;
mod vocabulary;

use crate::command::SearchCommand;

#[rustfmt::skip]
const COMMANDS: &[&[&SearchCommand]] = &[
    aggregate::COMMANDS,
    aliases::COMMANDS,
    definitions::COMMANDS,
    get::COMMANDS,
    hybrid::COMMANDS,
    info::COMMANDS,
    profile::COMMANDS,
    search::COMMANDS,
    spellcheck::COMMANDS,
    tag_values::COMMANDS,
    vocabulary::COMMANDS,
    crate::series::COMMANDS,
];

/// All FT.* commands, and the queries of time series by label.
pub fn commands() -> impl Iterator<Item = &'static SearchCommand> {
    COMMANDS.iter().copied().flatten().copied()
}
