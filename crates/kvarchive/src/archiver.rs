//! The process of `--archive`: keeps a follower for each shard's primary, and looks after the store.

use crate::catalog::{Catalog, Object};
use crate::discovery::{Discovery, Layout};
use crate::fault::Cause;
use crate::metrics::Metrics;
use crate::object::{MAIN_SHARD, Name};
use crate::owner::{self, Owner};
use crate::report::{self, Repeating};
use crate::source::{Report, Source};
use crate::store::{Store, Use};
use crate::{MakeTls, Options, Trouble, follower, retention, stop_signal};
use kvops::address::Address;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, timeout};

const DISCOVERY_PERIOD: Duration = Duration::from_secs(1);
/// A listing has an object for every five seconds that are kept, so it is made seldom. The first is early, as another archiver may
/// have begun at the same time.
const LISTING_PERIOD: Duration = Duration::from_secs(3600);
const FIRST_LISTING: Duration = Duration::from_secs(10);
/// How often one object is read, to notice a store that was emptied.
const PROBE_PERIOD: Duration = Duration::from_secs(30);
/// How long the last objects may take after a signal.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// What the followers share.
pub(crate) struct Archiver {
    pub store: Store,
    pub source: Rc<Source>,
    pub base_every: Duration,
    pub layout: RefCell<Layout>,
    /// When the signal to stop came.
    pub stopped: Cell<Option<Instant>>,
    pub metrics: Rc<Metrics>,
    /// See [`owner::addresses`].
    pub addresses: Vec<String>,
    /// The highest number of a turn in the archive.
    pub last_turn: Cell<u32>,
    /// When the last write of any shard has got its second.
    pub written: Cell<Option<Instant>>,
    /// The shards that have to begin anew, as the store has lost their objects.
    pub lost: RefCell<BTreeSet<String>>,
}

type Followers = BTreeMap<String, JoinHandle<()>>;

pub(crate) async fn run(url: &str, options: &Options, tls: MakeTls) -> Result<(), Trouble> {
    let source = Rc::new(Source::new(&options.from, options, tls)?);
    let archiver = Rc::new(Archiver {
        store: Store::open(url, Use::Write, options.instance_credentials).await?,
        addresses: owner::addresses(&source),
        source,
        base_every: options.base_every,
        layout: RefCell::default(),
        stopped: Cell::new(None),
        metrics: Rc::new(Metrics::new()),
        last_turn: Cell::new(0),
        written: Cell::new(None),
        lost: RefCell::default(),
    });
    if let Some(address) = options.archive_metrics {
        archiver.metrics.serve(address).await?;
    }
    let mut followers = Followers::new();
    tokio::select! {
        refusal = supervise(&archiver, options, &mut followers) => return Err(refusal),
        () = stop_signal() => {}
    }
    archiver.stopped.set(Some(Instant::now()));
    let ended = timeout(STOP_TIMEOUT, futures_util::future::join_all(followers.into_values())).await;
    ended.map_err(|_| "The archiver ends, and the store lacks the last writes.")?;
    report::log("The archiver ends.");
    Ok(())
}

/// Ends only if the archive is another server's.
async fn supervise(archiver: &Rc<Archiver>, options: &Options, followers: &mut Followers) -> Trouble {
    let catalog = archiver.store.list_patiently().await;
    let mut discovery = Discovery::new(archiver.source.clone(), options.primary_name.clone());
    if !options.take_over
        && let Err(refusal) = claim(archiver, &catalog, &mut discovery).await
    {
        return refusal;
    }
    archiver.metrics.note_catalog(&catalog);
    archiver.last_turn.set(catalog.last_turn());
    tokio::select! {
        never = follow_layout(archiver, discovery, catalog, followers) => match never {},
        refusal = tend_store(archiver, options.keep) => refusal,
    }
}

/// Fails if the archive is another server's.
async fn claim(archiver: &Archiver, catalog: &Catalog, discovery: &mut Discovery) -> Result<(), Trouble> {
    let Some(owner) = Owner::of(&archiver.store, catalog).await else { return Ok(()) };
    if owner.has_address(&archiver.addresses) {
        if let Some(Ok(primary)) = owner.header.primary.as_deref().filter(|_| owner.name.shard == MAIN_SHARD).map(Address::parse)
        {
            discovery.recall(primary.endpoint, owner.name.id);
        }
        return Ok(());
    }
    let mut troubles = Repeating::default();
    loop {
        match has_present_history(catalog, discovery).await {
            Ok(is_own) => return is_own.ok_or_else(|| owner.refusal()),
            Err(trouble) => troubles.log(format!("No primary is found. {trouble}")),
        }
        sleep(DISCOVERY_PERIOD).await;
    }
}

async fn has_present_history(catalog: &Catalog, discovery: &mut Discovery) -> Result<bool, Trouble> {
    let layout = discovery.find().await?;
    let Some(primary) = layout.get(MAIN_SHARD) else {
        return Ok(catalog.shards().iter().any(|shard| layout.contains_key(*shard)));
    };
    let (ids, _) = discovery.histories(&primary.endpoint).await.map_err(|why| format!("{}: {why}.", primary.endpoint))?;
    Ok(ids.iter().any(|id| catalog.has_history(id)))
}

async fn follow_layout(
    archiver: &Rc<Archiver>,
    mut discovery: Discovery,
    catalog: Catalog,
    followers: &mut Followers,
) -> Infallible {
    let mut first_catalog = Some(catalog);
    let mut troubles = Repeating::default();
    loop {
        match discovery.find().await {
            Ok(layout) => {
                troubles.end();
                archiver.metrics.note_layout(&layout);
                archiver.layout.replace(layout.clone());
                followers.retain(|_, follower| !follower.is_finished());
                let new: Vec<String> = layout.into_keys().filter(|shard| !followers.contains_key(shard)).collect();
                if !new.is_empty() {
                    let catalog = match first_catalog.take() {
                        Some(catalog) => catalog,
                        None => archiver.store.list_patiently().await,
                    };
                    followers.extend(new.into_iter().map(|shard| start(archiver, shard, &catalog)));
                }
            }
            Err(trouble) => troubles.log(format!("No primary is found. {trouble}")),
        }
        sleep(DISCOVERY_PERIOD).await;
    }
}

fn start(archiver: &Rc<Archiver>, shard: String, catalog: &Catalog) -> (String, JoinHandle<()>) {
    let mut own = Catalog::default();
    for object in catalog.objects().filter(|object| object.name.shard == shard) {
        own.add(object.clone());
    }
    (shard.clone(), spawn_local(follower::run(archiver.clone(), shard, own)))
}

/// Removes what has expired, and notices what the store has lost. Ends if another server has taken the archive.
async fn tend_store(archiver: &Archiver, keep: Duration) -> Trouble {
    let first_turn = archiver.last_turn.get();
    sleep(FIRST_LISTING.min(keep)).await;
    loop {
        let stored = archiver.metrics.moments();
        let catalog = archiver.store.list_patiently().await;
        archiver.last_turn.update(|number| number.max(catalog.last_turn()));
        let shards = Vec::from_iter(archiver.layout.borrow().keys().cloned());
        if catalog.last_turn() > first_turn
            && let Some(owner) = Owner::of(&archiver.store, &catalog).await
            && !owner.has_address(&archiver.addresses)
            && let Ok(false) = is_same_server(archiver, &owner).await
        {
            return owner.refusal();
        }
        for shard in &shards {
            if stored.get(shard).is_some_and(|moment| !catalog.windows(shard).iter().any(|window| window.contains(moment))) {
                report::log(&format!(
                    "Shard {shard}: the store has lost objects that the newest restore point needs. A snapshot is taken."
                ));
                archiver.metrics.note_loss(shard);
                archiver.lost.borrow_mut().insert(shard.clone());
            }
        }
        expire(&archiver.store, retention::expired(&catalog, &shards, keep.as_secs() as i64)).await;
        let probe = owner::newest_turn(&catalog);
        drop(catalog);
        let _is_due = timeout(LISTING_PERIOD.min(keep), await_absence(&archiver.store, probe)).await;
    }
}

/// Whether another archiver, with other addresses, follows one of this one's histories or shards.
async fn is_same_server(archiver: &Archiver, owner: &Owner) -> Result<bool, Trouble> {
    let Some(primary) = archiver.layout.borrow().get(&owner.name.shard).cloned() else { return Ok(false) };
    let report = Report::fetch(&mut archiver.source.introduce(&primary.endpoint).await?, i64::MAX).await?;
    Ok(owner.name.shard != MAIN_SHARD
        || report.id == owner.name.id
        || report.parent.is_some_and(|(parent, _)| parent == owner.name.id))
}

/// Ends when the object is gone, or after one period if there is none.
async fn await_absence(store: &Store, object: Option<Name>) {
    loop {
        sleep(PROBE_PERIOD).await;
        let Some(name) = &object else { return };
        if store.get(name).await.is_err_and(|fault| fault.cause() == Cause::Absent) {
            return;
        }
    }
}

async fn expire(store: &Store, objects: Vec<&Object>) {
    let mut deleted = 0;
    let mut troubles = Vec::new();
    for object in objects {
        match store.delete(&object.name).await {
            Ok(()) => deleted += 1,
            Err(trouble) => troubles.push(trouble),
        }
    }
    if deleted > 0 {
        report::log(&format!("{deleted} objects have expired, and are deleted."));
    }
    if let Some(first) = troubles.first() {
        report::log(&format!("{} objects have expired, and stay for now. {first}", troubles.len()));
    }
}
