//! Whether a command may run: the [`gate`] checks its client and the node, and [`slots`] checks that this node has its keys.

pub(crate) mod gate;
pub(crate) mod slots;
