//! JSON.GET and JSON.MGET.

use super::reading::Reading;
use super::replies::Format;
use super::syntax::{KEY, NO_PATH, PATH, READ, READS};
use crate::command::{Arg, ArgFlags, ArgKind, Args, Command, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::reply::Reply;
use kvjson::{Layout, Path, Query, Selection};
use smallvec::SmallVec;
use std::collections::BTreeSet;

pub(crate) static GET: ShardCommand = Command {
    spec: Spec {
        name: "json.get",
        summary: "Reads the JSON values at one or more paths.",
        args: &[
            KEY,
            Arg::new("indent", ArgKind::String).token("INDENT").flags(ArgFlags::OPTIONAL),
            Arg::new("newline", ArgKind::String).token("NEWLINE").flags(ArgFlags::OPTIONAL),
            Arg::new("space", ArgKind::String).token("SPACE").flags(ArgFlags::OPTIONAL),
            PATH.flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE)),
        ],
        ..READS
    },
    run: get,
};

fn get(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (mut layout, mut format, mut paths) = (Layout::default(), Format::Text, SmallVec::<&[u8], 4>::new());
    let mut words = a.from(2).iter();
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| Error::wrong_arity(x.spec.name));
        match word {
            _ if word.eq_ignore_ascii_case(b"indent") => layout.indent = value()?,
            _ if word.eq_ignore_ascii_case(b"newline") => layout.newline = value()?,
            _ if word.eq_ignore_ascii_case(b"space") => layout.space = value()?,
            _ if word.eq_ignore_ascii_case(b"format") => format = Format::parse(value()?, "STRING", r)?,
            // It asks for what is always so: characters beyond ASCII are not escaped.
            _ if word.eq_ignore_ascii_case(b"noescape") => {}
            path => paths.push(path),
        }
    }
    if paths.is_empty() {
        paths.push(b".");
    }
    match (&mut Reading::of(x, a.at(1))?, format, &paths[..]) {
        (None, ..) => r.null(),
        (Some(reading), Format::Text, [path]) => write_path(reading, &Query::from_bytes(path)?, layout, r)?,
        (Some(reading), Format::Text, _) => write_paths(reading, &paths, layout, r)?,
        (Some(reading), ..) => {
            let selected = select_each(reading, &paths)?;
            r.array(selected.len());
            for selection in &selected {
                let nodes = selection.as_ref().map(Selection::nodes).unwrap_or_default();
                reading.write_each(&nodes, r, |node, r| format.write(node, r))?;
            }
        }
    }
    Ok(())
}

pub(crate) static MGET: ShardCommand = Command {
    spec: Spec {
        name: "json.mget",
        summary: "Reads the JSON values at a path in several keys.",
        arity: -3,
        keys: &[KeySpec::range(1, -2, 1, READ)],
        args: &[KEY.flags(ArgFlags::MULTIPLE), PATH],
        ..READS
    },
    run: mget,
};

fn mget(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (keys, path) = (a.slice(1, a.len() - 1), well_formed(a.at(a.len() - 1))?);
    let mut repeats = x.repeats();
    r.array(keys.len());
    for key in keys.iter() {
        let mut reading = Reading::of(x, key).ok().flatten().filter(|_| !r.is_dropped());
        match reading.as_mut().zip(path.as_ref()).map(|(reading, path)| write_path(reading, path, Layout::default(), r)) {
            Some(Ok(())) => {}
            Some(Err(error)) if error != NO_PATH && !path.as_ref().is_some_and(Query::is_projection) => r.error(&error),
            _ => r.null(),
        }
        // Overlapping matches repeat data in any key.
        let overlaps = reading.is_some_and(|reading| reading.overlaps());
        repeats.note((!overlaps).then_some(key), r)?;
    }
    Ok(())
}

#[inline]
fn write_path(reading: &mut Reading<'_>, query: &Query, layout: Layout<'_>, r: &mut Reply<'_>) -> CommandResult {
    let selection = reading.query(query)?;
    match (&selection.nodes()[..], selection.is_legacy()) {
        ([], true) => Err(NO_PATH),
        ([first, ..], true) => reading.write_text(layout, r, |writer| writer.node(*first)),
        (nodes, false) => reading.write_text(layout, r, |writer| writer.list(nodes)),
    }
}

/// An object with a member for each distinct path.
fn write_paths(reading: &mut Reading<'_>, paths: &[&[u8]], layout: Layout<'_>, r: &mut Reply<'_>) -> CommandResult {
    let selected = select_each(reading, paths)?;
    let is_legacy =
        paths.iter().zip(&selected).all(|(path, found)| found.as_ref().map_or(Path::is_legacy_text(path), Selection::is_legacy));
    if is_legacy && selected.iter().flatten().any(|selection| selection.nodes().is_empty()) {
        return Err(NO_PATH);
    }
    let mut seen = BTreeSet::new();
    let members = paths
        .iter()
        .zip(&selected)
        .filter_map(|(path, found)| Some((*path, found.as_ref()?.nodes())))
        .filter(|(path, _)| seen.insert(*path));
    reading.write_text(layout, r, |writer| {
        writer.object(members, |writer, nodes| if is_legacy { writer.node(nodes[0]) } else { writer.list(&nodes) });
    })
}

/// The matches of each well-formed path, within one budget.
fn select_each<'a>(reading: &mut Reading<'a>, paths: &[&[u8]]) -> Result<Vec<Option<Selection<'a>>>, Error> {
    let mut select = |query: Query| reading.query(&query);
    paths.iter().map(|path| Ok(well_formed(path)?.map(&mut select).transpose()?)).collect()
}

/// With several keys or paths, Redis passes over a path that has a syntax error.
fn well_formed(path: &[u8]) -> Result<Option<Query>, Error> {
    match Query::from_bytes(path) {
        Err(kvjson::Error::PathSyntax { .. }) => Ok(None),
        path => Ok(Some(path?)),
    }
}
