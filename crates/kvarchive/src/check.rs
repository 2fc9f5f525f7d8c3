//! The first part of `--check`: reads every object.

use crate::Trouble;
use crate::catalog::{Catalog, Object};
use crate::report::{self, Progress};
use crate::store::Store;
use futures_util::StreamExt;
use std::collections::BTreeSet;

/// Prints each object's fault. Fails if there is one.
pub(crate) async fn objects(store: &Store, catalog: &Catalog) -> Result<(), Trouble> {
    let objects: Vec<&Object> = catalog.objects().collect();
    let mut progress = Progress::of_bytes("Verifying", objects.iter().map(|object| object.bytes).sum());
    let mut contents = store.get_all(&objects);
    let mut unreadable = Vec::new();
    while let Some((object, content)) = contents.next().await {
        unreadable.extend(content.err().map(|trouble| (object, trouble)));
        progress.add(object.bytes);
    }
    drop(progress);
    if !unreadable.is_empty() {
        // The archiver may have removed some meanwhile.
        let now = store.list().await?;
        let listed: BTreeSet<_> = now.objects().map(|object| &object.name).collect();
        unreadable.retain(|(object, _)| listed.contains(&object.name));
    }
    for (_, trouble) in &unreadable {
        report::print(trouble);
    }
    match unreadable.len() {
        0 => Ok(()),
        count => Err(format!("{count} of {} objects are damaged. Delete them; --list then shows what is left.", objects.len())),
    }
}
