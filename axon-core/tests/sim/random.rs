//! Random choices. Each takes exactly one draw from the generator, unless it says otherwise.

use axon_core::internals::Rng;
use std::time::Duration;

/// Returns a random one of `choices`, which must not be empty.
pub fn one_of<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

/// Returns a random one of `candidates`. Returns `None`, without a draw, if there are none.
pub fn choose<T>(rng: &mut Rng, mut candidates: Vec<T>) -> Option<T> {
    if candidates.is_empty() {
        return None;
    }
    let index = rng.below(candidates.len() as u64) as usize;
    Some(candidates.swap_remove(index))
}

/// Returns a duration of `min` to `max` whole milliseconds, inclusive.
pub fn millis_between(rng: &mut Rng, min: u64, max: u64) -> Duration {
    Duration::from_millis(min + rng.below(max - min + 1))
}
