//! `sentinel replication-group`: whether the instance at an address is still one of this group.
//!
//! An address may pass to a node of another group that has the same password, as a pod's does. A Sentinel would then give that node
//! orders, learn of its replicas, and exchange configurations with its Sentinels. So a link is used only after a node has shown in INFO
//! that it has no other group's name, or a Sentinel has told the run id under which it is known. A foreign instance counts as
//! unreachable, and its host name is resolved anew at each attempt.

use super::context::Context;
use super::group::Group;
use super::instance::Member;
use super::link::{Purpose, Question};
use kvmachine::Level;
use kvreplication::primary::request::are_different_groups;

const INFO_FIELD: &[u8] = b"kvcore_replication_group:";

impl Group {
    /// Asks an instance who it is, unless that is under way. False: this group has no name, and trusts addresses.
    pub(crate) fn ask_identity(&self, member: &Member, context: &mut Context) -> bool {
        if self.options.replication_group.is_empty() {
            return false;
        }
        let words: [&[u8]; 2] = match member {
            Member::Sentinel(_) => [b"SENTINEL", b"MYID"],
            Member::Primary | Member::Replica(_) => [b"INFO", b"replication"],
        };
        self.ask(member, &words, Question::Identity, context);
        true
    }

    /// Whether the reply to INFO or SENTINEL MYID comes from outside this group.
    pub(crate) fn is_foreign(&self, member: &Member, reply: &[u8]) -> bool {
        let own = self.options.replication_group.as_bytes();
        match member {
            Member::Sentinel(run_id) => run_id.as_bytes() != reply,
            _ if own.is_empty() => false,
            _ => {
                let name = reply.split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(INFO_FIELD));
                are_different_groups(own, name.unwrap_or_default().trim_ascii())
            }
        }
    }

    /// Ends the connections to a foreign instance.
    pub(crate) fn reject(&self, member: &Member, context: &mut Context) {
        let Some(instance) = self.instance(member) else { return };
        context.disconnect(instance.link, Purpose::Commands);
        context.disconnect(instance.link, Purpose::Hellos);
        if !instance.down.is_down {
            let line = format!("Another instance has the address of {}. It is left alone.", self.describe(member, context));
            context.log(Level::Warning, line);
        }
    }
}
