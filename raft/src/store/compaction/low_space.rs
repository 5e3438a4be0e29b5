//! What stays of the past while a disk is short of room (pure): of a large one the last seconds, so that whoever watches is told what happened. A
//! small one stays as long as ever: to let go of it would cut off watches and lists, and give back nothing.
//!
//! Invariant: once nothing is written any more, all of the past is let go of, and then nothing more is to be done.

use std::time::Duration;

use quorate_proto::kv::txn::Revision;
use tokio::time::Instant;

use super::{Due, WORTH};

/// Of a past that is large, what is older than this goes, and no more often than this.
const BRIEF: Duration = Duration::from_secs(5);

/// How far the past is to go next.
#[derive(Debug)]
pub(super) struct Brief {
    /// How long a past stays that is small.
    time: Duration,
    /// The newest revision at a moment, and how many bytes of values had been replaced or deleted by then.
    noted: Option<(Instant, Revision, u64)>,
    /// So many had been when the past went last. Before that nobody knows how large it is.
    gone: Option<u64>,
}

impl Brief {
    pub(super) const fn new(time: Duration) -> Self {
        Self { time, noted: None, gone: None }
    }

    /// What is to be done, when the store is at `revision` and has been compacted at `compacted`, and so many bytes are `outdated` by now.
    pub(super) fn due(&mut self, now: Instant, revision: Revision, compacted: Revision, outdated: u64) -> Due {
        if let Some((_, _, before)) = self.noted.take_if(|(_, noted, _)| *noted <= compacted) {
            self.gone = Some(before);
        }
        if revision <= compacted {
            return Due::Never;
        }
        let (at, noted, _) = *self.noted.get_or_insert((now, revision, outdated));
        let is_large = self.gone.is_none_or(|gone| outdated >= gone + WORTH);
        let until = at + if is_large { BRIEF } else { self.time };
        if now < until { Due::At(until) } else { Due::Now(noted) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: Duration = Duration::from_secs(300);

    #[tokio::test(start_paused = true)]
    async fn all_but_the_last_seconds_goes_and_in_the_end_those_too() {
        let (mut brief, start) = (Brief::new(TIME), Instant::now());
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut due = |seconds, revision, compacted| {
            // Each revision replaces a mebibyte.
            brief.due(after(seconds), Revision(revision), Revision(compacted), revision << 20)
        };
        assert_eq!(due(0, 100, 40), Due::At(after(5)));
        assert_eq!(due(3, 130, 40), Due::At(after(5)));
        assert_eq!(due(5, 150, 40), Due::Now(Revision(100)));
        assert_eq!(due(6, 150, 100), Due::At(after(11)));
        assert_eq!(due(11, 150, 100), Due::Now(Revision(150)));
        assert_eq!(due(12, 150, 150), Due::Never);
        assert_eq!(due(100, 160, 150), Due::At(after(105)), "what is new stays a while again");
    }

    #[tokio::test(start_paused = true)]
    async fn watches_and_lists_are_not_cut_off_for_a_past_that_takes_hardly_any_room() {
        let (mut brief, start) = (Brief::new(TIME), Instant::now());
        let after = |seconds| start + Duration::from_secs(seconds);
        let mut due = |seconds, revision, compacted| {
            // Each revision replaces a kibibyte.
            brief.due(after(seconds), Revision(revision), Revision(compacted), revision << 10)
        };
        assert_eq!(due(0, 100, 40), Due::At(after(5)), "nobody knows how much there is");
        assert_eq!(due(5, 100, 40), Due::Now(Revision(100)));
        assert_eq!(due(6, 101, 100), Due::At(after(306)));
        assert_eq!(due(305, 3000, 100), Due::At(after(306)));
        assert_eq!(due(306, 3000, 100), Due::Now(Revision(101)));
        assert_eq!(due(307, 3000, 101), Due::At(after(607)));
        assert_eq!(due(310, 6000, 101), Due::At(after(312)), "it has become large");
    }
}
