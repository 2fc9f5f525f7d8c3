//! The status page, in headless Chromium. `tests/node/status_page.js` starts the nodes and has the scenarios.

use crate::harness::applications::node;
use crate::harness::{free_ports, kvcore_path};

#[test]
fn a_browser_shows_each_state_of_a_node() {
    node(free_ports(9), "status_page.js", &[kvcore_path().to_str().expect("a path in UTF-8")]);
}
