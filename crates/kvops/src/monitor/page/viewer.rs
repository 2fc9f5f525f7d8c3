//! What the page remembers between requests: the charts' history, costly panels, and commands that were refused.
//!
//! Each set of credentials has a memory of its own, so nothing passes from one user to another. It is reached only after a login.

use super::history::History;
use super::widgets::Panel;
use crate::client::{Client, Value};
use hyper::header::{AUTHORIZATION, HeaderMap};
use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// One more viewer makes the page forget the one that has been away longest.
const VIEWERS_MAX: usize = 32;
/// A refused command is not sent again for so long, because each refusal counts in the ACL log and in the node's errors.
const REFUSAL_PAUSE: Duration = Duration::from_secs(600);

thread_local! {
    static HASHER: RandomState = RandomState::new();
    /// By a keyed hash of their credentials, so that no password is kept. The latest viewer is last.
    static VIEWERS: RefCell<VecDeque<(u64, Rc<Viewer>)>> = RefCell::default();
}

/// Requests with the same credentials may overlap: no borrow lasts over an await.
#[derive(Default)]
pub(crate) struct Viewer {
    pub history: RefCell<History>,
    /// By command and subcommand: when it was refused, and the error.
    refusals: RefCell<HashMap<String, (Instant, String)>>,
    /// By section: when it was last asked for, and the latest result.
    panels: RefCell<HashMap<&'static str, (Instant, Panel)>>,
}

pub(crate) enum Failure {
    Io(io::Error),
    /// The node's error.
    Refused(String),
}

impl Viewer {
    pub(crate) fn of(headers: &HeaderMap) -> Rc<Viewer> {
        let key = HASHER.with(|hasher| hasher.hash_one(headers.get(AUTHORIZATION)));
        VIEWERS.with_borrow_mut(|viewers| {
            let known = viewers.iter().position(|(other, _)| *other == key).and_then(|index| viewers.remove(index));
            let viewer = known.map(|(_, viewer)| viewer).unwrap_or_default();
            if viewers.len() == VIEWERS_MAX {
                viewers.pop_front();
            }
            viewers.push_back((key, viewer.clone()));
            viewer
        })
    }

    pub(crate) fn forget_refusals(&self) {
        self.refusals.borrow_mut().clear();
    }

    /// Runs a command, unless the user has lately been told that it is forbidden or does not exist.
    pub(crate) async fn ask(&self, client: &mut Client, words: &[&str]) -> Result<Value, Failure> {
        let command = words[..words.len().min(2)].join(" ");
        if let Some((_, error)) = self.refusals.borrow().get(&command).filter(|(at, _)| at.elapsed() < REFUSAL_PAUSE) {
            return Err(Failure::Refused(error.clone()));
        }
        match client.call(words).await.map_err(Failure::Io)? {
            Value::Error(error) => {
                if error.starts_with("NOPERM") || error.starts_with("ERR unknown") {
                    self.refusals.borrow_mut().insert(command, (Instant::now(), error.clone()));
                }
                Err(Failure::Refused(error))
            }
            reply => Ok(reply),
        }
    }

    /// The panel that `make` has last made, unless that is `period` ago.
    pub(crate) async fn cached(
        &self,
        section: &'static str,
        period: Duration,
        make: impl Future<Output = Result<Panel, Failure>>,
    ) -> Result<Panel, Failure> {
        {
            let mut panels = self.panels.borrow_mut();
            if let Some((_, panel)) = panels.get(section).filter(|(at, _)| at.elapsed() < period) {
                return Ok(panel.clone());
            }
            // Counted from now, so that neither a second tab nor a request that times out repeats the work at once.
            panels.entry(section).or_insert_with(|| (Instant::now(), Panel::note("The node has not answered yet."))).0 =
                Instant::now();
        }
        let made = make.await;
        match &made {
            Ok(panel) => self.panels.borrow_mut().insert(section, (Instant::now(), panel.clone())),
            Err(_) => self.panels.borrow_mut().remove(section),
        };
        made
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::block_on;

    fn viewer(number: usize) -> Rc<Viewer> {
        Viewer::of(&HeaderMap::from_iter([(AUTHORIZATION, number.into())]))
    }

    #[test]
    fn viewers_are_apart_and_the_longest_away_is_forgotten() {
        let all: Vec<_> = (0..VIEWERS_MAX).map(viewer).collect();
        assert!(Rc::ptr_eq(&all[0], &viewer(0)) && !Rc::ptr_eq(&all[0], &all[1]));
        viewer(VIEWERS_MAX);
        assert!(Rc::ptr_eq(&all[0], &viewer(0)) && !Rc::ptr_eq(&all[1], &viewer(1)));
    }

    #[test]
    fn a_panel_is_made_once_in_its_period() {
        let viewer = Viewer::default();
        let shown = |seconds, text| {
            let panel = block_on(viewer.cached("clients", Duration::from_secs(seconds), async { Ok(Panel::note(text)) }));
            panel.ok().unwrap().body.into_string()
        };
        assert!(shown(3600, "first").contains("first"));
        assert!(shown(3600, "second").contains("first"));
        assert!(shown(0, "third").contains("third"));
    }
}
