//! CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO: invalidation settings for client-side caching.

use super::{OWN, SPEC};
use crate::core::Core;
use crate::core::affinity::Affinity;
use crate::core::command::{Action, AsksPeers, Call, Gather, JobResult, Needs, NodeCommand, On, OwnPart};
use crate::core::tracking::{Mode, Redirect, Tracking};
use crate::exchange::ConnectionId;
use kvshard::command::{Arg, ArgFlags, ArgKind, Command};
use kvshard::keyspace::ClientId;
use kvshard::{Args, Error, Reply, ShardId, Spec};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

const OPTIONAL: ArgFlags = ArgFlags::OPTIONAL;

pub(crate) static TRACKING: NodeCommand = Command {
    spec: Spec {
        name: "client|tracking",
        since: "6.0.0",
        summary: "Has the client told of changes of the keys that it caches, or no longer.",
        complexity: "O(1); with PREFIX, O(N) in the number of prefixes",
        arity: -3,
        flags: OWN,
        args: &[
            Arg::new(
                "status",
                ArgKind::OneOf(&[
                    Arg::new("on", ArgKind::PureToken).token("ON"),
                    Arg::new("off", ArgKind::PureToken).token("OFF"),
                ]),
            ),
            Arg::new("client-id", ArgKind::Integer).token("REDIRECT").flags(OPTIONAL),
            Arg::new("prefix", ArgKind::String)
                .token("PREFIX")
                .flags(OPTIONAL.with(ArgFlags::MULTIPLE).with(ArgFlags::MULTIPLE_TOKEN)),
            Arg::new("bcast", ArgKind::PureToken).token("BCAST").flags(OPTIONAL),
            Arg::new("optin", ArgKind::PureToken).token("OPTIN").flags(OPTIONAL),
            Arg::new("optout", ArgKind::PureToken).token("OPTOUT").flags(OPTIONAL),
            Arg::new("noloop", ArgKind::PureToken).token("NOLOOP").flags(OPTIONAL),
        ],
        ..SPEC
    },
    run: tracking,
};

/// The options of CLIENT TRACKING.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
struct Options {
    is_on: bool,
    redirect: Option<ClientId>,
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    no_loop: bool,
    prefixes: Vec<Box<[u8]>>,
}

impl Options {
    /// Parses the options up to the first error, and returns both: a missing REDIRECT target must be reported before that error.
    fn parse(args: Args<'_>) -> (Options, Result<(), Error>) {
        let mut options = Options::default();
        let result = options.take(args);
        (options, result)
    }

    fn take(&mut self, args: Args<'_>) -> Result<(), Error> {
        let mut at = 3;
        while at < args.len() {
            let has_more = at + 1 < args.len();
            if args.is(at, "redirect") && has_more {
                at += 1;
                if self.redirect.is_some() {
                    return Err(Error::Text("ERR A client can only redirect to a single other client"));
                }
                let id = kvshard::number::parse_i64(args.at(at)).ok_or(Error::NotInteger)?;
                self.redirect = Some(ClientId(id as u64));
            } else if args.is(at, "prefix") && has_more {
                at += 1;
                self.prefixes.push(args.at(at).into());
            } else {
                let options = [
                    ("bcast", &mut self.broadcast),
                    ("optin", &mut self.opt_in),
                    ("optout", &mut self.opt_out),
                    ("noloop", &mut self.no_loop),
                ];
                let option = options.into_iter().find(|(word, _)| args.is(at, word)).ok_or(Error::Syntax)?;
                *option.1 = true;
            }
            at += 1;
        }
        self.is_on = args.is(2, "on");
        if self.is_on || args.is(2, "off") { Ok(()) } else { Err(Error::Syntax) }
    }

    /// The client's new tracking state, with only the prefixes to add. `now` is its current state.
    fn chosen(self, redirect: Option<Redirect>, now: Option<&Tracking>) -> Result<Tracking, Error> {
        let mode_is = |mode| now.is_some_and(|now| now.mode == mode);
        if !self.broadcast && !self.prefixes.is_empty() {
            return Err(Error::Text("ERR PREFIX option requires BCAST mode to be enabled"));
        }
        if now.is_some() && mode_is(Mode::Broadcast) != self.broadcast {
            return Err(Error::Text(
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a different mode.",
            ));
        }
        if self.broadcast && (self.opt_in || self.opt_out) {
            return Err(Error::Text("ERR OPTIN and OPTOUT are not compatible with BCAST"));
        }
        if self.opt_in && self.opt_out {
            return Err(Error::Text("ERR You can't specify both OPTIN mode and OPTOUT mode"));
        }
        if (self.opt_in && mode_is(Mode::OptOut)) || (self.opt_out && mode_is(Mode::OptIn)) {
            return Err(Error::Text(
                "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode.",
            ));
        }
        let mode = match (self.broadcast, self.opt_in, self.opt_out) {
            (true, ..) => Mode::Broadcast,
            (_, true, _) => Mode::OptIn,
            (.., true) => Mode::OptOut,
            _ => Mode::All,
        };
        check_overlaps(&self.prefixes, now.map_or(&BTreeSet::new(), |now| &now.prefixes))?;
        let mut prefixes = BTreeSet::new();
        if self.broadcast && self.prefixes.is_empty() {
            prefixes.insert([].into());
        }
        prefixes.extend(self.prefixes);
        Ok(Tracking::new(mode, self.no_loop, redirect, prefixes))
    }
}

/// A client's prefixes must not overlap.
fn check_overlaps(new: &[Box<[u8]>], known: &BTreeSet<Box<[u8]>>) -> Result<(), Error> {
    let overlap = |a: &[u8], b: &[u8]| a.starts_with(b) || b.starts_with(a);
    let error = |prefix: &[u8], which: &str, other: &[u8]| {
        let text = [
            b"ERR Prefix '",
            prefix,
            b"' overlaps with ",
            which.as_bytes(),
            b" prefix '",
            other,
            b"'. Prefixes for a single client must not overlap.",
        ]
        .concat();
        Err(Error::Bytes(text))
    };
    // In sorted order, the prefixes that extend one follow it directly.
    let mut sorted: Vec<&[u8]> = new.iter().map(|prefix| &**prefix).collect();
    sorted.sort_unstable();
    let (mut overlapping, mut shortest) = (BTreeSet::new(), None::<&[u8]>);
    for prefix in sorted {
        match shortest.filter(|shortest| prefix.starts_with(shortest)) {
            Some(shortest) => overlapping.extend([shortest, prefix]),
            None => shortest = Some(prefix),
        }
    }
    for (at, prefix) in new.iter().enumerate() {
        // The empty prefix may have been added to others, by a BCAST without PREFIX.
        let before = known.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(&**prefix))).next_back();
        let after = known.range::<[u8], _>((Bound::Included(&**prefix), Bound::Unbounded)).next();
        if let Some(other) = [known.first(), before, after].into_iter().flatten().find(|other| overlap(prefix, other)) {
            return error(prefix, "an existing", other);
        }
        let later = if overlapping.contains(&**prefix) { &new[at + 1..] } else { &[] };
        if let Some(other) = later.iter().find(|other| overlap(prefix, other)) {
            return error(prefix, "another provided", other);
        }
    }
    Ok(())
}

fn tracking(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let (options, result) = Options::parse(c.args);
    if options.is_on && !c.in_exec && c.core.connections.moves_before(&c.core.view, Affinity::Tracking, c.connection) {
        return Ok(Action::NotYet);
    }
    let Some(id) = options.redirect else {
        result?;
        return Ok(switch(c.core, c.connection, options, None, r)?.map_or(Action::Done, Action::Gather));
    };
    // The redirect target stays on its core from now on.
    let find = move |core: &mut Core| -> JobResult {
        let found = core.connections.of_client(id);
        found.into_iter().for_each(|index| core.connections[index].client.hears_for_others = true);
        Box::new(found.is_some())
    };
    let finish = move |core: &mut Core, index: ConnectionId, parts: Vec<JobResult>, reply: &mut Reply<'_>| {
        let is_there = |part: &JobResult| part.downcast_ref() == Some(&true);
        let found =
            parts.iter().position(is_there).ok_or(Error::Text("ERR The client ID you want redirect to does not exist"))?;
        result?;
        switch(core, index, options, Some(Redirect { client: id, core: ShardId::at(found) }), reply)
    };
    let asks = AsksPeers::Nothing;
    let gather = Gather {
        may_overlap: false,
        skips_stuck: false,
        audit: None,
        on: On::AllCores,
        needs: Needs::Nothing,
        outlives_client: false,
        is_deferred: false,
        asks,
        own_part: OwnPart::AtOnce,
        job: Arc::new(find),
        finish: Box::new(finish),
    };
    Ok(Action::Gather(gather))
}

/// Switches tracking on or off. With prefixes, the reply waits until all cores have registered them.
fn switch(
    core: &mut Core,
    index: ConnectionId,
    options: Options,
    redirect: Option<Redirect>,
    r: &mut Reply<'_>,
) -> Result<Option<Gather>, Error> {
    if !options.is_on {
        core.caches.end_tracking(core.view.node(), &mut core.connections, index);
        r.ok();
        return Ok(None);
    }
    let tracking = options.chosen(redirect, core.connections[index].client.tracking.as_deref())?;
    let is_broadcast = tracking.mode == Mode::Broadcast;
    core.caches.begin_tracking(core.view.node(), &mut core.connections, index, tracking);
    if !is_broadcast {
        r.ok();
        return Ok(None);
    }
    let (own, version, prefixes) = core.caches.wanted_prefixes(&mut core.store);
    let tell = move |core: &mut Core| core.caches.want_prefixes(&mut core.store, own, version, &prefixes);
    Ok(Some(Gather::all(tell, |_, _, _: Vec<()>, reply| {
        reply.ok();
        Ok(())
    })))
}

pub(crate) static CACHING: NodeCommand = Command {
    spec: Spec {
        name: "client|caching",
        since: "6.0.0",
        summary: "Says whether the client caches what its next command reads.",
        arity: 3,
        flags: OWN,
        args: &[Arg::new(
            "mode",
            ArgKind::OneOf(&[Arg::new("yes", ArgKind::PureToken).token("YES"), Arg::new("no", ArgKind::PureToken).token("NO")]),
        )],
        ..SPEC
    },
    run: caching,
};

fn caching(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let Some(mode) = c.client().tracking.as_ref().map(|tracking| tracking.mode) else {
        return Err(Error::Text(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ));
    };
    if c.args.is(2, "yes") {
        if mode != Mode::OptIn {
            return Err(Error::Text("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."));
        }
    } else if !c.args.is(2, "no") {
        return Err(Error::Syntax);
    } else if mode != Mode::OptOut {
        return Err(Error::Text("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."));
    }
    c.core.caches.set_caching(&mut c.core.connections, c.connection, Some(c.command));
    r.ok();
    Ok(Action::Done)
}

pub(crate) static GETREDIR: NodeCommand = Command {
    spec: Spec {
        name: "client|getredir",
        since: "6.0.0",
        summary: "The client that gets this connection's invalidation messages.",
        arity: 2,
        flags: OWN,
        ..SPEC
    },
    run: getredir,
};

fn getredir(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    r.integer(c.client().redirected_to());
    Ok(Action::Done)
}

pub(crate) static TRACKINGINFO: NodeCommand = Command {
    spec: Spec {
        name: "client|trackinginfo",
        since: "6.2.0",
        summary: "What this connection has chosen with CLIENT TRACKING.",
        arity: 2,
        flags: OWN,
        ..SPEC
    },
    run: trackinginfo,
};

fn trackinginfo(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let client = c.client();
    let redirect = client.redirected_to();
    let tracking = client.tracking.as_deref();
    let is = |has: fn(&Tracking) -> bool| tracking.is_some_and(has);
    let flags = [
        ("off", tracking.is_none()),
        ("on", tracking.is_some()),
        ("bcast", is(|tracking| tracking.mode == Mode::Broadcast)),
        ("optin", is(|tracking| tracking.mode == Mode::OptIn)),
        ("caching-yes", is(|tracking| tracking.mode == Mode::OptIn && tracking.caching.is_some())),
        ("optout", is(|tracking| tracking.mode == Mode::OptOut)),
        ("caching-no", is(|tracking| tracking.mode == Mode::OptOut && tracking.caching.is_some())),
        ("noloop", is(|tracking| tracking.no_loop)),
        ("broken_redirect", is(|tracking| tracking.is_broken)),
    ];
    r.map(3);
    r.bulk(b"flags");
    r.set(flags.iter().filter(|(_, is_set)| *is_set).count());
    flags.iter().filter(|(_, is_set)| *is_set).for_each(|(flag, _)| r.bulk(flag.as_bytes()));
    r.bulk(b"redirect");
    r.integer(redirect);
    r.bulk(b"prefixes");
    r.array(tracking.map_or(0, |tracking| tracking.prefixes.len()));
    tracking.into_iter().flat_map(|tracking| &tracking.prefixes).for_each(|prefix| r.bulk(prefix));
    Ok(Action::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvshard::command::ArgsBuf;

    fn chosen(line: &str, now: Option<&Tracking>) -> Result<Tracking, String> {
        let (options, result) = Options::parse(ArgsBuf::from_line(line).args());
        result.and_then(|()| options.chosen(None, now)).map_err(|error| error.text().into_owned())
    }

    #[test]
    fn prefixes_never_overlap() {
        let first = chosen("CLIENT TRACKING on PREFIX a: BCAST PREFIX b:", None).expect("good");
        let more = chosen("CLIENT TRACKING on BCAST PREFIX c", Some(&first)).expect("good");
        assert_eq!(more.prefixes.iter().map(|prefix| prefix.escape_ascii().to_string()).collect::<Vec<_>>(), ["c"]);
        for overlapping in ["PREFIX a", "PREFIX a:b", "PREFIX x PREFIX xy", "PREFIX yx PREFIX x PREFIX xy"] {
            let refused = chosen(&format!("CLIENT TRACKING on BCAST {overlapping}"), Some(&first));
            assert!(refused.is_err_and(|error| error.contains("overlaps")), "{overlapping}");
        }
    }
}
