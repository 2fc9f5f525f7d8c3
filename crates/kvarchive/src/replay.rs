//! Replays a shard's stream twice at once: as it was, in a scratch node, and without a mistake, into files.
//!
//! A later write that depends on the mistake is put right on its way into the files. A pop removes the element that its client got,
//! and a key expires at the time that it has without the mistake.

use crate::Trouble;
use crate::catalog::Plan;
use crate::expiries::{BaseReader, Effect, Expiries, hash_of};
use crate::files::Files;
use crate::loader::Loader;
use crate::omission::Omission;
use crate::private::Private;
use crate::queues::{self, End};
use crate::report::Progress;
use crate::scratch::{NodeConfig, Scratch};
use crate::writes::{Write, Writes};
use futures_util::StreamExt;
use kvops::client::Value;
use std::collections::HashMap;

/// The replies of the scratch node are read after so many commands, or bytes of them.
const PIPELINE_COMMANDS: usize = 256;
const PIPELINE_BYTES: u64 = 1 << 20;

pub(crate) struct Replayed {
    /// Has the data as it really was at the plan's end.
    pub actual: Scratch,
    /// Has the files without the mistake.
    pub wanted: Private,
    /// Where clients have last pushed to each list, by the hash of its key.
    pub pushes: HashMap<u64, End>,
    /// Marks the pushes by which this undo returns elements.
    pub marker: Vec<u8>,
    /// How many commands are left out.
    pub omitted: u64,
}

/// One course of events.
struct Course {
    files: Files,
    expiries: Expiries,
}

/// The real course from the mistake on.
struct Actual {
    node: Scratch,
    expiries: Expiries,
    unanswered: usize,
    unanswered_bytes: u64,
}

struct Courses<'a> {
    config: &'a NodeConfig,
    omission: Omission<'a>,
    markers: Vec<Vec<u8>>,
    wanted: Course,
    /// Up to the mistake, the real course goes into files of its own.
    shared: Option<Course>,
    actual: Option<Actual>,
    pushes: HashMap<u64, End>,
    omitted: u64,
}

pub(crate) async fn run(loader: &Loader<'_>, plan: &Plan<'_>, omission: Omission<'_>) -> Result<Replayed, Trouble> {
    let mut progress = Progress::of_bytes("Replaying", plan.objects().map(|object| object.bytes).sum());
    let mut base = BaseReader::new();
    let files = Files::download(loader.store, plan, Private::new(loader.parent)?, &mut progress, |part| base.read(part)).await?;
    let shared = Course { files: files.with_same_base(Private::new(loader.parent)?)?, expiries: base.expiries.clone() };
    let mut courses = Courses {
        config: loader.config,
        markers: omission.beginnings().map(queues::marker).collect(),
        omission,
        wanted: Course { files, expiries: base.expiries },
        shared: Some(shared),
        actual: None,
        pushes: HashMap::new(),
        omitted: 0,
    };
    let mut writes = Writes::new(loader.vocabulary, loader.second);
    writes.start_at(plan.start.offset);
    let objects: Vec<_> = plan.logs.iter().map(|(object, _)| *object).collect();
    let mut contents = loader.store.get_all(&objects).zip(futures_util::stream::iter(&plan.logs));
    while let Some(((object, content), (_, offsets))) = contents.next().await {
        for write in writes.read(object, &content?, offsets.end)? {
            courses.take(&write).await?;
        }
        progress.add(object.bytes);
    }
    for write in writes.finish() {
        courses.take(&write).await?;
    }
    courses.omission.check()?;
    courses.part().await?;
    let mut actual = courses.actual.expect("the courses have parted");
    actual.drain().await?;
    let marker = courses.markers.swap_remove(0);
    let wanted = courses.wanted.files.finish()?;
    Ok(Replayed { actual: actual.node, wanted, pushes: courses.pushes, marker, omitted: courses.omitted })
}

impl Courses<'_> {
    async fn take(&mut self, write: &Write<'_>) -> Result<(), Trouble> {
        if let Some((key, end)) = queues::push_of(write) {
            self.pushes.insert(hash_of(key), end);
        }
        let effect = match (&mut self.shared, &mut self.actual) {
            (Some(shared), _) => shared.expiries.note(write),
            (_, Some(actual)) => {
                self.wanted.expire_unlike(write, &actual.expiries)?;
                actual.expiries.note(write)
            }
            _ => unreachable!("the real course is in files or in a node"),
        };
        let is_omitted = self.omission.has(write, effect);
        if is_omitted {
            self.omitted += 1;
            self.part().await?;
        }
        let Some(actual) = &mut self.actual else {
            if let Some(shared) = &mut self.shared {
                shared.files.add(write.database(), write.words().iter())?;
            }
            return self.wanted.add(write);
        };
        let reply = actual.run(write, queues::is_pop(write)).await?;
        let key = write.words().get(1).unwrap_or_default();
        let lives_on = effect == Effect::Expiry && !self.wanted.expiries.is_past(write.database(), key, write.latest + 1);
        if is_omitted || lives_on || queues::is_return(write, &self.markers) {
            return Ok(());
        }
        let Some(commands) = reply.as_ref().and_then(|reply| queues::by_element(write, reply)) else {
            return self.wanted.add(write);
        };
        for words in commands {
            self.wanted.files.add(write.database(), words.into_iter())?;
        }
        Ok(())
    }

    /// Loads what both courses share into the node of the real one, unless that runs already.
    async fn part(&mut self) -> Result<(), Trouble> {
        if let Some(Course { files, expiries }) = self.shared.take() {
            let node = Scratch::start(files.finish()?, self.config, 1).await?;
            self.actual = Some(Actual { node, expiries, unanswered: 0, unanswered_bytes: 0 });
        }
        Ok(())
    }
}

impl Course {
    fn add(&mut self, write: &Write<'_>) -> Result<(), Trouble> {
        self.expiries.note(write);
        self.files.add(write.database(), write.words().iter())
    }

    /// Removes the write's keys whose time has passed only in this course. The stream has no DEL for those.
    fn expire_unlike(&mut self, write: &Write<'_>, actual: &Expiries) -> Result<(), Trouble> {
        let database = write.database();
        for (key, _) in write.keys() {
            if self.expiries.is_past(database, key, write.second) && self.expiries.get(database, key) != actual.get(database, key)
            {
                self.expiries.set(database, key, None);
                self.files.add(database, [b"DEL", key].into_iter())?;
            }
        }
        Ok(())
    }
}

impl Actual {
    async fn run(&mut self, write: &Write<'_>, needs_reply: bool) -> Result<Option<Value>, Trouble> {
        if self.node.database() != write.database() {
            self.drain().await?;
            self.node.select(write.database()).await?;
        }
        self.node.queue(&write.words().iter().collect::<Vec<_>>());
        self.unanswered += 1;
        self.unanswered_bytes += write.offsets.end - write.offsets.start;
        if needs_reply || self.unanswered >= PIPELINE_COMMANDS || self.unanswered_bytes >= PIPELINE_BYTES {
            return Ok(self.drain().await?.filter(|_| needs_reply));
        }
        Ok(None)
    }

    /// Returns the last reply.
    async fn drain(&mut self) -> Result<Option<Value>, Trouble> {
        let mut last = None;
        self.unanswered_bytes = 0;
        for _ in 0..std::mem::take(&mut self.unanswered) {
            last = match self.node.any_reply().await? {
                Value::Error(error) if error.starts_with("OOM") || error.starts_with("ERR unknown command") => {
                    return Err(format!("The node that replays the writes answers {}", error.escape_debug()));
                }
                reply => Some(reply),
            };
        }
        Ok(last)
    }
}
