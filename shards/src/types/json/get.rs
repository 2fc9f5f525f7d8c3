//! JSON.GET and JSON.MGET.

use super::replies::Format;
use super::syntax::{KEY, NO_PATH, PATH, READ, READS, root_of};
use crate::command::{Arg, ArgFlags, ArgKind, Args, Command, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::reply::Reply;
use kvjson::{Budget, Layout, Limits, Node, Nodes, Path, Writer};
use smallvec::SmallVec;
use std::collections::BTreeSet;

/// A text may have this many bytes, and [`TEXT_BYTES_PER_BYTE`] more for each of the document's size. Only overlapping matches or a
/// long layout can exceed that.
const TEXT_BYTES: usize = 64 << 20;
const TEXT_BYTES_PER_BYTE: usize = 64;

pub static GET: ShardCommand = Command {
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
    let (mut layout, mut format, mut paths) = (Layout::default(), Format::Text, SmallVec::<[&[u8]; 4]>::new());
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
    match (root_of(x, a.at(1))?, format, &paths[..]) {
        (None, ..) => r.null(),
        (Some(root), Format::Text, [path]) => write_path(root, &Path::from_bytes(path)?, layout, r)?,
        (Some(root), Format::Text, _) => write_paths(root, &paths, layout, r)?,
        (Some(root), ..) => {
            let selected = select_each(root, &paths)?;
            r.array(selected.len());
            for nodes in selected.into_iter().map(Option::unwrap_or_default) {
                r.array(nodes.len());
                nodes.into_iter().for_each(|node| format.write(node, r));
            }
        }
    }
    Ok(())
}

pub static MGET: ShardCommand = Command {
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
    r.array(keys.len());
    for key in keys.iter() {
        let root = root_of(x, key).ok().flatten().filter(|_| !r.is_dropped());
        match root.zip(path.as_ref()).map(|(root, path)| write_path(root, path, Layout::default(), r)) {
            Some(Ok(())) => {}
            Some(Err(error)) if error != NO_PATH => r.error(&error),
            _ => r.null(),
        }
    }
    Ok(())
}

#[inline]
fn write_path(root: Node<'_>, path: &Path, layout: Layout<'_>, r: &mut Reply<'_>) -> CommandResult {
    match (&path.select(root)?[..], path.is_legacy()) {
        ([], true) => Err(NO_PATH),
        ([first, ..], true) => write_limited(root, layout, r, |writer| writer.node(*first)),
        (nodes, false) => write_limited(root, layout, r, |writer| writer.list(nodes)),
    }
}

/// An object with a member for each distinct path.
fn write_paths(root: Node<'_>, paths: &[&[u8]], layout: Layout<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (selected, is_legacy) = (select_each(root, paths)?, paths.iter().all(|path| Path::is_legacy_text(path)));
    if is_legacy && selected.iter().flatten().any(Nodes::is_empty) {
        return Err(NO_PATH);
    }
    let mut seen = BTreeSet::new();
    let members =
        paths.iter().zip(selected).filter_map(|(path, nodes)| Some((*path, nodes?))).filter(|(path, _)| seen.insert(*path));
    write_limited(root, layout, r, |writer| {
        writer.object(members, |writer, nodes| if is_legacy { writer.node(nodes[0]) } else { writer.list(&nodes) });
    })
}

#[inline]
fn write_limited(root: Node<'_>, layout: Layout<'_>, r: &mut Reply<'_>, write: impl FnOnce(&mut Writer<'_>)) -> CommandResult {
    r.bulk_with(|out| {
        let len_max = out.len() + TEXT_BYTES + TEXT_BYTES_PER_BYTE * root.size();
        let mut writer = Writer::new(out, layout, len_max);
        write(&mut writer);
        if writer.is_full() { Err(Error::Text("ERR the reply would be too many times as long as the document")) } else { Ok(()) }
    })
}

/// The matches of each well-formed path, within one budget.
fn select_each<'a>(root: Node<'a>, paths: &[&[u8]]) -> Result<Vec<Option<Nodes<'a>>>, Error> {
    let mut budget = Budget::new(root.size(), &Limits::CLIENT);
    let mut select = |path: Path| path.select_within(root, &mut budget);
    paths.iter().map(|path| Ok(well_formed(path)?.map(&mut select).transpose()?)).collect()
}

/// With several keys or paths, Redis passes over a path that has a syntax error.
fn well_formed(path: &[u8]) -> Result<Option<Path>, Error> {
    match Path::from_bytes(path) {
        Err(kvjson::Error::PathSyntax { .. }) => Ok(None),
        path => Ok(Some(path?)),
    }
}
