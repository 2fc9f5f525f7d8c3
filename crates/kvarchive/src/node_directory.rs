//! `--dir`: writes a moment as the files of a new node. The shards of a cluster are united, or divided anew.

use crate::copy::{Change, Copier};
use crate::dump::Dump;
use crate::files::{self, unwritable};
use crate::loader::Loader;
use crate::moment::State;
use crate::options::Shard;
use crate::scratch::Scratch;
use crate::selection::Selection;
use crate::snapshot::Batch;
use crate::tally::{Tally, key_in};
use crate::target::{Target, Written};
use crate::{Outcome, Trouble, functions, indexes, report, rules};
use kvops::compare::{SLOTS, slot_of};

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

/// The loader's parent is the directory.
pub(crate) async fn write(loader: &Loader<'_>, state: &State<'_>, shard: Option<Shard>) -> Result<Outcome, Trouble> {
    let directory = loader.parent;
    let fault = |error| unwritable(directory, &error);
    let used = [files::DIRECTORY, "appendonly.aof", "dump.rdb", "nodes.conf", "majority.conf"];
    if let Some(name) = used.iter().find(|name| directory.join(name).exists()) {
        return Err(format!("{} has {name} already. Restore into a directory without a node's files.", directory.display()));
    }
    fs::create_dir_all(directory).map_err(fault)?;
    let (staged, outcome) = match (&state.shards[..], shard) {
        ([(plan, _)], None) if loader.shift == 0 => (loader.files(plan).await?, Outcome::Whole),
        _ => {
            let (united, outcome) = unite(loader, state, shard.map_or(0..SLOTS, Shard::slots)).await?;
            (united.close().await?, outcome)
        }
    };
    loader.check_omitted()?;
    fs::rename(staged.data().join(files::DIRECTORY), directory.join(files::DIRECTORY)).map_err(fault)?;
    let mut flags = "--appendonly yes";
    if let Some(shard) = shard {
        files::write_synced(&directory.join("nodes.conf"), &nodes_file(shard)).map_err(fault)?;
        flags = "--appendonly yes --cluster-enabled yes";
    }
    fs::File::open(directory).and_then(|directory| directory.sync_all()).map_err(fault)?;
    report::print(&format!("Restored the data of {}. Start a node with: --dir {} {flags}", state.when, directory.display()));
    Ok(outcome)
}

/// A node with all shards' keys in these slots. Of a key that two had while it moved, the owner's counts.
async fn unite(loader: &Loader<'_>, state: &State<'_>, slots: Range<usize>) -> Result<(Scratch, Outcome), Trouble> {
    let overlap = |owned: &[Range<usize>]| {
        owned.iter().map(|owned| owned.end.min(slots.end).saturating_sub(owned.start.max(slots.start))).sum::<usize>()
    };
    let is_inside = |key: &[u8]| slots.contains(&slot_of(key));
    let mut shards: Vec<_> = state.shards.iter().collect();
    shards.sort_by_key(|(_, owned)| std::cmp::Reverse(overlap(owned)));
    let mut united = loader.node(&shards[0].0, shards.len()).await?;
    let target = Target::scratch(united.endpoint());
    let mut copier = Copier { target, tally: Tally::new(false), selection: Selection::ALL, replaces: true, shift: 0 };
    if slots.len() < SLOTS {
        for rule in rules::of(&mut united, Selection::ALL).await? {
            if is_inside(&rule.source) && !is_inside(&rule.destination) {
                copier.tally.refused(&rule.name(), "its keys are in different shards");
            }
        }
        keep_only(&mut united, is_inside).await?;
    }
    let mut settled = indexes::names(&mut united).await?;
    let mut libraries = functions::of(&mut united).await?;
    let mut rules = Vec::new();
    let mut strays = Vec::new();
    for (plan, owned) in &shards[1..] {
        let mut other = loader.node(plan, 1).await?;
        indexes::copy(&mut copier, &mut other, &mut settled).await?;
        let sort = |database, key: Vec<u8>, dump: Dump| {
            if !is_inside(&key) || dump.has_expired() {
                return None;
            }
            if owned.iter().any(|owned| owned.contains(&slot_of(&key))) {
                return Some(Change::to(key, dump));
            }
            strays.push((database, key, dump));
            None
        };
        copier.copy(&mut other, sort).await?;
        rules.extend(rules::of(&mut other, Selection::ALL).await?.into_iter().filter(|rule| is_inside(&rule.source)));
        for (name, code) in functions::of(&mut other).await? {
            libraries.entry(name).or_insert(code);
        }
    }
    for (database, key, dump) in strays {
        if let [Written::Refused(why)] = &copier.target.put(database, &[(&key, &dump)], false).await?[..] {
            copier.tally.refused(&key_in(database, &key), why);
        }
    }
    rules::copy(&mut copier, &rules).await?;
    functions::copy(&mut copier, &libraries, &libraries).await?;
    Ok((united, copier.tally.outcome()))
}

async fn keep_only(node: &mut Scratch, is_kept: impl Fn(&[u8]) -> bool) -> Result<(), Trouble> {
    let mut snapshot = node.snapshot(Selection::ALL).await?;
    while let Some(Batch { database, mut keys, .. }) = snapshot.next_batch()? {
        node.select(database).await?;
        keys.retain(|key| !is_kept(key));
        if !keys.is_empty() {
            keys.insert(0, b"UNLINK".to_vec());
            node.ask(&keys).await?;
        }
    }
    Ok(())
}

/// The state of a new node that has the shard's slots, and knows no other node.
fn nodes_file(shard: Shard) -> String {
    let id: String = (0..5).map(|part| format!("{:08x}", RandomState::new().hash_one(part) >> 32)).collect();
    let epoch = shard.number + 1;
    let slots = shard.slots();
    format!(
        "{id} :0@0 myself,master - 0 0 {epoch} connected {}-{}\nvars currentEpoch {epoch} lastVoteEpoch 0\n",
        slots.start,
        slots.end - 1
    )
}
