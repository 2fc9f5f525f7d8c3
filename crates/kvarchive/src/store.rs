//! The directory or bucket of an archive, and how long it is tried. Objects are only ever put whole, read whole, listed and deleted.

use crate::Trouble;
use crate::bucket::{Bucket, Page};
use crate::catalog::{Catalog, Object};
use crate::directory::Directory;
use crate::fault::{Cause, Fault};
use crate::object::{self, Content, Name, OBJECT_BYTES_MAX};
use crate::report::{self, Repeating};
use futures_util::{Stream, StreamExt, stream};
use hyper::body::Bytes;
use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const DOWNLOADS_AT_ONCE: usize = 4;
const UPLOADS_AT_ONCE: usize = 16;
/// How long a listing or a download is tried while the store is down or busy.
const READ_PATIENCE: Duration = Duration::from_secs(300);
/// A deletion can wait for the next round of retention.
const DELETE_PATIENCE: Duration = Duration::from_secs(3);
/// How long an archiver's start waits to learn whether the bucket refuses it.
const START_PATIENCE: Duration = Duration::from_secs(10);
/// How often, and after which pause, a listing is repeated for a log that may be on its way.
const HOLE_LISTINGS: usize = 3;
const HOLE_PAUSE: Duration = Duration::from_secs(2);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The user hears this often that the store is being waited for.
const NOTICE_PERIOD: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub(crate) struct Store(Rc<Shared>);

struct Shared {
    backend: Backend,
    last_notice: Cell<Option<Instant>>,
    /// A read has used up its patience, and nothing has succeeded since. The next ones do not wait that long again.
    is_given_up: Cell<bool>,
}

enum Backend {
    Directory(Directory),
    Bucket(Bucket),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    Read,
    Write,
}

impl Store {
    /// For writing, it fails if the bucket refuses a listing, but not if it is down.
    pub(crate) async fn open(url: &str, used: Use, asks_instance: bool) -> Result<Store, Trouble> {
        let backend = if let Some(path) = url.strip_prefix("file://").filter(|path| path.starts_with('/')) {
            let directory = if used == Use::Write { Directory::create(path) } else { Directory::open(path) };
            Backend::Directory(directory.map_err(|error| format!("The archive {path} cannot be opened: {error}"))?)
        } else {
            let place = url.strip_prefix("s3://").ok_or("An archive is s3://BUCKET/PREFIX or file:///DIRECTORY.")?;
            let bucket = open_bucket(place, used, asks_instance).await;
            Backend::Bucket(bucket.map_err(|fault| fault.of("The archive cannot be opened"))?)
        };
        Ok(Store(Rc::new(Shared { backend, last_notice: Cell::new(None), is_given_up: Cell::new(false) })))
    }

    /// A directory gains nothing from several, and so never has a hole between its logs.
    pub(crate) fn uploads_at_once(&self) -> usize {
        match self.0.backend {
            Backend::Directory(_) => 1,
            Backend::Bucket(_) => UPLOADS_AT_ONCE,
        }
    }

    /// Files that are no objects of an archive are left out.
    pub(crate) async fn list(&self) -> Result<Catalog, Trouble> {
        let mut catalog = Catalog::default();
        let mut token = None;
        loop {
            let (objects, next) =
                self.read("The archive cannot be listed", async || self.0.backend.list(token.clone()).await).await?;
            for object in objects {
                catalog.add(object);
            }
            if next.is_none() {
                return Ok(catalog);
            }
            token = next;
        }
    }

    /// As [`Store::list`], but waits a little for logs that later ones have overtaken.
    pub(crate) async fn list_settled(&self) -> Result<Catalog, Trouble> {
        let mut catalog = self.list().await?;
        for _ in 0..HOLE_LISTINGS {
            if self.uploads_at_once() == 1 || !catalog.has_open_hole() {
                break;
            }
            sleep(HOLE_PAUSE).await;
            catalog.fill_holes(&self.list().await?);
        }
        Ok(catalog)
    }

    /// Tries until the store answers.
    pub(crate) async fn list_patiently(&self) -> Catalog {
        let mut troubles = Repeating::default();
        loop {
            match self.list().await {
                Ok(catalog) => return catalog,
                Err(trouble) => troubles.log(trouble),
            }
            sleep(PAUSE_MAX).await;
        }
    }

    /// Tries until the store has the object.
    pub(crate) async fn put(&self, name: &Name, frame: Vec<u8>) {
        let frame = Bytes::from(frame);
        let mut pauses = Pauses::default();
        let mut troubles = None::<Repeating>;
        while let Err(fault) = self.0.backend.put(name, frame.clone()).await {
            if fault.cause() != Cause::Passing || pauses.are_many() {
                troubles.get_or_insert_default().log(format!("The store does not take {name}, which is tried again: {fault}."));
            }
            pauses.wait().await;
        }
        if troubles.is_some() {
            report::log(&format!("The store has taken {name}."));
        }
    }

    /// Only the cause `Damaged` says anything against the object.
    pub(crate) async fn get(&self, name: &Name) -> Result<Content, Fault> {
        let get = async || {
            let frame = self.read(&format!("The object {name} cannot be read"), async || self.0.backend.get(name).await).await?;
            if frame.len() as u64 > OBJECT_BYTES_MAX {
                return Err(Fault::new(Cause::Damaged, format!("The object {name} is damaged: it is too long.")));
            }
            object::decode(name, &frame).map_err(|trouble| Fault::new(Cause::Damaged, trouble))
        };
        match get().await {
            // It may have happened on the way.
            Err(fault) if fault.cause() == Cause::Damaged => get().await,
            outcome => outcome,
        }
    }

    /// The contents in this order. The next few are read meanwhile.
    pub(crate) fn get_all<'a>(
        &'a self,
        objects: &'a [&'a Object],
    ) -> impl Stream<Item = (&'a Object, Result<Content, Fault>)> + Unpin {
        Box::pin(
            stream::iter(objects)
                .map(move |object| async move { (*object, self.get(&object.name).await) })
                .buffered(DOWNLOADS_AT_ONCE),
        )
    }

    pub(crate) async fn delete(&self, name: &Name) -> Result<(), Trouble> {
        let begun = Instant::now();
        let mut pauses = Pauses::default();
        while let Err(fault) = self.0.backend.delete(name).await {
            match fault.cause() {
                Cause::Absent => break,
                Cause::Passing if begun.elapsed() < DELETE_PATIENCE => pauses.wait().await,
                _ => return Err(fault.of(&format!("The object {name} cannot be deleted")).into()),
            }
        }
        Ok(())
    }

    /// Waits out a passing fault, and tells the user meanwhile. `failure` begins the messages.
    async fn read<T>(&self, failure: &str, attempt: impl AsyncFn() -> Result<T, Fault>) -> Result<T, Fault> {
        let Shared { last_notice, is_given_up, .. } = &*self.0;
        let mut failing_since = None;
        let mut pauses = Pauses::default();
        loop {
            let fault = match attempt().await {
                Ok(found) => {
                    is_given_up.set(false);
                    return Ok(found);
                }
                Err(fault) => fault.of(failure),
            };
            if fault.cause() != Cause::Passing || is_given_up.get() {
                return Err(fault);
            }
            let Some(left) = READ_PATIENCE.checked_sub(failing_since.get_or_insert_with(Instant::now).elapsed()) else {
                is_given_up.set(true);
                return Err(fault);
            };
            if last_notice.get().is_none_or(|notice| notice.elapsed() >= NOTICE_PERIOD) {
                last_notice.set(Some(Instant::now()));
                report::log(&format!("{fault} It is tried again for {:.0} s.", left.as_secs_f32()));
            }
            pauses.wait().await;
        }
    }
}

impl Backend {
    async fn list(&self, token: Option<String>) -> Result<Page, Fault> {
        match self {
            Backend::Directory(directory) => Ok((off_thread(directory, Directory::list).await?, None)),
            Backend::Bucket(bucket) => bucket.list(token).await,
        }
    }

    async fn put(&self, name: &Name, frame: Bytes) -> Result<(), Fault> {
        let name = name.clone();
        match self {
            Backend::Directory(directory) => off_thread(directory, move |directory| directory.put(&name, &frame)).await,
            Backend::Bucket(bucket) => bucket.put(&name, frame).await,
        }
    }

    async fn get(&self, name: &Name) -> Result<Bytes, Fault> {
        let name = name.clone();
        match self {
            Backend::Directory(directory) => off_thread(directory, move |directory| directory.get(&name).map(Bytes::from)).await,
            Backend::Bucket(bucket) => bucket.get(&name).await,
        }
    }

    async fn delete(&self, name: &Name) -> Result<(), Fault> {
        let name = name.clone();
        match self {
            Backend::Directory(directory) => off_thread(directory, move |directory| directory.delete(&name)).await,
            Backend::Bucket(bucket) => bucket.delete(&name).await,
        }
    }
}

async fn off_thread<T: Send + 'static>(
    directory: &Directory,
    work: impl FnOnce(&Directory) -> io::Result<T> + Send + 'static,
) -> Result<T, Fault> {
    let directory = directory.clone();
    Ok(tokio::task::spawn_blocking(move || work(&directory)).await.map_err(io::Error::from)??)
}

async fn open_bucket(place: &str, used: Use, asks_instance: bool) -> Result<Bucket, Fault> {
    let bucket = Bucket::open(place, asks_instance).await?;
    if used == Use::Write
        && let Ok(Err(fault)) = timeout(START_PATIENCE, bucket.list(None)).await
        && fault.cause() != Cause::Passing
    {
        return Err(fault);
    }
    Ok(bucket)
}

/// The pauses between attempts. They grow, and vary so that requests that have failed together do not return together.
#[derive(Default)]
struct Pauses(u32);

impl Pauses {
    async fn wait(&mut self) {
        let longest = PAUSE_MAX.min(PAUSE_MIN.saturating_mul(2_u32.saturating_pow(self.0)));
        let percent = 50 + RandomState::new().hash_one(self.0) as u32 % 50;
        self.0 = self.0.saturating_add(1);
        sleep(longest * percent / 100).await;
    }

    /// Any store fails a request now and then.
    fn are_many(&self) -> bool {
        self.0 >= 2
    }
}
