//! Adaptive election timing: selects a timing profile from measured disk and network latency
//! (pure).
//!
//! Each node selects its own profile, but never a faster one than its leader's. Nodes may disagree
//! for a while. This can cause extra elections but cannot break consensus, because safety does not
//! depend on timing.
//!
//! Invariant: a node slows down as soon as its profile no longer fits. It speeds up only with
//! headroom, after a delay and one step at a time, so a heartbeat scheduled under the previous
//! profile is still on time under the next.

use std::time::Duration;

use tokio::time::Instant;

use crate::config::{Timing, TimingProfile};

/// Time for which a faster profile must fit with headroom before the node moves to the next faster
/// one.
const SPEEDUP_DELAY: Duration = Duration::from_secs(60);

/// A node's view of disk and network latency in its cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterLatency {
    /// This node and the members that responded recently.
    pub(crate) members: Vec<MemberLatency>,
    /// Number of voters, including unresponsive ones.
    pub(crate) voters: usize,
    /// The leader's profile, if another node is the leader.
    pub(crate) leader: Option<TimingProfile>,
}

/// Typical latencies of a member. Unknown values are zero.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemberLatency {
    pub(crate) voter: bool,
    /// Time to sync entries to its disk.
    pub(crate) sync: Duration,
    /// Round-trip time from the measuring node.
    pub(crate) round_trip: Duration,
}

/// A node's current timing profile.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProfileSelection {
    pub(crate) profile: TimingProfile,
    /// Time since which a faster profile has fitted with headroom.
    headroom_since: Option<Instant>,
}

impl TimingProfile {
    const ALL: [Self; 5] = [Self::Quick, Self::Lan, Self::Careful, Self::Wan, Self::Edge];

    const fn faster(self) -> Self {
        Self::ALL[(self as usize).saturating_sub(1)]
    }

    /// Returns the fastest profile that fits, or the slowest if none does.
    fn fastest_fitting(fastest: Timing, fits: impl Fn(Timing) -> bool) -> Self {
        Self::ALL.into_iter().find(|profile| fits(fastest.scaled(*profile))).unwrap_or(Self::Edge)
    }
}

impl ClusterLatency {
    /// Returns the fastest profile that would fit if all latencies were multiplied by `headroom`.
    fn required_profile(&self, fastest: Timing, headroom: u32) -> TimingProfile {
        // A quorum must respond in time. One slow voter delays nothing while the others are
        // available.
        let voters = self.members.iter().filter(|member| member.voter);
        let mut profiles: Vec<TimingProfile> = voters
            .map(|voter| TimingProfile::fastest_fitting(fastest, |at| voter.fits_as_voter(at, headroom)))
            .collect();
        profiles.sort_unstable();
        let majority = profiles.get(self.voters / 2).or(profiles.last()).copied();
        // Every member must get its heartbeat responses back in time, or it could never become a
        // voter. If failover is possible, however, a learner must not delay it by many seconds.
        let reachable = self.members.iter().map(|member| {
            let profile = TimingProfile::fastest_fitting(fastest, |at| member.fits_heartbeat(at, headroom));
            if member.voter || self.voters == 1 { profile } else { profile.min(TimingProfile::Careful) }
        });
        majority.max(reachable.max()).max(self.leader).unwrap_or(TimingProfile::Quick)
    }
}

impl MemberLatency {
    /// Returns whether the member responds in time as a voter, even if its latency occasionally
    /// spikes severalfold. Heartbeat responses wait for the sync in progress. Candidates split the
    /// vote unless the round trip is much shorter than the election timeout.
    fn fits_as_voter(&self, timing: Timing, headroom: u32) -> bool {
        (self.sync + self.round_trip) * headroom * 5 <= timing.heartbeat * 2
            && self.round_trip * headroom * 10 <= timing.election_min
    }

    /// Returns whether most heartbeat responses arrive before the next heartbeat is due. Later
    /// responses are ignored.
    fn fits_heartbeat(&self, timing: Timing, headroom: u32) -> bool {
        self.round_trip * headroom * 3 <= timing.heartbeat * 2
    }
}

impl ProfileSelection {
    /// The selection before any latency has been measured.
    pub(crate) const INITIAL: Self = Self { profile: TimingProfile::Quick, headroom_since: None };

    /// Returns the selection updated with the latest measurements.
    pub(crate) fn updated(self, measured: &ClusterLatency, fastest: Timing, now: Instant) -> Self {
        if measured.required_profile(fastest, 2) >= self.profile {
            return Self { profile: measured.required_profile(fastest, 1).max(self.profile), headroom_since: None };
        }
        match self.headroom_since {
            Some(since) if now.duration_since(since) >= SPEEDUP_DELAY => {
                Self { profile: self.profile.faster(), headroom_since: Some(now) }
            }
            calm => Self { profile: self.profile, headroom_since: calm.or(Some(now)) },
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Builds responsive voters from (sync, round trip) latencies in milliseconds.
    fn voters(members: &[(u64, u64)]) -> ClusterLatency {
        let member = |(sync, round_trip): &(u64, u64)| MemberLatency {
            voter: true,
            sync: Duration::from_millis(*sync),
            round_trip: Duration::from_millis(*round_trip),
        };
        ClusterLatency { members: members.iter().map(member).collect(), voters: members.len(), leader: None }
    }

    fn with_learner(mut measured: ClusterLatency, sync: u64, round_trip: u64) -> ClusterLatency {
        measured.members.push(MemberLatency { voter: false, ..voters(&[(sync, round_trip)]).members[0] });
        measured
    }

    fn initial_profile(measured: &ClusterLatency) -> TimingProfile {
        ProfileSelection::INITIAL.updated(measured, Timing::QUICK, Instant::now()).profile
    }

    #[test]
    fn profile_follows_disk_and_network_latency() {
        let alike = |sync, round_trip| initial_profile(&voters(&[(sync, 0), (sync, round_trip), (sync, round_trip)]));
        assert_eq!(
            [alike(4, 1), alike(29, 1), alike(30, 1)],
            [TimingProfile::Quick, TimingProfile::Quick, TimingProfile::Lan]
        );
        assert_eq!(
            [alike(60, 20), alike(110, 10), alike(900, 150)],
            [TimingProfile::Careful, TimingProfile::Careful, TimingProfile::Edge]
        );
        assert_eq!(alike(2, 25), TimingProfile::Lan, "the minimum election timeout must cover ten round trips");
        assert_eq!(initial_profile(&ClusterLatency::default()), TimingProfile::Quick, "the node is not a member yet");
    }

    #[test]
    fn slow_disk_counts_only_when_needed_for_quorum() {
        assert_eq!(initial_profile(&voters(&[(1, 0), (1, 1), (500, 1)])), TimingProfile::Quick);
        assert_eq!(initial_profile(&ClusterLatency { voters: 3, ..voters(&[(1, 0), (500, 1)]) }), TimingProfile::Edge);
        assert_eq!(
            initial_profile(&ClusterLatency { voters: 5, ..voters(&[(1, 0), (50, 1)]) }),
            TimingProfile::Lan,
            "no quorum responds"
        );
        assert_eq!(
            initial_profile(&with_learner(voters(&[(1, 0)]), 500, 1)),
            TimingProfile::Quick,
            "a learner does not vote"
        );
    }

    #[test]
    fn distant_learner_slows_profile_only_up_to_careful() {
        let near = || voters(&[(1, 0), (1, 1), (1, 1)]);
        let profiles = [50, 100, 200, 700].map(|round_trip| initial_profile(&with_learner(near(), 1, round_trip)));
        assert_eq!(
            profiles,
            [TimingProfile::Quick, TimingProfile::Lan, TimingProfile::Careful, TimingProfile::Careful]
        );
        assert_eq!(
            initial_profile(&with_learner(voters(&[(1, 0)]), 1, 700)),
            TimingProfile::Edge,
            "a single voter cannot fail over"
        );
        assert_eq!(
            initial_profile(&voters(&[(1, 0), (1, 1), (1, 350)])),
            TimingProfile::Wan,
            "a voter may be needed at any time"
        );
    }

    #[test]
    fn follower_is_never_faster_than_leader() {
        assert_eq!(
            initial_profile(&ClusterLatency { leader: Some(TimingProfile::Careful), ..voters(&[(1, 0)]) }),
            TimingProfile::Careful
        );
    }

    #[test]
    fn profile_slows_at_once_and_speeds_up_stepwise() {
        let (began, mut chosen) = (Instant::now(), ProfileSelection::INITIAL);
        let mut at = |second, sync| {
            chosen = chosen.updated(&voters(&[(sync, 0)]), Timing::QUICK, began + Duration::from_secs(second));
            chosen.profile
        };
        assert_eq!(
            [at(0, 200), at(10, 1), at(69, 1), at(70, 1)],
            [TimingProfile::Wan, TimingProfile::Wan, TimingProfile::Wan, TimingProfile::Careful]
        );
        assert_eq!(
            [at(100, 50), at(130, 1), at(189, 1)],
            [TimingProfile::Careful; 3],
            "the headroom period was interrupted"
        );
        assert_eq!(
            [at(190, 1), at(200, 28), at(900, 28)],
            [TimingProfile::Lan; 3],
            "the faster profile has no headroom"
        );
        assert_eq!([at(910, 14), at(970, 14)], [TimingProfile::Lan, TimingProfile::Quick]);
    }

    #[test]
    fn late_heartbeat_fits_lease_of_next_faster_profile() {
        for profile in TimingProfile::ALL {
            let (before, after) = (Timing::QUICK.scaled(profile), Timing::QUICK.scaled(profile.faster()));
            assert!(before.heartbeat * 3 / 2 < after.election_max, "{profile:?}");
        }
    }

    proptest! {
        #[test]
        fn profile_converges_under_constant_latency(
            members in prop::collection::vec((0..300_u64, 0..150_u64), 1..8),
            before in prop::sample::select(&TimingProfile::ALL[..]),
        ) {
            let (measured, began) = (voters(&members), Instant::now());
            let mut chosen = ProfileSelection { profile: before, headroom_since: None };
            let profiles = [0, 1, 2, 3, 4, 5].map(|minutes| {
                chosen = chosen.updated(&measured, Timing::QUICK, began + SPEEDUP_DELAY * minutes);
                chosen.profile
            });
            prop_assert!(profiles.is_sorted_by(|before, after| before >= after) && profiles[4] == profiles[5], "{profiles:?}");
            prop_assert!(profiles[5] >= measured.required_profile(Timing::QUICK, 1));
        }
    }
}
