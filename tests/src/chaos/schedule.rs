//! Fault schedule: derives the fault of each round from the seed (pure).
//!
//! Invariant: a round depends only on the seed, the round number and the enabled fault kinds.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// `kill -9`, followed by a restart.
    Kill,
    /// `SIGSTOP`, followed by `SIGCONT`.
    Pause,
    /// A network partition.
    Partition,
    /// A full disk.
    Disk,
    /// File corruption.
    Corruption,
    /// A failing `fsync`.
    Fsync,
    /// A wall clock jump.
    Clock,
    /// File descriptor exhaustion.
    FdLimit,
}

/// The nodes that a fault is injected into.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultTarget {
    /// The current leader.
    Leader,
    /// One follower.
    Follower,
    /// Two of the three nodes.
    Two,
    /// All three nodes.
    All,
}

/// One fault injection and its parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Round {
    /// Round number, starting at 0.
    pub number: u64,
    /// The fault to inject.
    pub kind: FaultKind,
    /// The affected nodes.
    pub target: FaultTarget,
    /// Delay from the start of the round to the fault.
    pub delay: Duration,
    /// Duration of the fault: log-uniform between 0.1 s and 10 s. An occasional pause lasts up to a
    /// minute.
    pub duration: Duration,
    /// Random bits for fault-specific choices.
    pub choice: u64,
}

/// Every fault kind with its name and weight. Slow faults have low weights.
const KINDS: [(FaultKind, &str, u32); 8] = [
    (FaultKind::Kill, "kill", 16),
    (FaultKind::Pause, "pause", 6),
    (FaultKind::Partition, "partition", 6),
    (FaultKind::Disk, "disk", 1),
    (FaultKind::Corruption, "damage", 2),
    (FaultKind::Fsync, "sync", 1),
    (FaultKind::Clock, "clock", 1),
    (FaultKind::FdLimit, "files", 1),
];

/// One in this many pauses lasts longer than other faults.
const LONG_PAUSE_ONE_IN: u32 = 20;

impl FaultKind {
    /// All fault kinds.
    pub const ALL: [Self; 8] = KINDS_ONLY;

    /// Returns the name used on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        KINDS.iter().find(|(kind, ..)| *kind == self).map_or("", |(_, name, _)| name)
    }

    /// Looks up a fault kind by name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        KINDS.iter().find(|(_, known, _)| *known == name).map(|(kind, ..)| *kind)
    }

    /// Returns whether the fault applies to etcd in the same way. etcd does not use the C library,
    /// and its peers do not replace a member whose data is corrupt.
    #[must_use]
    pub const fn applies_to_etcd(self) -> bool {
        matches!(self, Self::Kill | Self::Pause | Self::Partition)
    }
}

const KINDS_ONLY: [FaultKind; 8] = {
    let mut kinds = [FaultKind::Kill; 8];
    let mut at = 0;
    while at < kinds.len() {
        kinds[at] = KINDS[at].0;
        at += 1;
    }
    kinds
};

impl Round {
    /// Derives round `number` from the seed, choosing among `kinds`.
    #[must_use]
    pub fn choose(seed: u64, number: u64, kinds: &[FaultKind]) -> Self {
        let mut random = seeded_rng(seed, number);
        let enabled = || KINDS.iter().filter(|(kind, ..)| kinds.contains(kind));
        let mut at = random.random_range(0..enabled().map(|(.., weight)| weight).sum::<u32>().max(1));
        let found = enabled().find(|(.., weight)| {
            let here = at < *weight;
            at = at.saturating_sub(*weight);
            here
        });
        let target = match random.random_range(0..100) {
            0..40 => FaultTarget::Leader,
            40..65 => FaultTarget::Follower,
            65..85 => FaultTarget::Two,
            _ => FaultTarget::All,
        };
        let mut round = Self {
            number,
            kind: found.map_or(FaultKind::Kill, |(kind, ..)| *kind),
            target,
            delay: Duration::from_millis(random.random_range(0..600)),
            duration: Duration::from_secs_f64(10_f64.powf(random.random_range(-1.0..1.0))),
            choice: random.random(),
        };
        if round.kind == FaultKind::Pause && random.random_range(0..LONG_PAUSE_ONE_IN) == 0 {
            round.duration = Duration::from_secs(random.random_range(10..=60));
        }
        round
    }
}

/// Returns an RNG derived from `seed`. Each `purpose` gets an independent stream.
pub(super) fn seeded_rng(seed: u64, purpose: u64) -> StdRng {
    StdRng::seed_from_u64(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ purpose)
}

/// Resolves a target to node indices.
#[must_use]
pub fn targets(target: FaultTarget, leader: usize, choice: u64) -> Vec<usize> {
    let (one, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let follower = if choice & 1 == 0 { one } else { other };
    match target {
        FaultTarget::Leader => vec![leader],
        FaultTarget::Follower => vec![follower],
        FaultTarget::Two if choice & 2 == 0 => vec![leader, follower],
        FaultTarget::Two => vec![one, other],
        FaultTarget::All => vec![0, 1, 2],
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn rounds_are_determined_by_seed() {
        let rounds = |seed| (0..50).map(|number| Round::choose(seed, number, &FaultKind::ALL)).collect::<Vec<_>>();
        assert_eq!(rounds(1), rounds(1));
        assert_ne!(rounds(1), rounds(2));
    }

    #[test]
    fn schedule_contains_exactly_the_enabled_kinds() {
        let kinds = |enabled: &[FaultKind]| -> BTreeSet<FaultKind> {
            (0..500).map(|number| Round::choose(7, number, enabled).kind).collect()
        };
        assert_eq!(kinds(&FaultKind::ALL), FaultKind::ALL.into());
        assert_eq!(kinds(&[FaultKind::Disk, FaultKind::Kill]), [FaultKind::Disk, FaultKind::Kill].into());
    }

    #[test]
    fn faults_last_up_to_10s_and_some_pauses_up_to_60s() {
        let duration = |kind| (0..500).map(move |number| Round::choose(7, number, &[kind]).duration.as_secs_f64());
        assert!(
            duration(FaultKind::Partition)
                .chain(duration(FaultKind::Pause))
                .all(|duration| (0.1..=60.0).contains(&duration))
        );
        assert!(duration(FaultKind::Partition).all(|duration| duration <= 10.0));
        let long = duration(FaultKind::Pause).filter(|duration| *duration > 10.0).count();
        assert!((5..50).contains(&long), "{long} of 500");
    }

    #[test]
    fn targets_are_relative_to_leader() {
        assert_eq!(targets(FaultTarget::Leader, 2, 0), [2]);
        assert_eq!(targets(FaultTarget::Follower, 2, 0), [0]);
        assert_eq!(targets(FaultTarget::Follower, 2, 1), [1]);
        assert_eq!(targets(FaultTarget::Two, 0, 0), [0, 1]);
        assert_eq!(targets(FaultTarget::Two, 0, 2), [1, 2]);
        assert_eq!(targets(FaultTarget::All, 1, 0), [0, 1, 2]);
    }

    #[test]
    fn kind_names_round_trip() {
        assert!(FaultKind::ALL.into_iter().all(|kind| FaultKind::from_name(kind.name()) == Some(kind)));
        assert_eq!(FaultKind::from_name("whatever"), None);
    }
}
