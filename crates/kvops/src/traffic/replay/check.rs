//! The first run of a recording, which compares replies. It sends one batch at a time to both servers, in the recorded order, so that
//! their clients cannot interleave in different ways.
//!
//! A blocking command has no timeout here. It stays blocked until a write serves it, or until its client's next command shows that
//! it had timed out. Its replies are compared then.

use super::answers::{Answers, Referee};
use super::plan::{Batch, Call, Kind, Plan, Step};
use super::server::{PATIENCE, Server};
use super::session::Session;
use crate::Trouble;
use crate::client::within;
use bytes::Bytes;
use futures_lite::future::poll_once;
use indicatif::ProgressBar;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// A recorded client.
#[derive(Default)]
struct Twin {
    /// Its connection to each server.
    sessions: Vec<Session>,
    /// Its last call, if that may be blocked, and each server's reply if it has come.
    blocked: Option<(Call, Vec<Option<Bytes>>)>,
    /// The commands of its open transaction.
    queued: Vec<Call>,
}

pub(super) async fn run(
    mut plan: Plan<'_>,
    servers: &[Server],
    mut referee: Referee<'_>,
    bar: &ProgressBar,
) -> Result<Answers, Trouble> {
    let mut twins = BTreeMap::new();
    let start = bar.position();
    while let Some(step) = plan.next_step()? {
        match step {
            Step::Send(batch) => {
                let twin = match twins.entry(batch.client) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => entry.insert(Twin::open(servers).await?),
                };
                twin.unblock(servers, &mut referee).await?;
                twin.send(batch, servers, &mut referee).await?;
            }
            Step::Close(client) => {
                if let Some(mut twin) = twins.remove(&client) {
                    twin.unblock(servers, &mut referee).await?;
                }
            }
        }
        bar.set_position(start + plan.position());
        if referee.tend().await? {
            for session in twins.values_mut().flat_map(|twin| &mut twin.sessions) {
                let _shows_at_its_next_call = poll_once(tokio::task::coop::unconstrained(session.drop_messages())).await;
            }
        }
    }
    for twin in twins.values_mut() {
        twin.unblock(servers, &mut referee).await?;
    }
    Ok(Answers { left_out: plan.into_left_out(), ..referee.into_answers() })
}

impl Twin {
    async fn open(servers: &[Server]) -> Result<Twin, Trouble> {
        let mut twin = Twin::default();
        for server in servers {
            twin.sessions.push(Session::open(server).await.map_err(|error| server.fault(error))?);
        }
        Ok(twin)
    }

    async fn send(&mut self, batch: Batch, servers: &[Server], referee: &mut Referee<'_>) -> Result<(), Trouble> {
        for (session, server) in self.sessions.iter_mut().zip(servers) {
            session.send(&batch.calls).await.map_err(|error| server.fault(error))?;
        }
        for call in batch.calls {
            let mut frames = Vec::new();
            for (session, server) in self.sessions.iter_mut().zip(servers) {
                let frame = match call.kind {
                    Kind::Blocking => within(PATIENCE, session.reply_unless_blocked(&call, server)).await,
                    _ => within(PATIENCE, session.reply(&call)).await.map(Some),
                };
                frames.push(frame.map_err(|error| server.fault(format!("{}: {error}", call.spec.name)))?);
            }
            match frames.iter().cloned().collect::<Option<Vec<_>>>() {
                Some(frames) => self.review(call, &frames, referee).await?,
                None => self.blocked = Some((call, frames)),
            }
        }
        Ok(())
    }

    async fn review(&mut self, call: Call, frames: &[Bytes], referee: &mut Referee<'_>) -> Result<(), Trouble> {
        if call.kind == Kind::Queued && frames.iter().all(|frame| frame[..] == *b"+QUEUED\r\n") {
            self.queued.push(call);
            return Ok(());
        }
        let queued = if call.kind == Kind::Queued { Vec::new() } else { std::mem::take(&mut self.queued) };
        referee.review(&call, if call.spec.name == "exec" { &queued } else { &call.inner }, frames).await
    }

    async fn unblock(&mut self, servers: &[Server], referee: &mut Referee<'_>) -> Result<(), Trouble> {
        let Some((call, early_frames)) = self.blocked.take() else { return Ok(()) };
        let mut frames = Vec::new();
        for ((session, server), frame) in self.sessions.iter_mut().zip(servers).zip(early_frames) {
            frames.push(match frame {
                Some(frame) => frame,
                None => within(PATIENCE, session.unblock(&call, server)).await.map_err(|error| server.fault(error))?,
            });
        }
        referee.review(&call, &[], &frames).await
    }
}
