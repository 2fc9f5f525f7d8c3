//! The archiver's state for Prometheus.

use crate::Trouble;
use crate::catalog::Catalog;
use crate::discovery::Layout;
use crate::report;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, header};
use hyper_util::rt::TokioIo;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::{JoinSet, spawn_local};

/// A connection has so long for its one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECTIONS_MAX: usize = 32;

pub(crate) struct Metrics {
    /// In Unix seconds. A shard without a restorable moment is as old as this.
    started: i64,
    /// The newest restorable moment of each shard.
    moments: RefCell<BTreeMap<String, i64>>,
    /// The shards that a restore needs now.
    shards: RefCell<Vec<String>>,
    gaps: Cell<u64>,
    /// In Unix seconds; 0: there was none. A counter would hide what happens before the first scrape.
    last_gap: Cell<i64>,
    last_loss: Cell<i64>,
    stored_bytes: Cell<u64>,
}

impl Metrics {
    pub(crate) fn new() -> Metrics {
        Metrics {
            started: report::now(),
            moments: RefCell::default(),
            shards: RefCell::default(),
            gaps: Cell::new(0),
            last_gap: Cell::new(0),
            last_loss: Cell::new(0),
            stored_bytes: Cell::new(0),
        }
    }

    pub(crate) fn note_catalog(&self, catalog: &Catalog) {
        let newest = |shard: &str| Some((shard.to_owned(), *catalog.windows(shard).last()?.end()));
        self.moments.replace(catalog.shards().into_iter().filter_map(newest).collect());
    }

    pub(crate) fn note_layout(&self, layout: &Layout) {
        let needed = layout.iter().filter(|(_, primary)| primary.node_id.is_none() || !primary.slots.is_empty());
        self.shards.replace(needed.map(|(shard, _)| shard.clone()).collect());
    }

    pub(crate) fn note_upload(&self, shard: &str, bytes: usize, restorable: Option<i64>) {
        self.stored_bytes.set(self.stored_bytes.get() + bytes as u64);
        self.moments.borrow_mut().extend(restorable.map(|moment| (shard.to_owned(), moment)));
    }

    /// The newest moment of each shard that the store has been given.
    pub(crate) fn moments(&self) -> BTreeMap<String, i64> {
        self.moments.borrow().clone()
    }

    /// The store lacks objects that the shard's newest moment needs.
    pub(crate) fn note_loss(&self, shard: &str) {
        self.moments.borrow_mut().remove(shard);
        self.last_loss.set(report::now());
    }

    pub(crate) fn note_gap(&self) {
        self.gaps.set(self.gaps.get() + 1);
        self.last_gap.set(report::now());
    }

    /// Answers any request there from now on.
    pub(crate) async fn serve(self: &Rc<Self>, address: SocketAddr) -> Result<(), Trouble> {
        let listener = TcpListener::bind(address).await.map_err(|error| format!("--archive-metrics {address}: {error}"))?;
        let metrics = self.clone();
        spawn_local(async move {
            let mut connections = JoinSet::new();
            loop {
                while connections.len() >= CONNECTIONS_MAX {
                    connections.join_next().await;
                }
                let Ok((stream, _)) = listener.accept().await else {
                    tokio::time::sleep(CONNECTION_TIMEOUT).await;
                    continue;
                };
                let metrics = metrics.clone();
                let answer = service_fn(move |_| {
                    let response = Response::builder().header(header::CONTENT_TYPE, "text/plain; version=0.0.4");
                    std::future::ready(response.body(Full::new(Bytes::from(metrics.text()))))
                });
                let served = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(stream), answer);
                connections.spawn_local(tokio::time::timeout(CONNECTION_TIMEOUT, served));
            }
        });
        Ok(())
    }

    fn text(&self) -> String {
        let moments = self.moments.borrow();
        let of_shards = self.shards.borrow().iter().map(|shard| moments.get(shard).copied().unwrap_or(self.started)).min();
        let newest = of_shards.or(moments.values().copied().max()).unwrap_or(self.started);
        let series = [
            (
                "age_seconds",
                "gauge",
                "The age of the newest restore point.",
                // A moment in the future is as wrong as an old one.
                report::now().abs_diff(newest),
            ),
            (
                "gaps_total",
                "counter",
                "How often a stream could not be continued, so that a new snapshot was needed.",
                self.gaps.get(),
            ),
            ("last_gap_time_seconds", "gauge", "When the last gap was found, or 0.", self.last_gap.get() as u64),
            (
                "last_loss_time_seconds",
                "gauge",
                "When the store was last found to have lost objects, or 0.",
                self.last_loss.get() as u64,
            ),
            ("stored_bytes_total", "counter", "Bytes that the store has taken.", self.stored_bytes.get()),
        ];
        let lines = series.map(|(name, kind, help, value)| {
            format!("# HELP kvcore_archive_{name} {help}\n# TYPE kvcore_archive_{name} {kind}\nkvcore_archive_{name} {value}\n")
        });
        lines.concat()
    }
}
