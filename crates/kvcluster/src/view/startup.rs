//! The view at the start: from nodes.conf, and from the keys that were loaded.

use super::health::Health;
use super::standing::Standing;
use super::{Progress, View, random_id};
use crate::config_file::Stored;
use crate::node::{Flags, Node};
use crate::output::Outbox;
use crate::slots;
use crate::slots::SlotSet;
use crate::topology::Topology;
use kvconfig::Config;
use kvmachine::Level;
use kvshard::keyspace::slot::SlotId;
use kvshard::random::Random;
use std::collections::BTreeMap;
use std::sync::Arc;

impl View {
    pub(crate) fn new(out: &mut Outbox, now: i64, seed: u64, config: Arc<Config>, stored: Option<Stored>) -> View {
        let mut random = Random::new(seed);
        let is_new = stored.is_none();
        let Stored { mut topology, current_epoch, last_vote_epoch, in_transit, is_unsynchronized } =
            stored.unwrap_or_else(|| {
                let own = Node::new(now, random_id(&mut random), Flags::MYSELF.with(Flags::PRIMARY));
                Stored {
                    topology: Topology::new(own),
                    current_epoch: 0,
                    last_vote_epoch: 0,
                    in_transit: SlotSet::default(),
                    is_unsynchronized: false,
                }
            });
        // A nodes.conf written by redis-server 7.0 has no shard id.
        if topology.own().shard_id.is_none() {
            out.save();
        }
        topology.own_mut().shard_id.get_or_insert_with(|| random_id(&mut random));
        let id = topology.own().id;
        if is_new {
            out.sync_next_save();
            out.log(Level::Notice, format!("No cluster configuration found, I'm {id}"));
        } else {
            out.log(Level::Notice, format!("Node configuration loaded, I'm {id}"));
        }
        let mut view = View {
            topology,
            random,
            now,
            config: config.clone(),
            current_epoch,
            last_vote_epoch,
            banned: BTreeMap::new(),
            health: Health::default(),
            copies: BTreeMap::new(),
            abandoned: in_transit,
            dropped: SlotSet::default(),
            closed: None,
            progress: Progress::default(),
            standing: Standing::new(is_unsynchronized),
            is_open: false,
        };
        view.configure(out, config);
        view
    }

    /// `with_keys`: the slots in which the loaded data set has keys.
    pub(crate) fn open(&mut self, out: &mut Outbox, with_keys: &[SlotId]) {
        self.is_open = true;
        self.health.is_due = true;
        self.begin_alone(out);
        let own = self.topology.own_key();
        let abandoned = if self.is_replica() { SlotSet::default() } else { std::mem::take(&mut self.abandoned) };
        let abandoned: SlotSet = abandoned.iter().filter(|slot| self.topology.owner(*slot) != Some(own)).collect();
        if !abandoned.is_empty() {
            self.topology.importing.retain(|slot, _| !abandoned.contains(*slot));
            self.drop_keys(out, abandoned.iter().collect());
            self.changed(out);
        }
        if !self.is_replica() {
            with_keys.iter().filter(|slot| !abandoned.contains(**slot)).for_each(|slot| self.answer_for(out, *slot));
        }
    }

    /// With `cluster-single-node` a new node has all slots, and needs no others.
    fn begin_alone(&mut self, out: &mut Outbox) {
        let is_new = self.topology.len() == 1 && self.topology.own().slots.is_empty();
        if self.config.cluster_single_node && is_new {
            let own = self.topology.own_key();
            slots::all().for_each(|slot| self.topology.assign(slot, Some(own)));
            self.bump_epoch(out);
        }
    }

    /// Handles a slot in which keys were found at startup: claims it if unassigned, or marks it as importing if another node owns
    /// it.
    fn answer_for(&mut self, out: &mut Outbox, slot: SlotId) {
        let own = self.topology.own_key();
        let owner = self.topology.owner(slot);
        if owner == Some(own) || self.topology.importing.contains_key(&slot) {
            return;
        }
        let text = match owner {
            None => {
                self.topology.assign(slot, Some(own));
                format!("I have keys for unassigned slot {}. Taking responsibility for it.", slot.0)
            }
            Some(owner) => {
                self.topology.importing.insert(slot, owner);
                let what = "but the slot is assigned to another node. Setting it to importing state.";
                format!("I have keys for slot {}, {what}", slot.0)
            }
        };
        out.log(Level::Warning, text);
        self.changed(out);
    }
}
