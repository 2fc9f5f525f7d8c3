//! The first part of `--check`: reads every object.

use crate::Trouble;
use crate::catalog::{Catalog, Object};
use crate::fault::Cause;
use crate::report::{self, Progress};
use crate::store::Store;
use futures_util::StreamExt;
use std::collections::BTreeSet;

/// Prints each object's fault. Fails if there is one. What the store does not hand out is not called damaged.
pub(crate) async fn objects(store: &Store, catalog: &Catalog) -> Result<(), Trouble> {
    let objects: Vec<&Object> = catalog.objects().collect();
    let mut progress = Progress::of_bytes("Verifying", objects.iter().map(|object| object.bytes).sum());
    let mut contents = store.get_all(&objects);
    let mut faults = Vec::new();
    while let Some((object, content)) = contents.next().await {
        faults.extend(content.err().map(|fault| (object, fault)));
        progress.add(object.bytes);
    }
    drop(progress);
    if faults.iter().any(|(_, fault)| fault.cause() == Cause::Absent)
        && let Ok(now) = store.list().await
    {
        // The archiver may have removed some meanwhile.
        let listed: BTreeSet<_> = now.objects().map(|object| &object.name).collect();
        faults.retain(|(object, fault)| fault.cause() != Cause::Absent || listed.contains(&object.name));
    }
    for (_, fault) in &faults {
        report::print(&fault.to_string());
    }
    let all = objects.len();
    let damaged = faults.iter().filter(|(_, fault)| fault.cause() == Cause::Damaged).count();
    let unread = faults.len() - damaged;
    let mut verdicts = Vec::new();
    if damaged > 0 {
        verdicts.push(format!("{damaged} of {all} objects are damaged. Delete these; --list then shows what is left."));
    }
    if unread > 0 {
        verdicts.push(format!("{unread} of {all} objects could not be read, and may be intact. Keep these, and check again."));
    }
    if verdicts.is_empty() { Ok(()) } else { Err(verdicts.join("\n")) }
}
