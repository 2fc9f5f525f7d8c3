//! A snapshot on its way from the coordinator to the replicas.

use crate::core::shared::Node;
use crate::exchange::peers::SnapshotStep;
use kvreplication::primary::Input;
use std::collections::VecDeque;
use std::fs::File;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct SnapshotQueue {
    /// Pieces of a streamed snapshot that replicas have no room for yet.
    pieces: VecDeque<Vec<u8>>,
    /// The last piece of the streamed snapshot has come.
    is_whole: bool,
    /// The file of the [`SnapshotStep`] that is being handled.
    file: Option<Arc<File>>,
}

impl SnapshotQueue {
    pub(super) fn begin(&mut self) {
        self.pieces = VecDeque::new();
        self.is_whole = false;
    }

    /// Takes the coordinator's next step. Returns the input for the state machine, if there is one.
    pub(super) fn take(&mut self, node: &Node, step: SnapshotStep) -> Option<Input<'static>> {
        match step {
            SnapshotStep::Bytes(bytes) => {
                self.pieces.push_back(bytes);
                None
            }
            SnapshotStep::Spooled { file, range } => {
                self.file = Some(file);
                Some(Input::SnapshotSpooled(range))
            }
            SnapshotStep::Buffered(bytes) => {
                // The pieces that have waited for room count against the limit too.
                let earlier = self.pieces.make_contiguous().concat();
                self.drop_pieces(node);
                Some(Input::SnapshotBuffered([earlier, bytes].concat()))
            }
            SnapshotStep::Whole => {
                self.is_whole = true;
                None
            }
            SnapshotStep::File { file, bytes: file_bytes } => {
                self.file = Some(Arc::new(file));
                Some(Input::SnapshotDone { file_bytes })
            }
            SnapshotStep::Failed => {
                self.drop_pieces(node);
                Some(Input::SnapshotFailed)
            }
        }
    }

    pub(super) fn file(&self) -> Arc<File> {
        self.file.clone().expect("a file is sent while its step is handled")
    }

    pub(super) fn end_step(&mut self) {
        self.file = None;
    }

    pub(super) fn next_piece(&mut self, node: &Node) -> Option<Vec<u8>> {
        self.pieces.pop_front().inspect(|piece| node.replication.took_snapshot_bytes(piece.len()))
    }

    /// Drops the pieces of a streamed snapshot that nobody waits for any more.
    pub(super) fn drop_pieces(&mut self, node: &Node) {
        while self.next_piece(node).is_some() {}
    }

    /// True once, when the last piece has been taken.
    pub(super) fn take_end(&mut self) -> bool {
        self.pieces.is_empty() && std::mem::take(&mut self.is_whole)
    }
}
