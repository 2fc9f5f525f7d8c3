//! Generated commands of all groups, shared by several tests.

#![allow(dead_code, unused_imports, reason = "each test program uses its own part")]

pub(crate) mod arrays;
pub(crate) mod collections;
pub(crate) mod extreme;
mod generate;
pub(crate) mod generic;
pub(crate) mod later;
pub(crate) mod scripts;
pub(crate) mod sorted_sets;
mod step;
pub(crate) mod streams;
pub(crate) mod strings;

pub(crate) use generate::{Argument, Gen, KINDS, Kind};
pub(crate) use step::{Check, Step, leaves, shape, show};

pub(crate) use generate::command;

/// A generator of commands.
pub(crate) type Group = fn(&mut Gen) -> Step;

/// The groups of commands about keys.
const GROUPS: &[Group] = &[
    strings::string,
    strings::bitmap,
    collections::list,
    collections::hash,
    collections::set,
    sorted_sets::sorted_set,
    sorted_sets::geo,
    strings::hyperloglog,
    streams::stream,
    generic::generic,
    generic::generic,
];

/// A command of any group.
pub(crate) fn any(g: &mut Gen) -> Step {
    GROUPS[g.below(GROUPS.len())](g)
}

/// A command of these groups, each as often as its weight says.
pub(crate) fn weighted(groups: &[(usize, Group)], g: &mut Gen) -> Step {
    let mut at = g.below(groups.iter().map(|(weight, _)| weight).sum());
    for (weight, group) in groups {
        if at < *weight {
            return group(g);
        }
        at -= weight;
    }
    unreachable!("the number is below the sum of the weights")
}
