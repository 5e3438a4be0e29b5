//! Whether this node's machine is short of memory or of room on a disk (pure), and what looks after it. While it is, the node gets no new
//! pods; those it has stay.
//!
//! The bounds are the kubelet's, 100 MiB of memory and a tenth of a disk, but never more than 10 GiB: what is written until somebody sees
//! to it does not grow with the disk, and a tenth of 4 TB is plenty. Images that nobody needs have gone before that ([`crate::room`]).
//!
//! Invariant: what is said names bounds, never what is left, and holds until five minutes after it was last so: each change of it is written
//! to the store, and a machine at the edge would write all the time.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_proto::clock::{Clock, Instant};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::runtime::{Runtime, Spare};

/// With fewer bytes of memory to spare, a machine is under pressure.
const MEMORY: u64 = 100 << 20;
/// So many free bytes are enough on any disk, however large.
const ENOUGH: u64 = 10 << 30;
/// How often it is looked, as in the kubelet.
const PERIOD: Duration = Duration::from_secs(10);
/// How soon it is looked again if nothing could be seen: pods may come as soon as the runtime answers.
const RETRY: Duration = Duration::from_secs(1);
/// How long a pressure holds after it was last seen, as in the kubelet.
const HOLD: Duration = Duration::from_secs(300);

/// What a node's machine is short of, or was within the last minutes: each in words that say what helps.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Pressure {
    /// Of memory.
    pub memory: Option<String>,
    /// Of room on a disk.
    pub disk: Option<String>,
}

/// When the machine was last seen to be short of something, as long as that holds.
#[derive(Debug, Default)]
struct Lately {
    memory: Option<Instant>,
    /// By a directory on the disk; with the disk's size when it began: that varies where file systems share their room.
    disks: BTreeMap<String, (u64, Instant)>,
}

impl Lately {
    /// Takes in what is left now, and tells what the machine is short of.
    fn see(&mut self, spare: &Spare, now: Instant) -> Pressure {
        if spare.memory.is_some_and(|left| left < MEMORY) {
            self.memory = Some(now);
        }
        for (dir, disk) in spare.disks.iter().filter(|(_, disk)| disk.free < least(disk.size)) {
            self.disks.entry(dir.clone()).or_insert((disk.size, now)).1 = now;
        }
        let holds = |last: Instant| now.since(last) < HOLD;
        self.memory = self.memory.filter(|last| holds(*last));
        self.disks.retain(|_, (_, last)| holds(*last));

        let memory = self.memory.map(|_| {
            format!(
                "within the last 5 min, less than {} of memory were available: end what nobody needs, or limit pods; \
                 `quorate top pods` shows what they use",
                readable(MEMORY)
            )
        });
        let disks = self.disks.iter().map(|(dir, (size, _))| {
            format!("less than {} of {} on the disk of {dir}", readable(least(*size)), readable(*size))
        });
        let disks: Vec<String> = disks.collect();
        let disk = (!disks.is_empty()).then(|| {
            format!(
                "within the last 5 min, {} were free: remove what nobody needs there; `docker system df` shows what \
                 images and containers take",
                disks.join(" and ")
            )
        });
        Pressure { memory, disk }
    }
}

/// With fewer free bytes, a disk of a size is almost full.
fn least(size: u64) -> u64 {
    (size / 10).min(ENOUGH)
}

/// Bytes as people say them.
fn readable(bytes: u64) -> String {
    if bytes < 10 << 30 { format!("{} MiB", bytes >> 20) } else { format!("{} GiB", bytes >> 30) }
}

/// Looks at the machine until shutdown, and shows what it is short of.
pub(crate) async fn keep(
    runtime: Arc<dyn Runtime>,
    clock: Arc<dyn Clock>,
    shown: watch::Sender<Option<Pressure>>,
    shutdown: CancellationToken,
) {
    let mut lately = Lately::default();
    while shutdown.run_until_cancelled(look(&*runtime, &*clock, &mut lately, &shown)).await.is_some() {}
}

/// Looks once, and waits until that is to be done again.
async fn look(runtime: &dyn Runtime, clock: &dyn Clock, lately: &mut Lately, shown: &watch::Sender<Option<Pressure>>) {
    let pause = match runtime.spare().await {
        Ok(spare) => {
            let now = Some(lately.see(&spare, clock.now()));
            shown.send_if_modified(|shown| {
                let differs = *shown != now;
                *shown = now;
                differs
            });
            PERIOD
        }
        Err(error) => {
            tracing::debug!(%error, "what this machine has to spare is not known");
            RETRY
        }
    };
    tokio::time::sleep(pause).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::Disk;

    const GIB: u64 = 1 << 30;

    fn at(second: u64) -> Instant {
        Instant(Duration::from_secs(second))
    }

    fn disk(size: u64, free: u64) -> Spare {
        Spare { memory: None, disks: [("/data".to_owned(), Disk { size, free })].into() }
    }

    #[test]
    fn a_disk_is_almost_full_with_less_than_a_tenth_free_but_10_gib_are_always_enough() {
        let is_short = |size, free| Lately::default().see(&disk(size, free), at(0)).disk.is_some();
        assert_eq!([GIB, 3 * GIB].map(|free| is_short(20 * GIB, free)), [true, false]);
        assert_eq!([9 * GIB, 11 * GIB].map(|free| is_short(4000 * GIB, free)), [true, false]);
        assert!(!is_short(0, 0), "a disk that holds nothing, as some file systems say, is no reason");
    }

    #[test]
    fn memory_is_short_below_100_mib_and_not_where_nobody_tells_of_it() {
        let is_short = |memory| Lately::default().see(&Spare { memory, ..Spare::default() }, at(0)).memory.is_some();
        assert_eq!([Some(99 << 20), Some(100 << 20), None].map(is_short), [true, false, false]);
    }

    #[test]
    fn a_disk_at_the_edge_says_one_thing_until_there_was_room_for_five_minutes() {
        let mut lately = Lately::default();
        // Its size varies too.
        let left = |second: u64, free: u64| disk(20 * GIB + (second << 24), free * GIB);
        let mut see = |second, free| lately.see(&left(second, free), at(second)).disk;
        assert_eq!(see(0, 3), None);
        let said = see(10, 1);
        let bound = "within the last 5 min, less than 2064 MiB of 20 GiB on the disk of /data were free: ";
        assert!(said.as_ref().is_some_and(|said| said.starts_with(bound)), "{said:?}");
        for (second, free) in [(20, 0), (30, 3), (40, 1), (50, 15), (339, 15)] {
            assert_eq!(see(second, free), said, "at {second} s");
        }
        assert_eq!(see(340, 15), None);
    }
}
