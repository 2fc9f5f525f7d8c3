//! Whether and how a connection ends.

use kvreplication::primary::request::SyncRequest;

#[derive(Default)]
pub(crate) struct Closing {
    stage: Stage,
    /// Set if the socket is handed over to replication, with this request, when the connection closes.
    handover: Option<Box<SyncRequest>>,
}

/// The stage only advances: output that was given up is not flushed any more, so the connection must not wait for that output.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    #[default]
    Open,
    /// No more commands run, and the socket closes when the output is sent.
    Draining,
    /// The socket closes at the end of the turn.
    Aborted,
}

impl Closing {
    #[inline]
    pub(crate) fn begin(&mut self, after_output: bool) {
        self.stage = self.stage.max(if after_output { Stage::Draining } else { Stage::Aborted });
    }

    #[inline]
    pub(crate) fn has_begun(&self) -> bool {
        self.stage != Stage::Open
    }

    #[inline]
    pub(crate) fn is_draining(&self) -> bool {
        self.stage == Stage::Draining
    }

    #[inline]
    pub(crate) fn is_aborted(&self) -> bool {
        self.stage == Stage::Aborted
    }

    /// Ends the connection, but keeps its socket for replication.
    #[inline]
    pub(crate) fn hand_over(&mut self, request: Box<SyncRequest>) {
        self.begin(self.is_draining());
        self.handover = Some(request);
    }

    #[inline]
    pub(crate) fn hands_over(&self) -> bool {
        self.handover.is_some()
    }

    #[inline]
    pub(crate) fn take_handover(&mut self) -> Option<Box<SyncRequest>> {
        self.handover.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a blocked client that was killed, and whose input ended in the same turn, stayed connected for ever.
    #[test]
    fn output_that_was_given_up_is_not_waited_for() {
        let mut closing = Closing::default();
        let drains = [true, false, true].map(|after_output| {
            closing.begin(after_output);
            closing.is_draining()
        });
        assert_eq!(drains, [true, false, false]);
    }
}
