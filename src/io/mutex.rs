//! Locks a mutex also after a thread has panicked with it, so that one failed request does not make all others fail.

use std::sync::{Mutex, MutexGuard, PoisonError};

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    if_simulated!(|world| loop {
        match mutex.try_lock() {
            Ok(guard) => break guard,
            Err(std::sync::TryLockError::Poisoned(error)) => break error.into_inner(),
            Err(std::sync::TryLockError::WouldBlock) => world.wait_for_lock(),
        }
    });
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
