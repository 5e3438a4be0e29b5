//! How fast elections may be, by what disks and links are measured to take. Pure.
//!
//! Every node decides for itself, and none is quicker than its leader. Nodes may differ for a while: that costs elections, never agreement, since
//! nothing that is agreed on rests on how long something took.
//!
//! Invariant: a pace is given up the moment it does not fit, and a quicker one taken up only with room to spare, after a while, and one at a time:
//! a heartbeat that was planned at the pace before is still in time at the next.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::config::Timing;

/// For so long there must have been room for a quicker pace before the next one is taken up.
const CALM: Duration = Duration::from_secs(60);

/// How fast elections are. The quickest first; sent to other nodes, so nothing may come in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Pace {
    /// Quick disks on a quick local network.
    Quick,
    /// A local network with ordinary disks.
    Lan,
    /// Slow disks, or links between towns.
    Careful,
    /// Slower disks, or links between countries.
    Wan,
    /// Memory cards, and links between continents or through the air.
    Edge,
}

/// What a node knows of its cluster's disks and links.
#[derive(Debug, Clone, Default)]
pub(crate) struct Measured {
    /// Itself, and the members that have answered lately.
    pub(crate) members: Vec<Member>,
    /// How many vote, whether they have answered or not.
    pub(crate) voters: usize,
    /// The pace of the leader, if that is another node.
    pub(crate) leader: Option<Pace>,
}

/// What a member usually takes; nothing, as far as that is not known.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Member {
    pub(crate) voter: bool,
    /// To have entries on its disk.
    pub(crate) sync: Duration,
    /// From the node that measures, and back.
    pub(crate) round_trip: Duration,
}

/// A node's pace.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Chosen {
    pub(crate) pace: Pace,
    /// Since when there has been room for a quicker one.
    calm: Option<Instant>,
}

impl Pace {
    const ALL: [Self; 5] = [Self::Quick, Self::Lan, Self::Careful, Self::Wan, Self::Edge];

    /// So many times as long as at the quickest pace everything takes: twice as long as at the one before.
    pub(crate) const fn stretch(self) -> u32 {
        1 << self as u32
    }

    const fn quicker(self) -> Self {
        Self::ALL[(self as usize).saturating_sub(1)]
    }

    /// The quickest one that fits, or else the slowest.
    fn fitting(quickest: Timing, fits: impl Fn(Timing) -> bool) -> Self {
        Self::ALL.into_iter().find(|pace| fits(quickest.at(*pace))).unwrap_or(Self::Edge)
    }
}

impl Measured {
    /// The quickest pace at which all is well, also if everything took so many times as long.
    fn needs(&self, quickest: Timing, room: u32) -> Pace {
        // A majority is to answer in time. One slow voter holds up nobody for as long as the others are there.
        let voters = self.members.iter().filter(|member| member.voter);
        let mut paces: Vec<Pace> = voters.map(|voter| Pace::fitting(quickest, |at| voter.votes(at, room))).collect();
        paces.sort_unstable();
        let majority = paces.get(self.voters / 2).or(paces.last()).copied();
        // All are to be heard, or they would never come to vote; but no learner holds up a failover for many seconds, where there can be one.
        let heard = self.members.iter().map(|member| {
            let pace = Pace::fitting(quickest, |at| member.is_heard(at, room));
            if member.voter || self.voters == 1 { pace } else { pace.min(Pace::Careful) }
        });
        majority.max(heard.max()).max(self.leader).unwrap_or(Pace::Quick)
    }
}

impl Member {
    /// Whether it answers in time though it takes several times as long now and then. Heartbeats are answered after whatever is being synced; and
    /// candidates get in each other's way unless they learn of each other much sooner than they stand for election.
    fn votes(&self, timing: Timing, room: u32) -> bool {
        (self.sync + self.round_trip) * room * 5 <= timing.heartbeat * 2
            && self.round_trip * room * 10 <= timing.election_min
    }

    /// Whether most heartbeats are back before the next is due: a later answer does not count.
    fn is_heard(&self, timing: Timing, room: u32) -> bool {
        self.round_trip * room * 3 <= timing.heartbeat * 2
    }
}

impl Chosen {
    /// While nothing is measured.
    pub(crate) const FIRST: Self = Self { pace: Pace::Quick, calm: None };

    /// What follows from what is measured now.
    pub(crate) fn next(self, measured: &Measured, quickest: Timing, now: Instant) -> Self {
        if measured.needs(quickest, 2) >= self.pace {
            return Self { pace: measured.needs(quickest, 1).max(self.pace), calm: None };
        }
        match self.calm {
            Some(since) if now.duration_since(since) >= CALM => Self { pace: self.pace.quicker(), calm: Some(now) },
            calm => Self { pace: self.pace, calm: calm.or(Some(now)) },
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Voters with syncs and round trips of so many milliseconds, of which all answer.
    fn voters(members: &[(u64, u64)]) -> Measured {
        let member = |(sync, round_trip): &(u64, u64)| Member {
            voter: true,
            sync: Duration::from_millis(*sync),
            round_trip: Duration::from_millis(*round_trip),
        };
        Measured { members: members.iter().map(member).collect(), voters: members.len(), leader: None }
    }

    fn with_learner(mut measured: Measured, sync: u64, round_trip: u64) -> Measured {
        measured.members.push(Member { voter: false, ..voters(&[(sync, round_trip)]).members[0] });
        measured
    }

    fn pace(measured: &Measured) -> Pace {
        Chosen::FIRST.next(measured, Timing::QUICK, Instant::now()).pace
    }

    #[test]
    fn disks_and_links_say_how_fast_elections_may_be() {
        let alike = |sync, round_trip| pace(&voters(&[(sync, 0), (sync, round_trip), (sync, round_trip)]));
        assert_eq!([alike(4, 1), alike(29, 1), alike(30, 1)], [Pace::Quick, Pace::Quick, Pace::Lan]);
        assert_eq!([alike(60, 20), alike(110, 10), alike(900, 150)], [Pace::Careful, Pace::Careful, Pace::Edge]);
        assert_eq!(alike(2, 25), Pace::Lan, "the shortest election takes ten ways there and back");
        assert_eq!(pace(&Measured::default()), Pace::Quick, "it is no member yet");
    }

    #[test]
    fn one_slow_disk_counts_only_when_it_is_needed_for_a_majority() {
        assert_eq!(pace(&voters(&[(1, 0), (1, 1), (500, 1)])), Pace::Quick);
        assert_eq!(pace(&Measured { voters: 3, ..voters(&[(1, 0), (500, 1)]) }), Pace::Edge);
        assert_eq!(pace(&Measured { voters: 5, ..voters(&[(1, 0), (50, 1)]) }), Pace::Lan, "there is no majority");
        assert_eq!(pace(&with_learner(voters(&[(1, 0)]), 500, 1)), Pace::Quick, "it does not vote");
    }

    #[test]
    fn a_node_that_is_far_away_is_heard_but_no_learner_makes_a_failover_take_many_seconds() {
        let near = || voters(&[(1, 0), (1, 1), (1, 1)]);
        let paces = [50, 100, 200, 700].map(|round_trip| pace(&with_learner(near(), 1, round_trip)));
        assert_eq!(paces, [Pace::Quick, Pace::Lan, Pace::Careful, Pace::Careful]);
        assert_eq!(pace(&with_learner(voters(&[(1, 0)]), 1, 700)), Pace::Edge, "nobody could take over anyway");
        assert_eq!(pace(&voters(&[(1, 0), (1, 1), (1, 350)])), Pace::Wan, "it may be needed at any moment");
    }

    #[test]
    fn nobody_is_quicker_than_the_leader() {
        assert_eq!(pace(&Measured { leader: Some(Pace::Careful), ..voters(&[(1, 0)]) }), Pace::Careful);
    }

    #[test]
    fn a_node_becomes_careful_at_once_and_quick_again_step_by_step_with_room_to_spare() {
        let (began, mut chosen) = (Instant::now(), Chosen::FIRST);
        let mut at = |second, sync| {
            chosen = chosen.next(&voters(&[(sync, 0)]), Timing::QUICK, began + Duration::from_secs(second));
            chosen.pace
        };
        assert_eq!([at(0, 200), at(10, 1), at(69, 1), at(70, 1)], [Pace::Wan, Pace::Wan, Pace::Wan, Pace::Careful]);
        assert_eq!([at(100, 50), at(130, 1), at(189, 1)], [Pace::Careful; 3], "it was not calm all the while");
        assert_eq!([at(190, 1), at(200, 28), at(900, 28)], [Pace::Lan; 3], "it would only just fit");
        assert_eq!([at(910, 14), at(970, 14)], [Pace::Lan, Pace::Quick]);
    }

    #[test]
    fn a_heartbeat_that_is_late_is_still_within_the_lease_of_the_next_quicker_pace() {
        for pace in Pace::ALL {
            let (before, after) = (Timing::QUICK.at(pace), Timing::QUICK.at(pace.quicker()));
            assert!(before.heartbeat * 3 / 2 < after.election_max, "{pace:?}");
        }
    }

    proptest! {
        #[test]
        fn while_nothing_changes_a_pace_that_fits_is_found_and_kept(
            members in prop::collection::vec((0..300_u64, 0..150_u64), 1..8),
            before in prop::sample::select(&Pace::ALL[..]),
        ) {
            let (measured, began) = (voters(&members), Instant::now());
            let mut chosen = Chosen { pace: before, calm: None };
            let paces = [0, 1, 2, 3, 4, 5].map(|minutes| {
                chosen = chosen.next(&measured, Timing::QUICK, began + CALM * minutes);
                chosen.pace
            });
            prop_assert!(paces.is_sorted_by(|before, after| before >= after) && paces[4] == paces[5], "{paces:?}");
            prop_assert!(paces[5] >= measured.needs(Timing::QUICK, 1));
        }
    }
}
