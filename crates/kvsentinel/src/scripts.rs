//! Notification and client reconfiguration scripts: a queue with a concurrency limit and retries.

use super::Output;
use super::timing::Timing;
use kvmachine::Level;
use std::collections::VecDeque;

/// Maximum queue length; beyond it the oldest waiting script is dropped.
const QUEUED_MAX: usize = 256;
const RUNNING_MAX: usize = 16;
/// How often a script is run at most.
const RUNS_MAX: u32 = 10;
/// The exit code by which a script asks to be run again.
const AGAIN: i32 = 1;

/// How a script has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    Exit(i32),
    Signal(i32),
}

pub struct Job {
    pub id: u64,
    /// The path, and the arguments.
    pub words: Vec<String>,
    pub runs: u32,
    pub state: JobState,
}

/// Times are milliseconds on the steady clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JobState {
    /// Not to be run before this time.
    Waits(i64),
    /// Running since `since_ms` with the pid `process` (0: not reported yet). `is_killed`: killed for exceeding the time limit.
    Runs { since_ms: i64, process: u32, is_killed: bool },
}

#[derive(Default)]
pub struct Scripts {
    queue: VecDeque<Job>,
    last_id: u64,
}

impl Scripts {
    pub fn add(&mut self, words: Vec<String>) {
        self.last_id += 1;
        self.queue.push_back(Job { id: self.last_id, words, runs: 0, state: JobState::Waits(0) });
        if self.queue.len() > QUEUED_MAX
            && let Some(oldest) = self.queue.iter().position(|job| matches!(job.state, JobState::Waits(_)))
        {
            self.queue.remove(oldest);
        }
    }

    pub fn jobs(&self) -> impl ExactSizeIterator<Item = &Job> {
        self.queue.iter()
    }

    pub fn running(&self) -> usize {
        self.queue.iter().filter(|job| matches!(job.state, JobState::Runs { .. })).count()
    }

    /// Starts what is due, and kills what has run for too long.
    pub fn tick(&mut self, now: i64, timing: &Timing, out: &mut Vec<Output>) {
        let mut running = self.running();
        for job in &mut self.queue {
            match &mut job.state {
                JobState::Waits(until_ms) if *until_ms <= now && running < RUNNING_MAX => {
                    running += 1;
                    job.runs += 1;
                    job.state = JobState::Runs { since_ms: now, process: 0, is_killed: false };
                    out.push(Output::Run { job: job.id, words: job.words.clone() });
                }
                JobState::Runs { since_ms, process, is_killed } if !*is_killed && now - *since_ms > timing.script_max_runtime => {
                    *is_killed = true;
                    let text = format!("{} {process}", job.words[0]);
                    out.push(Output::Event { level: Level::Warning, name: "-script-timeout", text });
                    out.push(Output::Kill { job: job.id });
                }
                _ => {}
            }
        }
    }

    /// Records the pid of a started script.
    pub fn started(&mut self, id: u64, number: u32, out: &mut Vec<Output>) {
        if let Some(Job { state: JobState::Runs { process, .. }, .. }) = self.queue.iter_mut().find(|job| job.id == id) {
            *process = number;
            out.push(Output::Event { level: Level::Debug, name: "+script-child", text: number.to_string() });
        }
    }

    /// Handles a script's exit. A script that was killed by a signal, or that asks for a retry, is run again later.
    pub fn ended(&mut self, now: i64, id: u64, ending: Ending, timing: &Timing, out: &mut Vec<Output>) {
        let Some(index) = self.queue.iter().position(|job| job.id == id) else { return };
        let (code, signal) = match ending {
            Ending::Exit(code) => (code, 0),
            Ending::Signal(signal) => (0, signal),
        };
        let job = &mut self.queue[index];
        if let JobState::Runs { process, .. } = job.state {
            out.push(Output::Event { level: Level::Debug, name: "-script-child", text: format!("{process} {code} {signal}") });
        }
        if (signal != 0 || code == AGAIN) && job.runs < RUNS_MAX {
            job.state = JobState::Waits(now + (timing.script_retry_delay << (job.runs - 1)));
            return;
        }
        if signal != 0 || code != 0 {
            let text = format!("{} {signal} {code}", job.words[0]);
            out.push(Output::Event { level: Level::Warning, name: "-script-error", text });
        }
        self.queue.remove(index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(out: &[Output]) -> Vec<u64> {
        out.iter().filter_map(|output| if let Output::Run { job, .. } = output { Some(*job) } else { None }).collect()
    }

    #[test]
    fn scripts_are_repeated_with_growing_delays() {
        let (mut scripts, timing, mut out) = (Scripts::default(), Timing::default(), Vec::new());
        scripts.add(vec!["notify".to_owned()]);
        let (mut now, mut delays) = (0, Vec::new());
        let state = |scripts: &Scripts| scripts.jobs().next().map(|job| job.state);
        while let Some(state) = state(&scripts) {
            let JobState::Waits(until_ms) = state else { panic!("it runs") };
            delays.push((until_ms - now) / 1000);
            now = until_ms;
            scripts.tick(now - 1, &timing, &mut out);
            assert!(until_ms == 0 || runs(&out).is_empty());
            scripts.tick(now, &timing, &mut out);
            assert_eq!(runs(&out), [1]);
            out.clear();
            scripts.ended(now, 1, Ending::Exit(AGAIN), &timing, &mut out);
        }
        assert_eq!(delays, [0, 30, 60, 120, 240, 480, 960, 1920, 3840, 7680]);
        assert!(matches!(&out[..], [_, Output::Event { name: "-script-error", text, .. }] if text == "notify 0 1"), "{out:?}");
    }

    #[test]
    fn few_run_at_once_and_not_for_long() {
        let (mut scripts, timing, mut out) = (Scripts::default(), Timing::default(), Vec::new());
        (0..QUEUED_MAX + 3).for_each(|_| scripts.add(vec!["notify".to_owned()]));
        assert_eq!(scripts.jobs().len(), QUEUED_MAX);
        scripts.tick(5, &timing, &mut out);
        assert_eq!((runs(&out).len(), runs(&out)[0], scripts.running()), (RUNNING_MAX, 4, RUNNING_MAX));
        out.clear();
        scripts.ended(6, 4, Ending::Exit(0), &timing, &mut out);
        assert_eq!((scripts.jobs().len(), out.len()), (QUEUED_MAX - 1, 1));
        out.clear();
        scripts.tick(6 + timing.script_max_runtime, &timing, &mut out);
        let killed = out.iter().filter(|output| matches!(output, Output::Kill { .. })).count();
        assert_eq!((killed, runs(&out).len()), (RUNNING_MAX - 1, 1));
    }
}
