//! Jobs that look at values, and wait for those in the tier without blocking their cores.

use crate::core::Core;
use crate::core::command::{Gather, JobResult, Sliced};
use crate::wait;
use kvshard::tier::Fetches;
use kvshard::{Error, Reply};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

/// What a core keeps between its slices.
#[derive(Default)]
struct Parked<S> {
    state: S,
    /// Held until the next slice has decoded their records.
    fetches: Option<Arc<Fetches>>,
    /// The time that the slices have taken.
    nanos: u64,
}

/// Runs `slice` on each core until it breaks, with a state of that core's own. A slice that continues is followed by the next one
/// when its reads have ended. `answer` gets the results by core, unless one is an error.
pub(super) fn gather<S: Default + Send + 'static, T: Send + 'static>(
    cores: usize,
    slice: impl Fn(&mut Core, &mut S) -> Result<ControlFlow<T, Fetches>, Error> + Send + Sync + 'static,
    answer: impl FnOnce(Vec<T>, &mut Reply<'_>) -> Result<(), Error> + 'static,
) -> Gather {
    let parked: Vec<Mutex<Parked<S>>> = (0..cores).map(|_| Mutex::default()).collect();
    let job = move |core: &mut Core| -> JobResult {
        let began = core.view.time.nanos();
        let parked = &mut *wait::lock(&parked[core.view.id()]);
        let result = match slice(core, &mut parked.state) {
            Ok(ControlFlow::Continue(fetches)) => {
                parked.nanos += core.view.time.nanos() - began;
                return Box::new(Sliced::Fetching(parked.fetches.insert(Arc::new(fetches)).clone()));
            }
            Ok(ControlFlow::Break(part)) => Ok(part),
            Err(error) => Err(error),
        };
        Box::new(Sliced::Finished { result: Box::new(result), earlier_nanos: std::mem::take(parked).nanos })
    };
    Gather::of_job(Arc::new(job), |_, _, parts: Vec<Result<T, Error>>, r| answer(parts.into_iter().collect::<Result<_, _>>()?, r))
}
