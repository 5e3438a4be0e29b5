//! When a disk that is short of room is given back what was deleted from the state: what stays is written anew for that, all of it (pure).
//!
//! Invariant: it is written after a deletion that was worth it, a few times, and hardly ever else: a disk may be short of room for days because of
//! others, and is not to be worn out meanwhile.

use std::time::Duration;

use tokio::time::Instant;

use super::WORTH;

/// What was deleted is let go of first, and swept away: before that, nothing is given back.
const SOON: Duration = Duration::from_secs(10);

/// It may have been too early. So it is tried again, ever more seldom, and at least so often.
const SELDOM: Duration = Duration::from_secs(600);

/// When the state is written anew.
#[derive(Debug)]
pub(super) struct Anew {
    /// How many bytes of values had been replaced or deleted when that was last worth it.
    outdated: u64,
    /// So many more are worth it again.
    worth: u64,
    due: Instant,
    pause: Duration,
}

impl Anew {
    /// At once, and then as said.
    pub(super) const fn new(now: Instant, outdated: u64) -> Self {
        Self { outdated, worth: WORTH, due: now, pause: SOON }
    }

    /// Whether it is to be written now that so many bytes are `outdated`.
    pub(super) fn is_due(&mut self, now: Instant, outdated: u64) -> bool {
        if outdated >= self.outdated + self.worth {
            (self.outdated, self.pause) = (outdated, SOON);
            self.due = self.due.min(now + SOON);
        }
        now >= self.due
    }

    /// It was tried, and so many bytes were written: none if they would have found no room.
    pub(super) fn tried(&mut self, now: Instant, written: u64) {
        self.worth = WORTH.max(written / 4);
        self.due = now + self.pause;
        self.pause = SELDOM.min(self.pause * 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEBIBYTE: u64 = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn what_was_deleted_is_given_back_within_half_a_minute_and_then_tried_ever_more_seldom() {
        let start = Instant::now();
        let mut anew = Anew::new(start, 0);
        let mut written = Vec::new();
        for second in 0..2000 {
            let now = start + Duration::from_secs(second);
            if anew.is_due(now, if second < 1000 { 0 } else { 30 * MEBIBYTE }) {
                written.push(second);
                anew.tried(now, 50 * MEBIBYTE);
            }
        }
        assert_eq!(written, [0, 10, 30, 70, 150, 310, 630, 1010, 1020, 1040, 1080, 1160, 1320, 1640]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_that_stays_short_of_room_is_not_worn_out_by_what_is_replaced_all_the_time() {
        let start = Instant::now();
        let mut anew = Anew::new(start, 0);
        let mut written = 0;
        for second in 0..3600 {
            let now = start + Duration::from_secs(second);
            // The reports of a few hundred pods.
            if anew.is_due(now, second * 60_000) {
                written += 1;
                anew.tried(now, 50 * MEBIBYTE);
            }
        }
        assert!(written < 100, "it was written anew {written} times in an hour");
    }
}
