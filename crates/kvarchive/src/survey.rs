//! Reads all writes of an archive in the order of their positions, for `--deletions` and `--history`.

use crate::catalog::{Catalog, Object};
use crate::expiries::{BaseReader, Effect, Expiries};
use crate::object::Span;
use crate::report::{self, Progress, time};
use crate::store::Store;
use crate::vocabulary::Vocabulary;
use crate::writes::{Write, Writes};
use crate::{Outcome, Trouble};
use futures_util::StreamExt;

pub(crate) struct Survey<'a> {
    pub store: &'a Store,
    pub catalog: &'a Catalog,
    pub vocabulary: &'a Vocabulary,
    /// The first second of interest.
    pub since: i64,
}

/// A write, with what its surroundings say of it.
pub(crate) struct Sighting<'a> {
    pub shard: &'a str,
    pub write: Write<'a>,
    pub effect: Effect,
    /// Its second, on a clock that never goes back.
    pub tick: i64,
}

/// A whole base in a log's part of the stream: its offset, and its parts.
type Base<'a> = (u64, Vec<&'a Object>);

struct Log<'a> {
    object: &'a Object,
    span: Span,
    begins_run: bool,
    base: Option<Base<'a>>,
}

/// What is known at a place in one shard's stream.
#[derive(Default)]
struct Reading<'a> {
    shard: &'a str,
    expiries: Expiries,
    /// The base that gives the expiries once the writes reach it.
    base: Option<&'a Base<'a>>,
    /// The first base is still to come. Until then an expiry looks like a DEL, and no point can be restored.
    is_blind: bool,
    has_begun: bool,
    second: i64,
    /// How far the clock has gone back so far.
    steps: i64,
    unread: usize,
}

impl Survey<'_> {
    /// Goes through the shards in turn. What cannot be read is named, and makes the outcome partial.
    pub(crate) async fn read(&self, mut visit: impl FnMut(&Sighting<'_>)) -> Result<Outcome, Trouble> {
        let shards: Vec<_> = self.catalog.shards().into_iter().map(|shard| (shard, self.logs(shard))).collect();
        let bytes = shards.iter().flat_map(|(_, logs)| logs).map(|log| log.object.bytes).sum();
        let mut progress = Progress::of_bytes("Reading", bytes);
        let mut unread = 0;
        for (shard, logs) in &shards {
            unread += self.read_shard(shard, logs, &mut progress, &mut visit).await?;
        }
        drop(progress);
        for (shard, _) in &shards {
            for gap in self.catalog.gaps(shard).into_iter().filter(|[_, end]| *end > self.since) {
                let [from, to] = gap.map(time);
                report::say(&format!("Shard {shard} has a gap from {from} to {to}, whose writes may be missing here."));
            }
        }
        if unread > 0 {
            report::say(&format!("{unread} objects could not be read, so this is not all."));
        }
        Ok(if unread > 0 || self.vocabulary.has_met_unknown() { Outcome::Partial } else { Outcome::Whole })
    }

    /// From the last base before the seconds of interest.
    fn logs(&self, shard: &str) -> Vec<Log<'_>> {
        let mut logs = Vec::new();
        for run in self.catalog.runs(shard) {
            let mut bases = Vec::from_iter(self.catalog.bases(run.id));
            for (index, (span, object)) in run.logs.into_iter().enumerate() {
                let base = bases.extract_if(.., |(offset, _)| (span.from..=span.to).contains(offset)).last();
                logs.push(Log { object, span, begins_run: index == 0, base });
            }
        }
        let recent = logs.iter().position(|log| log.span.last >= self.since.max(1)).unwrap_or(logs.len());
        let old = logs[..recent].iter().rposition(|log| log.span.last > 0).unwrap_or(0);
        logs.split_off(logs[..old].iter().rposition(|log| log.base.is_some()).unwrap_or(0))
    }

    /// Returns how many objects could not be read.
    async fn read_shard(
        &self,
        shard: &str,
        logs: &[Log<'_>],
        progress: &mut Progress,
        visit: &mut impl FnMut(&Sighting<'_>),
    ) -> Result<usize, Trouble> {
        let objects: Vec<&Object> = logs.iter().map(|log| log.object).collect();
        let mut contents = self.store.get_all(&objects).zip(futures_util::stream::iter(logs));
        let mut writes = Writes::new(self.vocabulary, self.catalog.newest(shard).map_or(0, |(last, _)| last));
        let mut first_run = logs.iter().enumerate().take_while(|(index, log)| *index == 0 || !log.begins_run);
        let is_blind = first_run.any(|(_, log)| log.base.is_some());
        let mut reading = Reading { shard, is_blind, ..Reading::default() };
        let mut needs_base = true;
        while let Some(((_, content), log)) = contents.next().await {
            progress.add(log.object.bytes);
            // A history that goes on from its parent's last log may begin amid a command.
            let goes_on = writes.end() == Some(log.span.from) && log.span.from > 0;
            if (log.begins_run && !goes_on) || writes.end().is_some_and(|end| end < log.span.from) {
                self.deliver(writes.finish(), &mut reading, visit).await;
                reading.is_blind &= reading.base.take().is_none();
                needs_base = true;
            }
            if needs_base && log.base.is_some() {
                reading.base = log.base.as_ref();
                needs_base = false;
            }
            let content = match content {
                Ok(content) => content,
                Err(trouble) => {
                    report::say(&format!("{trouble} Its commands are left out."));
                    reading.unread += 1;
                    continue;
                }
            };
            if writes.end().is_none() {
                let header = &content.header;
                let floor = (log.span.first > 0).then_some(header.floor);
                let known = [header.boundary, floor, log.base.as_ref().map(|(offset, _)| *offset)].into_iter().flatten();
                let boundaries = known.chain(header.marks.iter().map(|mark| mark.end));
                if let Some(offset) = boundaries.filter(|offset| (log.span.from..=log.span.to).contains(offset)).min() {
                    writes.start_at(offset);
                }
            }
            self.deliver(writes.read(log.object, &content, log.span.to)?, &mut reading, visit).await;
        }
        self.deliver(writes.finish(), &mut reading, visit).await;
        Ok(reading.unread)
    }

    async fn deliver(&self, writes: Vec<Write<'_>>, reading: &mut Reading<'_>, visit: &mut impl FnMut(&Sighting<'_>)) {
        for write in writes {
            if let Some((_, parts)) = reading.base.take_if(|(offset, _)| *offset <= write.offsets.start) {
                reading.is_blind = false;
                match self.expiries_of(parts).await {
                    Ok(expiries) => reading.expiries = expiries,
                    Err(trouble) => {
                        report::say(&format!("{trouble} The expiries of its keys count as deletions."));
                        reading.unread += 1;
                    }
                }
            }
            if write.second < reading.second {
                reading.steps += reading.second - write.second + 1;
            }
            reading.second = write.second;
            reading.has_begun |= write.second >= self.since;
            let effect = match reading.expiries.note(&write) {
                Effect::Deletion if reading.is_blind && write.words().len() == 2 => Effect::Other,
                effect => effect,
            };
            if reading.has_begun {
                visit(&Sighting { shard: reading.shard, effect, tick: write.second + reading.steps, write });
            }
        }
    }

    async fn expiries_of(&self, parts: &[&Object]) -> Result<Expiries, Trouble> {
        let mut progress = Progress::of_bytes("Reading a snapshot", parts.iter().map(|part| part.bytes).sum());
        let mut reader = BaseReader::new();
        let mut contents = self.store.get_all(parts);
        while let Some((part, content)) = contents.next().await {
            reader.read(content?.payload())?;
            progress.add(part.bytes);
        }
        Ok(reader.expiries)
    }
}
