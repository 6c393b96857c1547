//! Exponential backoff.

use super::jitter;
use std::time::Duration;

/// The delay between retries. It doubles with each failure in a row.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    /// The delay after the first failure.
    pub min: Duration,
    /// The longest delay.
    pub max: Duration,
}

impl Backoff {
    /// Returns the delay after this many `failures` in a row.
    pub fn delay(self, failures: u32) -> Duration {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        self.min.saturating_mul(factor).min(self.max)
    }

    /// Returns a random time between half of the [delay](Self::delay) and all of it, so that
    /// clients that failed together don't retry together.
    pub fn jittered_delay(self, failures: u32) -> Duration {
        let half = self.delay(failures) / 2;
        half + jitter(half)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_its_maximum() {
        let backoff = Backoff { min: Duration::from_secs(1), max: Duration::from_secs(5) };
        let seconds = [1, 2, 3, 4, u32::MAX].map(|failures| backoff.delay(failures).as_secs());
        assert_eq!(seconds, [1, 2, 4, 5, 5]);
    }
}
