//! Messages to subscribers and monitors on all cores.
//!
//! With `appendfsync always` they are notified of a change only once it is on disk, as in Redis: see
//! [`durability`](crate::core::durability).

use crate::core::Core;
use crate::core::connection::Stall;
use crate::core::registry::Registered;
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::{Job, Request};
use crate::dispatch::request::stalled::WaitsFor;
use crate::exchange::ConnectionId;
use crate::exchange::durability::Until;
use crate::exchange::peers::ToPeers;
use kvshard::command::ArgsBuf;
use kvshard::settings::NotifyFlags;
use kvshard::shard::Event;
use kvshard::{Args, Flags, ShardId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Engine {
    /// Publishes the keyspace events of this core's shard.
    #[cold]
    pub fn publish_events(&mut self) {
        let Some(shard) = &mut self.core.shard else { return };
        let events = shard.take_events();
        self.publish_all(events, None);
    }

    /// Publishes keyspace events. `until`: when subscribers may receive them; `None`: as soon as this core's log is on disk.
    pub fn publish_all(&mut self, events: Vec<Event>, until: Option<Until>) {
        if events.is_empty() {
            return;
        }
        let notify = self.core.scratch.settings.notify;
        let mut messages: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
        for event in events {
            if notify.any(NotifyFlags::KEYSPACE) {
                let channel = [format!("__keyspace@{}__:", event.db).as_bytes(), &event.key].concat();
                messages.push((channel, event.name.into()));
            }
            if notify.any(NotifyFlags::KEYEVENT) {
                messages.push((format!("__keyevent@{}__:{}", event.db, event.name).into_bytes(), event.key.to_vec()));
            }
        }
        let messages = Arc::new(messages);
        let until = until.unwrap_or_else(|| self.core.until_durable());
        for core in ShardId::all(self.core.node.cores) {
            let receiver = &self.core.node.per_core[core];
            if receiver.subscriptions.load(Ordering::SeqCst) == 0 {
                continue;
            }
            let number = receiver.events_sent.fetch_add(1, Ordering::SeqCst);
            let (messages, until) = (messages.clone(), until.clone());
            let show = move |core: &mut Core| {
                core.show(&until, move |core| {
                    if !core.hears_event(number) {
                        return;
                    }
                    for (channel, message) in messages.iter() {
                        core.deliver(false, channel, message);
                    }
                });
            };
            if core == self.core.id {
                self.core.in_order(number, show);
            } else {
                let job: Job = Arc::new(move |core| {
                    core.in_order(number, show.clone());
                    Box::new(())
                });
                self.mesh.request(core, Request::Tell(job));
            }
        }
    }

    /// Notifies the peers executor and the cores with subscribers or monitors that more changes of this core, or of its
    /// operations, are on disk.
    pub fn tell_durable(&mut self) {
        let node = self.core.node.clone();
        if node.replication.is_served() {
            node.replication.tell(ToPeers::Durable);
        }
        self.core.show_later_messages();
        let is_monitored = node.monitors.load(Ordering::Relaxed) > 0;
        let job: Job = Arc::new(|core| {
            core.show_later_messages();
            Box::new(())
        });
        for core in ShardId::all(node.cores).filter(|&core| core != self.core.id) {
            if is_monitored || node.per_core[core].subscriptions.load(Ordering::SeqCst) > 0 {
                self.mesh.request(core, Request::Tell(job.clone()));
            }
        }
    }

    /// Sends an executed command to the MONITOR clients on all cores.
    #[cold]
    pub fn feed_monitors(&mut self, index: ConnectionId, command: &'static Registered, args: Args<'_>) {
        let connection = &self.core.connections[index];
        if command.flags().any(Flags::SKIP_MONITOR | Flags::ADMIN)
            || connection.client.special.has(crate::core::client::Special::LOADER)
        {
            return;
        }
        self.show_to_monitors(index, command, args);
    }

    /// Like `feed_monitors`, for commands that choose when they are shown: a script appears before the commands that it runs.
    #[cold]
    pub fn show_to_monitors(&mut self, index: ConnectionId, command: &'static Registered, args: Args<'_>) {
        let connection = &self.core.connections[index];
        let micros = crate::observe::clock::wall_micros();
        let path = connection.link.peer.strip_suffix(":0").filter(|_| connection.link.is_unix);
        let from = path.map_or_else(|| connection.link.peer.to_string(), |path| format!("unix:{path}"));
        let line = format!("+{}.{:06} [{} {from}]", micros / 1_000_000, micros % 1_000_000, connection.client.db());
        self.tell_monitors(line, command, args);
        let connection = &mut self.core.connections[index];
        if self.mesh.is_full() && connection.stall == Stall::None {
            self.stalled.add(index, connection, WaitsFor::Room);
        }
    }

    /// Shows a command that a script has run.
    #[cold]
    pub fn show_of_script(&mut self, db: u32, command: &'static Registered, args: Args<'_>) {
        let micros = crate::observe::clock::wall_micros();
        self.tell_monitors(format!("+{}.{:06} [{db} lua]", micros / 1_000_000, micros % 1_000_000), command, args);
    }

    fn tell_monitors(&mut self, line: String, command: &'static Registered, args: Args<'_>) {
        let mut line = line.into_bytes();
        let redacted = command.redacted(args, self.core.config.redis_version);
        for arg in redacted.as_ref().map_or(args, ArgsBuf::args).iter() {
            line.push(b' ');
            crate::protocol::quote(arg, &mut line);
        }
        line.extend_from_slice(b"\r\n");
        let (line, until) = (Arc::new(line), self.core.until_durable());
        let job: Job = Arc::new(move |core: &mut Core| {
            let line = line.clone();
            core.show(&until, move |core| core.tell_monitors(&line));
            Box::new(())
        });
        for core in ShardId::all(self.core.node.cores) {
            if core == self.core.id {
                let _nothing = job(&mut self.core);
            } else {
                self.mesh.request(core, Request::Tell(job.clone()));
            }
        }
    }
}
