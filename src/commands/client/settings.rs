//! What a client sets for its own connection: name, library, replies, protection from eviction.

use super::{ADMIN, OWN, SPEC};
use crate::commands::sentinel;
use crate::core::audit::scope::ROUTINE;
use crate::core::client::ReplyMode;
use crate::core::command::{Action, Call, NodeCommand};
use crate::exchange::peers::ToPeers;
use kvshard::command::{Arg, ArgFlags, ArgKind, Command, Revision};
use kvshard::{Args, Error, Flags, Reply, Spec};

const ON_OFF: &[Arg] = &[Arg::new("on", ArgKind::PureToken).token("ON"), Arg::new("off", ArgKind::PureToken).token("OFF")];

/// Whether CLIENT LIST can show the text as a field.
fn is_word(text: &[u8]) -> bool {
    text.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

/// Validates a connection name; an empty name gives `None`.
pub(crate) fn name_from(text: &[u8]) -> Result<Option<Box<[u8]>>, Error> {
    if !is_word(text) {
        return Err(Error::Text("ERR Client names cannot contain spaces, newlines or special characters."));
    }
    Ok((!text.is_empty()).then(|| text.into()))
}

fn on_or_off(args: Args<'_>) -> Result<bool, Error> {
    if args.is(2, "on") {
        Ok(true)
    } else if args.is(2, "off") {
        Ok(false)
    } else {
        Err(Error::Syntax)
    }
}

pub(crate) static GETNAME: NodeCommand = Command {
    spec: Spec { name: "client|getname", since: "2.6.9", summary: "This connection's name.", arity: 2, flags: OWN, ..SPEC },
    run: getname,
};

fn getname(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    match &c.client().name {
        Some(name) => r.bulk(name),
        None => r.null(),
    }
    Ok(Action::Done)
}

pub(crate) static SETNAME: NodeCommand = Command {
    spec: Spec {
        name: "client|setname",
        since: "2.6.9",
        summary: "Names this connection.",
        arity: 3,
        flags: OWN,
        args: &[Arg::new("connection-name", ArgKind::String)],
        revisions: Revision::FOR_ALL_NODES,
        ..SPEC
    },
    run: setname,
};

fn setname(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    c.client().name = name_from(c.args.at(2))?;
    if sentinel::is_name_of_sentinel(c.args.at(2)) {
        sentinel::tell_node(c, ToPeers::SentinelConnected);
    }
    r.ok();
    Ok(Action::Done)
}

pub(crate) static SETINFO: NodeCommand = Command {
    spec: Spec {
        name: "client|setinfo",
        since: "7.2.0",
        summary: "Says which library the client uses.",
        arity: 4,
        flags: OWN,
        args: &[Arg::new(
            "attr",
            ArgKind::OneOf(&[
                Arg::new("libname", ArgKind::String).token("LIB-NAME"),
                Arg::new("libver", ArgKind::String).token("LIB-VER"),
            ]),
        )],
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..SPEC
    },
    run: setinfo,
};

fn setinfo(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let (attribute, value) = (c.args.at(2), c.args.at(3));
    let is_name = c.args.is(2, "lib-name");
    if !is_name && !c.args.is(2, "lib-ver") {
        return Err(Error::repeating("ERR Unrecognized option '", attribute, "'"));
    }
    if !is_word(value) {
        return Err(Error::repeating("ERR ", attribute, " cannot contain spaces, newlines or special characters."));
    }
    let library = c.client().library.get_or_insert_default();
    *if is_name { &mut library.name } else { &mut library.version } = value.into();
    r.ok();
    Ok(Action::Done)
}

pub(crate) static REPLY: NodeCommand = Command {
    spec: Spec {
        name: "client|reply",
        since: "3.2.0",
        summary: "Chooses whether this connection gets replies.",
        arity: 3,
        flags: OWN,
        args: &[Arg::new(
            "on_off_skip",
            ArgKind::OneOf(&[
                Arg::new("on", ArgKind::PureToken).token("ON"),
                Arg::new("off", ArgKind::PureToken).token("OFF"),
                Arg::new("skip", ArgKind::PureToken).token("SKIP"),
            ]),
        )
        .renamed("action")],
        ..SPEC
    },
    run: reply,
};

fn reply(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let mode = if c.args.is(2, "on") {
        r.ok();
        ReplyMode::On
    } else if c.args.is(2, "off") {
        ReplyMode::Off
    } else if !c.args.is(2, "skip") {
        return Err(Error::Syntax);
    } else if c.client().reply_mode == ReplyMode::Off {
        return Ok(Action::Done);
    } else if c.in_exec {
        ReplyMode::SkipNext
    } else {
        ReplyMode::Skip
    };
    c.client().set_reply_mode(mode);
    Ok(Action::Done)
}

pub(crate) static NO_EVICT: NodeCommand = Command {
    spec: Spec {
        name: "client|no-evict",
        since: "7.0.0",
        summary: "Keeps this connection open when clients use too much memory.",
        arity: 3,
        flags: ADMIN,
        args: &[Arg::new("enabled", ArgKind::OneOf(ON_OFF))],
        acl: SPEC.acl.with(ROUTINE),
        ..SPEC
    },
    run: no_evict,
};

fn no_evict(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    c.client().no_evict = on_or_off(c.args)?;
    r.ok();
    Ok(Action::Done)
}

pub(crate) static NO_TOUCH: NodeCommand = Command {
    spec: Spec {
        name: "client|no-touch",
        since: "7.2.0",
        summary: "Keeps this connection's commands from counting as use of keys.",
        arity: 3,
        flags: Flags::NOSCRIPT.with(Flags::LOADING).with(Flags::STALE),
        args: &[Arg::new("enabled", ArgKind::OneOf(ON_OFF))],
        ..SPEC
    },
    run: no_touch,
};

fn no_touch(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    c.client().session.no_touch = on_or_off(c.args)?;
    r.ok();
    Ok(Action::Done)
}

/// From Valkey 8.1.
pub(crate) static IMPORT_SOURCE: NodeCommand = Command {
    spec: Spec {
        name: "client|import-source",
        since: "8.1.0",
        summary: "Lets a connection that copies another server's data find keys that have expired.",
        ..NO_TOUCH.spec
    },
    run: |c, r| {
        if !c.core.view.config().import_mode && !c.args.is(2, "off") {
            return Err(Error::Text("ERR Server is not in import mode"));
        }
        c.client().session.imports = on_or_off(c.args)?;
        r.ok();
        Ok(Action::Done)
    },
};

pub(crate) static CAPA: NodeCommand = Command {
    spec: Spec {
        name: "client|capa",
        since: "8.0.0",
        summary: "Says what the client can do: with `redirect` a replica sends it to the primary.",
        arity: -3,
        flags: Flags::NOSCRIPT.with(Flags::LOADING).with(Flags::STALE).with(Flags::ALLOW_BUSY),
        args: &[Arg::new("capability", ArgKind::String).flags(ArgFlags::MULTIPLE)],
        ..SPEC
    },
    run: |c, r| {
        // Unknown capabilities are ignored, as a later version may support them.
        c.client().follows_redirects |= c.args.from(2).iter().any(|word| word.eq_ignore_ascii_case(b"redirect"));
        r.ok();
        Ok(Action::Done)
    },
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_single_printable_words() {
        assert_eq!(name_from(b"a-b~").expect("valid"), Some(b"a-b~".as_slice().into()));
        assert_eq!(name_from(b"").expect("valid"), None);
        for refused in [&b"a b"[..], b"a\n", b"\x7f", b"\xc3\xa9"] {
            assert!(name_from(refused).is_err(), "{refused:?}");
        }
    }
}
