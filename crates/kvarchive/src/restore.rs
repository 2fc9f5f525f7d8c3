//! The actions of `--restore`: finds the objects of a moment, and makes a directory, live keys or a proof of them.

use crate::catalog::{Catalog, Plan};
use crate::copy::{Selection, Target, copy};
use crate::discovery::Discovery;
use crate::moment::{self, Moment, State};
use crate::options::Shard;
use crate::report::{self, time};
use crate::scratch::{self, Scratch};
use crate::source::Source;
use crate::store::{Store, Use};
use crate::{MakeTls, Options, Trouble, check, deletions, files};
use indicatif::HumanBytes;
use kvops::compare::{SLOTS, slot_of};
use std::collections::HashMap;
use std::ffi::OsString;
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use tempfile::TempDir;

const ALL_SLOTS: Range<usize> = 0..SLOTS;

struct Archive<'a> {
    store: Store,
    catalog: Catalog,
    options: &'a Options,
    /// What the scratch nodes take from `--node-config`.
    node_arguments: Vec<OsString>,
}

pub(crate) async fn run(url: &str, options: &Options, tls: MakeTls) -> Result<(), Trouble> {
    let actions = [options.list, options.deletions.is_some(), options.check, options.into.is_some(), options.directory.is_some()];
    if actions.into_iter().filter(|is_given| *is_given).count() != 1 {
        return Err("--restore needs one of --dir, --into, --list, --deletions and --check.".to_owned());
    }
    let node_arguments = options.node_config.as_deref().map_or(Ok(Vec::new()), scratch::arguments_from)?;
    let store = Store::open(url, Use::Read, options.instance_credentials).await?;
    let archive = Archive { catalog: store.list_settled().await?, store, options, node_arguments };
    let Some(last) =
        archive.catalog.shards().iter().filter_map(|shard| archive.catalog.newest(shard)).map(|(last, _)| last).max()
    else {
        return Err(format!("{url} has no archive, or none with a moment yet."));
    };
    if options.list {
        archive.list();
        return Ok(());
    }
    if let Some(keys_min) = options.deletions {
        let since = options.last.map_or(0, |duration| last - duration.as_secs() as i64);
        return deletions::show(&archive.store, &archive.catalog, keys_min, since).await;
    }
    if options.check {
        return archive.check().await;
    }
    let to = options.to.as_ref().ok_or("Say with --to which moment to restore; --list shows them.")?;
    let state = moment::state(&archive.store, &archive.catalog, to).await?;
    match (&options.into, &options.directory) {
        (Some(address), _) => archive.copy_into(&state, Source::new(std::slice::from_ref(address), options, tls)?).await,
        (_, Some(directory)) => archive.write_directory(&state, directory).await,
        _ => unreachable!("one action is given"),
    }
}

impl Archive<'_> {
    fn list(&self) {
        for shard in self.catalog.shards() {
            let bytes = self.catalog.objects().filter(|object| object.name.shard == shard).map(|object| object.bytes).sum();
            report::print(&format!("Shard {shard}, {}:", HumanBytes(bytes)));
            let windows = self.catalog.windows(shard);
            if windows.is_empty() {
                report::print("  nothing can be restored");
            }
            for window in windows {
                report::print(&format!("  {} to {}", time(*window.start()), time(*window.end())));
            }
        }
    }

    /// Downloads a shard into a new directory in `parent`.
    async fn download(&self, plan: &Plan<'_>, parent: &Path) -> Result<TempDir, Trouble> {
        let directory = tempfile::Builder::new().prefix("kvcore-restoring-").tempdir_in(parent);
        let directory = directory.map_err(|error| format!("{} cannot be written: {error}", parent.display()))?;
        files::write(&self.store, plan, directory.path()).await?;
        Ok(directory)
    }

    async fn load(&self, plan: &Plan<'_>, parent: &Path) -> Result<(Scratch, TempDir), Trouble> {
        let directory = self.download(plan, parent).await?;
        report::say("Loading the data.");
        Ok((Scratch::start(directory.path(), &self.node_arguments).await?, directory))
    }

    /// A node with the first shard, and with the selected keys of all others. Of a key that two had while it moved, the owner's counts.
    async fn unite(
        &self,
        state: &State<'_>,
        pattern: &str,
        slots: Range<usize>,
        parent: &Path,
    ) -> Result<(Scratch, TempDir), Trouble> {
        let overlap = |owned: &[Range<usize>]| {
            owned.iter().map(|owned| owned.end.min(slots.end).saturating_sub(owned.start.max(slots.start))).sum::<usize>()
        };
        let mut shards: Vec<_> = state.shards.iter().collect();
        shards.sort_by_key(|(_, owned)| std::cmp::Reverse(overlap(owned)));
        let (mut united, directory) = self.load(&shards[0].0, parent).await?;
        if slots != ALL_SLOTS {
            keep_slots(&mut united, &slots).await?;
        }
        for (plan, owned) in &shards[1..] {
            let (mut other, _directory) = self.load(plan, parent).await?;
            copy(&mut other, &mut Target::Scratch(&mut united), &Selection { pattern, slots: slots.clone(), replaced: owned })
                .await?;
        }
        Ok((united, directory))
    }

    async fn write_directory(&self, state: &State<'_>, directory: &Path) -> Result<(), Trouble> {
        let fault = |error: std::io::Error| format!("{} cannot be written: {error}", directory.display());
        let used = [files::DIRECTORY, "appendonly.aof", "dump.rdb", "nodes.conf", "majority.conf"];
        if let Some(name) = used.iter().find(|name| directory.join(name).exists()) {
            return Err(format!("{} has {name} already. Restore into a directory without a node's files.", directory.display()));
        }
        fs::create_dir_all(directory).map_err(fault)?;
        let staged = match (&state.shards[..], self.options.shard) {
            ([(plan, _)], None) => self.download(plan, directory).await?,
            (_, shard) => {
                let (united, staged) = self.unite(state, "*", shard.map_or(ALL_SLOTS, Shard::slots), directory).await?;
                united.close().await?;
                staged
            }
        };
        fs::rename(staged.path().join(files::DIRECTORY), directory.join(files::DIRECTORY)).map_err(fault)?;
        let mut flags = "--appendonly yes";
        if let Some(shard) = self.options.shard {
            files::write_synced(&directory.join("nodes.conf"), &nodes_file(shard)).map_err(fault)?;
            flags = "--appendonly yes --cluster-enabled yes";
        }
        fs::File::open(directory).and_then(|directory| directory.sync_all()).map_err(fault)?;
        report::print(&format!("Restored the data of {}. Start a node with: --dir {} {flags}", state.when, directory.display()));
        Ok(())
    }

    async fn copy_into(&self, state: &State<'_>, source: Source) -> Result<(), Trouble> {
        let source = Rc::new(source);
        let mut discovery = Discovery::new(source.clone(), self.options.primary_name.clone());
        // First, so that a wrong address costs no download.
        discovery.find().await?;
        let pattern = self.options.keys.as_deref().unwrap_or_default();
        let (mut united, _directory) = self.unite(state, pattern, ALL_SLOTS, &std::env::temp_dir()).await?;
        let mut target = Target::Live { source: &source, layout: discovery.find().await?, clients: HashMap::new() };
        let replaced = &[ALL_SLOTS][..usize::from(self.options.replace)];
        let counts = copy(&mut united, &mut target, &Selection { pattern, slots: ALL_SLOTS, replaced }).await?;
        report::print(&format!("Copied {} keys as they were at {}.", counts.copied, state.when));
        if counts.kept > 0 {
            report::print(&format!("{} more exist now, and are unchanged; --replace overwrites them.", counts.kept));
        }
        Ok(())
    }

    async fn check(&self) -> Result<(), Trouble> {
        let verdict = check::objects(&self.store, &self.catalog).await;
        self.list();
        let state = moment::state(&self.store, &self.catalog, self.options.to.as_ref().unwrap_or(&Moment::Latest)).await?;
        let mut keys = 0;
        for (plan, _) in &state.shards {
            let (mut node, _directory) = self.load(plan, &std::env::temp_dir()).await?;
            keys += node.databases().await?.iter().map(|(_, keys)| keys).sum::<u64>();
        }
        report::print(&format!("A node has loaded {keys} keys of {}.", state.when));
        verdict
    }
}

async fn keep_slots(node: &mut Scratch, slots: &Range<usize>) -> Result<(), Trouble> {
    for (database, _) in node.databases().await? {
        node.select(database).await?;
        let mut cursor = Some("0".to_owned());
        while let Some(mut keys) = node.scan(&mut cursor, "*").await? {
            keys.retain(|key| !slots.contains(&slot_of(key)));
            if !keys.is_empty() {
                keys.insert(0, b"UNLINK".to_vec());
                node.ask(&keys).await?;
            }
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
