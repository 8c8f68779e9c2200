//! The growing pauses between the attempts of a request.

use std::time::Duration;

/// Pauses that double from a minimum to a maximum. The caller waits, so any clock will do.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    attempts: u32,
}

impl Backoff {
    /// Creates a sequence whose first pause is `min`.
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, attempts: 0 }
    }

    /// Returns the pause after the attempt with this number, counted from 0.
    pub fn after(&self, attempt: u32) -> Duration {
        self.min.saturating_mul(2u32.saturating_pow(attempt)).min(self.max)
    }

    /// Returns the next pause.
    pub fn pause(&mut self) -> Duration {
        let pause = self.after(self.attempts);
        self.attempts = self.attempts.saturating_add(1);
        pause
    }

    /// Returns between half and all of the next pause, so that peers that failed together do not
    /// retry together. `random` is between 0 and 1.
    pub fn jittered(&mut self, random: f64) -> Duration {
        let pause = self.pause();
        pause - (pause / 2).mul_f64(1.0 - random)
    }

    /// Starts over with the shortest pause.
    pub const fn reset(&mut self) {
        self.attempts = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn pauses_double_up_to_the_maximum_until_a_reset() {
        let mut backoff = Backoff::new(10 * MS, 50 * MS);
        assert_eq!([(); 5].map(|()| backoff.pause().as_millis()), [10, 20, 40, 50, 50]);
        assert_eq!(backoff.after(u32::MAX), 50 * MS);
        backoff.reset();
        assert_eq!([0.0, 1.0].map(|random| backoff.jittered(random)), [5 * MS, 20 * MS]);
    }
}
