//! A primary's data set on its way to a file, or to the coordinator. An error is the reason why the synchronization has failed.

use super::context::Context;
use crate::exchange::coordinator::{LoadTo, Order, Received, ReplicaLoad};
use crate::persistence::disk::FileLayer;
use crate::persistence::rdb_input::RdbInput;
use crossbeam_channel::{Sender, unbounded};
use kvreplication::link;
use kvshard::codec::rdb::file::{Checksum, Event, FileReader};
use std::fs::File;
use std::path::PathBuf;

/// While this many pieces of a data set are queued for the coordinator, nothing more is read from the primary.
const TRANSFER_WAITING_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Download {
    transfer: Transfer,
}

/// Where the data set that comes from the primary goes.
#[derive(Default)]
enum Transfer {
    #[default]
    None,
    ToFile(DataSetFile),
    /// The coordinator loads it while it is being received.
    ToCoordinator(Sender<Received>),
}

/// Length of the file prefix that is examined for keys: more than an empty data set takes.
const BEGINNING_BYTES: usize = 4096;

struct DataSetFile {
    path: PathBuf,
    file: File,
    /// The number of bytes received so far, and the first [`BEGINNING_BYTES`] of them.
    len: u64,
    beginning: Vec<u8>,
    /// The node has data of the same history.
    is_same_history: bool,
}

impl DataSetFile {
    fn has_keys(&self) -> bool {
        let mut reader = FileReader::new(Checksum::Off);
        let mut input = RdbInput::new(&self.beginning[..]);
        let beginning = input.next().unwrap_or_default();
        loop {
            match reader.next(beginning) {
                Ok(Some(Event::End(_))) => return false,
                Ok(Some(Event::Aux { .. } | Event::SelectDb(_) | Event::ResizeDb { .. })) => {}
                // A damaged file is rejected elsewhere.
                Ok(Some(_) | None) | Err(_) => return true,
            }
        }
    }
}

impl Download {
    /// Whether more may be read from the primary.
    pub(super) fn has_room(&self) -> bool {
        match &self.transfer {
            Transfer::ToCoordinator(sender) => sender.len() < TRANSFER_WAITING_MAX,
            Transfer::None | Transfer::ToFile(..) => true,
        }
    }

    pub(super) fn begin(
        &mut self,
        context: &Context,
        disk: &mut dyn FileLayer,
        total: Option<u64>,
        to: link::LoadTo,
        is_same_history: bool,
    ) -> Result<(), String> {
        let (to, shows_old) = match to {
            link::LoadTo::Disk => return self.create_file(context, disk, is_same_history),
            link::LoadTo::Memory => (LoadTo::EmptiedShards, false),
            link::LoadTo::Beside => (LoadTo::Beside, is_same_history),
        };
        let (sender, received) = unbounded();
        self.transfer = Transfer::ToCoordinator(sender);
        order_load(context, ReplicaLoad::Stream { received, total, to, shows_old });
        Ok(())
    }

    fn create_file(&mut self, context: &Context, disk: &mut dyn FileLayer, is_same_history: bool) -> Result<(), String> {
        let path = PathBuf::from(format!("temp-{}.{}.rdb", context.now / 1000, std::process::id()));
        let file = disk
            .create(&path)
            .map_err(|error| format!("Opening the temp file needed for MASTER <-> REPLICA synchronization: {error}"))?;
        self.transfer = Transfer::ToFile(DataSetFile { path, file, len: 0, beginning: Vec::new(), is_same_history });
        Ok(())
    }

    pub(super) fn append(&mut self, disk: &mut dyn FileLayer, bytes: Vec<u8>) -> Result<(), String> {
        match &mut self.transfer {
            Transfer::ToFile(to) => {
                let offset = to.len;
                let room = BEGINNING_BYTES - to.beginning.len();
                to.beginning.extend_from_slice(&bytes[..room.min(bytes.len())]);
                to.len += bytes.len() as u64;
                if let (_, Err(error)) = disk.write(&to.file, bytes, offset) {
                    return Err(format!(
                        "Write error writing to the DB dump file needed for MASTER <-> REPLICA synchronization: {error}"
                    ));
                }
            }
            // If the coordinator has aborted the load, it reports that through `ToPeers::Loaded`.
            Transfer::ToCoordinator(sender) => drop(sender.send(Received::Bytes(bytes))),
            Transfer::None => {}
        }
        Ok(())
    }

    /// `keeps_data`: refuse a data set which shows that the primary has lost its data. Only a kvcore primary reports such a loss
    /// itself, in its reply to PSYNC; for other servers the file has to be examined.
    pub(super) fn end(&mut self, context: &Context, disk: &mut dyn FileLayer, keeps_data: bool) -> Result<(), String> {
        match std::mem::take(&mut self.transfer) {
            Transfer::ToFile(file) if keeps_data && !file.is_same_history && !file.has_keys() => {
                let _gone_already = disk.remove(&file.path);
                return Err(link::EMPTY_MASTER.to_owned());
            }
            Transfer::ToFile(DataSetFile { path, file, .. }) => order_load(context, ReplicaLoad::File { path, file }),
            Transfer::ToCoordinator(sender) => drop(sender.send(Received::Whole)),
            Transfer::None => {}
        }
        Ok(())
    }

    pub(super) fn abort(&mut self, disk: &mut dyn FileLayer) {
        if let Transfer::ToFile(file) = std::mem::take(&mut self.transfer) {
            let _gone_already = disk.remove(&file.path);
        }
    }
}

fn order_load(context: &Context, load: ReplicaLoad) {
    let persistence = &context.node.persistence;
    persistence.close_for_another(load.phase());
    // If the coordinator is gone the node is ending.
    let _gone = context.node.to_coordinator.send(Order::LoadForReplica(load));
}
