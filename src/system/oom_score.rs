//! `oom-score-adj`: sets how soon the kernel kills the process when memory runs out, by the node's role.

use crate::observe::log;
use kvconfig::Config;
use kvconfig::structures::os_reason;
use kvconfig::values::OomScoreAdj;
use std::fs;
use std::io;
use std::sync::Mutex;

const FILE: &str = "/proc/self/oom_score_adj";
const SCORE_MAX: i32 = 1000;

/// The score that the process was started with, to be restored when the directive is switched off. `None`: the score is
/// unchanged.
static ORIGINAL: Mutex<Option<i32>> = Mutex::new(None);

/// Gives the process the score that `config` wants for its role. Logs an error.
pub(crate) fn adjust(config: &Config) -> io::Result<()> {
    let adjusted = adjust_from(&mut ORIGINAL.lock().unwrap_or_else(|poisoned| poisoned.into_inner()), config);
    adjusted.inspect_err(|error| log::warning(&format!("Unable to write oom_score_adj: {}", os_reason(error))))
}

fn adjust_from(original: &mut Option<i32>, config: &Config) -> io::Result<()> {
    let wanted = match (config.oom_score_adj, *original) {
        (OomScoreAdj::No, None) => return Ok(()),
        (OomScoreAdj::No, Some(score)) => score,
        (mode, original) => {
            let [primary, replica, _child] = config.oom_score_adj_values;
            let by_role = if config.replicaof.is_some() { replica } else { primary };
            let base = match mode {
                OomScoreAdj::Relative => original.map_or_else(present, Ok)?,
                _ => 0,
            };
            (base + by_role).clamp(-SCORE_MAX, SCORE_MAX)
        }
    };
    if original.is_none() {
        *original = Some(present()?);
    }
    fs::write(FILE, format!("{wanted}\n"))?;
    if config.oom_score_adj == OomScoreAdj::No {
        *original = None;
    }
    Ok(())
}

fn present() -> io::Result<i32> {
    let text = fs::read_to_string(FILE)?;
    text.trim().parse().map_err(|_| io::Error::from(io::ErrorKind::InvalidData))
}
