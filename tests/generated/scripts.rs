//! Commands of the other groups, run by scripts.

use super::generate::Gen;
use super::step::{Check, Step};
use super::{any, command};

/// Runs the commands that its arguments spell out, each with its number of words before it, and answers what they have.
const RUNS_ALL: &str = "local out, at = {}, 1
while at <= #ARGV do
  local words = {}
  for i = 1, math.min(tonumber(ARGV[at]) or 1, 30) do words[i] = ARGV[at + i] end
  out[#out + 1] = redis.pcall(unpack(words))
  at = at + #words + 1
end
return out";
/// The same, but a command that fails ends it.
const RUNS_UNTIL_ERROR: &str = "local at, last = 1, 0
while at <= #ARGV do
  local words = {}
  for i = 1, math.min(tonumber(ARGV[at]) or 1, 30) do words[i] = ARGV[at + i] end
  last = redis.call(unpack(words))
  at = at + #words + 1
end
return {last, KEYS}";

/// A script with a few commands. Some of their keys are declared, and some are not; now and then they are declared as read only.
pub(crate) fn script(g: &mut Gen) -> Step {
    let was_quiet = std::mem::replace(&mut g.quiet, true);
    let mut steps = Vec::new();
    let wanted = 1 + g.below(6);
    while steps.len() < wanted {
        let step = any(g);
        // The time stands still within a script, and what a hash table's order decides can't be compared in here.
        if step.check == Check::Exact && !step.grows_unseen() {
            steps.push(step);
        }
    }
    g.quiet = was_quiet;
    let declared: Vec<_> = steps.iter().filter_map(|step| step.args.get(1).cloned()).filter(|_| g.chance(70)).collect();
    let (name, text) = (g.one_of(&["EVAL", "EVAL", "EVAL", "EVAL_RO"]), g.one_of(&[RUNS_ALL, RUNS_ALL, RUNS_UNTIL_ERROR]));
    let mut args = command![name, text, declared.len() as i64];
    args.extend(declared);
    for step in steps {
        args.push(step.args.len().to_string().into_bytes());
        args.extend(step.args);
    }
    Step::exact(args)
}
