//! `REPLCONF TIMELINE <second>`, by which an archiver learns the node's history and the times of its writes.

use super::transport::Transport;
use super::{Asking, Peers};
use kvreplication::history::signed;
use kvshard::Reply;

impl<T: Transport> Peers<T> {
    /// Replies with the id, the second id and its end, the offset, the second, the commit offset or -1, and the [`Period`] from `first` on if there
    /// is one: its first and last moment, its floor, and each mark's second and end.
    ///
    /// [`Period`]: kvreplication::primary::timeline::Period
    pub(super) fn answer_timeline(&mut self, first: i64, asking: Asking) {
        let now = self.context.now;
        self.follow_wall_clock();
        self.stream_on();
        self.machine.keep_backlog(now, &mut self.outputs);
        self.settle();
        let commit = self.majority.commit();
        let lacks_majority = self.context.config.commits_by_majority() && commit.is_none();
        if self.machine.endpoint().is_replica() || self.following.is_starting() || lacks_majority {
            return self.context.reply(asking, b"-NOTPRIMARY This node is no primary that serves\r\n".to_vec());
        }
        let primary = self.machine.endpoint_mut().primary_mut();
        let history = primary.history().clone();
        let mut numbers = vec![
            history.second_repl_offset() - 1,
            signed(history.offset().0),
            primary.second(now),
            commit.map_or(-1, |commit| signed(commit.0)),
        ];
        if let Some(period) = primary.period(now, first, commit.unwrap_or(history.offset())) {
            numbers.extend([period.first, period.last, signed(period.floor.0)]);
            numbers.extend(period.marks.iter().flat_map(|mark| [mark.second, signed(mark.end.0)]));
        }
        let mut bytes = Vec::new();
        let mut reply = Reply::new(&mut bytes, false);
        reply.array(2 + numbers.len());
        for id in [history.id(), history.second_id()] {
            reply.bulk(id.as_str().as_bytes());
        }
        for number in numbers {
            reply.integer(number);
        }
        self.context.reply(asking, bytes);
    }
}
