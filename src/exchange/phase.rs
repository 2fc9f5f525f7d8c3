//! What the node does with its data set: it serves it, loads one, or saves it for the last time.
//!
//! The phase is stored once, in [`Persistence`](super::persistence::Persistence), which changes it. A core copies it once a turn
//! (`NodeSpecial::phase`). The role is separate, because a replica also serves and loads: see
//! [`Replication::mode`](super::replication::Replication::mode). So is a shutdown request, which may be aborted: see `Shutdown`.

use std::sync::atomic::{AtomicU32, Ordering};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Phase {
    #[default]
    Serving,
    /// A data set is being loaded, at the start, from a primary or by DEBUG RELOAD: clients are answered -LOADING.
    Loading,
    /// A primary's data set is being loaded beside the node's old data, to which the rest of the former stream is still applied.
    /// `shows_old`: clients may read the old data; otherwise they are answered -LOADING.
    LoadingBeside { shows_old: bool },
    /// The shutdown save is being written. Data is neither read nor changed until the node exits or the shutdown is aborted. The
    /// number distinguishes this save from those of earlier, aborted shutdowns.
    LastSave(u32),
}

impl Phase {
    pub(crate) fn is_loading(self) -> bool {
        matches!(self, Phase::Loading | Phase::LoadingBeside { .. })
    }

    /// Whether clients are answered -LOADING.
    pub(crate) fn hides_data(self) -> bool {
        matches!(self, Phase::Loading | Phase::LoadingBeside { shows_old: false })
    }

    pub(crate) fn is_last_save(self) -> bool {
        matches!(self, Phase::LastSave(_))
    }
}

/// A phase that any thread may read, and one thread at a time may change.
#[derive(Default)]
pub(super) struct SharedPhase(AtomicU32);

/// Values from this one up encode [`Phase::LastSave`].
const FIRST_LAST_SAVE: u32 = 4;

impl SharedPhase {
    #[inline]
    pub(crate) fn get(&self) -> Phase {
        let number = self.0.load(Ordering::Relaxed);
        match number {
            0 => Phase::Serving,
            1 => Phase::Loading,
            2 | 3 => Phase::LoadingBeside { shows_old: number == 3 },
            save => Phase::LastSave(save - FIRST_LAST_SAVE),
        }
    }

    pub(crate) fn set(&self, phase: Phase) {
        let number = match phase {
            Phase::Serving => 0,
            Phase::Loading => 1,
            Phase::LoadingBeside { shows_old } => 2 + u32::from(shows_old),
            Phase::LastSave(save) => FIRST_LAST_SAVE + save,
        };
        self.0.store(number, Ordering::SeqCst);
    }
}
