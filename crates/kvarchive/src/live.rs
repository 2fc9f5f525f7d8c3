//! `--into`: brings a moment, or the undo of a mistake, into a running server. It loads one shard at a time.

use crate::catalog::{Catalog, Plan};
use crate::copy::{Change, Copier, Undo};
use crate::expiries::hash_of;
use crate::functions::Libraries;
use crate::loader::Loader;
use crate::moment::State;
use crate::replay::Replayed;
use crate::report::quoted;
use crate::rules::Rule;
use crate::scratch::Scratch;
use crate::store::Store;
use crate::target::Target;
use crate::{Trouble, functions, indexes, report, rules};
use kvops::compare::slot_of;
use kvops::info::Fields;
use std::collections::{BTreeSet, HashSet};
use std::time::{Duration, Instant};

/// An archiver stores a write within ten seconds.
const CATCH_UP_TIME: Duration = Duration::from_secs(15);
const CATCH_UP_PAUSE: Duration = Duration::from_secs(1);
/// The PINGs of the minute for which an idle shard stores nothing. The shortest return of elements to a list is longer.
const IDLE_BYTES: u64 = 100;

/// Where the target's streams were when the restore began: each replication id with its offset.
pub(crate) struct Present(Vec<(String, u64)>);

impl Present {
    pub(crate) async fn of(target: &mut Target<'_>) -> Result<Present, Trouble> {
        let mut streams = Vec::new();
        for primary in target.primaries() {
            let reply = target.call(&primary, &["INFO", "replication"]).await?;
            let text = reply.text();
            let info = Fields::of_lines(&text);
            streams.extend(
                info.text("master_repl_offset").parse().ok().map(|offset| (info.text("master_replid").to_owned(), offset)),
            );
        }
        Ok(Present(streams))
    }

    /// Lists the archive until it has these writes, or for as long as a running archiver needs.
    pub(crate) async fn await_in(&self, store: &Store, catalog: &mut Catalog) -> Result<(), Trouble> {
        let lags = |catalog: &Catalog| {
            self.0.iter().any(|(id, offset)| catalog.end_of(id).is_some_and(|(end, _)| end + IDLE_BYTES < *offset))
        };
        let deadline = Instant::now() + CATCH_UP_TIME;
        if lags(catalog) {
            report::say("Waiting for the archive to have the server's last writes.");
        }
        while lags(catalog) && Instant::now() < deadline {
            tokio::time::sleep(CATCH_UP_PAUSE).await;
            *catalog = store.list_settled().await?;
        }
        if lags(catalog) {
            report::say("It does not get them. The keys that they have changed are conflicts.");
        }
        Ok(())
    }

    fn is_in(&self, plan: &Plan<'_>) -> bool {
        let Some((log, offsets)) = plan.logs.last() else { return false };
        self.0.iter().any(|(id, offset)| *id == log.name.id && offsets.end + IDLE_BYTES >= *offset)
    }
}

/// Copies the selected keys of a moment. Of a key that two shards had while it moved, the owner's counts.
pub(crate) async fn copy(loader: &Loader<'_>, state: &State<'_>, copier: &mut Copier<'_>) -> Result<(), Trouble> {
    let is_cluster = state.shards.len() > 1;
    let mut settled = BTreeSet::new();
    let mut libraries = Libraries::new();
    let mut rules = BTreeSet::new();
    let mut owned_keys = HashSet::new();
    let mut strays = Vec::new();
    for (plan, owned) in &state.shards {
        let mut node = loader.node(plan, 1).await?;
        copier.target.refresh().await?;
        indexes::copy(copier, &mut node, &mut settled).await?;
        let sort = |database, key: Vec<u8>, dump| {
            if is_cluster && !owned.iter().any(|owned| owned.contains(&slot_of(&key))) {
                strays.push((database, key, dump));
                return None;
            }
            owned_keys.extend(is_cluster.then(|| (database, hash_of(&key))));
            Some(Change::to(key, dump))
        };
        copier.copy(&mut node, sort).await?;
        rules.append(&mut rules::of(&mut node, copier.selection).await?);
        libraries.append(&mut functions::of(&mut node).await?);
    }
    for (database, key, dump) in strays {
        if owned_keys.insert((database, hash_of(&key))) {
            copier.apply(database, vec![Change::to(key, dump)], None).await?;
        }
    }
    rules::copy(copier, &rules).await?;
    if copier.selection.is_everything() {
        functions::copy(copier, &libraries, &Libraries::new()).await?;
    }
    Ok(())
}

/// Changes what would be different without the mistake.
pub(crate) async fn undo(
    loader: &Loader<'_>,
    state: &State<'_>,
    present: &Present,
    copier: &mut Copier<'_>,
) -> Result<(), Trouble> {
    let mut settled = BTreeSet::new();
    for (plan, _) in &state.shards {
        let Some(Replayed { mut actual, wanted, pushes, marker, .. }) = loader.replay(plan).await? else { continue };
        let mut wanted = loader.start(wanted, 1).await?;
        copier.target.refresh().await?;
        indexes::copy(copier, &mut wanted, &mut settled).await?;
        let marker = present.is_in(plan).then_some(&marker[..]);
        copier.undo(&mut Undo { wanted: &mut wanted, actual: &mut actual, pushes: &pushes, marker }).await?;
        undo_definitions(&mut wanted, &mut actual, copier).await?;
    }
    loader.check_omitted()
}

/// Makes rules and libraries. Those that exist only with the mistake are named, as are such indexes.
async fn undo_definitions(wanted: &mut Scratch, actual: &mut Scratch, copier: &mut Copier<'_>) -> Result<(), Trouble> {
    let rules = rules::of(wanted, copier.selection).await?;
    rules::copy(copier, &rules).await?;
    let mut unwanted: Vec<String> = rules::of(actual, copier.selection).await?.difference(&rules).map(Rule::name).collect();
    if copier.selection.is_everything() {
        let indexes = &indexes::names(actual).await? - &indexes::names(wanted).await?;
        unwanted.extend(indexes.iter().map(|name| format!("index {}", quoted(name))));
        let mistaken = functions::of(actual).await?;
        let mut libraries = functions::of(wanted).await?;
        unwanted.extend(
            mistaken.keys().filter(|name| !libraries.contains_key(*name)).map(|name| format!("library {}", quoted(name))),
        );
        libraries.retain(|name, code| mistaken.get(name) != Some(code));
        functions::copy(copier, &libraries, &mistaken).await?;
    }
    for name in unwanted {
        copier.tally.refused(&name, "it exists only with the mistake, but an undo removes no definition");
    }
    Ok(())
}
