//! JSON.DEL, its other name JSON.FORGET, and JSON.CLEAR.

use super::change::{Change, Growth, Update, report};
use super::replies::write_count;
use super::syntax::{WRITES, path_at};
use crate::command::{Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::reply::Reply;
use kvjson::{Edit, Node, Number, Path, View};

const DELETES: Spec = Spec { summary: "Removes the JSON values at a path.", ..WRITES };

pub(crate) static DEL: ShardCommand = Command { spec: Spec { name: "json.del", ..DELETES }, run: del };
pub(crate) static FORGET: ShardCommand = Command { spec: Spec { name: "json.forget", ..DELETES }, run: del };

/// The key goes with its root, or with the root's last entry.
fn del(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (key, path) = (x.key(a.at(1)), path_at(a, 2));
    let remove = |change: &mut Change<'_>| {
        if Path::is_root_text(path) {
            return Ok((1, true));
        }
        let locations = change.locate(&Path::from_bytes(path)?)?.into_iter().map(|(location, _)| location).collect();
        let count = change.editor().remove(locations);
        Ok((count, count > 0 && [Node::EMPTY_ARRAY, Node::EMPTY_OBJECT].contains(&change.document.root())))
    };
    let (count, is_gone) = Change::run(x, &key, "json.del", remove)?.unwrap_or((0, false));
    if is_gone {
        x.delete(&key);
    }
    if count > 0 {
        report(x, &key, "json.del");
    }
    write_count(count, r);
    Ok(())
}

pub(crate) static CLEAR: ShardCommand = Command {
    spec: Spec {
        name: "json.clear",
        since: "2.0.0",
        summary: "Empties the JSON containers at a path, and sets its numbers to 0.",
        ..WRITES
    },
    run: clear,
};

fn clear(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.len() > 3 {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let update = Update { key: a.at(1), path: path_at(a, 2), event: "json.clear", growth: Growth::default() };
    let results = update.run(x, |value| {
        let cleared = match value {
            View::Array(array) if !array.is_empty() => Node::EMPTY_ARRAY.to_document(),
            View::Object(object) if !object.is_empty() => Node::EMPTY_OBJECT.to_document(),
            _ if value.as_f64().is_some_and(|number| number != 0.0) => Number::Int(0).into(),
            _ => return Ok(None),
        };
        Ok(Some((Edit::Replace(cleared), ())))
    })?;
    write_count(results.each.iter().flatten().count(), r);
    Ok(())
}
