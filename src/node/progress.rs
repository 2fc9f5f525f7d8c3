//! A progress bar for loading and for a full synchronization, if the node runs on a terminal.
//!
//! A thread of its own looks at the figures that INFO shows, so a slow terminal holds up nothing else.

use super::threads::Thread;
use crate::core::shared::Node;
use crate::observe::log;
use crate::system::cpu_set::CpuSet;
use indicatif::{ProgressBar, ProgressStyle};
use std::io::IsTerminal;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(200);
const WITH_TOTAL: &str = "{msg} [{wide_bar}] {bytes} of {total_bytes}, {eta} left";
const WITHOUT_TOTAL: &str = "{msg} {spinner} {bytes}, {bytes_per_sec}";

#[derive(Clone, Copy, PartialEq, Eq)]
struct Work {
    name: &'static str,
    /// `None`: the primary sends its data set while it makes it.
    total_bytes: Option<u64>,
}

pub(crate) fn start(node: &Arc<Node>, cpu: Option<CpuSet>) -> Result<(), String> {
    if !node.mode.has_data() || !std::io::stderr().is_terminal() {
        return Ok(());
    }
    let node = node.clone();
    let show_all = move || {
        while !node.shutdown.is_requested() {
            match under_way(&node) {
                Some((work, _)) => show(&node, work),
                None => std::thread::sleep(PAUSE),
            }
        }
        Ok(())
    };
    Thread::start_plain("progress".to_owned(), cpu, show_all).map(drop)
}

/// Shows a bar until `work` is over.
fn show(node: &Node, work: Work) {
    let style = ProgressStyle::with_template(if work.total_bytes.is_some() { WITH_TOTAL } else { WITHOUT_TOTAL });
    let style = style.expect("the templates are valid").progress_chars("=> ").tick_chars("|/-\\ ");
    let bar = work.total_bytes.map_or_else(ProgressBar::no_length, ProgressBar::new).with_style(style).with_message(work.name);
    log::set_over_bar(!bar.is_hidden());
    while let Some((_, done_bytes)) = under_way(node).filter(|(now, _)| *now == work && !node.shutdown.is_requested()) {
        bar.set_position(done_bytes);
        bar.tick();
        std::thread::sleep(PAUSE);
    }
    bar.finish_and_clear();
    log::set_over_bar(false);
}

/// The work under way, and how many of its bytes are done.
fn under_way(node: &Node) -> Option<(Work, u64)> {
    let load = &node.persistence.load;
    let total_bytes = load.total_bytes.load(Ordering::Relaxed);
    if node.persistence.phase().is_loading() && total_bytes > 0 {
        return Some((Work { name: "Loading", total_bytes: Some(total_bytes) }, load.read_bytes.load(Ordering::Relaxed)));
    }
    let transfer = node.replication.facts().upstream.as_ref()?.transfer?;
    let total_bytes = u64::try_from(transfer.total_bytes).ok().filter(|&total| total > 0);
    Some((Work { name: "Synchronizing", total_bytes }, transfer.read_bytes))
}
