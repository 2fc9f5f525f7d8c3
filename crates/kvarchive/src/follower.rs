//! Archives one shard: follows its primary's stream on one connection, and asks for the times of the writes on another.
//!
//! Redis and Valkey have no such times, so a [`Sampler`] makes them.
//!
//! The stream's bytes are cut into log objects anywhere, and wait in a *spool* until the store has them, in their order.
//! When the spool is full the follower hangs up, so that the primary keeps nothing for it. It returns when there is room: without a gap
//! if the primary's backlog still reaches back, and otherwise with a new base.

use crate::archiver::Archiver;
use crate::catalog::{Catalog, Object};
use crate::discovery::Primary;
use crate::messages::Blanker;
use crate::object::{self, Header, Kind, MAIN_SHARD, Mark, Name, PAYLOAD_BYTES, Span, Start};
use crate::report::{self, Repeating};
use crate::sampler::{SAMPLE_PERIOD, Sampler};
use crate::source::{self, Backlog, Period, Raw, Report, ask};
use crate::spool::Spool;
use crate::{Trouble, base, owner};
use kvops::client::{Client, within};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

const POLL_PERIOD: Duration = Duration::from_millis(500);
/// An object ends after this time if it has writes. A write's second is known at most 1.5 s after it.
const BUSY_PERIOD: Duration = Duration::from_secs(5);
/// And after this time without any, so that the archive's last moment moves on.
const IDLE_PERIOD: Duration = Duration::from_secs(60);
/// In a cluster, a shard counts as busy for so long after another's write: a restore needs that moment from all of them.
const SHARED_PERIOD: Duration = Duration::from_secs(2);
/// If a primary's clock is further behind the last moment, the moments begin anew. Otherwise they wait for it.
const BEHIND_SECONDS_MAX: i64 = 5;
/// Compressed bytes that may wait for the store.
const SPOOL_BYTES_MAX: usize = 64 << 20;
/// A new base is due when the logs since the last are longer than twice that base, and than this.
const LOG_BYTES_MIN: u64 = 256 << 20;
const BASE_RETRY_PAUSE: Duration = Duration::from_secs(5);
/// After a signal, the follower goes on until the second of the signal is over and reported.
const LAST_WRITES: Duration = Duration::from_millis(1500);

struct Follower {
    archiver: Rc<Archiver>,
    shard: String,
    /// The shard's objects, as far as they are needed to go on. It has the spooled ones too.
    catalog: Catalog,
    /// The last moment in these objects or in the open one; 0: none.
    last_moment: i64,
    /// With the id of the history that it has followed.
    blanker: (String, Blanker),
    spool: Spool,
    troubles: Repeating,
}

/// One connection's part of the stream.
struct Session {
    id: String,
    /// The base from which this part follows, and its length. `None`: there is none yet.
    base: Option<(Start, u64)>,
    /// The open object: the offset at which it begins, its bytes and moments, and when it was begun.
    from: u64,
    bytes: Vec<u8>,
    period: Option<Period>,
    boundary: Option<u64>,
    begun: Instant,
    /// The last moment of this session's earlier objects, and the position at that moment.
    spooled: Option<Mark>,
    /// Periods that end beyond the bytes received so far.
    awaited: VecDeque<Period>,
    /// `None`: the primary has a timeline.
    sampler: Option<Sampler>,
    commit: Option<u64>,
}

/// Ends when the shard is gone or the archiver stops, and the store has all objects.
pub(crate) async fn run(archiver: Rc<Archiver>, shard: String, catalog: Catalog) {
    let (spool, uploads) = Spool::new(archiver.clone());
    let last_moment = catalog.newest(&shard).map_or(0, |(moment, _)| moment);
    let mut blanker = (String::new(), Blanker::starting_at(u64::MAX));
    if let Some((_, Object { name: name @ Name { id, kind: Kind::Log(span), .. }, .. })) = catalog.newest(&shard)
        && archiver.store.get(name).await.is_ok_and(|content| content.header.ends_whole)
    {
        blanker = (id.clone(), Blanker::starting_at(span.to));
    }
    let follower = Follower { archiver, shard, catalog, last_moment, blanker, spool, troubles: Repeating::default() };
    tokio::join!(follower.follow(), uploads);
}

impl Follower {
    async fn follow(mut self) {
        while let Some(primary) = self.primary().filter(|_| self.archiver.stopped.get().is_none()) {
            if self.spool.bytes() <= SPOOL_BYTES_MAX / 2
                && let Err(why) = self.follow_primary(&primary).await
            {
                self.troubles
                    .log(format!("Shard {}: the stream of {} is not being archived: {why}.", self.shard, primary.endpoint));
            }
            sleep(POLL_PERIOD).await;
        }
    }

    fn primary(&self) -> Option<Primary> {
        self.archiver.layout.borrow().get(&self.shard).cloned()
    }

    async fn follow_primary(&mut self, primary: &Primary) -> Result<(), Trouble> {
        let source = self.archiver.source.clone();
        let mut control = source.introduce(&primary.endpoint).await?;
        if let Some(id) = &primary.node_id
            && ask(&mut control, &["CLUSTER", "MYID"]).await?.text() != **id
        {
            return Err("another node has this address".to_owned());
        }
        let mut report = Report::fetch(&mut control, i64::MAX).await?;
        if report.backlog != Backlog::Any && source.group.is_some() {
            return Err("it is no kvcore node, so it has no replication-group".to_owned());
        }
        if report.backlog == Backlog::Absent {
            let mut client = source.introduce(&primary.endpoint).await?;
            client.queue(&["PSYNC", "?", "-1"]);
            let _asking = client.into_stream().await.map_err(|error| error.to_string())?;
            sleep(SAMPLE_PERIOD).await;
            report = Report::of_info(&mut control).await?;
        }
        let (mut stream, mut session) = self.begin(source.introduce(&primary.endpoint).await?, report).await?;
        if !self.catalog.has_last_turn(&session.id) {
            self.note_turn(&session.id, primary);
        }
        self.troubles.end();
        report::log(&format!("Shard {}: archiving the stream of {} from offset {}.", self.shard, primary.endpoint, session.from));
        let outcome = self.receive(primary, &mut control, &mut stream, &mut session).await;
        self.end_object(&mut session);
        outcome
    }

    /// Asks for the stream where the archive ends: in the primary's history, or in the one that this has forked from.
    async fn begin(&mut self, mut client: Client, report: Report) -> Result<(Raw, Session), Trouble> {
        let own_end = self.catalog.end_of(&report.id);
        self.last_moment = own_end.map(|(_, moment)| moment).filter(|moment| *moment > 0).unwrap_or(self.last_moment);
        let inherited = report
            .parent
            .filter(|_| own_end.is_none())
            .and_then(|(parent, fork)| Some((self.catalog.end_of(&parent)?.0, parent, fork)));
        let wanted = own_end.map(|(end, _)| end).or(inherited.as_ref().map(|(end, _, fork)| *end.min(fork)));
        let is_kept = |wanted: &u64| !matches!(report.backlog, Backlog::From(first) if !(first..=report.offset).contains(wanted));
        let asked = wanted.filter(is_kept).unwrap_or(report.offset);
        client.queue(&["PSYNC", &report.id, &asked.saturating_add(1).to_string()]);
        let mut stream = client.into_stream().await.map_err(|error| error.to_string())?;
        let reply = source::line(&mut stream).await?;
        let offset = reply.strip_prefix(&format!("+CONTINUE {}", report.id)).map(str::trim);
        let from = offset.and_then(|offset| if offset.is_empty() { Some(asked) } else { offset.parse().ok() });
        let from: u64 = from.ok_or_else(|| format!("it answers PSYNC with {reply}"))?;

        let mut boundary = (wanted != Some(from)).then_some(from);
        let continued = inherited.as_ref().map_or(&report.id, |(_, parent, _)| parent);
        let is_followed = boundary.is_none() && self.blanker.0 == *continued && self.blanker.1.offset() == from;
        if let Some((_, parent, fork)) = inherited.filter(|_| wanted == Some(from)) {
            boundary = (fork == from).then_some(from);
            self.enqueue(&report.id, Kind::Fork { offset: from, parent }, None, &[], None);
        }
        self.blanker.0.clone_from(&report.id);
        if !is_followed {
            self.blanker.1 = Blanker::starting_at(boundary.unwrap_or(report.offset.max(from)));
        }
        let plan = self.catalog.plan_from(&report.id, from, |_| true);
        let base = plan.map(|plan| (plan.start, (plan.base.len() * PAYLOAD_BYTES) as u64));
        if base.is_none() && self.last_moment > 0 {
            let since = report::time(self.last_moment);
            report::log(&format!(
                "Shard {}: the primary's stream does not follow from the archive, which has a gap after {since}.",
                self.shard
            ));
            self.archiver.metrics.note_gap();
        }
        let bytes = Vec::with_capacity(PAYLOAD_BYTES);
        let begun = Instant::now();
        Ok((
            stream,
            Session {
                id: report.id,
                base,
                from,
                bytes,
                period: None,
                boundary,
                begun,
                spooled: None,
                awaited: VecDeque::new(),
                sampler: (report.backlog != Backlog::Any).then(Sampler::default),
                commit: report.commit,
            },
        ))
    }

    fn note_turn(&mut self, id: &str, primary: &Primary) {
        self.archiver.last_turn.update(|number| number.saturating_add(1));
        let turn = Kind::Turn { number: self.archiver.last_turn.get(), tag: owner::tag(&self.archiver.addresses) };
        let header =
            Header { from: self.archiver.addresses.clone(), primary: Some(primary.endpoint.to_string()), ..Header::default() };
        self.enqueue(id, turn, Some(&header), &[], None);
    }

    async fn receive(
        &mut self,
        primary: &Primary,
        control: &mut Client,
        stream: &mut Raw,
        session: &mut Session,
    ) -> Result<(), Trouble> {
        let mut polls = interval(if session.sampler.is_some() { SAMPLE_PERIOD } else { POLL_PERIOD });
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut bases = JoinSet::new();
        let mut next_base = Instant::now();
        let mut heard = Instant::now();
        loop {
            tokio::select! {
                read = stream.read_buf(&mut session.bytes) => {
                    if read.map_err(|error| error.to_string())? == 0 {
                        return Err("it has closed the connection".to_owned());
                    }
                    heard = Instant::now();
                }
                Some(taken) = bases.join_next() => {
                    next_base = Instant::now() + BASE_RETRY_PAUSE;
                    self.take_base(session, taken.unwrap_or_else(|error| Err(error.to_string())));
                }
                _ = polls.tick() => {
                    let is_last = self.archiver.stopped.get().is_some_and(|stopped| stopped.elapsed() > LAST_WRITES);
                    self.poll(control, stream, session).await?;
                    if session.awaited.front().is_some_and(|period| period.end() > session.end()) && heard.elapsed() > source::SILENCE_MAX {
                        return Err("it sends nothing".to_owned());
                    }
                    self.advance(session);
                    let is_replaced = self.primary().is_none_or(|now| now.endpoint != primary.endpoint || now.node_id != primary.node_id);
                    if is_replaced || (is_last && session.awaited.is_empty()) {
                        return Ok(());
                    }
                    if self.archiver.lost.borrow_mut().remove(&self.shard) {
                        self.catalog = Catalog::default();
                        session.base = None;
                        bases.abort_all();
                        self.note_turn(&session.id, primary);
                    }
                    if bases.is_empty() && Instant::now() >= next_base && self.is_base_due(session) {
                        bases.spawn_local(base::take(self.archiver.clone(), self.shard.clone(), session.id.clone(), primary.endpoint.clone()));
                    }
                }
            }
            self.advance(session);
            if self.spool.bytes() > SPOOL_BYTES_MAX {
                return Err("the store is too far behind".to_owned());
            }
        }
    }

    /// Shows the primary that the follower lives, and asks for the next period.
    async fn poll(&mut self, control: &mut Client, stream: &mut Raw, session: &mut Session) -> Result<(), Trouble> {
        let sent = within(source::TIMEOUT, async { stream.write_all(b"\n").await.and(stream.flush().await) }).await;
        sent.map_err(|error| error.to_string())?;
        let mut report = match &session.sampler {
            Some(_) => Report::of_info(control).await?,
            None if session.awaited.is_empty() => Report::fetch(control, self.last_moment).await?,
            None => return Ok(()),
        };
        if report.id != session.id {
            return Err("it has begun another history".to_owned());
        }
        session.commit = report.commit;
        if report.second + BEHIND_SECONDS_MAX < self.last_moment {
            let [before, now] = [self.last_moment, report.second].map(report::time);
            report::log(&format!("Shard {}: the clock has gone back from {before} to {now}.", self.shard));
            self.last_moment = report.second;
            if session.sampler.is_none() {
                // The step may be long ago, and the primary knows the moments since.
                let known = Report::fetch(control, 0).await?;
                report.period =
                    known.period.filter(|_| known.id == session.id).and_then(|period| period.beyond(session.labelled()));
            }
        }
        let sampled =
            session.sampler.as_mut().and_then(|sampler| sampler.add(jiff::Timestamp::now().as_millisecond(), report.offset));
        session.awaited.extend(sampled.or(report.period));
        Ok(())
    }

    /// Adds the awaited period to the open object once its bytes are there, and ends the object if that is due.
    fn advance(&mut self, session: &mut Session) {
        let end = session.end();
        while let Some(next) = session.awaited.pop_front_if(|period| period.end() <= end) {
            if !next.marks.is_empty() {
                self.archiver.written.set(Some(Instant::now()));
            }
            // After a small step back, the primary has another position for the moment that both have.
            if session.period.as_ref().is_some_and(|period| period.last != next.first || period.end() != next.floor) {
                self.end_object(session);
            }
            self.last_moment = next.last;
            match &mut session.period {
                Some(period) => {
                    period.last = next.last;
                    period.marks.extend(next.marks);
                }
                None => session.period = Some(next),
            }
        }
        let is_needed = || self.archiver.written.get().is_some_and(|written| written + SHARED_PERIOD > session.begun);
        let is_busy = session.has_news() || (self.shard != MAIN_SHARD && is_needed());
        if session.bytes.len() >= PAYLOAD_BYTES || session.begun.elapsed() >= if is_busy { BUSY_PERIOD } else { IDLE_PERIOD } {
            self.end_object(session);
        }
    }

    fn end_object(&mut self, session: &mut Session) {
        session.begun = Instant::now();
        session.spooled =
            session.period.as_ref().map(|period| Mark { second: period.last, end: period.end() }).or(session.spooled);
        if session.bytes.is_empty() && session.period.is_none() {
            return;
        }
        let Period { first, last, floor, marks } =
            session.period.take().unwrap_or(Period { first: 0, last: 0, floor: 0, marks: Vec::new() });
        let span = Span { from: session.from, to: session.end(), first, last };
        self.blanker.1.blank(span.from, &mut session.bytes);
        let layout = self.archiver.layout.borrow().clone();
        let header = Header {
            floor,
            marks,
            settled: session.commit.unwrap_or(span.to).min(span.to),
            boundary: session.boundary.take(),
            ends_whole: self.blanker.1.is_boundary(span.to),
            slots: layout.get(&self.shard).map(|primary| primary.slots.clone()).unwrap_or_default(),
            shards: layout.into_iter().filter(|(_, primary)| !primary.slots.is_empty()).map(|(shard, _)| shard).collect(),
            ..Header::default()
        };
        let restorable =
            session.base.filter(|(start, _)| last > start.second || (last > 0 && floor > start.offset)).map(|_| last);
        self.enqueue(&session.id, Kind::Log(span), Some(&header), &session.bytes, restorable);
        session.from = span.to;
        session.bytes.clear();
    }

    fn enqueue(&mut self, id: &str, kind: Kind, header: Option<&Header>, payload: &[u8], restorable: Option<i64>) {
        let name = Name { shard: self.shard.clone(), id: id.to_owned(), kind };
        let frame = object::encode(&name, header, payload);
        self.catalog.add(Object { name: name.clone(), bytes: frame.len() as u64 });
        self.spool.add(name, frame, restorable);
    }

    fn is_base_due(&self, session: &Session) -> bool {
        let is_due = |(start, bytes): (Start, u64)| {
            let is_old = self.last_moment > 0 && self.last_moment.abs_diff(start.second) >= self.archiver.base_every.as_secs();
            is_old || session.end().saturating_sub(start.offset) > LOG_BYTES_MIN.max(2 * bytes)
        };
        self.archiver.stopped.get().is_none() && session.base.is_none_or(is_due)
    }

    fn take_base(&mut self, session: &mut Session, taken: Result<(Start, Vec<Object>), Trouble>) {
        match taken {
            Ok((start, parts)) => {
                session.base = Some((start, (parts.len() * PAYLOAD_BYTES) as u64));
                for part in parts {
                    self.catalog.add(part);
                }
                self.catalog.keep_from(&session.id, start);
            }
            Err(why) => self.troubles.log(format!("Shard {}: the snapshot has failed: {why}.", self.shard)),
        }
    }
}

impl Session {
    /// Whether the open object has writes, or the first moment of this session or of a base.
    fn has_news(&self) -> bool {
        let Some(period) = &self.period else { return false };
        self.spooled.is_none_or(|spooled| {
            period.end() > spooled.end
                || period.first != spooled.second
                || self.base.is_some_and(|(start, _)| (spooled.second..period.last).contains(&start.second))
        })
    }

    /// The position at the last moment so far, or else where the open object begins.
    fn labelled(&self) -> u64 {
        self.period.as_ref().map(Period::end).or(self.spooled.map(|spooled| spooled.end)).unwrap_or(self.from)
    }

    /// The offset after the bytes received.
    fn end(&self) -> u64 {
        self.from.saturating_add(self.bytes.len() as u64)
    }
}
