//! Sets of CPUs, and their form in `server-cpulist` and `bio-cpulist`: `0,2-3,8-15:2`.

use super::scheduling;

/// The CPUs that an affinity mask can name.
const CPUS_MAX: usize = libc::CPU_SETSIZE as usize;

/// A bit for each CPU, as the kernel takes them.
#[derive(Clone, Copy, Default)]
pub(crate) struct CpuSet([u64; CPUS_MAX / 64]);

impl CpuSet {
    pub(crate) fn of(cpus: impl IntoIterator<Item = usize>) -> CpuSet {
        let mut set = CpuSet::default();
        cpus.into_iter().filter(|cpu| *cpu < CPUS_MAX).for_each(|cpu| set.0[cpu / 64] |= 1 << (cpu % 64));
        set
    }

    /// The CPUs of a list that the calling thread may use. `None`: the list is empty. An error says why it is of no use.
    pub(crate) fn usable(list: &[u8]) -> Result<Option<CpuSet>, &'static str> {
        if list.is_empty() {
            return Ok(None);
        }
        let listed = parse(&String::from_utf8_lossy(list)).ok_or("it is no list such as 0,2-3,8-15:2")?;
        let allowed = core_affinity::get_core_ids().unwrap_or_default();
        let usable = CpuSet::of(allowed.iter().map(|cpu| cpu.id).filter(|cpu| listed.contains(cpu)));
        if usable.count() > 0 { Ok(Some(usable)) } else { Err("it has none of the CPUs that this process may use") }
    }

    pub(crate) fn contains(&self, cpu: usize) -> bool {
        self.0.get(cpu / 64).is_some_and(|word| word & (1 << (cpu % 64)) != 0)
    }

    pub(crate) fn count(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Keeps the calling thread on these CPUs.
    pub(crate) fn confine_thread(&self) {
        scheduling::set_affinity(&self.0);
    }
}

fn parse(list: &str) -> Option<Vec<usize>> {
    let number = |text: &str| text.trim().parse::<usize>().ok();
    let mut cpus = Vec::new();
    for part in list.split(',') {
        let (range, step) = part.split_once(':').unwrap_or((part, "1"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first = number(first)?;
        let last = number(last).filter(|last| *last >= first)?;
        cpus.extend((first..=last.min(CPUS_MAX - 1)).step_by(number(step).filter(|step| *step > 0)?));
    }
    Some(cpus)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_have_ranges_and_steps() {
        assert_eq!(parse("0,2-3, 8-13:2"), Some(vec![0, 2, 3, 8, 10, 12]));
        assert_eq!(parse("0-99999999999").map(|cpus| CpuSet::of(cpus).count()), Some(CPUS_MAX));
        for wrong in ["a", "1,", "3-1", "-1", "0-3:0", "0-3:", "1-2-3"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
