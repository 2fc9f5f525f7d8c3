//! The actions of `--restore`: finds the objects of a moment, and makes a directory, live keys or a proof of them.

use crate::catalog::{Catalog, Object, Plan};
use crate::copy::{Selection, Target, copy};
use crate::discovery::Discovery;
use crate::object::MAIN_SHARD;
use crate::options::{Moment, Shard};
use crate::report::{self, Progress, time};
use crate::scratch::{self, Scratch};
use crate::source::Source;
use crate::store::{Store, Use};
use crate::{MakeTls, Options, Trouble, deletions, files};
use futures_util::StreamExt;
use indicatif::HumanBytes;
use kvops::compare::{SLOTS, slot_of};
use std::collections::{BTreeSet, HashMap};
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

/// The data of one moment.
struct State<'a> {
    /// For the user.
    when: String,
    /// For each shard: its objects, and the slots that it had.
    shards: Vec<(Plan<'a>, Vec<Range<usize>>)>,
}

pub(crate) async fn run(url: &str, options: &Options, tls: &MakeTls<'_>) -> Result<(), Trouble> {
    let actions = [options.list, options.deletions.is_some(), options.check, options.into.is_some(), options.directory.is_some()];
    if actions.into_iter().filter(|is_given| *is_given).count() != 1 {
        return Err("--restore needs one of --dir, --into, --list, --deletions and --check.".to_owned());
    }
    let node_arguments = options.node_config.as_deref().map_or(Ok(Vec::new()), scratch::arguments_from)?;
    let store = Store::open(url, Use::Read, options.instance_credentials)?;
    let archive = Archive { catalog: store.list().await?, store, options, node_arguments };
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
    let state = archive.state(options.to.ok_or("Say with --to which moment to restore; --list shows them.")?).await?;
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

    // ---- finding a moment ----

    async fn state(&self, moment: Moment) -> Result<State<'_>, Trouble> {
        match moment {
            Moment::Second(second) => self.state_at(second).await,
            Moment::Latest => self.latest_state().await,
        }
    }

    async fn state_at(&self, moment: i64) -> Result<State<'_>, Trouble> {
        let mut shards = Vec::new();
        let mut found = BTreeSet::new();
        let mut needed = BTreeSet::new();
        for shard in self.catalog.shards() {
            let Some(log) = self.catalog.log_at(shard, moment) else { continue };
            let header = self.store.get(&log.name).await?.header;
            needed.extend(header.shards.iter().cloned().chain((shard == MAIN_SHARD).then(|| shard.to_owned())));
            if let Some(plan) = self.catalog.plan(&log.name.id, header.offset_at(moment), moment) {
                found.insert(shard.to_owned());
                shards.push((plan, header.slots));
            }
        }
        let any = || self.catalog.shards().into_iter().max_by_key(|shard| self.catalog.newest(shard).map(|(last, _)| last));
        match needed.difference(&found).next().map(String::as_str).or_else(|| any().filter(|_| found.is_empty())) {
            Some(lacking) => Err(self.refusal(lacking, moment)),
            None => Ok(State { when: time(moment), shards }),
        }
    }

    /// Without a cluster that is all of the newest stream, also the writes of its last, unfinished second.
    async fn latest_state(&self) -> Result<State<'_>, Trouble> {
        let newest =
            self.catalog.shards().into_iter().filter_map(|shard| self.catalog.newest(shard)).max_by_key(|(last, _)| *last);
        let (last, log) = newest.ok_or("The archive has no moment yet.")?;
        let header = self.store.get(&log.name).await?.header;
        if log.name.shard != MAIN_SHARD {
            let lasts = header.shards.iter().filter_map(|shard| self.catalog.newest(shard)).map(|(last, _)| last);
            return self.state_at(lasts.min().unwrap_or(last)).await;
        }
        let plan = self.catalog.plan(&log.name.id, header.settled, last).ok_or_else(|| self.refusal(MAIN_SHARD, last))?;
        Ok(State { when: format!("the archive's end, just after {}", time(last)), shards: vec![(plan, Vec::new())] })
    }

    fn refusal(&self, shard: &str, moment: i64) -> Trouble {
        let windows = self.catalog.windows(shard);
        let before = windows.iter().map(|window| *window.end()).rfind(|last| *last < moment);
        let after = windows.iter().map(|window| *window.start()).find(|first| *first > moment);
        let why = match (before.map(time), after.map(time)) {
            (Some(before), Some(after)) => format!("it is in a gap. The nearest moments are {before} and {after}"),
            (None, Some(first)) => format!("it is before the first moment, {first}"),
            (Some(last), None) if self.catalog.log_at(shard, moment).is_some() => {
                format!("it is behind a gap. The last moment is {last}")
            }
            (Some(last), None) => format!("it is after the last moment, {last}"),
            (None, None) => "there is no base with the logs that follow it".to_owned(),
        };
        let of_shard = if shard == MAIN_SHARD { String::new() } else { format!(" for shard {shard}") };
        format!("{} cannot be restored{of_shard}: {why}.", time(moment))
    }

    // ---- using it ----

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
        let objects: Vec<&Object> = self.catalog.objects().collect();
        let mut progress = Progress::of_bytes("Verifying", objects.iter().map(|object| object.bytes).sum());
        let mut contents = self.store.get_all(&objects);
        let mut unreadable = Vec::new();
        while let Some((object, content)) = contents.next().await {
            unreadable.extend(content.err().map(|trouble| (object, trouble)));
            progress.add(object.bytes);
        }
        drop(progress);
        if !unreadable.is_empty() {
            // The archiver may have removed some meanwhile.
            let now = self.store.list().await?;
            let listed: BTreeSet<_> = now.objects().map(|object| &object.name).collect();
            unreadable.retain(|(object, _)| listed.contains(&object.name));
        }
        for (_, trouble) in &unreadable {
            report::print(trouble);
        }
        self.list();
        let state = self.state(self.options.to.unwrap_or(Moment::Latest)).await?;
        let mut keys = 0;
        for (plan, _) in &state.shards {
            let (mut node, _directory) = self.load(plan, &std::env::temp_dir()).await?;
            keys += node.databases().await?.iter().map(|(_, keys)| keys).sum::<u64>();
        }
        report::print(&format!("A node has loaded {keys} keys of {}.", state.when));
        match unreadable.len() {
            0 => Ok(()),
            count => {
                Err(format!("{count} of {} objects are damaged. Delete them; --list then shows what is left.", objects.len()))
            }
        }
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
