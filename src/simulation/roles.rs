//! Replication and role changes between the nodes of a simulation, and the checks of each node's data.

use super::replica::Replica;
use super::watch::Watch;
use super::*;
use crate::observe::clock::SteadyMs;
use kvreplication::backlog::BACKLOG_BYTES_MIN;
use kvreplication::history::ReplId;
use kvreplication::primary::facts::ReplicaFacts;
use std::sync::atomic::Ordering;

/// The most steps for which clients keep sending during a FAILOVER.
const FAILOVER_STEPS: u64 = 5000;
/// Steps within which REPLICAOF has to take effect while clients go on.
const ROLE_STEPS: u64 = 100_000;
/// The most steps that a Sentinel gets to choose a replica.
const CHOICE_STEPS: u64 = 20_000;

impl Simulation {
    /// Starts the replicas: one of the clients' node, and sometimes a second one that follows either node.
    pub(crate) fn begin_others(&mut self) {
        if !self.plan.has_replica {
            return;
        }
        let mut random = Random::new(self.plan.seed);
        let (logs, tls) = (self.grammar.loads_logs(), self.world.borrow().tls.clone());
        self.replicas.push(Replica::new(&self.plan, PORT + 1, PORT, logs, &tls));
        if random.chance(40) {
            self.replicas.push(Replica::new(&self.plan, PORT + 2, if random.chance(70) { PORT + 1 } else { PORT }, logs, &tls));
        }
    }

    /// All worlds, that of the clients' node first.
    pub(crate) fn worlds(&self) -> Vec<Rc<RefCell<World>>> {
        std::iter::once(&self.world).chain(self.replicas.iter().map(|replica| &replica.world)).cloned().collect()
    }

    /// Randomly gives this step to a replica or the network, and may inject a fault there. Returns whether the step was used.
    pub(crate) fn step_others(&mut self, rests: bool) -> bool {
        if self.replicas.is_empty() {
            return false;
        }
        let mut random = Random::new(self.world.borrow_mut().random.next());
        if !rests && random.below(2000) == 0 {
            let (worlds, unlucky) = (self.worlds(), random.below(self.replicas.len()));
            let replica = &mut self.replicas[unlucky];
            if self.changes_roles || random.chance(30) {
                let continues = !replica.is_lost();
                network::cut(&worlds, replica.port(), &mut random);
                self.full_syncs = self.full_syncs.filter(|_| continues);
            } else {
                replica.suffer(&worlds, &mut random);
                // REPLICAOF NO ONE lets the rest of a former client's pipeline write.
                self.has_unseen_writes |= replica.is_astray && replica.has_clients();
                self.full_syncs = None;
            }
        }
        if !rests && random.chance(5) && self.replicas.iter().any(Replica::is_lost) {
            // Nodes try to reconnect once a second. Advance the clock, so that they reconnect while clients still write.
            clock::simulated::set(Some(clock::simulated::now() + Duration::from_millis(random.below(200) as u64)));
        }
        random.chance(30 + 10 * self.replicas.len()) && self.step_one_of_others(&mut random)
    }

    /// Runs one step of a replica or the network. Returns false if nothing can happen until time passes.
    pub(crate) fn step_one_of_others(&mut self, random: &mut Random) -> bool {
        let places = self.replicas.len() + 1;
        let first = random.below(places);
        (first..first + places).any(|place| match self.replicas.get_mut(place % places) {
            Some(replica) => replica.step(random),
            None => {
                let worlds = self.worlds();
                let ready = network::ready(&worlds);
                if !ready.is_empty() {
                    network::go_on(&worlds, *random.pick(&ready), random);
                }
                !ready.is_empty()
            }
        })
    }

    /// Makes every replica follow its intended primary again.
    fn gather_replicas(&mut self) -> Result<(), String> {
        self.replicas.iter().for_each(|replica| replica.world.borrow_mut().disk.fault = None);
        let is_told =
            |simulation: &mut Self| !simulation.replicas.iter().any(|replica| replica.is_ordered() || replica.has_clients());
        self.wait_for(is_told, |_| "a replica does not answer, or keeps a client that has gone".to_owned())?;
        for at in 0..self.replicas.len() {
            if self.replicas[at].is_astray {
                let (world, follows) = (self.replicas[at].world.clone(), self.replicas[at].follows());
                self.ask_until_heard(&world, &[format!("REPLICAOF node {follows}")])?;
                self.replicas[at].is_astray = false;
            }
        }
        self.save_refusing_primaries()
    }

    /// The nodes that another node follows and that answer PING with -MISCONF. As in Redis, the follower gives its handshake up.
    fn refusing_primaries(&self) -> Vec<Rc<RefCell<World>>> {
        let upstream = self.life.as_ref().and_then(|life| life.node.replication.facts().upstream.as_ref().map(|to| to.port));
        let is_followed = |port| upstream == Some(port) || self.replicas.iter().any(|replica| replica.follows() == port);
        let refusing = self.lives().zip(self.worlds()).filter(|((port, life), _)| is_followed(*port) && life.needs_a_save());
        refusing.map(|(_, world)| world).collect()
    }

    /// Acts as an administrator: SAVE ends the refusal.
    fn save_refusing_primaries(&mut self) -> Result<(), String> {
        for world in self.refusing_primaries() {
            world.borrow_mut().disk.fault = None;
            self.ask_until_heard(&world, &["SAVE".to_owned()])?;
        }
        Ok(())
    }

    /// Waits for the replicas to catch up, and checks their data sets against the oracle.
    pub(crate) fn compare_replicas(&mut self) -> Result<(), String> {
        self.gather_replicas()?;
        let before = self.oracle.borrow().present();
        let info = self.ask(&self.world.clone(), &["INFO replication".to_owned()])?;
        let offset = workload::field(&info[0], "master_repl_offset");
        for at in 0..self.replicas.len() {
            let state = |simulation: &Self| simulation.replicas.iter().map(Replica::shown).collect::<Vec<_>>().join("\n");
            let has_all = |simulation: &mut Self| {
                let id = simulation.life().node.replication.facts().id;
                simulation.replicas[at].has(id, offset)
            };
            self.wait_for(has_all, |simulation| format!("a replica does not come to {offset}: {}", state(simulation)))?;
            let (world, place) =
                (self.replicas[at].world.clone(), format!("of replica {} at {offset}", self.replicas[at].port()));
            let (found, _) = self.data_set(&world)?;
            self.is_right(&found).map_err(|why| format!("{place}: {why}"))?;
            self.compare_present(&world, &before).map_err(|why| format!("{place}: {why}"))?;
            if self.life.as_ref().is_some_and(|life| self.replicas[at].is_ahead_of(life)) {
                return Err(format!("a replica is ahead of its primary: {}", state(self)));
            }
        }
        let wrong = |simulation: &Self| simulation.wrong_between_nodes(offset as i64);
        let shown = |simulation: &Self| wrong(simulation).map(|describe| describe()).unwrap_or_default();
        self.wait_for(|simulation| wrong(simulation).is_none(), shown)?;
        let counts = self.lives().map(|(_, life)| life.node.replication.facts().counts.sync_full);
        let count = counts.sum();
        match self.full_syncs.replace(count) {
            // CONFIG RESETSTAT lowers the count.
            Some(before) if before < count && !self.grammar.changes_backlog() => {
                Err("a replica got a whole data set, and could have continued".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Crashes a replica and reads what it has loaded. The replica may be far behind, but each value must be one that its key has
    /// had: commands applied to a data set that they do not follow give others.
    pub(crate) fn restart_replica(&mut self, end: End) -> Result<(), String> {
        let worlds = self.worlds();
        let at = self.world.borrow_mut().random.below(2);
        let Some(replica) = self.replicas.get_mut(at) else { return Ok(()) };
        replica.end(&worlds, end);
        self.full_syncs = None;
        let (found, _) = self.data_set(&worlds[1 + at])?;
        if self.has_unseen_writes {
            return Ok(());
        }
        self.tally.add("restarts of replicas that were checked", 1);
        // What an administrator writes to a replica that has no primary.
        let own = State::of(kvshard::keyspace::Value::Short(b"lost"), None);
        let is_known = |key: usize| found[key] == own || self.oracle.borrow().values.has(key, &found[key]);
        match (0..found.len()).find(|&key| !is_known(key)) {
            Some(key) => Err(format!("a restarted replica has a value that {} has never had: {:?}", key_name(key), found[key])),
            None => Ok(()),
        }
    }

    /// The running nodes with their ports, that of the clients first.
    fn lives(&self) -> impl Iterator<Item = (u16, &Life)> {
        let own = self.life.as_ref().map(|life| (self.world.borrow().port, life));
        own.into_iter().chain(self.replicas.iter().map(|replica| (replica.port(), replica.life())))
    }

    /// Finds a node with a wrong view of the others, or with leftover state, once all have the stream up to `offset` and no
    /// client writes.
    /// This is polled after every step, so the description is only formatted on demand.
    fn wrong_between_nodes(&self, offset: i64) -> Option<impl Fn() -> String + use<>> {
        let id = self.life.as_ref()?.node.replication.facts().id;
        self.lives().find_map(|(port, life)| {
            let (node, facts) = (&life.node, life.node.replication.facts());
            let followers = self.replicas.iter().filter(|replica| replica.follows() == port).count();
            let is_current = |replica: &ReplicaFacts| replica.is_online && replica.offset.0 as i64 >= offset;
            let config = node.current_config();
            // The oldest block may be from a time when `repl-backlog-size` was larger.
            let largest = if self.grammar.changes_backlog() { directives::BYTES_MAX } else { config.repl_backlog_size };
            let backlog_max = config.repl_backlog_size.max(BACKLOG_BYTES_MIN) + (largest / 16).max(16 << 10);
            let backlog = node.replication.offset_and_backlog().1.map_or(0, |(_, bytes)| bytes);
            let saves = node.persistence.rdb().running.is_some();
            let temporary = || std::fs::read_dir(&config.dir.0).expect("its folder").flatten().map(|entry| entry.file_name());
            let wrong = [
                ("has another replication id", facts.id != id),
                ("has other replicas", facts.replicas.len() != followers || !facts.replicas.iter().all(is_current)),
                ("has other connections", facts.connections.len() != followers + usize::from(facts.upstream.is_some())),
                ("keeps too much of the stream", backlog > backlog_max),
                ("has commands for the stream", node.replication.queued_bytes.load(Ordering::Relaxed) > 0),
                ("holds the stream", node.replication.stream_holds.load(Ordering::Relaxed) > 0 && !saves),
            ];
            let has_temporary = || !saves && temporary().any(|name| name.as_encoded_bytes().starts_with(b"temp-"));
            let wrong = wrong.iter().find(|(_, is_so)| *is_so).map(|(what, _)| *what);
            let wrong = wrong.or_else(|| has_temporary().then_some("has a temporary file"))?;
            Some(move || format!("node {port} {wrong}: {followers} follow it, backlog {backlog}, {facts:?}"))
        })
    }

    /// Runs FAILOVER while clients keep sending. A replica becomes the clients' node, and must have every write.
    pub(crate) fn hand_over(&mut self) -> Result<(), String> {
        if self.replicas.is_empty() {
            return Ok(());
        }
        self.gather_replicas()?;
        // A node knows only its current and previous replication ids, so a replica that misses two failovers needs a full sync.
        let id = self.life().node.replication.facts().id;
        let is_behind = |replica: &Replica| replica.life().node.replication.facts().id != id;
        self.full_syncs = self.full_syncs.filter(|_| !self.replicas.iter().any(is_behind));
        self.changes_roles = true;
        let has_new = self.fail_over();
        self.changes_roles = false;
        let Some(port) = has_new? else { return Ok(()) };
        if self.replica(port).life().node.replication.is_replica() {
            return Err("FAILOVER is over, and the new primary refuses writes".to_owned());
        }
        self.move_to(port);
        let (found, dumps) = self.data_set_of_heir()?;
        self.is_right(&found).map_err(|why| format!("after FAILOVER: {why}"))?;
        self.take_over(&found, dumps)?;
        self.wait_for_log()
    }

    /// Reads the new primary's data set. Keys may have expired since its promotion.
    fn data_set_of_heir(&mut self) -> Result<(Vec<State>, Vec<Dump>), String> {
        self.oracle.borrow_mut().forget();
        // A pause from its last time as a primary would hide expired keys, and leave them to be removed later. So would a failed
        // disk.
        let expires = |simulation: &mut Self| {
            let node = &simulation.life().node;
            node.pause.active(SteadyMs::now()).is_none() && node.persistence.aof_error().is_none()
        };
        loop {
            self.wait_for(expires, |_| "a pause or a disk error does not end".to_owned())?;
            let found = self.data_set(&self.world.clone())?;
            if expires(self) {
                return Ok(found);
            }
        }
    }

    /// Loads the new primary's data set into the oracle.
    fn take_over(&mut self, found: &[State], dumps: Vec<Dump>) -> Result<(), String> {
        self.tally.add("failovers", 1);
        let mut oracle = self.oracle.borrow_mut();
        let changes = oracle.changes;
        oracle.take_over(found, dumps)?;
        oracle.changes = changes;
        oracle.goes_by(&self.life.as_ref().expect("it runs").node.current_config());
        Ok(())
    }

    /// Checks that a replica keeps each key, even an expired one, until its primary removes it. The replica must have every key
    /// that the oracle still has, and none that was absent `before`.
    fn compare_present(&mut self, replica: &RefCell<World>, before: &[bool]) -> Result<(), String> {
        let lines = workload::all_keys().flat_map(|(db, key)| [format!("SELECT {db}"), format!("DEBUG DIGEST-VALUE {key}")]);
        let replies = self.ask(replica, &lines.collect::<Vec<_>>())?;
        let now = self.oracle.borrow().present();
        for (at, ((db, key), reply)) in workload::all_keys().zip(replies.chunks(2)).enumerate() {
            let is_there = !workload::text(&reply[1]).contains(&"0".repeat(40));
            if is_there && !before[at] || !is_there && now[at] {
                return Err(format!("{key} in database {db} is there: {is_there}; its primary has it: {}", now[at]));
            }
        }
        Ok(())
    }

    /// Sends FAILOVER and waits for it to end. Returns the new primary's port, or `None` if no replica took over.
    fn fail_over(&mut self) -> Result<Option<u16>, String> {
        self.oracle.borrow_mut().roles_change();
        let (world, connected) = (self.world.clone(), self.world.borrow_mut().connect());
        let Some(socket) = connected else { return Ok(None) };
        world.borrow_mut().client_sends(socket, b"FAILOVER TIMEOUT 3000\r\n");
        // Clients keep sending until the shards know their new role: any write that the shards still accepted would be lost.
        let is_over = |simulation: &mut Self| {
            let is_answered = !world.borrow().sockets[socket].to_client.is_empty() || world.borrow().sockets[socket].is_closed;
            let replication = &simulation.life().node.replication;
            let facts = replication.facts();
            is_answered && facts.failover == "no-failover" && facts.upstream.is_some() == replication.is_replica()
        };
        let until = self.steps + FAILOVER_STEPS;
        while self.steps < until && !is_over(self) {
            self.step(false)?;
        }
        // End any disk fault: the reply may be waiting for the disk if a client wrote in the same turn.
        self.world.borrow_mut().disk.fault = None;
        // If a client has killed the connection, the FAILOVER may still be in flight. This reply comes after it.
        self.ask(&world, &["INFO replication".to_owned()])?;
        // The timeout does not cover the handshake with the new primary, which fails while that node refuses PING.
        let stuck = |_: &Self| "FAILOVER does not end".to_owned();
        self.wait_for(|simulation| is_over(simulation) || !simulation.refusing_primaries().is_empty(), stuck)?;
        if !is_over(self) {
            self.save_refusing_primaries()?;
            self.wait_for(is_over, stuck)?;
        }
        world.borrow_mut().client_leaves(socket);
        Ok(self.life().node.replication.facts().upstream.as_ref().map(|upstream| upstream.port))
    }

    /// Clients talk to the node with this port from now on.
    fn move_to(&mut self, port: u16) {
        self.clients.iter_mut().for_each(|client| client.forget(&mut self.world.borrow_mut()));
        self.world.borrow_mut().disk.fault = None;
        let replica = self.replicas.iter_mut().find(|replica| replica.port() == port).expect("it was a replica");
        replica.change_places(&mut self.world, &mut self.life, &mut self.config);
        self.world.borrow_mut().disk.fault = None;
        self.world.borrow_mut().forget_answers();
        (self.first_fault, self.has_taken_over) = (None, true);
        let mut oracle = self.oracle.borrow_mut();
        oracle.configure(&self.config);
        let changes = std::mem::replace(&mut replica.changes, oracle.changes);
        oracle.begin();
        oracle.changes = changes;
    }

    /// Waits until the node's log is active. A replica restarts its log some time after a full sync; as in Redis, a crash before
    /// that loses new writes.
    pub(super) fn wait_for_log(&mut self) -> Result<(), String> {
        let is_logged = |simulation: &mut Self| {
            let node = &simulation.life().node;
            !node.current_config().appendonly || (node.persistence.is_appended() && node.persistence.aof_error().is_none())
        };
        let state = |simulation: &Self| {
            let persistence = &simulation.life.as_ref().expect("it runs").node.persistence;
            format!("{:?}, {:?}, {:?}", persistence.phase(), *persistence.rdb(), *persistence.aof())
        };
        self.wait_for(is_logged, |simulation| format!("the log does not begin: {}", state(simulation)))?;
        // Writes applied as a replica may still be in flight to a disk that has failed. No client was promised their durability.
        let config = self.life().node.current_config();
        if config.appendonly && config.appendfsync != AppendFsync::No {
            self.ask(&self.world.clone(), &["WAITAOF 1 0 0".to_owned()])?;
        }
        Ok(())
    }

    /// Runs a Sentinel until it has chosen a replica, while clients keep sending. `None`: no replica can be promoted.
    fn choose_heir(&mut self) -> Result<Option<(Watch, u16)>, String> {
        let seed = self.world.borrow_mut().random.next();
        let (mut watch, until) = (Watch::begin(self.world.borrow().port, seed), self.steps + CHOICE_STEPS);
        while watch.chosen.is_none() && !watch.has_given_up && self.steps < until {
            watch.step(&self.worlds());
            self.step(false)?;
        }
        match watch.chosen {
            Some(port) => Ok(Some((watch, port))),
            None => {
                watch.end(&self.worlds());
                Ok(None)
            }
        }
    }

    /// Promotes a replica with REPLICAOF, by hand or through a Sentinel, and makes the old primary its replica. Writes that have
    /// not reached the new primary are lost.
    pub(crate) fn depose(&mut self) -> Result<(), String> {
        self.gather_replicas()?;
        let deposed = self.world.borrow().port;
        let follows = |replica: &&mut Replica| replica.follows() == deposed && !replica.is_lost();
        let Some(mut heir) = self.replicas.iter_mut().find(follows).map(|replica| replica.port()) else { return Ok(()) };
        (self.changes_roles, self.full_syncs) = (true, None);
        let mut watch = None;
        if self.world.borrow_mut().random.chance(50)
            && let Some((chooses, chosen)) = self.choose_heir()?
        {
            (watch, heir) = (Some(chooses), chosen);
        }
        let promoted = self.promote(heir, watch.as_mut());
        watch.into_iter().for_each(|watch| watch.end(&self.worlds()));
        self.changes_roles = false;
        let safe = promoted?;
        let before = std::mem::take(&mut self.oracle.borrow_mut().history);
        self.has_unseen_writes |= !self.life().node.replication.is_replica();
        self.move_to(heir);
        // A Sentinel may have reconfigured other replicas too.
        self.replicas.iter_mut().for_each(|replica| replica.is_astray = true);
        self.replica(deposed).tell("REPLICAOF node #");
        let (found, dumps) = self.data_set_of_heir()?;
        if let Some(safe) = safe {
            before.check(&found, clock::wall_ms(), safe, key_name).map_err(|why| format!("after REPLICAOF: {why}"))?;
        }
        self.take_over(&found, dumps)?;
        self.wait_for_log()
    }

    /// Promotes `heir` while clients keep sending, and sometimes demotes the old primary first. Returns how many acknowledged
    /// writes the heir must have. `None`: the heir has a state from before the oracle's history, as one of the nodes had
    /// restarted or the heir lags behind the last promotion. `watch` is the Sentinel that does the promotion, if any.
    fn promote(&mut self, heir: u16, mut watch: Option<&mut Watch>) -> Result<Option<usize>, String> {
        let (history, began) = {
            let facts = self.life().node.replication.facts();
            let restarted = self.restarted_at.filter(|(id, _)| *id == facts.id).map(|(_, offset)| offset + 1);
            (facts.id, restarted.unwrap_or(facts.second_offset).max(facts.second_offset))
        };
        self.oracle.borrow_mut().roles_change();
        let mut random = Random::new(self.world.borrow_mut().random.next());
        let mut is_demoted = watch.is_none() && random.chance(50);
        // Stream offsets at which all writes were in the stream, each with the number of replies read by then.
        let mut places = Vec::new();
        if is_demoted {
            self.demote(heir, history, &mut places)?;
        }
        let (mut more, until) = (random.below(1000), self.steps + ROLE_STEPS);
        // After a REPLICAOF in a transaction, INFO shows the new role before the shards have it.
        let is_replica = |simulation: &mut Self| {
            let replication = &simulation.replica(heir).life().node.replication;
            replication.facts().upstream.is_some() || replication.is_replica()
        };
        while self.replica(heir).is_ordered() || more > 0 || is_replica(self) {
            // A loading node refuses REPLICAOF. If that happens to the Sentinel's command, the Sentinel would wait minutes before
            // it gives up, so send the command by hand after half the time.
            let has_time = self.steps < until - ROLE_STEPS / 2;
            match &mut watch {
                Some(watch) if has_time && !watch.has_given_up && is_replica(self) => watch.step(&self.worlds()),
                _ if !self.replica(heir).is_ordered() && is_replica(self) => self.replica(heir).tell("REPLICAOF NO ONE"),
                _ => {}
            }
            // The replica first applies the stream it has fetched, which may be hundreds of commands that each begin new files.
            if self.steps > until + 9 * ROLE_STEPS {
                return Err(format!("the replica does not become a primary: {}", self.replica(heir).shown()));
            }
            // A Sentinel that has given this heir up promotes another one, whose data set then replaces that of the clients' node.
            if !is_demoted && self.life().node.replication.is_replica() {
                is_demoted = true;
                self.clients.iter_mut().for_each(|client| client.forget(&mut self.world.borrow_mut()));
            }
            self.step(is_demoted)?;
            more = more.saturating_sub(1);
            self.note_place(history, &mut places);
        }
        // The Sentinel's transaction ends with CLIENT KILL, which must not hit the clients that come after the promotion.
        for socket in watch.map_or(Vec::new(), |watch| watch.quit(heir, &self.worlds())) {
            self.replica(heir).world.borrow_mut().disk.fault = None;
            let is_closed = |simulation: &mut Self| simulation.replica(heir).world.borrow().sockets[socket].is_closed;
            self.wait_for(is_closed, |_| "the Sentinel's transaction does not end".to_owned())?;
        }
        // `second_offset` is counted as in PSYNC: one past the last byte of the old history.
        let facts = self.replica(heir).life().node.replication.facts();
        let reached = places.iter().rfind(|(offset, _)| *offset < facts.second_offset);
        // A full sync that ends during the promotion replaces the data and drops the backlog, but keeps the ids.
        let has_backlog = self.replica(heir).life().node.replication.offset_and_backlog().1.is_some();
        let is_in_history = facts.second_id == history && facts.second_offset >= began && has_backlog;
        Ok(is_in_history.then(|| reached.map_or(0, |(_, answers)| *answers)))
    }

    /// Makes the clients' node a replica of `heir`. The clients then disconnect, because the node discards the writes that the
    /// heir lacks.
    fn demote(&mut self, heir: u16, history: ReplId, places: &mut Vec<(i64, usize)>) -> Result<(), String> {
        let (world, until, mut order) = (self.world.clone(), self.steps + ROLE_STEPS, None);
        while !self.life().node.replication.is_replica() {
            if self.steps > until {
                return Err("REPLICAOF does not end".to_owned());
            }
            let is_over = |socket: &mut usize| {
                let socket = &world.borrow().sockets[*socket];
                socket.is_closed || !socket.to_client.is_empty()
            };
            // Retry if a client has killed the connection, or if the node was loading.
            if let Some(socket) = order.take_if(is_over) {
                world.borrow_mut().client_leaves(socket);
            }
            if order.is_none() {
                order = world.borrow_mut().connect();
                order.iter().for_each(|&socket| {
                    world.borrow_mut().client_sends(socket, format!("REPLICAOF node {heir}\r\n").as_bytes());
                });
            }
            self.step(false)?;
            self.note_place(history, places);
        }
        self.clients.iter_mut().for_each(|client| client.forget(&mut world.borrow_mut()));
        order.iter().for_each(|&socket| world.borrow_mut().client_leaves(socket));
        Ok(())
    }

    /// Records the node's offset if all its writes are in the stream of `history`. That stream ends when the backlog is freed.
    fn note_place(&mut self, history: ReplId, places: &mut Vec<(i64, usize)>) {
        let replication = &self.life().node.replication;
        let is_streaming = replication.offset_and_backlog().1.is_some() && replication.facts().id == history;
        let has_all = replication.queued_bytes.load(Ordering::Relaxed) == 0 && !replication.mailbox().is_handled();
        if is_streaming && !replication.is_replica() && has_all {
            places.push((replication.offset(), self.world.borrow().answers));
        }
    }

    fn replica(&mut self, port: u16) -> &mut Replica {
        self.replicas.iter_mut().find(|replica| replica.port() == port).expect("a replica")
    }
}
