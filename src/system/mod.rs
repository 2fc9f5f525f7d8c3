//! The machine a node runs on: how many CPUs it may use, whether its settings are those of the `tuning` folder, and system calls
//! about the process itself.
//!
//! The check reads `/proc` and `/sys` and never writes. The wanted values and the reasons printed with them come from the tuning files
//! themselves, which are built in, so that the check and what `tuning/apply` installs cannot differ.

mod check;
pub(crate) mod container;
pub(crate) mod cpu_set;
pub(crate) mod huge_pages;
pub(crate) mod limits;
pub(crate) mod oom_score;
pub(crate) mod output;
pub(crate) mod process;
pub(crate) mod scheduling;
mod wanted;

pub(crate) use check::{Machine, check};

/// What a machine is for; each role has its own settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Role {
    /// It runs kvcore.
    Store,
    /// It runs HAProxy in front of kvcore.
    Proxy,
}

impl Role {
    /// The role as the command line and the tuning folder call it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Role::Store => "store",
            Role::Proxy => "proxy",
        }
    }
}
