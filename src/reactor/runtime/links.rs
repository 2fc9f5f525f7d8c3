//! The first core's side of the links to other nodes that are [lent](crate::peers::lending) to it.

use super::{Runtime, kind};
use crate::reactor::{Completion, Kernel, Token};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

impl<K: Kernel> Runtime<K> {
    /// Answers the peers thread's request to read the links, if there is one. A core that cannot watch the links gives no answer,
    /// so the peers thread lends it none.
    #[inline]
    pub(super) fn take_links(&mut self) {
        if let Some(readiness) = self.engine.take_links_request()
            && readiness.is_none_or(|readiness| self.watch_links(readiness))
        {
            self.engine.read_links();
        }
    }

    fn watch_links(&mut self, readiness: Arc<OwnedFd>) -> bool {
        if self.links.is_none() && self.ring.watch(readiness.as_raw_fd(), Token::new(kind::LINKS, 0, 0)) {
            self.links = Some(readiness);
        }
        self.links.is_some()
    }

    pub(super) fn links_readable(&mut self, completion: &Completion) {
        // After an error the peers thread finds unread bytes, and asks again.
        if let Some(readiness) = self.links.take_if(|_| !completion.more).filter(|_| completion.result.is_ok()) {
            self.watch_links(readiness);
        }
        self.engine.read_links();
    }
}
