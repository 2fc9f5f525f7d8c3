//! The process of `--archive`: keeps a follower for each shard's primary, and removes what has expired.

use crate::catalog::Catalog;
use crate::discovery::{Discovery, Layout};
use crate::metrics::Metrics;
use crate::report::{self, Repeating};
use crate::source::Source;
use crate::store::{Store, Use};
use crate::{MakeTls, Options, Trouble, follower, retention, stop_signal};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, timeout};

const DISCOVERY_PERIOD: Duration = Duration::from_secs(1);
const RETENTION_PERIOD: Duration = Duration::from_secs(3600);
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
}

type Followers = BTreeMap<String, JoinHandle<()>>;

pub(crate) async fn run(url: &str, options: &Options, tls: &MakeTls<'_>) -> Result<(), Trouble> {
    let archiver = Rc::new(Archiver {
        store: Store::open(url, Use::Write, options.instance_credentials)?,
        source: Rc::new(Source::new(&options.from, options, tls)?),
        base_every: options.base_every,
        layout: RefCell::default(),
        stopped: Cell::new(None),
        metrics: Rc::new(Metrics::new()),
    });
    if let Some(address) = options.archive_metrics {
        archiver.metrics.serve(address).await?;
    }
    let mut followers = Followers::new();
    tokio::select! {
        () = supervise(&archiver, options, &mut followers) => {}
        () = stop_signal() => {}
    }
    archiver.stopped.set(Some(Instant::now()));
    let ended = timeout(STOP_TIMEOUT, futures_util::future::join_all(followers.into_values())).await;
    ended.map_err(|_| "The archiver ends, and the store lacks the last writes.")?;
    report::log("The archiver ends.");
    Ok(())
}

async fn supervise(archiver: &Rc<Archiver>, options: &Options, followers: &mut Followers) {
    let catalog = archiver.store.list_patiently().await;
    archiver.metrics.note_catalog(&catalog);
    let mut first_catalog = Some(catalog);
    spawn_local(expire(archiver.store.clone(), options.keep));
    let mut discovery = Discovery::new(archiver.source.clone(), options.primary_name.clone());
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

async fn expire(store: Store, keep: Duration) {
    loop {
        let catalog = store.list_patiently().await;
        let mut deleted = 0;
        for object in retention::expired(&catalog, keep.as_secs() as i64) {
            match store.delete(&object.name).await {
                Ok(()) => deleted += 1,
                Err(trouble) => {
                    report::log(&trouble);
                    break;
                }
            }
        }
        if deleted > 0 {
            report::log(&format!("{deleted} objects have expired, and are deleted."));
        }
        drop(catalog);
        sleep(RETENTION_PERIOD.min(keep)).await;
    }
}
