//! Chooses a node's time from its own clock and those of the members (pure).
//!
//! The first rule that applies decides:
//!
//! 1. A majority of the clocks agree. Clocks that are not set abstain.
//! 2. A time that was confirmed earlier continues, if one clock still shows it.
//! 3. A node that has had a confirmed time since its start continues that, as an estimate.
//! 4. The earliest clock that is not behind the last known time.
//! 5. The last known time.
//!
//! Invariant: a majority overrides every remembered time, in both directions.

use std::time::Duration;

use quorate_proto::clock::{TimeQuality, Timestamp, distance, is_set};

use super::last_known::SAVE_INTERVAL;

/// Two clocks agree if they differ by at most this.
pub(super) const TOLERANCE: Duration = Duration::from_secs(30);

/// A wrong clock is used again once it is this close, so that one near the limit does not flap.
const RECOVERY_TOLERANCE: Duration = Duration::from_secs(20);

/// The time that a node uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TimeInUse {
    pub time: Timestamp,
    pub quality: TimeQuality,
}

/// What is known of another node's clock at the moment of the decision.
#[derive(Debug, Clone, Copy)]
pub(super) struct PeerClock {
    /// The clock of its machine.
    pub system: Timestamp,
    /// `None` if only a handshake is known.
    pub in_use: Option<TimeInUse>,
}

/// Whether this process has had a confirmed time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum History {
    NeverConfirmed,
    /// The previous decision confirmed the time.
    Confirmed,
    /// An earlier one did.
    Lapsed,
}

/// The inputs of a decision.
#[derive(Debug, Clone, Copy)]
pub(super) struct Observations<'a> {
    /// This machine's clock.
    pub own: Timestamp,
    /// The members and witnesses that were heard. Workers and clients never count.
    pub peers: &'a [PeerClock],
    /// The number of those that count and were not heard.
    pub silent: usize,
    /// The last confirmed or saved time, plus the time for which the daemon has run since.
    pub last_known: Timestamp,
    pub history: History,
    /// Whether the previous decision found a problem.
    pub had_problem: bool,
}

/// What is wrong with this machine's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Problem {
    /// It is not set, and the members supply the time.
    Unset,
    /// It is not set, and the time is not confirmed.
    UnsetWithoutMajority,
    Ahead(Duration),
    Behind(Duration),
    /// The clocks differ, and nothing shows which is right.
    Disputed,
}

/// The result of a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Verdict {
    pub time: Timestamp,
    pub quality: TimeQuality,
    /// Whether `time` is this machine's clock.
    pub is_own_clock: bool,
    pub problem: Option<Problem>,
}

/// Decides for a member or witness.
pub(super) fn decide(observations: &Observations<'_>) -> Verdict {
    let peers = observations.peers.iter().map(|peer| peer.system);
    let mut clocks: Vec<Timestamp> = peers.chain([observations.own]).filter(|clock| is_set(*clock)).collect();
    clocks.sort_unstable();
    let confirmed = majority(&clocks, observations.silent).or_else(|| still_confirmed(observations, &clocks));
    let chosen = match confirmed {
        Some(time) => TimeInUse { time, quality: TimeQuality::Confirmed },
        None => substitute(observations, &clocks),
    };
    let mut verdict = judge_own_clock(observations, chosen);
    if confirmed.is_none() && verdict.problem.is_none() && !clocks.iter().all(|clock| agree(*clock, chosen.time)) {
        verdict.problem = Some(Problem::Disputed);
    }
    verdict
}

/// Decides for a worker, whose only peer is its member. It takes that member's time if it can.
pub(super) fn follow(observations: &Observations<'_>) -> Verdict {
    match observations.peers.first().and_then(|member| member.in_use) {
        Some(in_use) => judge_own_clock(observations, in_use),
        None => decide(observations),
    }
}

fn agree(first: Timestamp, second: Timestamp) -> bool {
    distance(first, second) <= TOLERANCE
}

/// Returns the middle one of sorted times.
fn median(sorted: &[Timestamp]) -> Option<Timestamp> {
    sorted.get(sorted.len() / 2).copied()
}

/// Returns the time of a majority among the sorted `clocks` and the `silent` ones.
fn majority(clocks: &[Timestamp], silent: usize) -> Option<Timestamp> {
    let group_around = |centre: &Timestamp| -> Vec<Timestamp> {
        clocks.iter().copied().filter(|clock| agree(*clock, *centre)).collect()
    };
    let largest = clocks.iter().map(group_around).max_by_key(Vec::len)?;
    median(&largest).filter(|_| largest.len() * 2 > clocks.len() + silent)
}

/// Returns the time that this node or a peer has had confirmed, if one of the `clocks` still shows it
/// and no other such time contradicts it.
fn still_confirmed(observations: &Observations<'_>, clocks: &[Timestamp]) -> Option<Timestamp> {
    let own = (observations.history == History::Confirmed).then_some(observations.last_known);
    let mut times: Vec<Timestamp> = own.into_iter().chain(peer_times(observations, TimeQuality::Confirmed)).collect();
    times.retain(|time| clocks.iter().any(|clock| agree(*clock, *time)));
    let first = *times.first()?;
    times.iter().all(|time| agree(*time, first)).then_some(first)
}

/// Returns the times of this quality that peers use.
fn peer_times(observations: &Observations<'_>, quality: TimeQuality) -> Vec<Timestamp> {
    let in_use = observations.peers.iter().filter_map(|peer| peer.in_use);
    in_use.filter(|in_use| in_use.quality == quality).map(|in_use| in_use.time).collect()
}

/// Returns the time to use while none is confirmed. `clocks` are sorted.
fn substitute(observations: &Observations<'_>, clocks: &[Timestamp]) -> TimeInUse {
    let estimate = |time| TimeInUse { time, quality: TimeQuality::Estimated };
    let last_known = observations.last_known;
    if observations.history != History::NeverConfirmed {
        return estimate(last_known);
    }
    // An earlier clock would revive expired credentials. The saved time is up to one interval ahead.
    let is_plausible =
        |clock: &Timestamp| *clock >= last_known || distance(*clock, last_known) <= SAVE_INTERVAL + TOLERANCE;
    let plausible: Vec<Timestamp> = clocks.iter().copied().filter(is_plausible).collect();
    match plausible.as_slice() {
        [only] => TimeInUse { time: *only, quality: TimeQuality::Unconfirmed },
        // A time that is too early does less harm than one that is too late.
        [earliest, ..] => estimate(*earliest),
        [] => {
            // The nodes stopped at different times, and should still use the same one.
            let mut estimates = peer_times(observations, TimeQuality::Estimated);
            estimates.push(last_known);
            estimates.sort_unstable();
            estimate(median(&estimates).unwrap_or(last_known))
        }
    }
}

/// Compares this machine's clock with the chosen time.
fn judge_own_clock(observations: &Observations<'_>, chosen: TimeInUse) -> Verdict {
    let (own, TimeInUse { time, quality }) = (observations.own, chosen);
    let tolerance = if observations.had_problem { RECOVERY_TOLERANCE } else { TOLERANCE };
    let offset = distance(own, time);
    let problem = match (is_set(own), quality == TimeQuality::Confirmed) {
        (true, _) if offset <= tolerance => return Verdict { time: own, quality, is_own_clock: true, problem: None },
        (true, true) if own > time => Problem::Ahead(offset),
        (true, true) => Problem::Behind(offset),
        (true, false) => Problem::Disputed,
        (false, true) => Problem::Unset,
        (false, false) => Problem::UnsetWithoutMajority,
    };
    Verdict { time, quality, is_own_clock: false, problem: Some(problem) }
}

impl Problem {
    /// Returns whether two problems differ only by drift or the delay of a measurement.
    pub(super) fn resembles(self, other: Self) -> bool {
        match (self, other) {
            (Self::Ahead(first), Self::Ahead(second)) | (Self::Behind(first), Self::Behind(second)) => {
                first.abs_diff(second) <= TOLERANCE
            }
            _ => self == other,
        }
    }

    /// Returns the text of the alarm.
    pub(super) fn message(self) -> String {
        const SUBSTITUTED: &str = "the node uses the cluster's time, but its containers do not: set the clock";
        const PAUSED: &str = "the node uses an estimate, and CronJobs wait while it leads: set the clocks";
        match self {
            Self::Unset => format!("its clock is not set; {SUBSTITUTED}"),
            Self::Ahead(offset) => {
                format!("its clock is {} ahead of the cluster's time; {SUBSTITUTED}", rounded(offset))
            }
            Self::Behind(offset) => {
                format!("its clock is {} behind the cluster's time; {SUBSTITUTED}", rounded(offset))
            }
            Self::UnsetWithoutMajority => {
                format!("its clock is not set, and the members do not know the time; {PAUSED}")
            }
            Self::Disputed => format!("the clocks disagree, and no majority shows which is right; {PAUSED}"),
        }
    }
}

/// Formats a duration in the largest unit of which it has at least two.
fn rounded(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let units = [(86_400, "days"), (3_600, "hours"), (60, "minutes")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "seconds"));
    format!("{} {unit}", (seconds + length / 2) / length)
}

#[cfg(test)]
mod tests;
