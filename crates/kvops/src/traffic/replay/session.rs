//! A recorded client's connection to one of the replay's servers. It matches replies to calls, and drops messages.

use super::cursors::Cursors;
use super::plan::{Call, Kind};
use super::resp::{self, Framer, Reply};
use super::server::{PATIENCE, Server};
use crate::client::{encode, within};
use bytes::Bytes;
use futures_lite::future::poll_once;
use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The argument of a PING that follows each change of subscriptions, as the number of its replies is not known.
const END_OF_SUBSCRIPTION: &str = "kvcore-replay-subscribed";
const MESSAGES: [&[u8]; 4] = [b"message", b"pmessage", b"smessage", b"invalidate"];
/// How soon a client is unblocked again, if the server has not had its command yet.
const UNBLOCK_PERIOD: Duration = Duration::from_millis(1);

pub(super) struct Session {
    stream: TcpStream,
    framer: Framer,
    /// A reply that has come while nobody asked for one.
    early_reply: Option<Bytes>,
    cursors: Cursors,
    /// Its CLIENT ID.
    id: String,
    is_subscribed: bool,
    is_resp3: bool,
}

impl Session {
    pub(super) async fn open(server: &Server) -> io::Result<Session> {
        let stream = TcpStream::connect(server.address()).await?;
        stream.set_nodelay(true)?;
        let mut session = Session {
            stream,
            framer: Framer::default(),
            early_reply: None,
            cursors: Cursors::default(),
            id: String::new(),
            is_subscribed: false,
            is_resp3: false,
        };
        let mut greeting = Vec::new();
        encode(&["AUTH", server.password()], &mut greeting);
        encode(&["CLIENT", "ID"], &mut greeting);
        session.stream.write_all(&greeting).await?;
        for _ in 0..2 {
            let reply = Reply::of(&within(PATIENCE, session.frame()).await?);
            if reply.error().is_some() {
                return Err(io::Error::other(format!("it refuses a connection: {}", reply.shown(0))));
            }
            session.id = String::from_utf8_lossy(reply.bytes()).into_owned();
        }
        Ok(session)
    }

    pub(super) async fn send(&mut self, calls: &[Call]) -> io::Result<()> {
        let mut bytes = Vec::new();
        for call in calls {
            encode(&self.cursors.apply(call), &mut bytes);
            if call.kind == Kind::Subscription {
                encode(&["PING", END_OF_SUBSCRIPTION], &mut bytes);
            }
        }
        within(PATIENCE, self.stream.write_all(&bytes)).await
    }

    /// The reply to the oldest call that has had none. Those to a subscription come as one array. The wait for any other reply may
    /// be given up, and begun again.
    pub(super) async fn reply(&mut self, call: &Call) -> io::Result<Bytes> {
        self.is_resp3 = call.is_resp3;
        if call.kind != Kind::Subscription {
            let frame = self.frame().await?;
            self.cursors.learn(call, &frame);
            return Ok(frame);
        }
        self.is_subscribed = true;
        let mut frames = Vec::new();
        loop {
            let frame = self.frame().await?;
            if frame.trim_ascii_end().ends_with(END_OF_SUBSCRIPTION.as_bytes()) {
                let error = frames.iter().find(|frame: &&Bytes| resp::is_error(frame)).cloned();
                return Ok(
                    error.unwrap_or_else(|| [format!("*{}\r\n", frames.len()).as_bytes(), &frames.concat()].concat().into())
                );
            }
            frames.push(frame);
        }
    }

    /// Waits until a blocking call is answered, or the server has blocked it.
    pub(super) async fn reply_unless_blocked(&mut self, call: &Call, server: &Server) -> io::Result<Option<Bytes>> {
        loop {
            let is_blocked = server.is_blocked(&self.id).await?;
            let reply = poll_once(self.reply(call)).await.transpose()?;
            if is_blocked || reply.is_some() {
                return Ok(reply);
            }
        }
    }

    /// The reply to a blocking call. If it still waits, it ends as at its timeout.
    pub(super) async fn unblock(&mut self, call: &Call, server: &Server) -> io::Result<Bytes> {
        if let Some(reply) = poll_once(self.reply(call)).await {
            return reply;
        }
        loop {
            server.unblock(&self.id).await?;
            if let Ok(reply) = timeout(UNBLOCK_PERIOD, self.reply(call)).await {
                return reply;
            }
        }
    }

    /// Drops the messages that come. It returns only when a reply has come, which it keeps, and may be given up at any time.
    pub(super) async fn drop_messages(&mut self) -> io::Result<()> {
        self.early_reply = Some(self.frame().await?);
        Ok(())
    }

    /// The next reply that is no message.
    async fn frame(&mut self) -> io::Result<Bytes> {
        if let Some(frame) = self.early_reply.take() {
            return Ok(frame);
        }
        loop {
            while let Some(frame) = self.framer.next_frame()? {
                let may_be_message = frame[0] == b'>' || (self.is_subscribed && !self.is_resp3);
                if !(may_be_message && resp::first_string(&frame).is_some_and(|kind| MESSAGES.contains(&kind))) {
                    return Ok(frame);
                }
            }
            if self.stream.read_buf(self.framer.room()).await? == 0 {
                return Err(io::Error::new(ErrorKind::UnexpectedEof, "it has closed a connection"));
            }
        }
    }
}
