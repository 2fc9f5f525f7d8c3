//! Which commands get an audit line: the administrative ones, and the writes that name no key.
//!
//! Redis's flags do not tell CONFIG GET from CONFIG SET. So a definition may have one of three further ACL categories. These have no
//! name: no rule can use them, and COMMAND does not show them. A new administrative command is audited unless its definition says otherwise.

use kvshard::command::AclCategory;
use kvshard::{Args, Flags, Spec};

/// The command only reports, or is how nodes and clients set up their connections. It gets a line only with `audit-log all`.
pub(crate) const ROUTINE: AclCategory = AclCategory(1 << 31);
/// The command is routine unless its first argument asks for a change, as in ACL LOG RESET.
pub(crate) const ROUTINE_IF_READING: AclCategory = AclCategory(1 << 30);
/// The command is destructive, although its flags do not say so.
pub(crate) const DESTRUCTIVE: AclCategory = AclCategory(1 << 29);

const _: () = {
    let mut at = 0;
    while at < AclCategory::NAMES.len() {
        assert!(!AclCategory::NAMES[at].0.any(ROUTINE.with(ROUTINE_IF_READING).with(DESTRUCTIVE)));
        at += 1;
    }
};

/// Whether the command can get a line.
pub(crate) fn is_audited(spec: &Spec) -> bool {
    spec.flags.has(Flags::ADMIN) || (spec.flags.has(Flags::WRITE) && spec.keys.is_empty()) || spec.acl.has(DESTRUCTIVE)
}

pub(super) fn is_routine(spec: &Spec, args: Args<'_>) -> bool {
    let reads = |operation: &[u8]| {
        [&b"get"[..], b"status", b"help"].iter().any(|word| operation.eq_ignore_ascii_case(word))
            || operation.iter().all(u8::is_ascii_digit)
    };
    spec.acl.has(ROUTINE) || (spec.acl.has(ROUTINE_IF_READING) && args.get(words_of_name(spec)).is_none_or(reads))
}

/// 2 for a subcommand.
pub(super) fn words_of_name(spec: &Spec) -> usize {
    spec.name.split('|').count()
}
