//! How much of its machine a loop may take that looks at everything whenever anything changes.
//!
//! One that looks again at once would do nothing else while much changes, and take the time from those who cause the changes. One that rests
//! meanwhile finds all of them at the next look.
//!
//! Invariant: whoever had little to do does not rest, and nobody rests for longer than [`LONGEST`].

use std::time::Duration;

use crate::clock::Instant;

/// A loop may take one part in so many of the time.
const PART: u32 = 10;

/// So much time counts as rested beforehand: a tenth of it may be worked at one go.
const CREDIT: Duration = Duration::from_millis(200);

/// The longest rest.
pub const LONGEST: Duration = Duration::from_millis(150);

/// What a loop has worked, and whether that is made up for.
#[derive(Debug, Default)]
pub struct DutyCycle {
    /// When it is.
    even: Instant,
}

impl DutyCycle {
    /// Takes note of a piece of work; when the next one may begin, which may be at once.
    pub fn worked(&mut self, begun: Instant, ended: Instant) -> Instant {
        let even = self.even.max(begun) + ended.since(begun) * PART;
        self.even = even.min(ended + CREDIT + LONGEST);
        self.even - CREDIT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Instant {
        Instant(Duration::from_millis(millis))
    }

    #[test]
    fn a_few_short_looks_follow_each_other_at_once_and_many_take_a_tenth_of_the_time() {
        let (mut duty, mut now, mut rested) = (DutyCycle::default(), at(1000), Vec::new());
        for _ in 0..100 {
            let ended = now + Duration::from_millis(5);
            let next = duty.worked(now, ended).max(ended);
            rested.push(next > ended);
            now = next;
        }
        assert_eq!(rested.iter().position(|rested| *rested), Some(4));
        assert_eq!(now.since(at(1000)), Duration::from_millis(100 * 5 * 10 - 200));
    }

    #[test]
    fn one_long_look_is_followed_by_no_more_than_the_longest_rest_and_forgotten_after_that() {
        let mut duty = DutyCycle::default();
        assert_eq!(duty.worked(at(1000), at(9000)), at(9000) + LONGEST);
        assert!(duty.worked(at(9500), at(9510)) <= at(9510));
    }
}
