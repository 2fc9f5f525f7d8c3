//! The engines of the cores that sleep, which other cores may [visit](crate::dispatch::mesh::visit).

use crate::dispatch::Engine;
use crate::wait;
use kvshard::ShardId;
use std::ptr::NonNull;
use std::sync::{Arc, Mutex};

/// One place for each core. Clones share the places.
#[derive(Clone)]
pub struct IdleEngines(Arc<[Place]>);

#[repr(align(128))]
#[derive(Default)]
struct Place(Mutex<Option<Offered>>);

/// Stands for the `&mut Engine` of an [`IdleEngines::offer`] that has not returned.
struct Offered(NonNull<Engine>);

// SAFETY: an engine is not `Send` because of its `Rc`s, closures and interpreters. All clones of those `Rc`s are in the engine, or
// in the frames of whoever has it borrowed, so the mutex orders all their uses. None of these values depends on its thread.
unsafe impl Send for Offered {}

/// Ends an offer when it is dropped.
struct Offer<'a>(&'a Place);

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        // A simulated node is killed by unwinding all its threads, and none of them runs again.
        if !(cfg!(any(test, feature = "predict")) && std::thread::panicking()) {
            *wait::lock(&self.0.0) = None;
        }
    }
}

impl IdleEngines {
    pub fn new(cores: usize) -> IdleEngines {
        IdleEngines(ShardId::all(cores).map(|_| Place::default()).collect())
    }

    /// Lets other threads use `engine` while `sleep` runs. Returns when the last of them is done.
    pub fn offer<T>(&self, engine: &mut Engine, sleep: impl FnOnce() -> T) -> T {
        let offer = Offer(&self.0[engine.core.id]);
        *wait::lock(&offer.0.0) = Some(Offered(NonNull::from(engine)));
        sleep()
    }

    /// Calls `visit` with the engine of `core`, if that is on offer and nobody else uses it.
    pub fn visit<T>(&self, core: ShardId, visit: impl FnOnce(&mut Engine) -> T) -> Option<T> {
        let mut place = self.0[core].0.try_lock().ok()?;
        // SAFETY: the offer keeps the engine borrowed mutably without using it, and cannot end while the place is locked.
        Some(visit(unsafe { place.as_mut()?.0.as_mut() }))
    }
}
